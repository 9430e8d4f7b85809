"""Migrates the store of a running kube-apiserver from etcd to Quorate. See ci/migration/kubernetes.sh.

The arguments are a directory with certificates, the etcd program and the Quorate program.
"""

import http.client
import itertools
import json
import signal
import sys
import threading
import time
from typing import Any

from control_plane import (
    API_PORT,
    OBJECTS,
    Server,
    connect,
    get,
    lists,
    run,
    send,
    settled_lists,
    start_api_server,
    start_members,
    total,
)
from polling import CALL_ERRORS, TIMEOUT, wait

DIRECTORY, ETCD, QUORATE = sys.argv[1:]
WRITERS = 4
# A stopping etcd closes its client port at once, but may wait for open streams for its request timeout of 7 seconds.
# Writes must not wait for that.
PAUSE_MAX = 5


class Member(Server):
    """A member that starts as etcd. Both programs get the same flags."""

    def is_leader(self) -> bool:
        return total(get(self.port, "/metrics"), "etcd_server_is_leader") == 1

    def migration(self) -> Any:
        return json.loads(get(self.port, "/migration"))

    def replace(self) -> None:
        """Stops etcd, starts Quorate, and waits until the next member may be replaced."""
        self.stop(signal.SIGTERM)
        self.run(QUORATE)
        self.wait_healthy()
        wait(
            f"{self.name} has the same state as etcd",
            lambda: (page := self.migration())["phase"] == "switched" or page["comparison"]["result"] == "equal",
        )


class Clients:
    """Clients that create ConfigMaps, and one that watches them. The watch is never reopened."""

    def __init__(self) -> None:
        self.is_writing = True
        self.acknowledged: dict[str, float] = {}
        self.failures: list[str] = []
        self.events: list[Any] = []
        revision = json.loads(get(API_PORT, OBJECTS))["metadata"]["resourceVersion"]
        stream = send(connect(API_PORT, TIMEOUT), f"{OBJECTS}?watch=1&resourceVersion={revision}")
        self.watcher = threading.Thread(target=self.watch, args=[stream], daemon=True)
        self.writers = [threading.Thread(target=self.write, args=[n], daemon=True) for n in range(WRITERS)]
        for thread in [self.watcher, *self.writers]:
            thread.start()

    def watch(self, stream: http.client.HTTPResponse) -> None:
        for line in stream:
            self.events.append(json.loads(line))

    def write(self, writer: int) -> None:
        connection = connect(API_PORT)
        for number in itertools.takewhile(lambda _: self.is_writing, itertools.count()):
            name = f"object-{writer}-{number}"
            try:
                send(connection, OBJECTS, {"metadata": {"name": name}, "data": {"name": name}}).read()
                self.acknowledged[name] = time.monotonic()
            except CALL_ERRORS as error:
                self.failures.append(str(error))
                connection.close()
            time.sleep(0.05)

    def wait_progress(self) -> None:
        enough = len(self.acknowledged) + 100
        wait("more writes succeed", lambda: len(self.acknowledged) >= enough)

    def stop_and_check(self) -> None:
        self.is_writing = False
        for writer in self.writers:
            writer.join()
        stored = {item["metadata"]["name"]: item for item in json.loads(get(API_PORT, OBJECTS))["items"]}
        lost = [name for name in self.acknowledged if stored.get(name, {}).get("data") != {"name": name}]
        assert not lost, f"acknowledged objects are lost: {lost}"
        times = sorted(self.acknowledged.values())
        pause = max(later - earlier for earlier, later in itertools.pairwise(times))
        print(f"{len(times)} writes succeeded and {len(self.failures)} failed; the longest pause was {pause:.2f} s")
        for failure in sorted(set(self.failures)):
            print(f"  {failure.strip()}")
        assert pause < PAUSE_MAX, "the API server has stopped accepting writes for too long"

        wait("the watch catches up", lambda: len(self.events) >= len(stored) or not self.watcher.is_alive())
        assert self.watcher.is_alive(), f"the watch has ended after {self.events[-1:]}"
        in_order = sorted((item["metadata"] for item in stored.values()), key=lambda it: int(it["resourceVersion"]))
        seen = [(event["type"], event["object"]["metadata"]) for event in self.events]
        assert seen == [("ADDED", metadata) for metadata in in_order], "the watch has missed or repeated an event"
        print(f"ok: no write is lost, and one watch has delivered all {len(seen)} objects in order")


def check_that_lists_are_noticed(members: list[Member], clients: Clients, before: dict[str, float]) -> None:
    """Causes a real outage, so that a renamed metric or log message cannot make the test pass."""
    for member in members[1:]:
        member.kill()
    wait("the outage ends the client's watch", lambda: not clients.watcher.is_alive())
    for member in members[1:]:
        member.run(QUORATE)
    for name in ["watch cache initializations", "reflector lists"]:

        def has_risen(name: str = name) -> bool:
            return lists()[name] > before[name]

        wait(f"the outage causes {name}", has_risen)
    print("ok: an outage afterwards does end the watch, and does make the API server list again")


def main() -> None:
    members = [Member(number) for number in range(3)]
    start_members(members, ETCD)
    start_api_server(members)
    before = settled_lists()
    clients = Clients()

    # The manual replaces the leader last.
    for member in sorted(members, key=Member.is_leader):
        clients.wait_progress()
        member.replace()
        print(f"{member.name} runs Quorate, in the phase {member.migration()['phase']!r}")
    wait("all members have switched", lambda: all(member.migration()["phase"] == "switched" for member in members))
    clients.wait_progress()

    after = settled_lists()
    assert after == before, f"a watch of the API server has listed again: {before} before, {after} after"
    clients.stop_and_check()
    print("ok: no watch has listed again; unchanged:", ", ".join(f"{n:.0f} {name}" for name, n in after.items()))
    check_that_lists_are_noticed(members, clients, after)


run(DIRECTORY, main)
