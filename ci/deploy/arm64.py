"""Compares arm64 programs under qemu-user with the native ones. ci/deploy/arm64.sh runs it in private namespaces.

Usage: arm64.py ARM64-PROGRAMS WORKING-DIRECTORY
"""

import json
import os
import random
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from signal import SIGTERM

import launcher
from launcher import Command, Member
from polling import TIMEOUT, wait

PROGRAMS, WORK = map(Path, sys.argv[1:])
SAMPLES = Path(__file__).parents[2] / "node/tests/released"
# The samples of three members have these client and peer ports in their data.
PORTS = (3810, 3811, 3820, 3821, 3830, 3831)
# The flag and the file extension of a certificate, and of its key.
KEY_PAIR = (("cert", "crt"), ("key", "key"))


def run(*command: str | Path, stdin: bytes = b"") -> str:
    done = subprocess.run(
        command, input=stdin, env=launcher.ENVIRONMENT, cwd=WORK, capture_output=True, check=False, timeout=TIMEOUT
    )
    if done.returncode:
        raise ChildProcessError(f"{command} exited with {done.returncode}: {done.stderr.decode()}")
    return done.stdout.decode()


@dataclass
class Architecture:
    """The commands that start the programs of one architecture."""

    server: Command
    client: Command
    simulator: Command

    def call(self, member: Member, *words: str | Path, stdin: bytes = b"") -> str:
        flags = [f"--endpoints={member.url}", *(f"--{kind}-timeout=120s" for kind in ("dial", "command", "keepalive"))]
        if member.url.startswith("https"):
            flags += ["--cacert=pki/ca/ca.crt", *(f"--{flag}=pki/clients/root/client.{end}" for flag, end in KEY_PAIR)]
        return run(*self.client, *flags, *words, stdin=stdin)


def emulated(*flags: str) -> Architecture:
    names = ("quorate", "quoratectl", "quorate-sim")
    return Architecture(*(["qemu-aarch64", *flags, str(PROGRAMS / name)] for name in names))


AMD64 = Architecture(*([os.environ[name]] for name in ("QUORATE_BIN", "QUORATECTL_BIN", "SIM_BIN")))
ARM64 = emulated("-cpu", "neoverse-n1")
# This CPU has only ARMv8.0, so it lacks the later atomic instructions.
OLD_ARM64 = emulated("-cpu", "cortex-a53")
# Some arm64 kernels have pages of 16 or 64 KiB, which affects the allocator. qemu 9 and later cannot report such a size.
HAS_PAGE_SIZES = int(re.findall(r"version (\d+)", run("qemu-aarch64", "--version"))[0]) < 9
LARGE_PAGES = [emulated("-cpu", "neoverse-n1", "-p", str(kib << 10)) for kib in (16, 64) if HAS_PAGE_SIZES]


def cluster(name: str, size: int, scheme: str = "http") -> list[Member]:
    (WORK / name).mkdir()
    urls = (f"{scheme}://127.0.0.1:{port}" for port in PORTS)
    members = [Member(WORK / name / f"m{n + 1}", next(urls), next(urls), cwd=WORK) for n in range(size)]
    launcher.form_cluster(members)
    return members


@contextmanager
def running(members: list[Member], architectures: Sequence[Architecture], *flags: str) -> Iterator[None]:
    """Runs each member on its architecture, and then kills it. Prints the ends of the logs after a failure."""

    def all_serve() -> bool:
        for member in members:
            member.check_running()
        return all(AMD64.call(member, "get", "any", "--write-out=json") for member in members)

    try:
        for member, architecture in zip(members, architectures, strict=True):
            member.start(architecture.server, "--heartbeat-interval=2000", "--election-timeout=20000", *flags)
        wait("all members serve", all_serve)
        yield
    except Exception:
        print(run("tail", "--verbose", *(member.log for member in members)))
        raise
    finally:
        for member in members:
            member.kill()


def state(member: Member) -> object:
    """Returns the keys, the hash of their history, the leases and the users."""
    keys = json.loads(AMD64.call(member, "get", "", "--prefix", "--write-out=json"))["kvs"]
    history = json.loads(AMD64.call(member, "endpoint", "hashkv", "--write-out=json"))[0]["HashKV"]["hash"]
    return keys, history, sorted(AMD64.call(member, "lease", "list").split()), AMD64.call(member, "user", "list")


def write(client: Architecture, member: Member, key: str) -> None:
    """Writes a value that is long enough for the parallel path of the hardware CRC, and reads it on amd64."""
    value = "é" + random.Random(key).randbytes(13_001).hex()
    client.call(member, "put", key, stdin=value.encode())
    assert AMD64.call(member, "get", key, "--print-value-only") == value + "\n", f"{key} has another value"


def check_sample(sample: Path) -> None:
    name, size = f"{sample.parent.name}-{sample.name}", 3 if sample.name.startswith("three") else 1
    original, moved = cluster(name, size), cluster(f"{name}-moved", size)
    for members in (original, moved):
        run("tar", "--extract", "--no-same-owner", "--file", sample, "--directory", members[0].data.parent)
    with running(original, [AMD64] * size):
        expected = state(original[0])
    with running(moved, [ARM64] * size):
        assert all(state(member) == expected for member in moved), f"arm64 reads {name} differently"
        write(AMD64, moved[0], "new")
        expected = state(moved[0])
    with running(moved, [AMD64] * size):
        assert all(state(member) == expected for member in moved), f"{name} has changed on the way back"
    print(f"ok: {sample.relative_to(SAMPLES)} moves to arm64 and back")


def check_new_directory() -> None:
    [member], expected = cluster("new", 1), None
    # Defragmentation moves the first write into the tables. The second stays in the log.
    for turn, architecture in enumerate([AMD64, ARM64, AMD64, OLD_ARM64, *LARGE_PAGES, AMD64]):
        with running([member], [architecture]):
            assert turn == 0 or state(member) == expected, f"the data has changed in move {turn}"
            write(architecture, member, f"tables-{turn}")
            AMD64.call(member, "defrag")
            write(AMD64, member, f"log-{turn}")
            expected = state(member)
            if turn < 2:
                member.stop(SIGTERM)
    print("ok: a new data directory moves both ways, after a clean stop and after SIGKILL")
    print("ok: pages of 16 and 64 KiB" if LARGE_PAGES else "skipped: large pages need qemu 8 or older")

    for turn, (source, destination) in enumerate([(AMD64, ARM64), (ARM64, AMD64)]):
        with running([member], [source]):
            source.call(member, "snapshot", "save", f"{turn}.db")
        [member] = cluster(f"restored-{turn}", 1)
        run(*destination.client, "snapshot", "restore", f"{turn}.db", "--bump-revision=0", *member.identity)
    with running([member], [AMD64]):
        assert state(member) == expected, "the data has changed in a restore"
    print("ok: each architecture restores the other's backup")


def check_mixed_cluster() -> None:
    run(*ARM64.client, "cert", "create", "pki", "all=127.0.0.1", "--client=root")
    flags = ["--bcrypt-cost=4"]
    for prefix, name in (("", "server"), ("peer-", "peer")):
        flags += [f"--{prefix}client-cert-auth", f"--{prefix}trusted-ca-file=pki/ca/{prefix}ca.crt"]
        flags += [f"--{prefix}{flag}-file=pki/members/all/{name}.{end}" for flag, end in KEY_PAIR]
    members = cluster("mixed", 3, "https")

    def make_leader(member: Member) -> bool:
        status = json.loads(AMD64.call(member, "endpoint", "status", "--write-out=json"))[0]["Status"]
        own: int = status["header"]["member_id"]
        if status["leader"] == own:
            return True
        AMD64.call(member, "move-leader", f"{own:x}", f"--endpoints={','.join(other.url for other in members)}")
        return False

    with running(members, [AMD64, ARM64, OLD_ARM64], *flags):
        AMD64.call(members[0], "user", "add", "root:secret")
        AMD64.call(members[0], "auth", "enable")
        for n, (leader, client) in enumerate(zip(members, [AMD64, OLD_ARM64, ARM64], strict=True)):
            wait(f"{leader.name} leads", partial(make_leader, leader))
            write(client, members[n - 1], f"forwarded-to-{leader.name}")
        AMD64.call(members[1], "--user=root:secret", "get", "any")
        expected = state(members[0])
        assert all(state(member) == expected for member in members), "the members differ"
        members.pop().kill()
        wait("the others elect a leader", lambda: AMD64.call(members[0], "put", "after", "failover"))
        assert state(members[0]) == state(members[1]), "the members differ after the failover"
    print("ok: a mixed cluster with TLS and authentication agrees under each leader, and after a failover")


def check_simulator() -> None:
    for scheduler in ("queue", "madsim"):
        flags = ["--seed=1", "--duration=10", f"--scheduler={scheduler}"]
        native, other = (re.findall(r"\b[0-9a-f]{16}\b", run(*each.simulator, *flags)) for each in (AMD64, ARM64))
        assert native and native == other, f"the trace hashes with {scheduler} differ: {native} and {other}"
    print("ok: a seed gives the same simulation on both architectures")


def main() -> None:
    check_new_directory()
    check_mixed_cluster()
    samples = sorted(SAMPLES.glob("format-*/*.tar.xz"))
    assert samples, f"{SAMPLES} has no samples"
    for sample in samples:
        check_sample(sample)
    check_simulator()


if __name__ == "__main__":
    main()
