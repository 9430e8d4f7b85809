#!/usr/bin/env python3
"""Overwrites a few keys with ten times the quota, beside a watcher. The members have no other flag than the quota.

The writes of a minute take the given share of the quota. No put may fail, the watcher must get every revision, and the last
minute must stay readable. Halfway, the leader is replaced and a member restarts.

Run it from the repository's root under `unshare -rn`, because it uses fixed ports. QUORATE_BIN names the server.
"""

import argparse
import bisect
import contextlib
import http.client
import json
import random
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from local_cluster import LocalCluster, Member, encode
from polling import wait

QUOTA_BYTES = 8 << 20
QUOTA_FLAG = f"--quota-backend-bytes={QUOTA_BYTES}"
VALUE_BYTES = 50_000
KEYS = 10
MINUTE = 60


def watch(member: Member, first: int, seen: list[int]) -> None:
    """Appends the revision of each event to `seen`, until the member stops."""
    request = {"create_request": {"key": encode("state/"), "range_end": encode("state0"), "start_revision": first}}
    connection = http.client.HTTPConnection("127.0.0.1", member.port, timeout=MINUTE)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("POST", "/v3/watch", json.dumps(request))
        for line in connection.getresponse():
            events = json.loads(line).get("result", {}).get("events", [])
            seen.extend(int(event["kv"]["mod_revision"]) for event in events)


def status(member: Member) -> dict[str, Any]:
    return dict(member.call("maintenance/status", {}))


def kv_hash(member: Member, revision: int) -> int:
    return int(member.call("maintenance/hashkv", {"revision": revision})["hash"])


def disturb(cluster: LocalCluster) -> None:
    """Restarts the last member, which has no clients, and makes another member the leader."""
    cluster.members[-1].kill()
    cluster.start(QUOTA_FLAG)
    ids = {status(member)["header"]["member_id"]: member for member in cluster.members}
    leader = status(cluster.members[0])["leader"]
    successor = next(member_id for member_id in reversed(ids) if member_id != leader)
    ids[leader].call("maintenance/transfer-leadership", {"targetID": successor})


def run(cluster: LocalCluster, quotas: int, percent: int) -> None:
    writer, watched = cluster.members[:2]
    first = writer.revision() + 1
    seen: list[int] = []
    threading.Thread(target=watch, args=(watched, first, seen), daemon=True).start()
    puts = quotas * QUOTA_BYTES // VALUE_BYTES
    pause = MINUTE * VALUE_BYTES / (QUOTA_BYTES * percent / 100)
    sent: list[float] = []
    peak_bytes = 0
    for number in range(puts):
        if number == puts // 2:
            disturb(cluster)
        key = encode(f"state/{number % KEYS}")
        sent.append(time.monotonic())
        writer.call("kv/put", {"key": key, "value": encode(random.randbytes(VALUE_BYTES // 2).hex())})
        if number % KEYS == 0:
            # This put was sent at most 55 s ago, which leaves 5 s for the read.
            recent = first + bisect.bisect(sent, time.monotonic() - MINUTE + 5)
            writer.call("kv/range", {"key": key, "revision": recent, "count_only": True})
            peak_bytes = max(peak_bytes, int(status(writer)["dbSizeInUse"]))
        time.sleep(max(0, sent[-1] + pause - time.monotonic()))
    wait("the watcher has every event", lambda: len(seen) >= puts)
    assert seen == list(range(first, first + puts)), "the watcher has missed or repeated an event"
    used_bytes = int(status(writer)["dbSizeInUse"])
    assert used_bytes > QUOTA_BYTES / 2, f"only {used_bytes} bytes of history are left"
    # A hash depends on the compacted revision, which keeps rising for some seconds after the last put.
    wait("the members have the same hash", lambda: len({kv_hash(it, seen[-1]) for it in cluster.members}) == 1)
    print(f"{puts} puts have succeeded. The store has used at most {100 * peak_bytes // QUOTA_BYTES}% of its quota.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quotas", type=int, default=10, help="the size of all writes, in quotas")
    parser.add_argument("--percent", type=int, default=80, help="the part of the quota that is written per minute")
    flags = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as root, LocalCluster(Path(root) / "member", 3, 23790) as cluster:
        cluster.start(QUOTA_FLAG)
        run(cluster, flags.quotas, flags.percent)


if __name__ == "__main__":
    main()
