#!/usr/bin/env python3
"""Fills the disks of three real members. No member may exit, and each must return without an operator.

Run it under `unshare -rmn`, because it mounts file systems and uses fixed ports.
QUORATE_BIN and QUORATECTL_BIN name the programs, and FORMAT_1_BIN the server of release 1f126044.
"""

import argparse
import base64
import contextlib
import http.client
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from local_cluster import LocalCluster, Member, encode, quoratectl
from polling import TIMEOUT, wait

MIB = 1 << 20
VALUE = base64.b64encode(os.urandom(MIB)).decode()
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


def put(member: Member, key: str = "small", value: str = "") -> bool:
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
        return f"short of disk space: {member.data}" in str(error)
    return False


def is_sent_elsewhere(member: Member) -> bool:
    try:
        put(member)
    except http.client.HTTPException as error:
        return "there is no connection available" in str(error)
    return False


def wait_until_well(members: list[Member]) -> None:
    wait("all members accept puts", lambda: all(not it.metric("quorate_disk_short") and put(it) for it in members))
    assert not any(member.call("maintenance/status", {}).get("errors") for member in members)


def full_leader(cluster: LocalCluster) -> None:
    other, _, leader = sorted(cluster.members, key=lambda member: member.metric("etcd_server_is_leader"))
    with filled(leader, 0):
        grow(other, 15)
        wait("the leader steps aside", lambda: is_aside(leader))
        assert leader.call("maintenance/status", {})["errors"][0].startswith("short of disk space")
        leader.fetch("/livez")
        assert is_sent_elsewhere(leader), "etcd's client would not repeat the put on another member"
        grow(other, 15)


def no_quorum(cluster: LocalCluster) -> None:
    first, second, third = cluster.members
    grow(third, 40)
    with filled(first, 100), filled(second, 100):
        wait("all members refuse puts", lambda: not any(put(member) for member in cluster.members))
        delete_all(first)
        wait_until_well(cluster.members)


def one_down(cluster: LocalCluster) -> None:
    short, down, other = cluster.members
    with filled(short, 50):
        wait("the member steps aside", lambda: is_aside(short))
        grow(other, 2)
        down.kill()
        wait("puts are refused", lambda: not put(short) and not put(other))
        delete_all(other)
        down.start([os.environ["QUORATE_BIN"]], *FLAGS, variables={})
        wait("puts work again", lambda: put(other))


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


def signal_during_copy(member: Member, number: int) -> None:
    """Sends a signal as soon as the member writes compressed tables. The whole conversion takes less than a second."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(FileNotFoundError):
            if any(table.stat().st_size for table in member.data.glob("member/kv/*/keyspaces/2/tables/*")):
                assert member.process
                member.process.send_signal(number)
                return
        time.sleep(0.002)
    raise AssertionError("the conversion has not begun")


def conversion(cluster: LocalCluster) -> None:
    first, second, third = cluster.members
    cluster.kill()
    for member in cluster.members:
        shutil.rmtree(member.data / "member")
        member.start([os.environ["FORMAT_1_BIN"]], *FLAGS, variables={})
    wait("there is a leader", lambda: put(first))
    grow(first, 80)
    cluster.kill()
    cluster.start(*FLAGS)
    with filled(first, 100):
        wait("the member steps aside", lambda: is_aside(first))
        quoratectl("--endpoints", second.url, "upgrade", "finalize")
        wait("the others convert", lambda: all(it.metric("quorate_data_format") == 2 for it in (second, third)))
        assert first.metric("quorate_data_format") == 1, "a member has converted without room"
    signal_during_copy(first, signal.SIGSTOP)
    with filled(first, 0):
        assert first.process
        first.process.send_signal(signal.SIGCONT)
        wait("the copy is deleted", lambda: shutil.disk_usage(first.data).free > 0 and is_aside(first))
        assert first.metric("quorate_data_format") == 1, "the conversion has finished on a full disk"
        wait("the others accept puts", lambda: put(second))
    signal_during_copy(first, signal.SIGKILL)
    first.kill()
    cluster.start(*FLAGS)
    wait("the last member converts", lambda: first.metric("quorate_data_format") == 2)
    hashes = {it.call("maintenance/hashkv", {"revision": it.revision()})["hash"] for it in cluster.members}
    assert len(hashes) == 1, "the members differ"


def main() -> None:
    steps = {step.__name__: step for step in (full_leader, no_quorum, one_down, large_snapshot, conversion)}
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
                subprocess.run(["mount", "-t", "tmpfs", "-o", "size=700m,mode=700", "tmpfs", member.data], check=True)
                stack.callback(subprocess.check_call, ["umount", "--lazy", str(member.data)])
            stack.callback(cluster.kill)
            try:
                cluster.start(*FLAGS)
                steps[name](cluster)
                wait_until_well(cluster.members)
            except (AssertionError, OSError, http.client.HTTPException):
                for log in sorted(root.glob("*.log")):
                    print(f"--- {log}", *log.read_text().splitlines()[-12:], sep="\n")
                raise
        print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
