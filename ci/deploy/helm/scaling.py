"""Interrupts changes of the number of members, and uses the chart without Helm. The steps build on each other."""

import contextlib
import os
import signal

from containers import run
from nodes import process_with
from polling import wait
from recovery import restore
from release import BACKUPS, BASE, CHART, NO_DATA, WAIT, Cluster, kill, upgrade, wait_for_scaler

VALUES = f"{BASE},{BACKUPS},antiAffinity=preferred"


def template(replicas: int) -> str:
    values = f"--set=replicas={replicas},backup.existingClaim=quorate-backup"
    return run("helm", "template", "quorate", CHART, "--namespace=quorate", VALUES, values)


def apply(replicas: int) -> None:
    run("kubectl", "apply", "--filename=-", stdin=template(replicas))
    wait_for_scaler()


def interrupt_and_repair(cluster: Cluster) -> None:
    with cluster.holding("quorate-4"), cluster.undisturbed(3, "a rollback from 5 members, one of which cannot start"):
        upgrade("replicas=5")
        cluster.wait_for_log("quorate-scaler", "Waiting for quorate-4 to be healthy")
        assert (len(cluster.voters()), len(cluster.members())) == (3, 5)
        run("helm", "rollback", "quorate", *WAIT)

    with cluster.undisturbed(5, "scaling from 3 to 5 members on the volume of a removed member"):
        upgrade("replicas=5", *WAIT)
    assert (cluster.volume("data-quorate-3") / "quorate.removed/member").exists()

    with cluster.undisturbed(3, "scaling to 3 members, which waits for a lost volume"), cluster.holding("quorate-0"):
        cluster.delete("quorate-0", with_volume=True)
        upgrade("replicas=3")
        cluster.wait_for_log("quorate-scaler", "Waiting for quorate-0 to be healthy")
        assert len(cluster.call(1, "cluster/member/list", linearizable=True)["members"]) == 5


def freeze_scaler(cluster: Cluster, replicas: int, step: str) -> int:
    """Freezes the scaler for `replicas` as soon as it logs `step`, and returns its process ID."""
    process_with(f"--replicas={replicas}")
    logs = list(cluster.log_files("quorate-scaler"))
    wait(f"the scaler logs {step}", lambda: any(step in log.read_text() for log in logs), pause=0.01)
    scaler = process_with(f"--replicas={replicas}")
    with contextlib.suppress(ProcessLookupError):
        os.kill(scaler, signal.SIGSTOP)
    return scaler


def change_quickly_and_crash(cluster: Cluster) -> None:
    upgrade("replicas=7")
    for replicas, step, killed, after in (
        (7, "Promoting", 1, 1),
        (1, "Removing quorate-2", 0, 5),
        (5, "Promoting", 2, 3),
    ):
        scaler = freeze_scaler(cluster, replicas, step)
        kill(killed)
        upgrade(f"replicas={after}")
        with contextlib.suppress(ProcessLookupError):
            os.kill(scaler, signal.SIGKILL)
    wait_for_scaler()
    cluster.check(3, "changes to 7, 1 and 5 members are interrupted halfway, and a member is killed each time")

    ids = [member["ID"] for member in cluster.members()]
    for pod in range(3):
        kill(pod)
    cluster.delete("quorate-0", with_volume=True)
    cluster.check(3, "all members are killed, and quorate-0 loses its volume")

    before = cluster.containers(3)
    run("kubectl", "scale", "statefulset/quorate", "--replicas=1")
    wait("the pods are replaced", lambda: not set(before[1:]) & set(cluster.containers(3)), pause=1)
    cluster.check(3, "the scaler undoes kubectl scale")
    assert [member["ID"] for member in cluster.members()] == ids


def without_helm(cluster: Cluster) -> None:
    upgrade(BACKUPS, *WAIT)
    run("helm", "uninstall", "quorate", *WAIT)
    wait("all pods are gone", lambda: not cluster.pods())
    apply(1)
    cluster.check(1, "helm template: from 3 stopped members to 1")
    for replicas in (3, 1):
        with cluster.undisturbed(replicas, f"scaling to {replicas} with helm template"):
            apply(replicas)


def lose_everything_and_restore(cluster: Cluster) -> None:
    cluster.writer.stop()
    backups = cluster.volume("quorate-backup")
    # The next backup may have begun before the last write, so wait for two.
    cluster.wait_for_backups(2)

    cluster.delete("quorate-0", with_volume=True)
    cluster.wait_for_log("quorate-0", NO_DATA)
    assert not list(cluster.volume("data-quorate-0").iterdir())
    print("ok: the only member does not create a second cluster on an empty volume")

    run("kubectl", "delete", "--filename=-", stdin=template(1))
    run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/instance=quorate,app.kubernetes.io/component=member")
    run("kubectl", "delete", "configmap", "quorate-cluster")
    run("helm", "install", "quorate", CHART, f"{VALUES},awaitRestore=true")
    cluster.wait_for_log("quorate-scaler", "Waiting for a leader")
    restore(cluster, str(max(backups.glob("*.db"))))
    cluster.check(3, "a restored backup")
    assert int(cluster.call(0, "maintenance/status")["header"]["revision"]) > 1_000_000_000
