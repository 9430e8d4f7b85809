"""Starts three members and a real kube-apiserver for a scenario.

Use this only in private network and PID namespaces, because it uses fixed ports and leaves its servers running.
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from launcher import Member, form_cluster, spawn
from polling import CALL_ERRORS, wait

API_PORT = 6443
OBJECTS = "/api/v1/namespaces/default/configmaps"


def connect(port: int, timeout: float = 30) -> http.client.HTTPSConnection:
    """Returns a connection to the API server or to a member."""
    context = ssl.create_default_context(cafile="ca.crt")
    context.load_cert_chain("tls.crt", "tls.key")
    return http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=timeout)


def send(
    connection: http.client.HTTPSConnection, path: str, body: Any = None, method: str = ""
) -> http.client.HTTPResponse:
    """Sends a request, by default GET, or POST if there is a body. Raises an exception unless it succeeds."""
    headers = {"Content-Type": "application/json"}
    if connection.port == API_PORT:
        headers["Authorization"] = "Bearer admin"
    method = method or ("GET" if body is None else "POST")
    connection.request(method, path, None if body is None else json.dumps(body), headers)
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


class Server(Member):
    """One of three members with client and peer TLS."""

    def __init__(self, number: int, flags: str = "") -> None:
        self.port = 2379 + 10 * number
        super().__init__(Path(f"m{number}"), f"https://127.0.0.1:{self.port}", f"https://127.0.0.1:{self.port + 1}")
        tls = "--cert-file=tls.crt --key-file=tls.key --trusted-ca-file=ca.crt --client-cert-auth"
        self.flags = f"{flags} {tls} {tls.replace('--', '--peer-')}".split()

    def run(self, program: str) -> None:
        self.start([program], *self.flags)

    def wait_healthy(self) -> None:
        wait(f"{self.name} is healthy", lambda: get(self.port, "/health"))


def start_members(members: Sequence[Server], program: str) -> None:
    form_cluster(members)
    for member in members:
        member.run(program)


@contextlib.contextmanager
def new_cluster(program: str, size: int, flags: str = "") -> Iterator[list[Server]]:
    """Starts healthy members without data. Afterwards, it stops them and deletes their data, but keeps their logs."""
    members = [Server(number, flags) for number in range(size)]
    start_members(members, program)
    for member in members:
        member.wait_healthy()
    yield members
    for member in members:
        member.kill()
        shutil.rmtree(member.data)


def start_api_server(members: Sequence[Server], *more_flags: str) -> subprocess.Popen[bytes]:
    for member in members:
        member.wait_healthy()
    Path("tokens").write_text("admin,admin,admin,system:masters\n")
    servers = ",".join(f"https://127.0.0.1:{member.port}" for member in members)
    # From verbosity 3, a reflector logs each time it lists.
    flags = f"""--etcd-servers={servers} --etcd-cafile=ca.crt --etcd-certfile=tls.crt --etcd-keyfile=tls.key
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={API_PORT} --endpoint-reconciler-type=none
        --tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens --authorization-mode=RBAC
        --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://127.0.0.1
        --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key --v=3"""
    process = spawn(["kube-apiserver", *flags.split(), *more_flags], Path("kube-apiserver.log"))
    wait("the API server is ready", lambda: get(API_PORT, "/readyz"))
    return process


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


def run(directory: str, scenario: Callable[[], None]) -> None:
    """Runs `scenario` in a directory with certificates, and prints the servers' logs if it fails."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.chdir(directory)
    try:
        scenario()
    except (AssertionError, subprocess.SubprocessError, *CALL_ERRORS):
        for path in sorted(Path().glob("*.log")):
            lines = [line[:400] for line in path.read_text().splitlines() if not re.match(r"I\d{4} ", line)]
            print(f"--- {path}", *lines[-25:], sep="\n")
        traceback.print_exc()
        sys.exit("FAILED")
