"""A collection of small applications. Each has a common bug with --buggy, and is correct without it.

ci/apps/chaos_power.py measures how often the default faults find each bug.

    quorate dev --chaos -- python bugs.py --buggy unguarded
"""

import argparse
import os
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from typing import NoReturn

import etcd3  # type: ignore

UNAVAILABLE = (etcd3.exceptions.ConnectionFailedError, etcd3.exceptions.ConnectionTimeoutError)
completed: list[float] = []


def end(status: int, message: str) -> NoReturn:
    """Exits from any thread."""
    print(message, flush=True)
    os._exit(status)


def repeat(work: Callable[[etcd3.Etcd3Client], None], timeout: float | None = 2) -> None:
    """Calls `work` forever in a new thread, and moves to the next member after each connection error."""
    endpoints = os.environ["ETCD_ENDPOINTS"].split(",")
    clients = deque(etcd3.client(*endpoint.split(":"), timeout=timeout) for endpoint in endpoints)

    def run() -> None:
        while True:
            try:
                work(clients[0])
                completed.append(time.monotonic())
            except UNAVAILABLE:
                clients.rotate()
            except Exception:  # noqa: BLE001 - A dead worker must fail the run.
                end(3, traceback.format_exc())
            time.sleep(0.2)

    threading.Thread(target=run, daemon=True).start()


def unguarded(buggy: bool, gap: float = 1) -> None:
    """Two jobs take ticket numbers, `gap` seconds apart. The bug is a read-modify-write without a comparison."""
    taken: dict[int, object] = {}

    def take(client: etcd3.Etcd3Client, offset: float) -> None:
        time.sleep(2 - (time.monotonic() + offset) % 2)
        value, metadata = client.get("ticket")
        number, txn, receipt = int(value or 0) + 1, client.transactions, object()
        unchanged = txn.mod("ticket") == (metadata.mod_revision if metadata else 0)
        if buggy:
            client.put("ticket", str(number))
        elif not client.transaction([unchanged], [txn.put("ticket", str(number))], [])[0]:
            return
        if taken.setdefault(number, receipt) is not receipt:
            end(1, f"BUG: ticket {number} was taken twice")

    repeat(lambda client: take(client, 0))
    repeat(lambda client: take(client, gap))


def no_deadline(buggy: bool) -> None:
    """Polls a setting, under a watchdog of 8 s. The bug is the library's default of no timeout."""
    alive = threading.Event()

    def poll(client: etcd3.Etcd3Client) -> None:
        alive.set()
        client.get("setting")

    def watchdog() -> None:
        # Short waits keep a pause of the whole process from counting.
        while any(alive.wait(0.1) for _ in range(80)):
            alive.clear()
        end(1, "BUG: a call has blocked the main loop for 8 s")

    repeat(poll, timeout=None if buggy else 2)
    threading.Thread(target=watchdog, daemon=True).start()


class Ledger:
    """A store outside the cluster. It refuses a write if it has seen a higher fencing token."""

    def __init__(self) -> None:
        self.mutex, self.length, self.token = threading.Lock(), 0, 0

    def next_position(self, token: int) -> int:
        with self.mutex:
            self.token = max(self.token, token)
            return self.length

    def write(self, position: int, token: int) -> None:
        with self.mutex:
            if token < self.token:
                return
            if position != self.length:
                end(1, f"BUG: entry {position} of the ledger was overwritten")
            self.length += 1


def external_lock(buggy: bool) -> None:
    """Three workers append to a ledger under a lock. The bug is that they pass no fencing token."""
    ledger = Ledger()

    def append(client: etcd3.Etcd3Client) -> None:
        # After a lost reply, the library cannot release the lock, so the default TTL would block all workers for a minute.
        lock = client.lock("ledger", ttl=5)
        if not lock.acquire(timeout=0):
            return
        owner, metadata = client.get(lock.key)
        if owner == lock.uuid:
            token = 0 if buggy else metadata.create_revision
            position = ledger.next_position(token)
            time.sleep(0.4)
            ledger.write(position, token)
        lock.release()

    for _ in range(3):
        repeat(append)


def main() -> None:
    applications: dict[str, Callable[[bool], None]] = {
        "unguarded": unguarded,
        "unguarded-close": lambda buggy: unguarded(buggy, gap=0.15),
        "no-deadline": no_deadline,
        "external-lock": external_lock,
    }
    parser = argparse.ArgumentParser(description="Runs a small application, and checks its results.")
    parser.add_argument("application", choices=applications)
    parser.add_argument("--buggy", action="store_true", help="run the version with the bug")
    parser.add_argument("--seconds", type=float, default=30, help="how long to run")
    options = parser.parse_args()
    if "ETCD_ENDPOINTS" not in os.environ:
        sys.exit("ETCD_ENDPOINTS is not set: run this program with 'quorate dev --'")
    applications[options.application](options.buggy)
    time.sleep(options.seconds)
    end(0 if completed else 3, f"completed {len(completed)} rounds")


if __name__ == "__main__":
    main()
