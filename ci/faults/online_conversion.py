#!/usr/bin/env python3
"""Upgrades members of 0.4.0 that are waiting for their online conversion to data format 2, or are in the middle of it.

Run it under `unshare -rn`, because it uses fixed ports. QUORATE_BIN and QUORATECTL_BIN name the new programs.
"""

import argparse
import base64
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from signal import SIGKILL

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from local_cluster import LocalCluster, Member, encode
from polling import wait

MIB = 1 << 20
# 0.4.0 needs the leader's permission to convert more than 16 MiB.
STORE_MIB = 40
# A leader of 0.4.0 would give that permission after two election timeouts.
WAITING_SECONDS = 8
FLAGS = ["--snapshot-count=10", "--election-timeout=3000", "--initial-cluster-token=released"]


def put(member: Member, key: str, size: int = 1) -> None:
    member.call("kv/put", {"key": encode(key), "value": base64.b64encode(os.urandom(size)).decode()})


def restart(member: Member, program: str) -> None:
    member.kill()
    member.start([program], *FLAGS, variables={})
    wait(f"{member.name} serves", lambda: member.revision() and member.metric("quorate_data_format"))


def make_leader(cluster: LocalCluster, member: Member) -> None:
    request = {"targetID": member.call("maintenance/status", {})["header"]["member_id"]}
    leader = max(cluster.members, key=lambda it: it.metric("etcd_server_is_leader"))
    leader.call("maintenance/transfer-leadership", request)


def formats(cluster: LocalCluster) -> list[float]:
    return [member.metric("quorate_data_format") for member in cluster.members]


def run(cluster: LocalCluster, old: str, new: str) -> None:
    first, second, third = cluster.members
    for member in cluster.members:
        member.start([old], *FLAGS, variables={})
    wait("all members serve", lambda: all(member.revision() for member in cluster.members))
    for number in range(STORE_MIB):
        put(first, f"large/{number}", MIB)

    def is_flushed() -> bool:
        put(first, "small")
        return all(member.metric("quorate_disk_table_bytes") > STORE_MIB * MIB for member in cluster.members)

    wait("the rows are flushed", is_flushed)
    restart(first, new)
    make_leader(cluster, first)
    wait("the leader raises the level", lambda: cluster.feature_level() > 4)
    deadline = time.monotonic() + WAITING_SECONDS
    while time.monotonic() < deadline:
        for member in cluster.members:
            put(member, "small")
            member.fetch("/readyz")
        time.sleep(0.1)
    assert formats(cluster) == [2, 1, 1]
    print("ok: members of 0.4.0 serve while the new leader ignores their requests to convert")

    request = {"revision": first.revision()}
    expected = first.call("maintenance/hashkv", request)["hash"]
    restart(third, new)
    make_leader(cluster, second)
    second.signal_during_conversion(SIGKILL)
    second.kill()
    (marker,) = second.data.glob("member/kv/*/keyspace-in-use")
    assert marker.read_text() == "rows", "the conversion has finished before the kill"
    restart(second, new)
    assert formats(cluster) == [2, 2, 2]
    assert all(member.call("maintenance/hashkv", request)["hash"] == expected for member in cluster.members)
    assert "finished the conversion" in second.log.read_text(), "the member was rebuilt instead of converted"
    print("ok: a member of 0.4.0 that was killed during its conversion has all its data")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", help="the server of 0.4.0")
    old = parser.parse_args().old
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalCluster.from_sample("format-1-1f126044", Path(directory)) as cluster,
    ):
        run(cluster, old, os.environ["QUORATE_BIN"])


if __name__ == "__main__":
    main()
