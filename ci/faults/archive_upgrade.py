"""Upgrades and rolls back three members of the last release under load. No write may be lost, also in the archive.

Usage: ci/faults/archive.sh upgrade [LEVEL...]
The clusters begin at feature level 9 and at that of the last release, or at those that are given.
"""

import json
import os
import shutil
import sys
from pathlib import Path
from signal import SIGKILL, SIGTERM

from archive_load import Load, read_export, read_state
from local_cluster import LocalCluster, Member, quoratectl
from polling import wait
from releases import group

TMP = Path(os.environ["TMPDIR"])
ARCHIVE = TMP / "archive"
FLAGS = [f"--archive={ARCHIVE}", "--election-timeout=3000", "--initial-cluster-token=released"]
OLD = [sys.argv[1], *FLAGS]
NEW = [os.environ["QUORATE_BIN"], *FLAGS, "--archive-interval=100ms"]
# The samples of earlier releases, by their feature levels. A new cluster has the level of the last release.
SAMPLES = {9: "format-2-fc3f1ddb"}
LAST_LEVEL = group("last")[0].feature_level


def leader_last(cluster: LocalCluster) -> list[Member]:
    return sorted(cluster.members, key=lambda it: it.metric("etcd_server_is_leader"))


def leader_first(cluster: LocalCluster) -> list[Member]:
    return leader_last(cluster)[::-1]


def roll(load: Load, members: list[Member], program: list[str], signal: int) -> None:
    """Restarts `members` with `program`, and then checks the data of all members and the archive."""
    cluster, first = load.cluster, load.acknowledged_revision
    for member in members:
        member.stop(signal)
        member.start(program, variables={})
        wait(f"{member.name} serves", member.revision)
        load.wait_for_writes(30)
        cluster.wait_until_archived(load.acknowledged_revision)
    with load.pause:
        last = load.acknowledged_revision
        for member in cluster.members:
            assert read_state(member) == load.state_at(last), f"{member.name} has wrong data"
        cluster.assert_same_data()
    cluster.wait_until_archived(last)
    (timeline,) = json.loads(quoratectl("archive", "verify", ARCHIVE, "-w", "json"))["timelines"]
    bases = [base["revision"] for base in timeline["bases"]]
    assert bases == [load.first_revision], f"the first base was not continued: {timeline}"
    for revision in ((load.first_revision + first) // 2, (first + last) // 2, last):
        quoratectl("archive", "export", ARCHIVE, TMP / "exported.db", f"--revision={revision}")
        assert read_export(TMP / "exported.db") == (revision, load.state_at(revision)), f"revision {revision} is wrong"
        (TMP / "exported.db").unlink()
    print(f"ok: after the {'upgrade' if program == NEW else 'rollback'}, the first base leads to revision {last}")


def upgrade_from(level: int) -> None:
    print(f"The cluster begins at feature level {level}.")
    cluster = LocalCluster.from_sample(SAMPLES[level], TMP) if level < LAST_LEVEL else LocalCluster(TMP / "m", 3, 3810)
    with cluster:
        for member in cluster.members:
            member.start(OLD, variables={})
        wait("all members serve", lambda: all(member.revision() for member in cluster.members))
        cluster.wait_until_archived(cluster.members[0].revision())
        load = Load(cluster, 0)
        load.wait_for_writes(100)
        followers = leader_last(cluster)[:-1]
        for program in (NEW, OLD):
            roll(load, followers, program, SIGKILL)
            assert cluster.feature_level() == level
        roll(load, leader_last(cluster), NEW, SIGTERM)
        assert cluster.feature_level() == level, "the level has risen before the upgrade was finalized"
        segments = list(ARCHIVE.glob("*/log/*"))
        wait("merged segments replace small ones", lambda: not all(map(Path.exists, segments)), 3, 300)
        roll(load, leader_last(cluster), OLD, SIGTERM)
        roll(load, leader_first(cluster), NEW, SIGKILL)
        roll(load, leader_first(cluster), OLD, SIGTERM)
        roll(load, leader_first(cluster), NEW, SIGTERM)
        endpoint = f"--endpoints={cluster.members[0].url}"
        wait("the upgrade is finalized", lambda: quoratectl(endpoint, "upgrade", "finalize", succeeds=None))
        wait("there is a policy", lambda: "Its retention is 7d" in quoratectl(endpoint, "doctor", succeeds=None))
        roll(load, leader_first(cluster), NEW, SIGKILL)
        load.stop()
    shutil.rmtree(ARCHIVE)


if __name__ == "__main__":
    for first_level in [int(argument) for argument in sys.argv[2:]] or [*SAMPLES, LAST_LEVEL]:
        upgrade_from(first_level)
