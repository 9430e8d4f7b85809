#!/usr/bin/env python3
"""Fills each limit with each shape of data, and runs the commands of the manual's NOSPACE runbook.

The cluster must then accept puts and leases, and have the right data. A case is named LIMIT/SHAPE/calm or
LIMIT/SHAPE/kill. In the latter, all members get SIGKILL during each command that writes.

Run it from the repository's root under `unshare -rmn`, because it mounts file systems and uses fixed ports.
QUORATE_BIN and QUORATECTL_BIN name the programs.
"""

import argparse
import contextlib
import itertools
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import launcher
from local_cluster import LocalCluster, encode
from manual import STEP_TIMEOUT, console_commands
from polling import CALL_ERRORS, wait
from way_back_data import FIRST_LEASE, SHAPES, TXN_PUTS_MAX, put_all

MIB = 1 << 20
MEMORY_MIB = 128
# In a container, the program's code and the kernel would need the rest.
HEAP_MIB_MAX = 120
DISK_MIB = 64
LIMIT_FLAGS = {
    "quota": [f"--quota-backend-bytes={16 * MIB}"],
    "disk": [],
    "index": [],
    # The runbook starts a process for each lease, so this limit must be low.
    "leases": [f"--memory-limit-bytes={32 * MIB}"],
}
KEPT_LEASE = 1
KEPT = {encode(f"/{prefix}/{number}"): encode(f"value {number}") for prefix in ("a", "jobs0") for number in range(20)}
NO_SPACE = "database space exceeded"
# The runbook says how to treat these errors.
TIMED_OUT = re.compile("timed out|deadline exceeded")
ALREADY_DONE = "requested lease not found"


@contextlib.contextmanager
def mounted(target: Path, *arguments: str | Path) -> Iterator[None]:
    subprocess.run(["mount", *arguments, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", target], check=True)


class Case:
    """One cluster, from its start until it has been repaired."""

    def __init__(self, name: str, root: Path, size: int, seed: int) -> None:
        self.limit, shape, mode = name.split("/")
        self.shape = SHAPES[shape]
        self.kills = mode == "kill"
        self.root = root
        self.rng = random.Random(f"{seed}/{name}")
        self.cluster = LocalCluster(root / "member", size, 23790)
        self.members = self.cluster.members
        self.turns = itertools.cycle(self.members)
        self.leases: list[int] = []
        self.peak_mib = 0

    def run(self) -> None:
        with contextlib.ExitStack() as stack:
            self.set_up(stack)
            self.start()
            self.grant(KEPT_LEASE)
            for key, value in KEPT.items():
                self.members[0].call("kv/put", {"key": key, "value": value, "lease": KEPT_LEASE})
            with self.step("fill"):
                self.fill()
            (self.root / "leases.txt").write_text("".join(f"{lease:x}\n" for lease in self.leases))
            watcher = self.spawn("quoratectl watch /jobs/ --prefix --prev-kv", self.root / "events")
            stack.callback(end, watcher)
            for command in console_commands("usage.md", "### 1. Find the keys"):
                with self.step(command):
                    self.follow(command)
            with self.step("check"):
                self.check()

    def set_up(self, stack: contextlib.ExitStack) -> None:
        if self.limit == "index":
            meminfo = self.root / "meminfo"
            meminfo.write_text(f"MemTotal: {MEMORY_MIB << 10} kB\n")
            stack.enter_context(mounted(Path("/proc/meminfo"), "--bind", meminfo))
        if self.limit == "disk":
            for member in self.members:
                member.data.mkdir()
                stack.enter_context(mounted(member.data, "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "tmpfs"))
        (self.root / "quoratectl").symlink_to(Path(os.environ["QUORATECTL_BIN"]).resolve())
        stack.callback(self.cluster.kill)
        finished = threading.Event()
        stack.callback(finished.set)
        threading.Thread(target=self.measure_memory, args=[finished]).start()

    def start(self) -> None:
        # Without a retention, history would give way during a slow fill.
        self.cluster.start(f"--max-txn-ops={TXN_PUTS_MAX}", "--auto-compaction-retention=24h", *LIMIT_FLAGS[self.limit])

    def measure_memory(self, finished: threading.Event) -> None:
        while not finished.wait(0.02):
            for process in filter(None, (member.process for member in self.members)):
                with contextlib.suppress(OSError):
                    for kib in re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                        self.peak_mib = max(self.peak_mib, int(kib) >> 10)

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[None]:
        """Prints the duration and the peak memory of a step, and checks the latter."""
        began = time.monotonic()
        yield
        print(f"  {time.monotonic() - began:4.0f} s {self.peak_mib:4} MiB  {title[:50]}", flush=True)
        assert self.limit != "index" or self.peak_mib <= HEAP_MIB_MAX, f"a member has used {self.peak_mib} MiB"
        self.peak_mib = 0

    def grant(self, lease: int) -> object:
        return self.members[0].call("lease/grant", {"ID": lease, "TTL": 86400})

    def leak_lease(self) -> None:
        lease = FIRST_LEASE + len(self.leases)
        self.grant(lease)
        self.leases.append(lease)

    def index_share(self) -> float:
        """Returns the size of the largest index as a part of its limit."""
        sizes: list[float] = []

        def measure() -> bool:
            sizes[:] = [self.cluster.highest(f'quorate_memory_{it}_bytes{{by="index"}}') for it in ("held", "limit")]
            return True

        wait("all members have open ports", measure)
        held, limit = sizes
        return held / limit

    def fill(self) -> None:
        for _ in range(self.shape.leases):
            self.leak_lease()
        if self.limit != "leases":
            self.put_until(lambda reply: NO_SPACE in reply)
            assert self.limit != "index" or self.index_share() > 0.9, "another limit was reached first"
            return
        self.put_until(lambda _: self.index_share() > 0.8)
        try:
            while self.index_share() < 1:
                for _ in range(50):
                    self.leak_lease()
        except CALL_ERRORS as error:
            if "already holds" in str(error):
                return
            raise
        raise AssertionError("no lease was refused")

    def put_until(self, is_full: Callable[[str], bool]) -> None:
        deadline = time.monotonic() + 3 * STEP_TIMEOUT
        for first in itertools.count(step=self.shape.txn_puts):
            member = next(self.turns)
            member.check_running()
            numbers = range(first, first + self.shape.txn_puts)
            reply = urllib.parse.unquote(put_all(member, self.shape, numbers, self.rng))
            if is_full(reply):
                print(f"  {first} puts", flush=True)
                return
            assert time.monotonic() < deadline, f"the store does not fill: {reply}"
            if "grpc-status: 0" not in reply:
                time.sleep(0.2)

    def spawn(self, command: str, errors: Path) -> subprocess.Popen[bytes]:
        """Starts a shell command in a process group of its own."""
        variables = launcher.ENVIRONMENT | {
            "PATH": f"{self.root}:{os.environ['PATH']}",
            "ETCDCTL_ENDPOINTS": ",".join(member.url for member in self.members),
            "BACKUP_DIR": str(self.root),
        }
        errors.unlink(missing_ok=True)
        shell = ["setsid", "bash", "-o", "pipefail", "-c", command]
        return launcher.spawn(shell, errors, Path(os.devnull), self.root, variables)

    def errors_of(self, command: str) -> list[str]:
        """Runs a command. The result is empty if it succeeds."""
        errors = self.root / "errors"
        # `reclaim` waits for two compactions and then for free space. Each of those is a step.
        steps = 3 if "reclaim" in command else 1
        process = self.spawn(command, errors)
        try:
            code = process.wait(steps * STEP_TIMEOUT)
        finally:
            end(process)
        text = errors.read_text()
        return (re.findall("^Error.*", text, re.MULTILINE) or [f"exit code {code}: {text}"]) if code else []

    def follow(self, command: str) -> None:
        """Runs a command of the runbook, and repeats it only where the runbook says so."""
        is_repeated = self.kills and not re.search("usage|snapshot", command)
        if is_repeated:
            process = self.spawn(command, self.root / "errors")
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.05 * 100 ** self.rng.random())
            for member in self.members:
                member.check_running()
            self.cluster.kill()
            end(process)
            self.start()
        deadline = time.monotonic() + STEP_TIMEOUT
        while errors := [it for it in self.errors_of(command) if not (is_repeated and ALREADY_DONE in it)]:
            assert any(map(TIMED_OUT.search, errors)) and time.monotonic() < deadline, f"{command}: {errors[:3]}"
            is_repeated = True
            time.sleep(1)

    def check(self) -> None:
        """Checks the cluster. The runbook's last command has succeeded, so no write may need a second attempt."""
        large = {"key": encode("/large"), "value": encode("x" * 100_000)}
        for member in self.members:
            member.call("kv/put", large)
        self.grant(KEPT_LEASE + 1)
        wait("the index has shrunk", lambda: self.index_share() < 0.1, timeout=STEP_TIMEOUT)
        expected = KEPT | {large["key"]: large["value"]}
        everything = {"key": encode("\0"), "range_end": encode("\0"), "limit": 2 * len(expected)}
        for member in self.members:
            found = {kv["key"]: kv["value"] for kv in member.call("kv/range", everything)["kvs"]}
            assert found == expected, f"{member.name} has wrong data; these keys differ: {found.keys() ^ expected}"
            leases = {int(lease["ID"]) for lease in member.call("lease/leases", {})["leases"]}
            assert leases == {KEPT_LEASE, KEPT_LEASE + 1}, f"{member.name} has {len(leases)} leases"
            assert not member.call("maintenance/alarm", {}).get("alarms"), f"{member.name} has an alarm"
        hashes = {member.call("maintenance/hashkv", {})["hash"] for member in self.members}
        assert len(hashes) == 1, "the members' histories differ"


def end(process: subprocess.Popen[bytes]) -> None:
    """Kills a command that `Case.spawn` has started, with its children."""
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.kill()
        process.wait()


def passes(name: str, size: int, seed: int) -> bool:
    print(name, flush=True)
    with tempfile.TemporaryDirectory() as directory:
        try:
            Case(name, Path(directory), size, seed).run()
        except (AssertionError, subprocess.TimeoutExpired, *CALL_ERRORS) as error:
            for log in sorted(Path(directory).glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
            print(f"FAILED: {name} --members {size} --seed {seed}: {error!r}", flush=True)
            return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=[""], help="run only the cases whose names contain one of these")
    parser.add_argument("--members", type=int, default=1, choices=(1, 3, 5))
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--sample", type=int, help="run only this many cases for each limit")
    flags = parser.parse_args()
    if not {"QUORATE_BIN", "QUORATECTL_BIN"} <= os.environ.keys():
        parser.error("set QUORATE_BIN and QUORATECTL_BIN")
    rng = random.Random(flags.seed)
    names: list[str] = []
    for limit in LIMIT_FLAGS:
        cases = [f"{limit}/{shape}/{mode}" for shape in SHAPES for mode in ("calm", "kill")]
        rng.shuffle(cases)
        names += [name for name in cases if any(part in name for part in flags.parts)][: flags.sample]
    if not names:
        parser.error(f"no case matches; the limits are {list(LIMIT_FLAGS)}, and the shapes {list(SHAPES)}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    failed = [name for name in names if not passes(name, flags.members, flags.seed)]
    if failed:
        sys.exit(f"{len(failed)} of {len(names)} cases failed: {' '.join(failed)}")
    print(f"all {len(names)} cases passed")


if __name__ == "__main__":
    main()
