"""Three members behind both proxies, and the faults that ci/faults/failover.py injects."""

import contextlib
import itertools
import os
import signal
import socket
import subprocess
import threading
import urllib.request
from pathlib import Path

from polling import wait

FAULTS = ("cut-off", "paused", "starting", "stopping")
MEMBERS = range(3)
ENVIRONMENT = {
    name: value for name, value in os.environ.items() if not name.startswith("ETCD") and "proxy" not in name.lower()
}


def page(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=3) as response:
        return str(response.read().decode())


def peer_url(member: int) -> str:
    """The URL is a relative socket path, so each member reaches its peers through relays in its own directory."""
    return f"unix://peer:{member + 1}"


class Cluster:
    def __init__(self, stack: contextlib.ExitStack, directory: Path, server: list[str]) -> None:
        self.stack, self.directory, self.server = stack, directory, server
        self.isolated: int | None = None
        self.urls = [f"http://{self.reserve_address()}" for _ in MEMBERS]
        for source, target in itertools.permutations(MEMBERS, 2):
            (directory / f"m{source}").mkdir(exist_ok=True)
            listener = stack.enter_context(socket.create_server(self.path(source, target), family=socket.AF_UNIX))
            stack.callback(listener.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=self.relay, args=(listener, source, target), daemon=True).start()
        self.members = [self.start_member(member) for member in MEMBERS]
        self.wait_healthy(self.urls)

    def reserve_address(self) -> str:
        """Returns an address that a server can bind, and that the kernel gives to nobody else."""
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def path(self, source: int, target: int) -> str:
        return str(self.directory / f"m{source}" / peer_url(target).removeprefix("unix://"))

    def relay(self, listener: socket.socket, source: int, target: int) -> None:
        def pump(reader: socket.socket, writer: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while data := reader.recv(1 << 16):
                    if self.isolated not in (source, target):
                        writer.sendall(data)
            with contextlib.suppress(OSError):
                writer.shutdown(socket.SHUT_RDWR)

        def serve(near: socket.socket) -> None:
            with near, socket.socket(socket.AF_UNIX) as far:
                if far.connect_ex(self.path(target, target)) == 0:
                    back = threading.Thread(target=pump, args=(far, near), daemon=True)
                    back.start()
                    pump(near, far)
                    back.join()

        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    def spawn(self, name: str, command: list[str], cwd: str = ".") -> subprocess.Popen[bytes]:
        """Starts a process that is killed with the cluster. `output(name)` returns its stdout."""
        with (self.directory / f"{name}.out").open("ab") as out, (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=out, stderr=log, cwd=self.directory / cwd, env=ENVIRONMENT
            )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def output(self, name: str, stream: str = "out") -> str:
        return (self.directory / f"{name}.{stream}").read_text()

    def start_member(self, member: int) -> subprocess.Popen[bytes]:
        flags = {
            "name": f"m{member}",
            "initial-cluster": ",".join(f"m{other}={peer_url(other)}" for other in MEMBERS),
            "bcrypt-cost": "4",
            "strict-reconfig-check": "false",
            **dict.fromkeys(["listen-client-urls", "advertise-client-urls"], self.urls[member]),
            **dict.fromkeys(["listen-peer-urls", "initial-advertise-peer-urls"], peer_url(member)),
        }
        return self.spawn(f"m{member}", [*self.server, *(f"--{k}={v}" for k, v in flags.items())], f"m{member}")

    def start_proxy(self, quorate: Path, kind: str, endpoints: str) -> str:
        address = self.reserve_address()
        flags = ["--advertise-client-url="] if kind == "grpc-proxy" else []
        self.spawn(kind, [str(quorate), kind, "start", "--listen-addr", address, "--endpoints", endpoints, *flags])
        self.wait_healthy([f"http://{address}"])
        return f"http://{address}"

    def wait_healthy(self, urls: list[str]) -> None:
        wait(f"{urls} are healthy", lambda: all(page(f"{url}/health") for url in urls))

    def inject(self, fault: str, victim: int) -> None:
        process = self.members[victim]
        if fault == "paused":
            process.send_signal(signal.SIGSTOP)
        elif fault == "stopping":
            process.terminate()
        else:
            self.isolated = victim
        if fault == "starting":
            # A member without contact to a quorum never finishes starting.
            process.kill()
            process.wait()
            self.members[victim] = self.start_member(victim)
