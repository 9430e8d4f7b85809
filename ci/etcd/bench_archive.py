"""Measures the archive, and `quoratectl usage`. The archive is a directory on the members' file system. The parts are:

puts     the put rate and the servers' CPU time per put, of three members with and without --archive
export   the time and the peak memory of exporting a base of --keys values, followed by --changes puts
usage    the time of `quoratectl usage` on the same store
"""

import argparse
import contextlib
import json
import os
import random
import shlex
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from local_cluster import LocalCluster, Member, encode, quoratectl
from polling import TIMEOUT

PARTS = ("puts", "export", "usage")
PORT = 24790
BASE_VALUE_BYTES, CHANGE_VALUE_BYTES = 1000, 256
KEYS_PER_TRANSACTION = 500
CONNECTIONS = 256
EXPORT_TIMEOUT = 600


def measure_round(directory: Path, is_archived: bool, options: argparse.Namespace) -> tuple[float, float]:
    """Returns the puts per second of a new cluster, and its microseconds of CPU time per put."""
    archive, server = directory / "archive", directory / "server"
    archive.mkdir(parents=True)
    encryption = [f"--archive-recipients={options.recipients}"] if options.recipients else []
    flags = [f"--archive={archive}", *encryption] if is_archived else []
    server.write_text(f'#!/bin/sh\nexec {shlex.join([os.environ["QUORATE_BIN"], *flags])} "$@"\n')
    server.chmod(0o755)
    command = [os.environ["QUORATE_LOAD_BIN"], "bench", f"--quorate={server}", f"--dir={directory}/data", "--members=3"]
    command += ["--ops=put", "--runs=1", "--keys=0", f"--clients={options.clients}", f"--seconds={options.seconds}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT + options.seconds)
    assert done.returncode == 0 and "errors: 0 " in done.stderr, done.stderr
    rate, _, _, cpu = map(float, done.stdout.splitlines()[1].split("|")[2].split())
    # An archiver that skips entries would look cheap. Each gap is followed by another base.
    bases = {part.name.split("-")[0] for part in archive.glob("*/base/*-*")}
    assert bool(bases) == is_archived, "only the rounds with --archive must write an archive"
    if len(bases) > 1:
        print("  warning: the next result is not comparable, because the archive has a gap")
    shutil.rmtree(directory)
    return rate, cpu


def measure_puts(options: argparse.Namespace) -> None:
    rounds: dict[str, list[tuple[float, float]]] = {"without": [], "with": []}
    for run in range(options.runs):
        # The order alternates too, so that neither side always finds the warmer machine.
        for side in sorted(rounds, reverse=run % 2 == 0):
            rounds[side].append(measure_round(options.dir / "puts", side == "with", options))
            print("  {} the archive: {:.0f} puts/s, {:.1f} us".format(side, *rounds[side][-1]))
    for column, label in enumerate(("puts per second", "server CPU per put, in us")):
        plain, archived = (median(sample[column] for sample in samples) for samples in rounds.values())
        print(f"{label}: {plain:.1f} without the archive, {archived:.1f} with it, ratio {archived / plain:.2f}")


def put_request(number: int, value_bytes: int) -> str:
    """Returns a put as JSON. Its value is random hexadecimal text, which compresses to about 50%."""
    key, value = f"/bench/{number // 10_000:04}/{number:010}", random.randbytes(value_bytes // 2).hex()
    return f'{{"key":"{encode(key)}","value":"{encode(value)}"}}'


def fill(member: Member, keys: int) -> None:
    def write(first: int) -> None:
        numbers = range(first, min(first + KEYS_PER_TRANSACTION, keys))
        puts = ",".join(f'{{"request_put":{put_request(number, BASE_VALUE_BYTES)}}}' for number in numbers)
        member.fetch("/v3/kv/txn", f'{{"success":[{puts}]}}')

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(write, range(0, keys, KEYS_PER_TRANSACTION)))


def change(member: Member, keys: int, changes: int) -> None:
    """Overwrites random keys, each in its own log entry. It uses sockets, because http.client would take minutes."""
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", member.port)
        connections = [stack.enter_context(socket.create_connection(address, TIMEOUT)) for _ in range(CONNECTIONS)]
        for number in range(changes + CONNECTIONS):
            connection = connections[number % CONNECTIONS]
            reply = b""
            while number >= CONNECTIONS and not reply.rstrip().endswith(b"}}"):
                reply += (received := connection.recv(4096))
                assert received and reply.startswith(b"HTTP/1.1 200"), f"a put has failed: {reply!r}"
            if number < changes:
                body = put_request(random.randrange(keys), CHANGE_VALUE_BYTES)
                head = f"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
                connection.sendall((head + body).encode())


def measure_usage(member: Member, keys: int) -> None:
    times = []
    for _ in range(5):
        start = time.monotonic()
        quoratectl("usage", f"--endpoints={member.url}")
        times.append(time.monotonic() - start)
    print(f"usage: {median(times):.2f} s for {keys} keys, or {median(times) * 1e6 / keys:.2f} s per million keys")


def measure_export(archive: Path, file: Path, revision: int) -> None:
    os.sync()
    command = ["timeout", "--foreground", str(EXPORT_TIMEOUT), os.environ["QUORATECTL_BIN"], "archive", "export"]
    start = time.monotonic()
    process = os.posix_spawnp("timeout", [*command, str(archive), str(file)], os.environ | {"TMPDIR": str(file.parent)})
    _, status, resources = os.wait4(process, 0)
    seconds = time.monotonic() - start
    assert status == 0, "the export has failed"
    archived = sum(path.stat().st_size for path in archive.rglob("*") if path.is_file())
    sizes = f"from an archive of {archived / 1e6:.0f} MB to a file of {file.stat().st_size / 1e6:.0f} MB"
    print(f"export: {seconds:.1f} s and {resources.ru_maxrss * 1024 / 1e6:.0f} MB of memory, {sizes}")
    assert json.loads(quoratectl("snapshot", "status", file, "-w", "json"))["revision"] == revision


def measure_store(options: argparse.Namespace) -> None:
    archive, start = options.dir / "archive", time.monotonic()
    flags = ["--quota-backend-bytes=-1", f"--max-txn-ops={KEYS_PER_TRANSACTION}"]
    with LocalCluster(options.dir / "store", 1, PORT) as cluster:
        (member,) = cluster.members
        cluster.start(*flags)
        fill(member, options.keys)
        print(f"  {time.monotonic() - start:.0f} s: wrote {options.keys} values of {BASE_VALUE_BYTES} bytes")
        base = member.revision()
        if "export" in options.parts:
            cluster.kill()
            archive.mkdir()
            cluster.start(*flags, f"--archive={archive}")
            cluster.wait_until_archived(base)
            print(f"  {time.monotonic() - start:.0f} s: restarted the member, and archived the base")
        change(member, options.keys, options.changes)
        print(f"  {time.monotonic() - start:.0f} s: made {options.changes} changes of {CHANGE_VALUE_BYTES} bytes")
        if "export" in options.parts:
            cluster.wait_until_archived(base + options.changes)
            assert not member.metric("quorate_archive_gaps_total"), "the archive has not kept up"
        if "usage" in options.parts:
            measure_usage(member, options.keys)
    if "export" in options.parts:
        measure_export(archive, options.dir / "exported.db", base + options.changes)


def main() -> None:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("ci/etcd/bench.sh archive", description=__doc__, formatter_class=formatter)
    parser.add_argument("--dir", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="the parts to run (default: all)")
    parser.add_argument("--recipients", default="", help="public age keys, with which the puts are encrypted")
    for flag, default, meaning in (
        ("--runs", 5, "rounds of puts on each side"),
        ("--seconds", 5, "duration of a round"),
        ("--clients", 64, "clients in a round"),
        ("--keys", 1_000_000, "keys in the base"),
        ("--changes", 1_000_000, "puts after the base"),
    ):
        parser.add_argument(flag, type=int, default=default, help=f"{meaning} (default: {default})")
    options = parser.parse_args()
    if min(options.runs, options.seconds, options.clients, options.keys) < 1 or options.changes < 0:
        parser.error("all numbers must be positive, except that --changes may be 0")
    options.dir = options.dir.resolve()
    if "puts" in options.parts:
        measure_puts(options)
    if {"export", "usage"} & set(options.parts):
        measure_store(options)


if __name__ == "__main__":
    main()
