"""Upgrades and rolls back three members of a release under load, and then finalizes. The archive must have no gap.

Usage: ci/faults/archive.sh upgrade [RELEASE]
"""

import json
import os
import sys
from pathlib import Path
from signal import SIGKILL, SIGTERM

from archive_load import Load, read_export
from local_cluster import LocalCluster, quoratectl
from polling import wait

TMP = Path(os.environ["TMPDIR"])
ARCHIVE = TMP / "archive"
OLD = [sys.argv[1], f"--archive={ARCHIVE}"]
NEW = [os.environ["QUORATE_BIN"], f"--archive={ARCHIVE}", "--archive-interval=100ms"]


def roll(cluster: LocalCluster, load: Load, program: list[str], signal: int, leader_first: bool) -> None:
    """Restarts each member with `program`, and then checks the archive."""
    first = load.acknowledged_revision
    for member in sorted(cluster.members, key=lambda it: it.metric("etcd_server_is_leader"), reverse=leader_first):
        member.stop(signal)
        member.start(program, variables={})
        wait(f"{member.name} serves", member.revision)
        load.wait_for_writes(30)
        cluster.wait_until_archived(load.acknowledged_revision)
    last = load.acknowledged_revision
    cluster.wait_until_archived(last)
    (timeline,) = json.loads(quoratectl("archive", "verify", ARCHIVE, "-w", "json"))["timelines"]
    assert [base["revision"] for base in timeline["bases"]] == [1], f"the first base was not continued: {timeline}"
    for revision in (first // 2 + 1, (first + last) // 2, last):
        quoratectl("archive", "export", ARCHIVE, TMP / "exported.db", f"--revision={revision}")
        assert read_export(TMP / "exported.db") == (revision, load.state_at(revision)), f"revision {revision} is wrong"
        (TMP / "exported.db").unlink()
    print(f"ok: after the {'upgrade' if program == NEW else 'rollback'}, the first base leads to revision {last}")


def main() -> None:
    with LocalCluster(TMP / "member", 3, 2379) as cluster:
        for member in cluster.members:
            member.start(OLD, variables={})
        cluster.wait_until_archived(1)
        load = Load(cluster, 0)
        load.wait_for_writes(100)
        roll(cluster, load, NEW, SIGTERM, leader_first=False)
        segments = list(ARCHIVE.glob("*/log/*"))
        wait("merged segments replace small ones", lambda: not all(map(Path.exists, segments)), 3, 300)
        roll(cluster, load, OLD, SIGTERM, leader_first=False)
        roll(cluster, load, NEW, SIGKILL, leader_first=True)
        roll(cluster, load, OLD, SIGTERM, leader_first=True)
        roll(cluster, load, NEW, SIGTERM, leader_first=True)
        wait("the upgrade is finalized", lambda: quoratectl("upgrade", "finalize", succeeds=None))
        wait("the cluster has a policy", lambda: "Its retention is 7d" in quoratectl("doctor", succeeds=None))
        roll(cluster, load, NEW, SIGKILL, leader_first=True)
        load.stop()


if __name__ == "__main__":
    main()
