"""OpenStack's etcd3gw against the JSON gateway of a running cluster: python gateway.py HOST:PORT,HOST:PORT,..."""

import signal
import sys

import etcd3gw  # type: ignore


def check(actual: object, expected: object) -> None:
    assert actual == expected, f"{actual!r:.200} is not {expected!r:.200}"


def key_values(first: etcd3gw.Etcd3Client, last: etcd3gw.Etcd3Client) -> None:
    check((first.create("gateway/a", "1"), last.create("gateway/a", "2")), (True, False))
    check((first.replace("gateway/a", "1", "2"), last.replace("gateway/a", "1", "3")), (True, False))
    check(last.get("gateway/a"), [b"2"])
    check((first.delete("gateway/a"), last.get("gateway/a")), (True, []))
    values = [b"%d" % number * 500_000 for number in range(4)]
    for number, value in enumerate(values):
        first.put(f"gateway/large/{number}", value)
    check([value for value, _ in last.get_prefix("gateway/large/")], values)


def watches(first: etcd3gw.Etcd3Client, last: etcd3gw.Etcd3Client) -> None:
    """The client parses each HTTP chunk as one message. A watch from a past revision has several ready at once."""
    values = [b"x" * 100_000]
    first.put("gateway/w", values[0])
    revision = int(last.get("gateway/w", metadata=True)[0][1]["mod_revision"])
    for number in range(20):
        events, cancel = last.watch("gateway/w", start_revision=revision)
        try:
            values.append(b"%d" % number)
            first.put("gateway/w", values[-1])
            check([next(events)["kv"]["value"] for _ in values], values)
        finally:
            cancel()


def leases_and_locks(first: etcd3gw.Etcd3Client, last: etcd3gw.Etcd3Client) -> None:
    lease = first.lease(60)
    last.put("gateway/l", "1", lease=lease)
    check((first.get("gateway/l"), lease.refresh()), ([b"1"], 60))
    lease.revoke()
    check(last.get("gateway/l"), [])
    with first.lock("gateway", ttl=60) as lock:
        check((lock.is_acquired(), last.lock("gateway", ttl=60).acquire()), (True, False))


def main() -> None:
    # A watch that the client has lost would wait forever.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(120)
    endpoints = [endpoint.split(":") for endpoint in sys.argv[1].split(",")]
    clients = [etcd3gw.client(host=host, port=int(port), timeout=30) for host, port in endpoints]
    check(len(clients[0].members()), len(clients))
    for part in (key_values, watches, leases_and_locks):
        part(clients[0], clients[-1])
    clients[0].delete_prefix("gateway/")
    print("python etcd3gw: all checks passed")


main()
