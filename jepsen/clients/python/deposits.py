"""Makes deposits into an account, and checks the balance after each one.

This is an example for docs/guides/chaos.md. With --buggy, a retry after an unknown outcome can deposit twice.

    quorate dev --chaos --seeds 0..20 -- python deposits.py --buggy
"""

import argparse
import os
import sys
import time
import uuid
from collections import deque
from collections.abc import Callable

import etcd3  # type: ignore


def balance(client: etcd3.Etcd3Client) -> tuple[int, int]:
    """Returns the balance, and the revision of its last change."""
    value, metadata = client.get("balance")
    return (int(value), metadata.mod_revision) if metadata else (0, 0)


def deposit_buggy(client: etcd3.Etcd3Client, _receipt: str) -> None:
    """Adds 1 with a compare-and-swap. That is safe against other writers, but not against a retry of this function."""
    txn, succeeded = client.transactions, False
    while not succeeded:
        amount, revision = balance(client)
        succeeded, _ = client.transaction(
            compare=[txn.mod("balance") == revision],
            success=[txn.put("balance", str(amount + 1))],
            failure=[],
        )


def deposit(client: etcd3.Etcd3Client, receipt: str) -> None:
    """Adds 1 and creates the key `receipt` in one transaction, so a retry can tell whether the deposit was made."""
    txn = client.transactions
    while client.get(receipt)[0] is None:
        amount, revision = balance(client)
        client.transaction(
            # The receipt is compared too, because a delayed earlier attempt can commit at any time.
            compare=[txn.mod("balance") == revision, txn.version(receipt) == 0],
            success=[txn.put("balance", str(amount + 1)), txn.put(receipt, "done")],
            failure=[],
        )


def retry[T](clients: deque[etcd3.Etcd3Client], call: Callable[..., T], *args: str) -> T:
    """Tries `call` on one member after another, for up to a minute."""
    deadline = time.monotonic() + 60
    while True:
        try:
            return call(clients[0], *args)
        except etcd3.exceptions.ConnectionFailedError, etcd3.exceptions.ConnectionTimeoutError:
            if time.monotonic() > deadline:
                raise
            clients.rotate()
            time.sleep(0.05)


def main() -> None:
    parser = argparse.ArgumentParser(description="Makes deposits into an account, and checks the balance.")
    parser.add_argument("--buggy", action="store_true", help="retry without checking whether the deposit was made")
    parser.add_argument("--seconds", type=float, default=15, help="how long to make deposits")
    options = parser.parse_args()
    endpoints = os.environ.get("ETCD_ENDPOINTS")
    if not endpoints:
        sys.exit("ETCD_ENDPOINTS is not set: run this program with 'quorate dev --'")
    clients = deque(etcd3.client(*endpoint.split(":"), timeout=2) for endpoint in endpoints.split(","))

    deposits, deadline = 0, time.monotonic() + options.seconds
    while time.monotonic() < deadline:
        retry(clients, deposit_buggy if options.buggy else deposit, f"receipts/{uuid.uuid4()}")
        deposits += 1
        amount, _ = retry(clients, balance)
        if amount != deposits:
            sys.exit(f"BUG: the balance is {amount} after {deposits} deposits")
        time.sleep(0.1)
    print(f"ok: the balance is {deposits}")


if __name__ == "__main__":
    main()
