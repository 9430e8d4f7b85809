"""The scenario of ci/faults/archive.sh, which gives it a private network and a temporary directory."""

import argparse
import os
import random
import re
import signal
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path

from archive_load import Load, read_export, read_state
from archive_storage import LockedMinio, Storage
from local_cluster import LocalCluster, encode, quoratectl
from polling import wait

LOST_SECONDS_MAX = 10
RETENTION_SECONDS = 60
MERGED_SEGMENTS = 100
PORT = 2379


def timelines(objects: set[tuple[str, str]]) -> set[str]:
    # After a crash, SeaweedFS can list an object again that `archive check` has deleted.
    return {name.split("/")[1] for name, _ in objects if "/check-" not in name} - {"heads"}


class Scenario:
    def __init__(self, tmp: Path, seed: int, storage: Storage) -> None:
        self.tmp, self.rng, self.storage = tmp, random.Random(seed), storage
        self.member_flags, self.reader_flags = [storage.credentials_flag], [storage.credentials_flag]
        if not isinstance(storage, LockedMinio):
            self.enable_encryption()
        wait("the storage passes its check", self.passes_check, pause=2)
        assert not storage.objects(), "the check has left objects behind"
        self.cluster = LocalCluster(tmp / "member", 3, PORT)
        self.snapshot = tmp / "exported.db"
        # Times at which no write was in flight, each with its revision.
        self.moments: dict[float, int] = {}
        self.start_members()
        self.cluster.wait_until_archived(1)
        self.load = Load(self.cluster, seed)

    def enable_encryption(self) -> None:
        identity = self.tmp / "identity"
        subprocess.run(["age-keygen", "-o", identity], check=True, capture_output=True)
        recipient = subprocess.check_output(["age-keygen", "-y", identity], text=True).strip()
        self.member_flags.append(f"--archive-recipients={recipient}")
        self.reader_flags.append(f"--archive-identity-file={identity}")

    def passes_check(self) -> bool:
        report = self.archive("check", *self.member_flags, succeeds=None)
        print(report, end="")
        return "delete" in report and "Problem" not in report

    def start_members(self, *more: str, retention: int = RETENTION_SECONDS, base_interval: int = 10) -> None:
        flags = [f"--archive-retention={retention}s", f"--archive-base-interval={base_interval}s", *more]
        self.cluster.start(f"--archive={self.storage.url}", *self.member_flags, *flags)

    def archive(self, command: str, *words: str | Path, succeeds: bool | None = True) -> str:
        return quoratectl("archive", command, self.storage.url, *words, *self.reader_flags, succeeds=succeeds)

    def catch_up(self) -> None:
        self.load.wait_for_writes(self.rng.randint(10, 40))
        with self.load.pause:
            self.cluster.wait_until_archived(self.load.acknowledged_revision)
            self.moments[time.time()] = self.load.acknowledged_revision
            # The archive's times are whole milliseconds.
            time.sleep(0.01)
        # This leader must date the next write. A successor that was down meanwhile cannot, so the time would be refused.
        self.load.wait_for_writes(2)
        with self.load.pause:
            self.cluster.wait_until_archived(self.load.acknowledged_revision)

    def kill_leader(self) -> None:
        def kill() -> bool:
            leader = next((it for it in self.cluster.members if it.metric("etcd_server_is_leader")), None)
            if leader:
                leader.kill()
            return leader is not None

        wait("a member leads", kill)

    def notice_outage(self) -> None:
        """Checks that writes continue without the storage, and that the metrics show the outage."""
        self.load.wait_for_writes(40)
        wait("the age has grown", lambda: self.cluster.highest("quorate_archive_restorable_age_seconds") > 8)

    def kill_storage(self) -> None:
        self.storage.kill()
        self.notice_outage()
        wait("a failure is counted", lambda: self.cluster.highest("quorate_archive_failures_total"))
        self.storage.start()

    def pause_storage(self) -> None:
        self.storage.process.send_signal(signal.SIGSTOP)
        self.notice_outage()
        self.storage.process.send_signal(signal.SIGCONT)

    def kill_both(self) -> None:
        """The next leader must upload the writes that its predecessor could not."""
        self.storage.kill()
        self.load.wait_for_writes(20)
        self.kill_leader()
        doctor = ["doctor", "--endpoints", ",".join(it.url for it in self.cluster.members if it.process), "-w", "json"]
        wait("doctor warns", lambda: "knows no restorable point" in quoratectl(*doctor, succeeds=None), pause=1)
        self.storage.start()

    def run_faults(self, rounds: int) -> None:
        first_base = {it for it in self.storage.objects() if "/base/" in it[0]}
        faults = [self.kill_leader, self.kill_leader, self.kill_storage, self.pause_storage, self.kill_both] * rounds
        for fault in self.rng.sample(faults, len(faults)):
            self.load.wait_for_writes(self.rng.randint(10, 80))
            print(f"revision {self.load.acknowledged_revision}: {fault.__name__}")
            fault()
            self.catch_up()
            assert not self.cluster.highest("quorate_archive_gaps_total"), "the archive has a gap"
            self.start_members()
        wait("the first base has expired", lambda: first_base.isdisjoint(self.storage.objects()), pause=1)
        self.catch_up()

    def watch_order(self, seconds: float) -> None:
        """Checks that no base overtakes the segments, because losing all members at that moment would leave a gap."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            names = " ".join(name for name, _ in self.storage.objects())
            base, end = (max(map(int, re.findall(it, names))) for it in (r"/base/(\d+)", r"/log/[^-]+-(\d+)"))
            assert base <= end, f"a base is at index {base}, but the segments end at {end}"
            time.sleep(0.3)

    def check_export(self, *flags: str) -> int:
        """Exports and restores a state, compares it with the writes up to its revision, and returns that revision."""
        self.snapshot.unlink(missing_ok=True)
        self.archive("export", self.snapshot, *flags)
        revision, state = read_export(self.snapshot)
        assert state == self.load.state_at(revision), f"the export with {flags} has wrong data at revision {revision}"
        return revision

    def check_newest(self, destroyed: float) -> int:
        self.archive("verify")
        newest = self.check_export()
        lost = [self.load.writes[it].acknowledged for it in range(newest + 1, self.load.acknowledged_revision + 1)]
        seconds = destroyed - min([destroyed, *lost])
        assert seconds <= LOST_SECONDS_MAX, f"the writes of the last {seconds:.1f} s are lost"
        print(f"ok: revision {newest} is restored; {len(lost)} writes of the last {seconds:.1f} s are lost")
        return newest

    def check_past(self, destroyed: float, newest: int) -> None:
        # A follower can acknowledge a write a moment after the leader has dated it.
        horizon = destroyed - RETENTION_SECONDS + 5
        retained = [it for it in range(2, newest) if self.load.writes[it].acknowledged > horizon]
        revisions = [retained[0], *self.rng.sample(retained, 5)]
        for revision in revisions:
            assert self.check_export(f"--revision={revision}") == revision
        moments = [moment for moment in self.moments if moment > horizon]
        assert moments, "no recorded time is within the retention"
        for moment in moments:
            text = datetime.fromtimestamp(moment, UTC).isoformat(timespec="milliseconds")
            assert self.check_export(f"--time={text}") == self.moments[moment], f"{text} has the wrong revision"
        for revision in (1, newest + 1):
            error = self.archive("export", self.tmp / "refused.db", f"--revision={revision}", succeeds=False)
            assert f"to {newest} " in error and not (self.tmp / "refused.db").exists(), error
        print(f"ok: {len(revisions)} older revisions and {len(moments)} times restore exactly")

    def check_restored_cluster(self, newest: int) -> None:
        """Restores the cluster with its former ID and archive, and runs it until its retention has deleted a base."""
        former, member = self.storage.objects(), self.cluster.members[0]
        (old,) = timelines(former)
        self.check_export()
        self.cluster.restore(self.snapshot)
        self.start_members(retention=1, base_interval=1)
        assert all(read_state(it) == self.load.state_at(newest) for it in self.cluster.members)
        self.cluster.wait_until_archived(newest)
        first_base = {it for it in self.storage.objects() - former if "/base/" in it[0]}
        assert first_base, "the restored cluster has no base of its own"

        def has_expired() -> bool:
            member.call("kv/put", {"key": encode("after the restore")})
            return first_base.isdisjoint(self.storage.objects())

        wait("the restored cluster's first base has expired", has_expired, pause=1)
        self.cluster.kill()
        objects = self.storage.objects()
        (new,) = timelines(objects) - {old}
        assert {it for it in objects if new not in it[0]} == former, "the old timeline has changed"
        self.archive("verify", f"--timeline={new}")
        assert self.check_export(f"--timeline={old}") == newest
        print(self.archive("list"), "ok: the restored cluster has a new timeline, and the old one is unchanged", sep="")

    def check_protection(self) -> None:
        if isinstance(self.storage, LockedMinio):
            self.storage.check_protection()
        else:
            error = quoratectl("archive", "verify", self.storage.url, self.storage.credentials_flag, succeeds=False)
            assert "is encrypted" in error and "damaged" not in error, error

    def check_merging(self) -> None:
        """Runs a new cluster until a merged segment has replaced its small ones, and restores a state from within it."""
        former = timelines(self.storage.objects())
        self.cluster = LocalCluster(self.tmp / "merging", 3, PORT)
        flags = ["--archive-interval=100ms", "--initial-cluster-token=merging"]
        self.start_members(*flags, retention=3600, base_interval=3600)
        self.cluster.wait_until_archived(1)
        (timeline,) = timelines(self.storage.objects()) - former

        def segments() -> list[range]:
            """Returns the revisions of each segment."""
            names = " ".join(name for name, _ in self.storage.objects())
            ends = re.findall(rf"{timeline}/log/\d+\.(\d+)[^-]+-\d+\.(\d+)", names)
            return [range(int(start) + 1, int(end) + 1) for start, end in ends]

        self.load = Load(self.cluster, self.rng.randrange(1000))
        wait("enough segments exist", lambda: len(segments()) > 1.2 * MERGED_SEGMENTS, pause=1)
        self.load.stop()
        merged, count = max(segments(), key=len), len(segments())
        revision = merged[len(merged) // 2]
        assert sum(revision in it for it in segments()) > 1, "nothing was merged"
        wait("the small segments are deleted", lambda: sum(it.start in merged for it in segments()) == 1, 3, 300)
        assert self.check_export(f"--timeline={timeline}", f"--revision={revision}") == revision
        print(
            f"ok: merging has reduced {count} segments to {len(segments())}, and revision {revision} restores exactly"
        )

        follower = next(it for it in self.cluster.members if not it.metric("etcd_server_is_leader"))
        stored = quoratectl("archive", "base", "--endpoints", follower.url)
        assert f"revision {follower.revision()} in timeline {timeline}" in stored, stored
        self.archive("verify", f"--timeline={timeline}")

    def run(self, rounds: int) -> None:
        with self.cluster:
            self.run_faults(rounds)
            # Without this time, an archive that stopped after catching up would pass.
            self.watch_order(LOST_SECONDS_MAX + self.rng.uniform(2, 6))
            destroyed = time.time()
        self.load.stop()
        newest = self.check_newest(destroyed)
        self.check_past(destroyed, newest)
        self.check_protection()
        self.check_restored_cluster(newest)
        self.check_merging()


def main() -> None:
    parser = argparse.ArgumentParser(prog="ci/faults/archive.sh")
    parser.add_argument("--storage", choices=["seaweedfs", "minio"], default="seaweedfs", help="the S3 server")
    parser.add_argument("--seed", type=int, default=0, help="chooses the writes and the order of the faults")
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault happens")
    arguments = parser.parse_args()
    if os.getpid() != 1:
        parser.error("run this test only through its shell script, which isolates and stops the servers")
    tmp = Path(os.environ["TMPDIR"])
    try:
        storage = LockedMinio(tmp) if arguments.storage == "minio" else Storage(tmp)
        Scenario(tmp, arguments.seed, storage).run(arguments.rounds)
    except Exception:
        for log in sorted(tmp.glob("*.log")):
            print(f"--- {log.name}", *(line[:400] for line in log.read_text().splitlines()[-12:]), sep="\n")
        print(f"FAILED: seed {arguments.seed}")
        raise


if __name__ == "__main__":
    main()
