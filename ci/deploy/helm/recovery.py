"""Breaks the installed chart, and follows the runbooks of docs/operations/helm.md as they are written."""

import re
import signal

from archive_storage import Storage
from containers import run
from kubelet import HOST
from polling import TIMEOUT, wait
from release import (
    BACKUPS,
    CHART,
    FAST_LOGINS,
    MANUAL,
    SERVER,
    TMP,
    WAIT,
    WORK,
    Cluster,
    encode,
    follow,
    lose_volume,
    terminal,
    upgrade,
)

NO_DATA = "Waiting for a quorum, because this pod has no data"


def check(cluster: Cluster, what: str) -> None:
    """Checks the members, the acknowledged writes, the users, and that authentication is enabled."""
    cluster.is_writing = True
    cluster.check(3, what)
    wait("the users exist", lambda: cluster.call(0, "auth/user/list")["users"] == ["app", "root"])
    wait("authentication is enabled", lambda: cluster.call(0, "auth/status")["enabled"])


def restore(file: str, check: bool = True) -> str:
    return follow("restore", {"$FILE": file}, check)


def claims() -> str:
    return run("kubectl", "get", "pvc", "--output=jsonpath={.items[*].metadata['uid','deletionTimestamp']}")


def check_no_cluster_is_created(cluster: Cluster) -> None:
    wait("quorate-0 decides", lambda: re.search(f"{NO_DATA}|Creating a cluster", cluster.log("quorate-0")))
    assert "Creating a cluster" not in cluster.log("quorate-0"), "quorate-0 has created an empty cluster"


def delete_data(cluster: Cluster) -> None:
    follow("delete-data")
    wait("all pods are gone", lambda: not cluster.kubelet.pods)


def reinstall_from(cluster: Cluster, file: str) -> None:
    delete_data(cluster)
    run("helm", "install", "quorate", CHART, FAST_LOGINS, "--set=maintenance=true")
    wait("quorate-0 runs", lambda: cluster.kubelet.pods["quorate-0"].is_ready)
    restore(file)


def install_and_upgrade(cluster: Cluster) -> None:
    run("helm", "install", "quorate", CHART, FAST_LOGINS, "--set=persistence.size=8Gi", *WAIT)
    run("helm", "upgrade", "quorate", CHART, FAST_LOGINS, "--reset-values", *WAIT)
    follow("store-password", {"PASSWORD": "secret"})
    for user in ("root", "app"):
        cluster.call(0, "auth/user/add", name=user, password="secret")
    cluster.call(0, "auth/user/grant", user="root", role="root")
    cluster.call(0, "auth/enable")
    cluster.password = "secret"
    run("kubectl", "rollout", "status", "deployment/quorate-scaler", f"--timeout={TIMEOUT}s")
    check(cluster, "an upgrade from the earlier default size")


def replace_volume(cluster: Cluster) -> None:
    old = cluster.pod("quorate-1")
    follow("replace-volume")
    wait("the pod is replaced", lambda: cluster.kubelet.pods["quorate-1"] is not old)
    check(cluster, "a replaced volume")


def reinstall_without_first_volume(cluster: Cluster) -> None:
    run("helm", "uninstall", "quorate", *WAIT)
    wait("all pods are gone", lambda: not cluster.kubelet.pods)
    run("kubectl", "delete", "pvc/data-quorate-0", "configmap/quorate-cluster")
    cluster.kubelet.unschedulable = {"quorate-1", "quorate-2"}
    run("helm", "install", "quorate", CHART, FAST_LOGINS)
    check_no_cluster_is_created(cluster)
    cluster.kubelet.unschedulable = set()
    run("kubectl", "rollout", "status", "deployment/quorate-scaler", f"--timeout={TIMEOUT}s")
    check(cluster, "an installation without the first volume and the ConfigMap")


def lose_quorum(cluster: Cluster) -> None:
    """Leaves quorate-0 empty and quorate-1 stale, restarts quorate-2 without a quorum, and deletes the record."""
    stale = cluster.pod("quorate-1")
    stale.restarts = False
    stale.send(signal.SIGKILL)
    count = len(cluster.acknowledged)
    wait("quorate-1 misses writes", lambda: len(cluster.acknowledged) > count + 5)
    lose_volume(cluster, "quorate-0")
    cluster.pod("quorate-2").send(signal.SIGKILL)
    run("kubectl", "delete", "configmap/quorate-cluster")
    before = claims()
    follow("replace-volume", check=False)

    follow("stop")
    survivor = re.findall(r"(?m)^Keep (\S+)", follow("compare"))[0]
    follow("export", {"quorate-2": survivor})
    restore("survivor.db")
    check(cluster, "a lost quorum, without backups")
    assert claims() == before, "a runbook has deleted a volume"
    for pod in (1, 2):
        assert (cluster.volume(f"data-quorate-{pod}") / "quorate.replaced-1/member").exists()


def restore_backup(cluster: Cluster) -> None:
    cluster.is_writing = False
    upgrade(BACKUPS, *WAIT)
    cluster.wait_for_backups(1)
    follow("check-backups")
    follow("download", {"NAME": re.findall(r"backup-\S+\.db", terminal("kubectl logs deployment/quorate-backup"))[-1]})
    assert "is in use" in restore("backup.db", check=False), "a running member's data was replaced"
    cluster.call(0, "kv/put", key=encode("after the backup"))

    follow("stop")
    (WORK / "truncated.db").write_bytes((WORK / "backup.db").read_bytes()[:-100])
    restore("truncated.db", check=False)
    assert [path.name for path in cluster.volume("data-quorate-0").iterdir()] == ["quorate"]
    restore("backup.db")
    assert "kvs" not in cluster.call(0, "kv/range", key=encode("after the backup"))
    cluster.check(3, "a restore over existing data, after one from a truncated file")

    reinstall_from(cluster, "backup.db")
    check(cluster, "a restore into a new installation")


def restorable_revision() -> int:
    """Returns the newest revision in the archive, or 0 while doctor reports a problem."""
    report = follow("check-archive", check=False)
    found = re.search(r"newest restorable point is revision (\d+)", report)
    return int(found[1]) if found and "Nothing to act on" in report else 0


def restore_archive(cluster: Cluster) -> None:
    storage = Storage(TMP, HOST)
    example = "s3://backups/production?region=eu-west-1"
    follow("archive", {example: storage.url, "archive-credentials": str(storage.credentials)})
    check(cluster, "the archive is turned on")
    cluster.is_writing = False
    archived = list(cluster.acknowledged)
    revision = int(cluster.call(0, "kv/range", key=encode("any"))["header"]["revision"])
    wait("the archive has those writes", lambda: restorable_revision() >= revision)
    quoratectl = str(SERVER.with_name("quoratectl"))
    run(quoratectl, "archive", "export", storage.url, str(WORK / "archive.db"), storage.credentials_flag)
    reinstall_from(cluster, "archive.db")
    storage.kill()
    # One more put may have been in flight.
    cluster.acknowledged = archived
    check(cluster, "a restore from the archive")


def lose_only_member(cluster: Cluster) -> None:
    """Loses the volume and the record of a single member, and then allows a new cluster."""
    cluster.is_writing = False
    delete_data(cluster)
    run("kubectl", "delete", "secret/quorate-auth", "pvc/quorate-backup")
    cluster.password, cluster.acknowledged = "", []
    run("helm", "install", "quorate", CHART, "--set=replicas=1", *WAIT)
    cluster.kubelet.unschedulable = {"quorate-0"}
    run("kubectl", "delete", "pvc/data-quorate-0", "pod/quorate-0")
    run("kubectl", "delete", "configmap/quorate-cluster", f"pod/{cluster.pod('quorate-scaler').name}")
    wait("the new scaler waits", lambda: "Waiting for a quorum" in cluster.log("quorate-scaler"))
    cluster.kubelet.unschedulable = set()
    check_no_cluster_is_created(cluster)
    follow("allow-new")
    wait("there is a cluster", lambda: "has 1 healthy member" in cluster.log("quorate-scaler"))
    print("ok: a single member without its volume and the ConfigMap needs permission to start over", flush=True)


def follow_runbooks(cluster: Cluster) -> None:
    """Installs the chart, runs every runbook, and removes the installation."""
    install_and_upgrade(cluster)
    reinstall_without_first_volume(cluster)
    replace_volume(cluster)
    lose_quorum(cluster)
    restore_backup(cluster)
    restore_archive(cluster)
    lose_only_member(cluster)
    delete_data(cluster)
    MANUAL.check_all_used()
