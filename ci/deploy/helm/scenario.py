"""Follows docs/operations/helm.md on a real control plane while a client writes. See ci/deploy/helm.sh."""

import contextlib
import http.client
import os
import re
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from containers import run
from kubelet import NAMESPACE, Api, Kubelet, start_control_plane
from polling import TIMEOUT, wait
from recovery import follow_runbooks
from release import CERTS, CHART, SERVER, TMP, VALUES, WAIT, Cluster, follow, lose_volume, terminal, tls, upgrade


def fail() -> None:
    traceback.print_exc()
    for log in sorted(TMP.glob("*.log"), key=lambda path: path.stat().st_mtime)[-9:]:
        print(f"--- {log.name}", *(line[:260] for line in log.read_text().splitlines()[-10:]), sep="\n")
    print("FAILED", flush=True)
    os._exit(1)


def repeat(action: Callable[[], None], pause: float) -> None:
    """Calls `action` in a background thread until the process exits."""

    def loop() -> None:
        try:
            while True:
                action()
                time.sleep(pause)
        finally:
            fail()

    threading.Thread(target=loop, daemon=True).start()


def template(replicas: int) -> str:
    values = f"--set=replicas={replicas},backup.existingClaim=quorate-backup"
    return run("helm", "template", "quorate", CHART, "--namespace", NAMESPACE, VALUES, values)


def apply(replicas: int) -> None:
    run("kubectl", "apply", "--filename=-", stdin=template(replicas))
    run("kubectl", "rollout", "status", "deployment/quorate-scaler", f"--timeout={TIMEOUT}s")


def create_secret() -> None:
    run("kubectl", "create", "namespace", NAMESPACE)
    run("kubectl", "label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
    run("node/deploy/certs.sh", str(CERTS), "quorate.quorate.svc", "*.quorate-members.quorate.svc")
    files = [f"--from-file={CERTS}/{name}" for name in ("ca.crt", "tls.crt", "tls.key")]
    run("kubectl", "create", "secret", "generic", "quorate-tls", *files)
    # An application's certificate has the same CA, but not the members' names.
    request = run("openssl", "req", "-new", "-key", f"{CERTS}/tls.key", "-subj", "/O=app")
    signing = ["-CA", f"{CERTS}/ca.crt", "-CAkey", f"{CERTS}/ca.key", "-set_serial", "2", "-days", "1"]
    run("openssl", "x509", "-req", *signing, "-out", f"{CERTS}/app.crt", stdin=request)


def is_refused(action: Callable[[], object]) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException):
        action()
        return False
    return True


def grow_and_shrink(cluster: Cluster) -> None:
    run("helm", "install", "quorate", CHART, VALUES, *WAIT)
    assert len(cluster.voters()) == 3, "helm --wait returned early"
    cluster.is_writing = True
    cluster.check(3, "helm install")
    assert terminal("kubectl exec quorate-0 -- quoratectl put greeting hello") == "OK\n"
    assert cluster.request(0, "/members", None, 2380, tls(CERTS / "tls.crt"))
    assert is_refused(lambda: cluster.request(0, "/members", None, 2380)), "an application reaches the peer port"
    assert is_refused(lambda: cluster.request(0, "/version", None, 2379, tls(None))), "a client needs no certificate"
    budget = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/quorate"
    wait("one eviction is allowed", lambda: Api(TMP).call("GET", budget)["status"]["disruptionsAllowed"] == 1)

    processes = cluster.processes(3)
    upgrade("replicas=5", *WAIT)
    assert len(cluster.voters()) == 5, "helm --wait returned early"
    cluster.check(5, "from 3 to 5 members")

    ids = [member["ID"] for member in cluster.members()]
    leader = ids.index(cluster.call(0, "maintenance/status")["leader"])
    cluster.call(leader, "maintenance/transfer-leadership", targetID=ids[4])
    upgrade("replicas=3", *WAIT)
    assert "Transferring leadership to quorate-" in cluster.log("quorate-scaler")
    cluster.check(3, "from 5 to 3 members, one of which was the leader")
    assert cluster.processes(3) == processes, "scaling restarted a member"


def enable_authentication(cluster: Cluster) -> None:
    cluster.call(0, "auth/user/add", name="root", password="secret")
    cluster.call(0, "auth/user/grant", user="root", role="root")
    cluster.call(0, "auth/enable")
    cluster.password = "secret"
    wait("the scaler asks for the password", lambda: "refused the login" in cluster.log("quorate-scaler"))
    cluster.call(0, "auth/disable")
    cluster.password = ""
    cluster.tokens.clear()

    # The manual stores the password first, so the pods must also accept one that they do not need yet.
    follow("store-password", {"PASSWORD": "secret"})
    for deployment in ("scaler", "backup"):
        run("kubectl", "rollout", "status", f"deployment/quorate-{deployment}", f"--timeout={TIMEOUT}s")
    cluster.wait_for_backups(1)
    cluster.call(0, "auth/enable")
    cluster.password = "secret"
    cluster.wait_for_backups(2)
    cluster.check(3, "authentication is enabled for the remaining steps")


def interrupt_and_repair(cluster: Cluster) -> None:
    cluster.kubelet.unschedulable = {"quorate-4"}
    upgrade("replicas=5")
    wait("the scaler waits", lambda: "Waiting for quorate-4 to be healthy" in cluster.log("quorate-scaler"))
    assert (len(cluster.voters()), len(cluster.members())) == (3, 5)
    run("helm", "rollback", "quorate", *WAIT)
    cluster.check(3, "a pod that cannot start gets no vote, and helm rollback removes the learners")

    cluster.kubelet.unschedulable = set()
    upgrade("replicas=5", *WAIT)
    for pod in (3, 4):
        assert (cluster.volume(f"data-quorate-{pod}") / "quorate.removed/member").exists()
    cluster.check(5, "from 3 to 5 members on the volumes of removed members")

    cluster.kubelet.unschedulable = {"quorate-0"}
    run("kubectl", "delete", "pvc/data-quorate-0", "pod/quorate-0")
    upgrade("replicas=3")
    wait("the scaler waits", lambda: "Waiting for quorate-0 to be healthy" in cluster.log("quorate-scaler"))
    assert len(cluster.call(1, "cluster/member/list", linearizable=True)["members"]) == 5
    cluster.kubelet.unschedulable = set()
    cluster.check(3, "from 5 to 3 members, only after quorate-0 has recovered from a lost volume")

    processes = cluster.processes(3)
    upgrade("tls.requireClientCertificates=false", *WAIT)
    wait("all pods are replaced", lambda: not set(processes) & set(cluster.processes(3)))
    cluster.check(3, "a rolling restart")
    assert cluster.request(0, "/version", None, 2379, tls(None))


def interrupt_change(cluster: Cluster, replicas: int, step: str) -> None:
    """Changes `replicas`, and kills the new scaler as soon as it logs `step`. That scaler is not restarted."""
    old = cluster.pod("quorate-scaler")
    upgrade(f"replicas={replicas}")
    wait("the scaler is replaced", lambda: old.name not in cluster.kubelet.pods)
    wait(f"the scaler logs {step}", lambda: step in cluster.log("quorate-scaler"), pause=0.03)
    scaler = cluster.pod("quorate-scaler")
    scaler.restarts = False
    scaler.send(signal.SIGKILL)


def change_quickly_and_crash(cluster: Cluster) -> None:
    for replicas, step, killed in ((7, "Promoting", 1), (1, "Removing quorate-2", 0), (5, "Promoting", 2)):
        interrupt_change(cluster, replicas, step)
        cluster.pod(f"quorate-{killed}").send(signal.SIGKILL)
    upgrade("replicas=3", *WAIT)
    cluster.check(3, "changes to 7, 1 and 5 members are interrupted halfway, and a member is killed each time")

    ids = [member["ID"] for member in cluster.members()]
    for pod in range(3):
        cluster.pod(f"quorate-{pod}").send(signal.SIGKILL)
    lose_volume(cluster, "quorate-0")
    cluster.check(3, "all members are killed, and quorate-0 loses its volume")

    processes = cluster.processes(3)
    run("kubectl", "scale", "statefulset/quorate", "--replicas=1")
    wait("the pods are replaced", lambda: not set(processes[1:]) & set(cluster.processes(3)))
    cluster.check(3, "the scaler undoes kubectl scale")
    assert [member["ID"] for member in cluster.members()] == ids


def without_helm(cluster: Cluster) -> None:
    run("helm", "uninstall", "quorate", *WAIT)
    wait("all pods are gone", lambda: not cluster.kubelet.pods)
    apply(1)
    cluster.check(1, "helm template: from 3 stopped members to 1")
    apply(3)
    cluster.check(3, "helm template: from 1 to 3 members")
    apply(1)
    cluster.check(1, "helm template: from 3 to 1 member")


def lose_everything_and_restore(cluster: Cluster) -> None:
    cluster.is_writing = False
    backups = cluster.volume("quorate-backup")
    # The next backup may have begun before the last write, so wait for two.
    cluster.wait_for_backups(2)

    lose_volume(cluster, "quorate-0")
    wait("the pod waits", lambda: "Waiting for a quorum, because this pod has no data" in cluster.log("quorate-0"))
    assert not list(cluster.volume("data-quorate-0").iterdir())
    print("ok: the only member does not create a second cluster on an empty volume", flush=True)

    run("kubectl", "delete", "--filename=-", stdin=template(1))
    run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/instance=quorate,app.kubernetes.io/component=member")
    run("kubectl", "delete", "configmap", "quorate-cluster")
    job = Path("ci/deploy/helm/restore-job.yaml").read_text()
    job = re.sub(r"backup-\w+-\w+\.db", max(backups.glob("*.db")).name, job)
    job = job.replace("- restore\n", "- restore\n        - --bump-revision=1000000000\n")
    run("kubectl", "create", "--filename=-", stdin=job)
    run("kubectl", "wait", "--for=condition=complete", "job/quorate-restore", f"--timeout={TIMEOUT}s")
    run("kubectl", "delete", "job/quorate-restore")
    run("helm", "install", "quorate", CHART, VALUES, *WAIT)
    cluster.is_writing = True
    cluster.check(3, "a restored backup")
    assert int(cluster.call(0, "maintenance/status")["header"]["revision"]) > 1_000_000_000


def main() -> None:
    os.umask(0o022)
    start_control_plane(TMP, SERVER)
    create_secret()
    cluster = Cluster(Kubelet(TMP, SERVER))
    repeat(cluster.kubelet.sync, 0.7)
    repeat(cluster.write, 0.1)
    follow_runbooks(cluster)
    if "--runbooks" not in sys.argv:
        grow_and_shrink(cluster)
        enable_authentication(cluster)
        interrupt_and_repair(cluster)
        change_quickly_and_crash(cluster)
        without_helm(cluster)
        lose_everything_and_restore(cluster)
    print("all steps passed", flush=True)
    os._exit(0)


if __name__ == "__main__":
    try:
        main()
    finally:
        fail()
