"""Runs both twins in lockstep, each in its own namespaces, so that they share the machine's noise."""

import contextlib
import pickle
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from network import UNSHARE
from network_site import TIMEOUT
from twins_faults import Episode
from twins_rule import Pair
from twins_site import Setup, Twin
from twins_symptoms import RECOVERY, Symptoms

# An episode continues for this many seconds after its fault, so that the calls that the fault hit can time out.
AFTERMATH = 2
RECOVERY_TIMEOUT, EPISODE_TIMEOUT = 15, 200


@dataclass(frozen=True)
class Programs:
    """The directories of the programs."""

    etcd: Path
    quorate: Path
    clients: Path


class TwinError(Exception):
    """A twin did not finish: a member exited or did not recover, a client did no work, or a fault had no effect."""

    def __init__(self, home: Path) -> None:
        self.server = home.name
        reason = (home / "twin.log").read_text()[-3000:] or "it timed out"
        super().__init__(f"{self.server} did not finish, and its logs are in {home}:\n{reason}")


def wait_for_progress(twin: Twin, timeout: float) -> list[str]:
    """Waits until each activity has made progress, and returns the activities that have not."""
    since = time.time()
    while (idle := twin.journal.idle(since)) and time.time() < since + timeout:
        time.sleep(0.1)
    return idle


def live(server: Path, programs: Programs, setup: Setup, episodes: list[Episode]) -> Iterator[Symptoms | None]:
    """Runs one twin, which waits for the other at each `yield`. It stops early if an application stays stuck."""
    twin = Twin(server, setup, has_small_disks=any(episode.fault.startswith("disk-") for episode in episodes))
    twin.move_leader(episodes[0].leader)
    yield None
    twin.start_applications(programs.clients, programs.etcd)
    for episode in episodes:
        # A fault must hit the same role and the same clients in both twins.
        if twin.by_role()[0] != episode.leader:
            twin.move_leader(episode.leader)
            time.sleep(AFTERMATH)
        idle = wait_for_progress(twin, TIMEOUT)
        assert not idle, f"these clients do no work: {idle}"
        yield None
        start = time.time()
        print(f"{start:.3f} {episode}", file=sys.stderr)
        episode.strike(twin)
        recovery = twin.time_until_writable()
        twin.wait_until_healthy()
        time.sleep(AFTERMATH)
        stuck = wait_for_progress(twin, RECOVERY_TIMEOUT)
        yield None
        twin.wait_until_healthy()
        end = time.time()
        # A small MTU leaves a member that takes calls and lets them time out, so a pause depends on the client's luck.
        shares = twin.journal.failed_shares(start, end) if episode.fault.startswith("mtu-") else {}
        yield twin.journal.symptoms(start, end) | shares | {RECOVERY: recovery}
        if stuck:
            return


def run_inside() -> None:
    for message in live(*pickle.load(sys.stdin.buffer)):
        pickle.dump(message, sys.stdout.buffer)
        sys.stdout.flush()
        if not sys.stdin.buffer.read(1):
            return


@contextlib.contextmanager
def isolated(home: Path, timeout: int, *arguments: object) -> Iterator[Iterator[Symptoms | None]]:
    """Runs `live` in new namespaces. The iterator yields twice per step: when it has started it, and with its result."""
    home.mkdir(parents=True)
    inside = f"import sys; sys.path[:] = {sys.path!r}; import twins_pair; twins_pair.run_inside()"
    # `timeout` is the first process of the PID namespace, so all others end with it.
    command = [*UNSHARE, "timeout", "--foreground", "--signal=KILL", str(timeout), sys.executable, "-c", inside]
    with (home / "twin.log").open("w") as log:
        process = subprocess.Popen(command, cwd=home, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)

    def steps() -> Iterator[Symptoms | None]:
        assert process.stdin and process.stdout
        with contextlib.suppress(EOFError, BrokenPipeError):
            process.stdin.write(pickle.dumps(arguments))
            while True:
                process.stdin.flush()
                yield None
                yield pickle.load(process.stdout)
                process.stdin.write(b"\n")
        if process.wait():
            raise TwinError(home)

    try:
        yield steps()
    finally:
        process.kill()
        process.communicate()


def run_pair(home: Path, programs: Programs, setup: Setup, episodes: list[Episode]) -> Iterator[Pair]:
    """Runs the episodes on new clusters, and yields the symptoms of at least the first one."""
    timeout, plan = EPISODE_TIMEOUT * (len(episodes) + 1), (programs, setup, episodes)
    with (
        isolated(home / "quorate", timeout, programs.quorate / "quorate", *plan) as quorate,
        isolated(home / "etcd", timeout, programs.etcd / "etcd", *plan) as etcd,
    ):
        for ours, theirs in zip(quorate, etcd, strict=False):
            if ours and theirs:
                yield Pair(etcd=theirs, quorate=ours)
