"""Three members behind both proxies, and the faults that ci/faults/failover.py injects."""

import contextlib
import signal
import subprocess
import urllib.request
from pathlib import Path

from launcher import free_address, spawn
from polling import wait
from relays import Links

FAULTS = ("cut-off", "paused", "starting", "stopping")
MEMBERS = range(3)


def page(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=3) as response:
        return str(response.read().decode())


class Cluster:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, server: list[str]) -> None:
        self.stack, self.directory, self.server = stack, directory, server
        self.urls = [f"http://{free_address()}" for _ in MEMBERS]
        self.links = Links(directory, self.urls)
        for member in MEMBERS:
            stack.callback(self.links.members[member].kill)
            self.start_member(member)
        self.wait_healthy(self.urls)

    def spawn(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        """Starts a process that is killed with the cluster. `output(name)` returns its stdout."""
        process = spawn(command, self.directory / f"{name}.log", self.directory / f"{name}.out", self.directory)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def output(self, name: str, stream: str = "out") -> str:
        return (self.directory / f"{name}.{stream}").read_text()

    def start_member(self, member: int) -> None:
        self.links.members[member].start(self.server, "--bcrypt-cost=4", "--strict-reconfig-check=false")

    def start_proxy(self, quorate: Path, kind: str, endpoints: str) -> str:
        address = free_address()
        flags = ["--advertise-client-url="] if kind == "grpc-proxy" else []
        self.spawn(kind, [str(quorate), kind, "start", "--listen-addr", address, "--endpoints", endpoints, *flags])
        self.wait_healthy([f"http://{address}"])
        return f"http://{address}"

    def wait_healthy(self, urls: list[str]) -> None:
        wait(f"{urls} are healthy", lambda: all(page(f"{url}/health") for url in urls))

    def inject(self, fault: str, victim: int) -> None:
        member = self.links.members[victim]
        if fault == "paused":
            member.signal(signal.SIGSTOP)
        elif fault == "stopping":
            member.signal(signal.SIGTERM)
        else:
            self.links.isolate(victim, "drop")
        if fault == "starting":
            # A member without contact to a quorum never finishes starting.
            member.kill()
            self.start_member(victim)
