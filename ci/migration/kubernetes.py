"""Migrates the store of a running kube-apiserver from etcd to Quorate. See ci/migration/kubernetes.sh.

The arguments are a directory with certificates, the etcd program and the Quorate program. Run this only in private
network and PID namespaces, because it uses fixed ports and leaves its servers running.
"""

import contextlib
import http.client
import itertools
import json
import os
import re
import ssl
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path
from typing import Any

from polling import CALL_ERRORS, TIMEOUT, wait

DIRECTORY, ETCD, QUORATE = sys.argv[1:]
API_PORT = 6443
OBJECTS = "/api/v1/namespaces/default/configmaps"
WRITERS = 4
# A stopping etcd closes its client port at once, but may wait for open streams for its request timeout of 7 seconds.
# Writes must not wait for that.
PAUSE_MAX = 5


def connect(port: int, timeout: float = 30) -> http.client.HTTPSConnection:
    """Returns a connection to the API server or to a member."""
    context = ssl.create_default_context(cafile="ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain("tls.crt", "tls.key")
    return http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=timeout)


def send(connection: http.client.HTTPSConnection, path: str, body: Any = None) -> http.client.HTTPResponse:
    """Sends a GET request, or a POST request if there is a body. Raises an exception unless the request succeeds."""
    headers = {"Content-Type": "application/json"}
    if connection.port == API_PORT:
        headers["Authorization"] = "Bearer admin"
    connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    if response.status >= 300:
        raise http.client.HTTPException(f"{path}: {response.status} {response.read().decode()}")
    return response


def get(port: int, path: str) -> str:
    with contextlib.closing(connect(port)) as connection:
        return send(connection, path).read().decode()


def total(metrics: str, name: str) -> float:
    """Returns the sum of all series of a metric."""
    return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)))


def start(name: str, program: str, flags: str) -> subprocess.Popen[bytes]:
    environment = {key: value for key, value in os.environ.items() if not re.match("ETCD_|.*_PROXY$", key.upper())}
    with Path(f"{name}.log").open("a") as log:
        return subprocess.Popen([program, *flags.split()], stdout=log, stderr=log, env=environment)


class Member:
    """A member with client and peer TLS. Both programs get the same flags."""

    def __init__(self, number: int) -> None:
        self.name, self.port = f"m{number}", 2379 + 10 * number
        client, peer = (f"https://127.0.0.1:{port}" for port in (self.port, self.port + 1))
        cluster = ",".join(f"m{n}=https://127.0.0.1:{2380 + 10 * n}" for n in range(3))
        tls = "--cert-file=tls.crt --key-file=tls.key --trusted-ca-file=ca.crt --client-cert-auth"
        self.flags = f"""--name={self.name} --data-dir={self.name} --initial-cluster={cluster}
            --listen-client-urls={client} --advertise-client-urls={client}
            --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} {tls} {tls.replace("--", "--peer-")}"""
        self.start(ETCD)

    def start(self, program: str) -> None:
        self.process = start(self.name, program, self.flags)

    def wait_healthy(self) -> None:
        wait(f"{self.name} is healthy", lambda: get(self.port, "/health"))

    def is_leader(self) -> bool:
        return total(get(self.port, "/metrics"), "etcd_server_is_leader") == 1

    def migration(self) -> Any:
        return json.loads(get(self.port, "/migration"))

    def replace(self) -> None:
        """Stops etcd, starts Quorate, and waits until the next member may be replaced."""
        self.process.terminate()
        self.process.wait(TIMEOUT)
        self.start(QUORATE)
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


def start_api_server(members: list[Member]) -> None:
    Path("tokens").write_text("admin,admin,admin,system:masters\n")
    servers = ",".join(f"https://127.0.0.1:{member.port}" for member in members)
    # From verbosity 3, a reflector logs each time it lists.
    flags = f"""--etcd-servers={servers} --etcd-cafile=ca.crt --etcd-certfile=tls.crt --etcd-keyfile=tls.key
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={API_PORT} --endpoint-reconciler-type=none
        --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens --authorization-mode=RBAC
        --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://127.0.0.1
        --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key --v=3"""
    start("kube-apiserver", "kube-apiserver", flags)
    wait("the API server is ready", lambda: get(API_PORT, "/readyz"))


def lists() -> dict[str, float]:
    """Returns the API server's own counts of watches that have listed, or that must list again."""
    metrics = get(API_PORT, "/metrics")
    return {
        "watch cache initializations": total(metrics, "apiserver_watch_cache_initializations_total"),
        "terminated watchers": total(metrics, "apiserver_terminated_watchers_total"),
        "reflector lists": Path("kube-apiserver.log").read_text().count("Listing and watching"),
    }


def settled_lists() -> dict[str, float]:
    """Returns `lists()` once it has not changed for five seconds. A reflector waits before it lists again."""
    before = None
    while (counts := lists()) != before:
        before = counts
        time.sleep(5)
    return counts


def check_that_lists_are_noticed(members: list[Member], clients: Clients, before: dict[str, float]) -> None:
    """Causes a real outage, so that a renamed metric or log message cannot make the test pass."""
    for member in members[1:]:
        member.process.kill()
        member.process.wait()
    wait("the outage ends the client's watch", lambda: not clients.watcher.is_alive())
    for member in members[1:]:
        member.start(QUORATE)
    for name in ["watch cache initializations", "reflector lists"]:

        def has_risen(name: str = name) -> bool:
            return lists()[name] > before[name]

        wait(f"the outage causes {name}", has_risen)
    print("ok: an outage afterwards does end the watch, and does make the API server list again")


def main() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    members = [Member(number) for number in range(3)]
    for member in members:
        member.wait_healthy()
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


os.chdir(DIRECTORY)
try:
    main()
except (AssertionError, subprocess.SubprocessError, *CALL_ERRORS):
    for path in sorted(Path().glob("*.log")):
        lines = [line[:400] for line in path.read_text().splitlines() if not re.match(r"I\d{4} ", line)]
        print(f"--- {path}", *lines[-25:], sep="\n")
    traceback.print_exc()
    sys.exit("FAILED")
