#!/usr/bin/env python3
"""Fills the disks of three real members. No member may exit, and each must return without an operator.

Run it under `unshare -rmn`, because it mounts file systems and uses fixed ports.
QUORATE_BIN and QUORATECTL_BIN name the programs, and ETCD_DIR the directory with etcd and etcdctl.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from launcher import spawn
from local_cluster import SAMPLES, LocalCluster, Member, encode, quoratectl
from polling import TIMEOUT, wait

MIB = 1 << 20
VALUE = base64.b64encode(os.urandom(MIB)).decode()
# This value is too large for the margin.
MEDIUM = base64.b64encode(bytes(20_000)).decode()
# With this much free space, a member has used a part of its margin.
SHORT_MIB = 65
# With this much, it has used more than half of its margin.
FULL_MIB = 35
FLAGS = ["--snapshot-count=10", "--snapshot-catchup-entries=5", "--election-timeout=2000"]


@contextlib.contextmanager
def filled(member: Member, free_mib: int) -> Iterator[None]:
    """Takes all but `free_mib` of the member's disk, as another program would."""
    path = member.data / "other-program"
    with path.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while shutil.disk_usage(member.data).free > free_mib * MIB:
            file.write(bytes(MIB))
    yield
    path.unlink()


def put(member: Member, key: str = "small", value: str = MEDIUM) -> bool:
    """Returns False if the put is refused for lack of space."""
    try:
        member.call("kv/put", {"key": encode(key), "value": value})
    except http.client.HTTPException as error:
        if "database space exceeded" not in str(error):
            raise
        return False
    return True


def grow(member: Member, mib: int) -> None:
    assert all(put(member, f"k/{n}", VALUE) for n in range(mib)), "a put is refused although a quorum has room"


def delete_all(member: Member) -> None:
    reply = member.call("kv/deleterange", {"key": encode("a"), "range_end": encode("z")})
    member.call("kv/compaction", {"revision": reply["header"]["revision"]})


def is_aside(member: Member) -> bool:
    member.check_running()
    try:
        member.fetch("/readyz")
    except http.client.HTTPException as error:
        member.fetch("/livez")  # This fails if the member has closed its port since.
        return f"short of disk space: {member.data}" in str(error)
    return False


def closes_connection(member: Member, request: bytes) -> bool:
    with socket.create_connection(("127.0.0.1", member.port), timeout=8) as connection:
        connection.sendall(request)
        return not connection.recv(1)


def health(member: Member, query: str = "") -> str:
    try:
        return member.fetch(f"/health?{query}")
    except http.client.HTTPException as error:
        return str(error)


def status(member: Member) -> str:
    return quoratectl("--endpoints", member.url, "status", succeeds=None)


def findings(member: Member) -> list[str]:
    report = json.loads(quoratectl("--endpoints", member.url, "doctor", "-w", "json", succeeds=None))
    return [finding["kind"] for finding in report["findings"]]


def wait_until_well(members: list[Member]) -> None:
    wait("all members accept puts", lambda: all(put(it) for it in members))
    wait("no member has errors", lambda: not any(it.call("maintenance/status", {}).get("errors") for it in members))


def leave_and_return(member: Member, other: Member) -> None:
    """Fills the disk of `member`, which must send its clients away, and later continue a watch where it ended."""
    events = member.data.with_suffix(".events")
    watch = spawn([Path(os.environ["ETCD_DIR"], "etcdctl"), "--endpoints", member.url, "watch", "w"], events)
    with contextlib.ExitStack() as stack:
        stack.callback(watch.kill)
        wait("the watch runs", lambda: put(other, "w", encode("before")) and "before" in events.read_text())
        idle = http.client.HTTPConnection("127.0.0.1", member.port, timeout=TIMEOUT)
        idle.request("GET", "/version")
        idle.getresponse().read()
        with filled(member, 0):
            grow(other, 15)
            wait("the member steps aside", lambda: is_aside(member))
            wait("a JSON call is refused", lambda: closes_connection(member, b"POST /v3/kv/range HTTP/1.1\r\n\r\n"))
            assert closes_connection(member, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), "a gRPC client gets a handshake"
            assert not idle.sock.recv(1), "an open connection stays"
            member.fetch("/livez")
            assert '"true"' in health(member, "exclude=NOSPACE&serializable=true")
            assert member.metric("quorate_disk_short") and not member.metric("quorate_puts_refused")
            wait("doctor names the disk", lambda: all("disk-space" in findings(it) for it in (member, other)))
            wait("status finds the others", lambda: "degraded: 2 of 3" in status(member))
            grow(other, 15)
            put(other, "w", encode("after"))

        def serves() -> bool:
            reply = member.call("kv/range", {"key": encode("w"), "serializable": True})
            assert reply["kvs"][0]["value"] == encode("after"), "the member serves before it has caught up"
            return True

        wait("the member serves", serves, pause=0.005)
        wait("the watch continues", lambda: "after" in events.read_text())


def full_leader(cluster: LocalCluster) -> None:
    other, _, leader = sorted(cluster.members, key=lambda member: member.metric("etcd_server_is_leader"))
    leave_and_return(leader, other)


def migration(cluster: LocalCluster) -> None:
    converted, other, _ = cluster.members
    cluster.kill()
    for member in cluster.members:
        shutil.rmtree(member.data / "member")
        member.start([Path(os.environ["ETCD_DIR"], "etcd")], *FLAGS, variables={})
    wait("etcd has a version", lambda: all('"etcdcluster":"3.7' in it.fetch("/version") for it in cluster.members))
    converted.stop(signal.SIGTERM)
    cluster.start(*FLAGS)
    leave_and_return(converted, other)


def no_quorum(cluster: LocalCluster) -> None:
    first, second, third = cluster.members
    grow(third, 60)
    with filled(first, SHORT_MIB), filled(second, SHORT_MIB):
        wait("all members refuse puts", lambda: not any(put(member) for member in cluster.members))
        wait("the health checks fail", lambda: all("ALARM NOSPACE" in health(member) for member in cluster.members))
        for member in cluster.members:
            assert '"true"' in health(member, "exclude=NOSPACE") and member.metric("quorate_puts_refused")
            assert put(member, value=encode("small")), "a small write is refused"
        wait("doctor reports the effect first", lambda: findings(third)[:1] == ["puts-refused"])
        wait("status reports the effect", lambda: "The cluster refuses puts" in status(third))
        delete_all(first)
        wait_until_well(cluster.members)


def one_down(cluster: LocalCluster) -> None:
    short, down, other = cluster.members
    with filled(short, FULL_MIB):
        wait("the member steps aside", lambda: is_aside(short))
        grow(other, 2)
        down.kill()
        wait("puts are refused", lambda: not put(short) and not put(other))
        delete_all(other)
        down.start([os.environ["QUORATE_BIN"]], *FLAGS, variables={})
        wait("puts work again", lambda: put(other))


def no_commit(cluster: LocalCluster) -> None:
    full, down, other = cluster.members
    with filled(full, 0):
        wait("the member steps aside", lambda: is_aside(full))
        grow(other, 50)
        down.kill()
        wait("doctor reports the effect first", lambda: findings(other)[:1] == ["no-commit"])
        assert other.metric("quorate_commit_stalled")
    cluster.start(*FLAGS)


def early_warning(cluster: LocalCluster) -> None:
    member = cluster.members[0]
    grow(member, 40)
    assert "disk-margin" not in findings(member)
    with filled(member, 110):
        wait("doctor warns of the space", lambda: "disk-margin" in findings(member))
        assert put(member)
    wait("the warning ends", lambda: "disk-margin" not in findings(member))
    for number in range(os.statvfs(member.data).f_ffree - 100):
        (member.data / f"other-{number}").touch()
    wait("doctor warns of the inodes", lambda: "disk-margin" in findings(member))


def large_snapshot(cluster: LocalCluster) -> None:
    small, _, other = cluster.members
    small.kill()
    wait("there is a leader", lambda: put(other))
    grow(other, 100)
    with filled(small, 95):
        small.start([os.environ["QUORATE_BIN"]], *FLAGS, variables={})
        wait("the member steps aside", lambda: is_aside(small))
        delete_all(other)
        wait_until_well(cluster.members)


def brief_shortage(cluster: LocalCluster) -> None:
    short, _, other = cluster.members
    with filled(short, SHORT_MIB):
        wait("the member is short", lambda: short.metric("quorate_disk_short"))
        for _ in range(50):
            assert put(other) and put(short), "a short member does not serve"
            time.sleep(0.1)


def rebuild(cluster: LocalCluster) -> None:
    """A member needs a snapshot that fits only in place of its store. The second time, it is killed on its way back."""
    small, _, other = cluster.members
    grow(other, 150)
    evidence = small.data / "member/wal/earlier.damaged-2"
    evidence.touch()
    for is_killed in False, True:
        wait_until_well(cluster.members)
        # A start deletes the tables of an unfinished merge, which would make room for the snapshot.
        wait("the member has merged its tables", lambda: shutil.disk_usage(small.data).used < 210 * MIB)
        small.stop(signal.SIGTERM)
        former = set(small.data.glob("member/kv/*"))
        for _ in range(100):
            wait("there is a leader", lambda: put(other))
            time.sleep(0.05)
        with filled(small, 130):
            small.start([os.environ["QUORATE_BIN"]], *FLAGS, variables={})
            wait("the member asks for a rebuild", (small.data / "member/expendable").exists, pause=0.005)
            if is_killed:
                small.kill()
                small.start([os.environ["QUORATE_BIN"]], *FLAGS, variables={})
            wait_until_well(cluster.members)
            wait("the alarm is cleared", lambda: not other.call("maintenance/alarm", {}).get("alarms"))
            assert not any(it.exists() for it in former) and list(small.data.glob("member/**/*damaged*")) == [evidence]
            cluster.assert_same_data()


def conversion(cluster: LocalCluster) -> None:
    """Starts a single member of data format 1 without room, on a disk that fills meanwhile, and after a kill."""
    cluster.kill()
    (member,) = cluster.members = cluster.members[:1]
    shutil.rmtree(member.data / "member")
    sample = SAMPLES / "format-1-1f126044/one-merged.tar.xz"
    subprocess.run(["tar", "-xf", sample, "--strip-components=1", "-C", member.data], check=True)

    def wait_for_format(expected: int) -> None:
        wait("the member reports its format", lambda: member.metric("quorate_data_format"))
        assert member.metric("quorate_data_format") == expected

    def start() -> None:
        member.start([os.environ["QUORATE_BIN"]], *FLAGS, variables={})

    with filled(member, FULL_MIB):
        start()
        wait_for_format(1)
    wait_until_well([member])
    grow(member, 80)
    wait("the rows are flushed", lambda: put(member) and member.metric("quorate_disk_table_bytes") > 80 * MIB)
    request = {"revision": member.revision()}
    expected = member.call("maintenance/hashkv", request)["hash"]
    member.kill()

    start()
    member.signal_during_conversion(signal.SIGSTOP)
    with filled(member, 0):
        member.signal(signal.SIGCONT)
        wait_for_format(1)
        assert not any(member.data.glob("member/kv/*/keyspaces/2")), "the copy is not deleted"
    member.kill()

    start()
    member.signal_during_conversion(signal.SIGKILL)
    member.kill()
    cluster.start(*FLAGS)
    wait_for_format(2)
    assert member.call("maintenance/hashkv", request)["hash"] == expected


def main() -> None:
    known = [full_leader, migration, no_quorum, one_down, no_commit, early_warning, large_snapshot, conversion]
    known += [brief_shortage, rebuild]
    steps = {step.__name__: step for step in known}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", nargs="+", choices=steps, default=list(steps), help="each gets a new cluster")
    names = parser.parse_args().steps
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for name in names:
        with contextlib.ExitStack() as stack:
            root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            cluster = LocalCluster(root / "member", 3, 23790)
            for member in cluster.members:
                member.data.mkdir(exist_ok=True)
                options = "size=700m,nr_inodes=3000,mode=700"
                subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", member.data], check=True)
                stack.callback(subprocess.check_call, ["umount", "--lazy", str(member.data)])
            stack.callback(cluster.kill)
            try:
                cluster.start(*FLAGS)
                steps[name](cluster)
                wait_until_well(cluster.members)
            except AssertionError, OSError, http.client.HTTPException:
                for log in sorted(root.glob("*.log")):
                    print(f"--- {log}", *log.read_text().splitlines()[-12:], sep="\n")
                raise
        print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
