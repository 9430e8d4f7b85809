#!/usr/bin/env python3
"""Runs scheduled backups of three real members through a random sequence of faults, rebuilds and restores.

A fault hits the member that served the latest backup, and stays until these checks have passed:

- A backup is saved, and it has the write that was acknowledged before the time in its name.
- The current history has exactly --keep backups.
- The last backups of every earlier history still exist.
"""

import argparse
import contextlib
import os
import random
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

STEPS = ["cut", "pause", "stall", "trickle", "reset", "rebuild", "restore", "cron"]
MEMBERS = range(3)
KEEP = 2
TIMEOUT = 45
# Only a download receives more than this many bytes on one connection.
DOWNLOAD_BYTES = 50_000
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class Relay:
    """Forwards one Unix socket to another. The fault `cut` affects all traffic, and the others affect downloads."""

    def __init__(self, path: Path, target: Path) -> None:
        self.path, self.target = path, target
        self.fault: str | None = None
        self.last_download = 0.0
        self.listener = socket.create_server(str(path), family=socket.AF_UNIX)
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.forward, args=(self.listener.accept()[0],), daemon=True).start()

    def forward(self, client: socket.socket) -> None:
        received = 0
        with contextlib.suppress(OSError), client, socket.socket(socket.AF_UNIX) as server:
            server.connect(str(self.target))
            while True:
                source = select.select([client, server], [], [])[0][0]
                fault = self.fault if received > DOWNLOAD_BYTES else None
                data = source.recv(4096)
                if not data or self.fault == "cut" or fault == "reset":
                    return
                if source is client:
                    server.sendall(data)
                elif fault != "stall":
                    client.sendall(data)
                    received += len(data)
                    if fault == "trickle":
                        time.sleep(1)
                    elif received > DOWNLOAD_BYTES:
                        self.last_download = time.monotonic()


class Cluster:
    """Peer URLs are relative socket paths, so each member reaches the others through the relays in its own directory."""

    def __init__(self, root: Path, server: Path, ctl: Path) -> None:
        self.server, self.ctl = server, ctl
        self.homes = [root / f"m{n}" for n in MEMBERS]
        for home in self.homes:
            home.mkdir()
        self.processes: list[subprocess.Popen[bytes]] = []
        self.fronts = [Relay(home / "front", home / "localhost:9") for home in self.homes]
        self.links = {
            (a, b): Relay(self.homes[a] / f"localhost:{b + 1}", self.homes[b] / f"localhost:{b + 1}")
            for a in MEMBERS
            for b in MEMBERS
            if a != b
        }

    def call(self, member: int, *words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.ctl), f"--endpoints=unix://{self.fronts[member].target}", *words]
        return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def put(self, member: int, key: str, value: str) -> None:
        wait_until("a write", lambda: self.call(member, "--command-timeout=1s", "put", key, value).returncode == 0)

    def found(self, backup: Path | None) -> None:
        """Starts a cluster on new data directories. It always has the same cluster ID."""
        cluster = ",".join(f"m{n}=unix://localhost:{n + 1}" for n in MEMBERS)
        for n, home in enumerate(self.homes):
            shutil.rmtree(home / "data", ignore_errors=True)
            self.fronts[n].target.unlink(missing_ok=True)  # etcd 3.4 does not replace an old socket.
            peer = f"unix://localhost:{n + 1}"
            flags = [f"--name=m{n}", f"--data-dir={home}/data", f"--initial-cluster={cluster}"]
            flags.append(f"--initial-advertise-peer-urls={peer}")
            if backup:
                tools = ["etcdutl", "etcdctl"] if self.server.name == "etcd" else []
                tool = next(filter(Path.exists, map(self.server.with_name, tools)), self.ctl)
                restore = [str(tool), "snapshot", "restore", str(backup), *flags]
                subprocess.run(restore, env=ENVIRONMENT, capture_output=True, timeout=TIMEOUT, check=True)
            flags += [f"--{kind}-client-urls=unix://localhost:9" for kind in ("listen", "advertise")]
            with (home / "log").open("a") as log:
                command = [str(self.server), *flags, f"--listen-peer-urls={peer}"]
                self.processes.append(subprocess.Popen(command, cwd=home, env=ENVIRONMENT, stderr=log))
        for n in MEMBERS:
            self.put(n, f"ballast{n}", "x" * 100_000)

    def set_fault(self, member: int, fault: str | None) -> None:
        self.processes[member].send_signal(signal.SIGSTOP if fault == "pause" else signal.SIGCONT)
        self.fronts[member].fault = None if fault == "cut" else fault
        for ends, link in self.links.items():
            link.fault = "cut" if fault == "cut" and member in ends else None

    def kill(self) -> None:
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait(TIMEOUT)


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
        with (self.root / "log").open("a") as log:
            self.schedule = subprocess.Popen([*command, mode], cwd=self.root, env=ENVIRONMENT, stdout=log, stderr=log)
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
        wait_until("a backup", partial(self.has_backup, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), value))
        wait_until(f"exactly {KEEP} backups of the current history", lambda: len(self.current()) == KEEP)
        assert all(map(Path.exists, self.earlier)), "the last backups of an earlier history were deleted"

    def fault(self, fault: str) -> None:
        victim = max(MEMBERS, key=lambda n: self.cluster.fronts[n].last_download)
        self.cluster.set_fault(victim, fault)
        self.check((victim + 1) % len(MEMBERS))
        if fault == "cut":
            saved = self.cluster.call(victim, "snapshot", "save", str(self.root / "single.db"))
            assert saved.returncode == 0, saved.stderr
            assert "may lack recent writes" in saved.stderr, "no warning about a snapshot without a quorum"
        self.cluster.set_fault(victim, None)

    def replace_cluster(self, restores: bool) -> None:
        backup = self.root / "single.db" if restores else None
        if backup:
            self.cluster.call(0, "snapshot", "save", str(backup)).check_returncode()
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
    except (AssertionError, subprocess.SubprocessError):
        for log in sorted(root.glob("**/log")):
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
