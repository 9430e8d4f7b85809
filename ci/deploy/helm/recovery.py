"""Breaks the installed chart, and follows the runbooks of docs/operations/helm.md as they are written."""

import re

from archive_storage import Storage
from availability import gather_on_worker
from containers import run
from nodes import HOST, SERVER, SHARED, is_ready
from polling import wait
from release import (
    BACKUPS,
    BASE,
    CHART,
    MANUAL,
    NO_DATA,
    WAIT,
    WORK,
    Cluster,
    encode,
    follow,
    kill,
    terminal,
    upgrade,
    wait_for_scaler,
)

QUORATECTL = SERVER.with_name("quoratectl")


def restore(cluster: Cluster, source: str, check: bool = True) -> str:
    command = f"{QUORATECTL} restore --yes --user root:{cluster.password}"
    return follow("restore", {"quoratectl restore backup.db": f"{command} {source}"}, check)


def install_empty(cluster: Cluster, file: str) -> None:
    """Replaces the release with one that awaits a restore. It must not serve, and must not grow."""
    follow("save-values", {"quoratectl": str(QUORATECTL), "backup.db": file})
    delete_data(cluster)
    follow("install-empty")
    cluster.wait_for_log("quorate-scaler", "Waiting for a leader")
    assert not is_ready(cluster.get("pods/quorate-0")), "a member without data is ready"


def claims() -> str:
    return run("kubectl", "get", "pvc", "--output=jsonpath={.items[*].metadata['uid','deletionTimestamp']}")


def check_no_cluster_is_created(cluster: Cluster) -> None:
    cluster.wait_for_log("quorate-0", f"{NO_DATA}|Creating a cluster")
    assert "Creating a cluster" not in cluster.log("quorate-0"), "quorate-0 has created an empty cluster"


def delete_data(cluster: Cluster) -> None:
    follow("delete-data")
    wait("all pods are gone", lambda: not cluster.pods())


def replace_volume(pod: int, check: bool = True) -> str:
    return follow("replace-volume", {"quorate-1": f"quorate-{pod}", f"quorate-{pod}": "quorate-1"}, check)


def lose_node(cluster: Cluster) -> None:
    """Loses the node that has the leader and the scaler. The machine then serves as the replacement node."""
    pod, node = gather_on_worker(cluster)
    volume, before = cluster.volume(f"data-quorate-{pod}").name, claims()
    with cluster.undisturbed(3, "the replacement of a lost node and its volume"):
        node.cut_power()
        output = replace_volume((pod + 1) % 3, check=False)
        assert "dial tcp" in output and claims() == before, f"a second volume may be deleted: {output}"
        replace_volume(pod)
        follow("delete-node", {"NODE": node.name})
        wait("the pod leaves", lambda: cluster.get(f"pods/quorate-{pod}")["spec"].get("nodeName") != node.name, pause=1)
        node.power_on()
        cluster.kube.wait_for_nodes()
        wait_for_scaler()
    assert cluster.volume(f"data-quorate-{pod}").name != volume


def reinstall_without_first_volume(cluster: Cluster) -> None:
    run("helm", "uninstall", "quorate", *WAIT)
    wait("all pods are gone", lambda: not cluster.pods())
    run("kubectl", "delete", "pvc/data-quorate-0", "configmap/quorate-cluster")
    with cluster.holding("quorate-1", "quorate-2"):
        run("helm", "install", "quorate", CHART, f"{BASE},antiAffinity=preferred")
        check_no_cluster_is_created(cluster)
    wait_for_scaler()
    cluster.check(3, "an installation without the first volume and the ConfigMap")


def lose_quorum(cluster: Cluster) -> None:
    """Leaves quorate-0 empty and quorate-1 stale, restarts quorate-2 without a quorum, and deletes the record."""
    with cluster.holding("quorate-1"):
        cluster.delete("quorate-1")
        cluster.writer.start()
        cluster.delete("quorate-0", with_volume=True)
        check_no_cluster_is_created(cluster)
        kill(2)
        run("kubectl", "delete", "configmap/quorate-cluster")
        before = claims()
        assert "is unhealthy" in replace_volume(1, check=False)

        # quorate-1 stays pending, so the first step must fail. The second one must not choose without that member.
        assert "timed out" in follow("stop", {"quorate --timeout 5m": "quorate --timeout 1s"}, check=False)
        wait("the other pods run", lambda: sum(map(is_ready, cluster.pods("quorate-[02]").values())) == 2)
        output = follow("compare", check=False)
        assert "Keep " not in output and "quorate-1" in output, output

    follow("stop")
    assert re.findall(r"(?m)^Keep (\S+)", follow("compare")) == ["quorate-2"]
    follow("export")
    assert claims() == before, "a runbook has deleted a volume before the export"
    install_empty(cluster, "survivor.db")
    restore(cluster, "survivor.db")
    cluster.check(3, "a lost quorum, without backups")


def restore_backup(cluster: Cluster) -> None:
    cluster.writer.stop()
    upgrade(BACKUPS, *WAIT)
    cluster.wait_for_backups(1)
    follow("check-backups")
    follow("download", {"NAME": re.findall(r"backup-\S+\.db", terminal("kubectl logs deployment/quorate-backup"))[-1]})
    cluster.call(0, "kv/put", key=encode("after the backup"))
    containers = cluster.containers(3)

    (WORK / "truncated.db").write_bytes((WORK / "backup.db").read_bytes()[:-100])
    assert "truncated" in restore(cluster, "truncated.db", check=False)
    assert "kvs" in cluster.call(0, "kv/range", key=encode("after the backup"))
    restore(cluster, "backup.db")
    cluster.check(3, "a restore of the running cluster, after one from a truncated file")
    assert cluster.containers(3) == containers, "a member has restarted"
    assert "kvs" not in cluster.call(0, "kv/range", key=encode("after the backup"))


def restorable_revision() -> int:
    """Returns the newest revision in the archive, or 0 while doctor reports a problem."""
    report = follow("check-archive", check=False)
    found = re.search(r"newest restorable point is revision (\d+)", report)
    return int(found[1]) if found and "Nothing to act on" in report else 0


def restore_archive(cluster: Cluster) -> None:
    storage = Storage(SHARED, HOST)
    example = "s3://backups/production?region=eu-west-1"
    with cluster.undisturbed(3, "turning on the archive"):
        follow("archive", {example: storage.url, "archive-credentials": str(storage.credentials)})
    cluster.writer.stop()
    revision = int(cluster.call(0, "kv/range", key=encode("any"))["header"]["revision"])
    wait("the archive has those writes", lambda: restorable_revision() >= revision, pause=2)
    install_empty(cluster, "backup.db")
    restore(cluster, f"'{storage.url}' {storage.credentials_flag}")
    cluster.check(3, "a restore from the archive into a new installation")
    storage.kill()


def lose_only_member(cluster: Cluster) -> None:
    """Loses the volume and the record of a single member, and then allows a new cluster."""
    cluster.writer.stop()
    delete_data(cluster)
    run("helm", "install", "quorate", CHART, BASE, "--set=replicas=1", *WAIT)
    with cluster.holding("quorate-0"):
        cluster.delete("quorate-0", with_volume=True)
        run("kubectl", "delete", "configmap/quorate-cluster", *(f"pod/{it}" for it in cluster.pods("quorate-scaler")))
        cluster.wait_for_log("quorate-scaler", "Waiting for a quorum")
    check_no_cluster_is_created(cluster)
    follow("allow-new")
    cluster.wait_for_log("quorate-scaler", "has 1 healthy member")


def check_manual(_: Cluster) -> None:
    MANUAL.check_all_used()
