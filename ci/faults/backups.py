#!/usr/bin/env python3
"""Runs scheduled backups of three real members through a random sequence of faults, rebuilds and restores.

A fault hits the member that served the latest backup, and stays until these checks have passed:

- A backup is saved, and it has the write that was acknowledged before the time in its name.
- The current history has exactly --keep backups.
- The last backups of every earlier history still exist.
"""

import argparse
import contextlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import polling
from launcher import ENVIRONMENT, spawn
from relays import Links, Relay

STEPS = ["cut", "pause", "stall", "trickle", "reset", "rebuild", "restore", "cron"]
MEMBERS = range(3)
KEEP = 2
TIMEOUT = 45
wait_until = partial(polling.wait, pause=0.05, timeout=TIMEOUT)


class Cluster:
    """Three members, each with a relay in front of its client socket."""

    def __init__(self, root: Path, server: Path, ctl: Path) -> None:
        self.server, self.ctl = server, ctl
        self.links = Links(root, ["unix://localhost:9" for _ in MEMBERS])
        self.fronts = [Relay(home / "front", home / "localhost:9") for home in self.links.homes]

    def call(self, member: int, *words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.ctl), f"--endpoints=unix://{self.fronts[member].target}", *words]
        return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def put(self, member: int, key: str, value: str) -> None:
        wait_until(
            "a write succeeds", lambda: self.call(member, "--command-timeout=1s", "put", key, value).returncode == 0
        )

    def found(self, backup: Path | None) -> None:
        """Starts a cluster on new data directories. It always has the same cluster ID."""
        for member, front in zip(self.links.members, self.fronts, strict=True):
            shutil.rmtree(member.data, ignore_errors=True)
            front.target.unlink(missing_ok=True)  # etcd 3.4 does not replace an old socket.
            if backup:
                tools = ["etcdutl", "etcdctl"] if self.server.name == "etcd" else []
                tool = next(filter(Path.exists, map(self.server.with_name, tools)), self.ctl)
                restore = [str(tool), "snapshot", "restore", str(backup), *member.identity]
                subprocess.run(restore, env=ENVIRONMENT, capture_output=True, timeout=TIMEOUT, check=True)
            member.start([self.server])
        for n in MEMBERS:
            self.put(n, f"ballast{n}", "x" * 100_000)

    def set_fault(self, member: int, fault: str | None) -> None:
        self.links.members[member].signal(signal.SIGSTOP if fault == "pause" else signal.SIGCONT)
        self.fronts[member].fault = None if fault == "cut" else fault
        self.links.isolate(member, "cut" if fault == "cut" else None)

    def kill(self) -> None:
        for member in self.links.members:
            member.kill()


class Run:
    """The backup command, and the files that it must keep."""

    def __init__(self, root: Path, cluster: Cluster, rng: random.Random) -> None:
        self.root, self.cluster, self.rng = root, cluster, rng
        self.schedule: subprocess.Popen[bytes] | None = None
        self.earlier: set[Path] = set()
        self.writes = 0

    def start(self, mode: str = "--every=1s") -> subprocess.Popen[bytes]:
        endpoints = ",".join(f"unix://{front.path}" for front in self.rng.sample(self.cluster.fronts, len(MEMBERS)))
        command = [str(self.cluster.ctl), f"--endpoints={endpoints}", "snapshot", "save", "backups", f"--keep={KEEP}"]
        self.schedule = spawn([*command, mode], self.root / "backups.log", cwd=self.root)
        return self.schedule

    def stop(self) -> None:
        if self.schedule:
            self.schedule.kill()
            self.schedule.wait(TIMEOUT)

    def current(self) -> list[Path]:
        return sorted(set((self.root / "backups").glob("*.db")) - self.earlier)

    def write(self, member: int) -> bytes:
        self.writes += 1
        value = self.rng.randbytes(16).hex()
        self.cluster.put(member, f"key{self.rng.randrange(4)}", value)
        return value.encode()

    def has_backup(self, after: str, value: bytes) -> bool:
        for path in self.current():
            with contextlib.suppress(FileNotFoundError):
                if path.name.split("-")[1] > after:
                    assert value in path.read_bytes(), f"{path.name} lacks an acknowledged write"
                    return True
        return False

    def check(self, healthy: int) -> None:
        value = self.write(healthy)
        wait_until("a backup is saved", partial(self.has_backup, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), value))
        wait_until(f"the current history has {KEEP} backups", lambda: len(self.current()) == KEEP)
        assert all(map(Path.exists, self.earlier)), "the last backups of an earlier history were deleted"

    def fault(self, fault: str) -> None:
        victim = max(MEMBERS, key=lambda n: self.cluster.fronts[n].last_download)
        self.cluster.set_fault(victim, fault)
        self.check((victim + 1) % len(MEMBERS))
        if fault == "cut":
            save = ["snapshot", "save", str(self.root / "single.db"), "--replace"]
            assert self.cluster.call(victim, *save).returncode != 0, "a snapshot without a quorum counts as current"
            saved = self.cluster.call(victim, *save, "--consistency=s")
            assert "one member's view" in saved.stdout, saved.stderr
        self.cluster.set_fault(victim, None)

    def replace_cluster(self, restores: bool) -> None:
        backup = self.root / "single.db" if restores else None
        if backup:
            self.cluster.call(0, "snapshot", "save", str(backup), "--replace").check_returncode()
            self.check(0)
        self.stop()
        self.cluster.kill()
        self.earlier.update(self.current())
        overtakes = self.rng.random() < 0.5
        if not overtakes:
            self.start()
        self.cluster.found(backup)
        if overtakes:
            # The command first sees the new cluster when it has passed the old revision and compacted it.
            for _ in range(self.writes + 10):
                self.write(0)
            fields = self.cluster.call(0, "get", "key0", "-w", "fields").stdout.split()
            self.cluster.call(0, "compaction", "--physical", fields[fields.index('"Revision"') + 2]).check_returncode()
            self.start()
        self.check(0)

    def cron(self) -> None:
        self.stop()
        for _ in range(KEEP + 1):
            value = self.write(0)
            assert self.start("--once").wait(TIMEOUT) == 0
            assert len(self.current()) == KEEP
            assert value in self.current()[-1].read_bytes()
        self.start()
        self.check(0)


def run_seed(root: Path, cluster: Cluster, seed: int, steps: list[str]) -> None:
    run = Run(root, cluster, random.Random(seed))
    try:
        cluster.found(None)
        run.start()
        run.check(0)
        for step in run.rng.sample(steps, len(steps)):
            print(f"seed {seed}: {step}", flush=True)
            if step == "cron":
                run.cron()
            elif step in ("rebuild", "restore"):
                run.replace_cluster(restores=step == "restore")
            else:
                run.fault(step)
    except AssertionError, subprocess.SubprocessError:
        for log in sorted(root.glob("*.log")):
            print(f"--- {log}", *log.read_text().splitlines()[-10:], sep="\n")
        raise
    finally:
        run.stop()
        cluster.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", type=Path, help="the path of quorate or etcd")
    parser.add_argument("quoratectl", type=Path, help="the path of quoratectl")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0], help="one run for each seed")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS, help="the steps, which each seed shuffles")
    args = parser.parse_args()
    for seed in args.seeds:
        with tempfile.TemporaryDirectory() as name:
            cluster = Cluster(Path(name), args.server.absolute(), args.quoratectl.absolute())
            run_seed(Path(name), cluster, seed, args.steps)
    print("ok")


if __name__ == "__main__":
    main()
