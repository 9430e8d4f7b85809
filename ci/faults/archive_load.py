"""The client of ci/faults/archive.sh. It knows the exact state at each revision, even if some replies are lost."""

import math
import random
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from local_cluster import LocalCluster, Member, encode
from polling import wait

PORT_FOR_READING = 2479
KEYS = 200
PAUSE = 0.05
CALL_TIMEOUT = 3
COUNTER = encode("counter")
# The value and the mod revision of each key. Keys and values are in base64.
State = dict[str, tuple[str, int]]


def read_state(member: Member) -> State:
    reply = member.call("kv/range", {"key": encode("\0"), "range_end": encode("\0")})
    return {it["key"]: (it.get("value", ""), int(it["mod_revision"])) for it in reply.get("kvs", [])}


def read_export(snapshot: Path) -> tuple[int, State]:
    """Restores a snapshot file as a member of its own, and returns its revision and its keys."""
    with LocalCluster(snapshot.with_name("reader"), 1, PORT_FOR_READING) as reader:
        reader.restore(snapshot)
        reader.start()
        return reader.members[0].revision(), read_state(reader.members[0])


@dataclass
class Write:
    """A put, or a deletion if there is no value."""

    key: str
    value: str | None
    acknowledged: float = math.inf


class Load:
    """Makes one write at a time. Each write creates one revision, and is retried until it is answered."""

    def __init__(self, cluster: LocalCluster, seed: int) -> None:
        self.cluster, self.rng = cluster, random.Random(seed)
        self.writes: dict[int, Write] = {}
        self.first_revision, self.first_state = cluster.members[0].revision(), read_state(cluster.members[0])
        self.acknowledged_revision = self.first_revision
        # Hold this lock to pause between two writes.
        self.pause = threading.Lock()
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        while not self.stopping.wait(PAUSE):
            value = encode(self.rng.randbytes(self.rng.randint(1, 1000)).hex()) if self.rng.random() < 0.8 else None
            with self.pause:
                self.writes[self.acknowledged_revision + 1] = Write(encode(f"key/{self.rng.randrange(KEYS)}"), value)
                wait("a write is acknowledged", lambda: self.stopping.is_set() or self.attempt(), PAUSE)

    def attempt(self) -> bool:
        revision = self.acknowledged_revision + 1
        write = self.writes[revision]
        change = {"request_delete_range": {"key": write.key}}
        if write.value:
            change = {"request_put": {"key": write.key, "value": write.value}}
        # The comparison fails only if an earlier attempt has taken effect.
        guard = {"key": COUNTER, "target": "MOD", "result": "LESS", "mod_revision": revision}
        request = {"compare": [guard], "success": [{"request_put": {"key": COUNTER}}, change]}
        reply = random.choice(self.cluster.members).call("kv/txn", request, CALL_TIMEOUT)
        assert int(reply["header"]["revision"]) == revision, f"expected revision {revision}: {reply}"
        write.acknowledged, self.acknowledged_revision = time.time(), revision
        return True

    def wait_for_writes(self, count: int) -> None:
        revision = self.acknowledged_revision + count
        wait(f"{count} more writes are acknowledged", lambda: self.acknowledged_revision >= revision)

    def stop(self) -> None:
        assert self.thread.is_alive(), "the client has failed"
        self.stopping.set()
        self.thread.join(2 * CALL_TIMEOUT)

    def state_at(self, revision: int) -> State:
        state = dict(self.first_state)
        for current in range(self.first_revision + 1, revision + 1):
            write, state[COUNTER] = self.writes[current], ("", current)
            if write.value:
                state[write.key] = (write.value, current)
            else:
                state.pop(write.key, None)
        return state
