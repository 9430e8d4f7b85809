#!/usr/bin/env python3
"""Writes until the members' own data fills their disks, then deletes and compacts. All must return without an operator.

Run it under `unshare -rmn`, because it mounts file systems and uses fixed ports. QUORATE_BIN names the server.
"""

import argparse
import base64
import contextlib
import http.client
import itertools
import random
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from local_cluster import LocalCluster, Member, encode
from polling import CALL_ERRORS, TIMEOUT, wait

MIB = 1 << 20
VALUE_BYTES = 100_000
# Consecutive puts go to different groups of keys, so every table has rows that are deleted and rows that stay.
GROUPS = 50
WRITERS = 8


def key(number: int) -> str:
    return encode(f"{number % GROUPS:02}/{number}")


def value(number: int) -> str:
    return base64.b64encode(random.Random(number).randbytes(VALUE_BYTES)).decode()


def call_any(members: list[Member], method: str, request: object) -> bool:
    """Tries one member after another. Returns False if the call is refused for lack of space."""
    deadline, turns = time.monotonic() + TIMEOUT, itertools.cycle(members)
    while True:
        try:
            next(turns).call(method, request)
        except CALL_ERRORS as error:
            if "database space exceeded" in str(error):
                return False
            assert time.monotonic() < deadline, error
            time.sleep(0.02)
        else:
            return True


def fill(members: list[Member], first: int) -> list[int]:
    """Puts keys from the number `first` on, until a put is refused. Returns the numbers of the acknowledged ones."""

    def write(offset: int) -> list[int]:
        def put(number: int) -> bool:
            return call_any(members, "kv/put", {"key": key(number), "value": value(number)})

        return list(itertools.takewhile(put, itertools.count(first + offset, WRITERS)))

    with ThreadPoolExecutor(WRITERS) as pool:
        return list(itertools.chain.from_iterable(pool.map(write, range(WRITERS))))


def compact(members: list[Member]) -> bool:
    for member in members:
        with contextlib.suppress(*CALL_ERRORS):
            return bool(member.call("kv/compaction", {"revision": member.revision()}))
    return False


def run(cluster: LocalCluster, disk_bytes: int) -> None:
    members = cluster.members
    live: list[int] = []
    # After the smaller delete, the remaining data does not fit on the disk twice.
    for number, deleted_of_five in enumerate((3, 1, 4)):
        live += fill(members, number * 1_000_000)
        full_bytes = len(live) * VALUE_BYTES
        assert full_bytes > disk_bytes * 0.6, f"puts are refused with only {full_bytes // MIB} MiB of data"
        for group in range(0, GROUPS, 5):
            keys = {"key": encode(f"{group:02}"), "range_end": encode(f"{group + deleted_of_five:02}")}
            assert call_any(members, "kv/deleterange", keys)
        live = [it for it in live if it % 5 >= deleted_of_five]
        began, limit = time.monotonic(), len(live) * VALUE_BYTES * 1.1
        wait("the history is compacted", lambda: compact(members))
        if number == 1:
            time.sleep(0.5)
            cluster.kill()
            cluster.start()

        def has_room(limit: float = limit) -> bool:
            return cluster.highest("quorate_disk_table_bytes") < limit and not cluster.highest("quorate_disk_short")

        wait("all members have freed the space", has_room)
        wait("all members serve", lambda: all(member.revision() for member in members))
        print(f"full at {full_bytes // MIB} MiB, and back after {time.monotonic() - began:.0f} s", flush=True)
    for member, it in itertools.product(members, live):
        assert member.call("kv/range", {"key": key(it)})["kvs"][0]["value"] == value(it)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int, default=1)
    parser.add_argument("--disk-mib", type=int, default=150)
    flags = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = LocalCluster(root / "member", flags.members, 23790)
        for member in cluster.members:
            member.data.mkdir(exist_ok=True)
            options = f"size={flags.disk_mib}m,mode=700"
            subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", member.data], check=True)
            stack.callback(subprocess.check_call, ["umount", "--lazy", str(member.data)])
        stack.callback(cluster.kill)
        try:
            cluster.start()
            run(cluster, flags.disk_mib * MIB)
        except AssertionError, OSError, http.client.HTTPException:
            for log in sorted(root.glob("*.log")):
                print(f"--- {log}", *log.read_text().splitlines()[-20:], sep="\n")
            raise


if __name__ == "__main__":
    main()
