"""The shapes of data with which way_back.py fills a store, and a fast way to write them."""

import random
import subprocess
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from local_cluster import Member
from polling import TIMEOUT

PREFIX = b"/jobs/"
TXN_PUTS_MAX = 2000
# The server chooses IDs of this size.
FIRST_LEASE = 1 << 62


@dataclass(frozen=True)
class Shape:
    """Describes the put with each number. Its key follows PREFIX."""

    key: Callable[[int, random.Random], bytes]
    txn_puts: int = TXN_PUTS_MAX
    # The leases take turns, and every `leased_step`th key has one.
    leases: int = 0
    leased_step: int = 1

    def lease(self, number: int) -> int:
        turn, rest = divmod(number, self.leased_step)
        return FIRST_LEASE + turn % self.leases if self.leases and not rest else 0


def sequential(number: int, _: random.Random) -> bytes:
    return b"%09d" % number


SHAPES = {
    "sequential": Shape(sequential),
    "random": Shape(lambda _, rng: b"%012x" % rng.getrandbits(48)),
    "long-keys": Shape(lambda _, rng: rng.randbytes(500).hex().encode(), txn_puts=100),
    "history": Shape(lambda number, _: b"%d" % (number % 500), txn_puts=500),
    "one-lease": Shape(sequential, leases=1),
    "scattered-leases": Shape(sequential, leases=4, leased_step=7),
}


def varint(number: int) -> bytes:
    rest, low = divmod(number, 0x80)
    return bytes([low | 0x80]) + varint(rest) if rest else bytes([low])


def field(number: int, value: bytes | int) -> bytes:
    """Encodes a field of a protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def put_all(member: Member, shape: Shape, numbers: Iterable[int], rng: random.Random) -> str:
    """Writes one txn, and returns the reply's headers and trailers. The JSON gateway would be several times slower."""
    rests = {lease: field(2, b"1") + field(3, lease) for lease in (0, *range(FIRST_LEASE, FIRST_LEASE + shape.leases))}
    puts = (field(1, PREFIX + shape.key(number, rng)) + rests[shape.lease(number)] for number in numbers)
    txn = b"".join(field(2, field(2, put)) for put in puts)
    command = ["curl", "--silent", "--noproxy", "*", "--http2-prior-knowledge", "--data-binary", "@-"]
    command += ["--header", "content-type: application/grpc", "--dump-header", "-", "--output", "/dev/null"]
    command += [f"{member.url}/etcdserverpb.KV/Txn"]
    message = b"\0" + len(txn).to_bytes(4, "big") + txn
    return subprocess.run(command, input=message, capture_output=True, check=False, timeout=TIMEOUT).stdout.decode()
