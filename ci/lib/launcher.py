"""Starts members and other servers for the Python scripts. etcd and Quorate accept the same flags."""

import os
import re
import socket
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL

from polling import TIMEOUT

# The caller's variables, without those that would configure a server or send its requests to a proxy.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not re.match("ETCD|.*_PROXY$", name.upper())}
# This path is not a directory, so quoratectl finds none of the caller's contexts.
ENVIRONMENT |= {"QUORATECTL_CONFIG_DIR": os.devnull, "QUORATECTL_CONTEXT": ""}
Command = Sequence[str | Path]

_reserved: list[socket.socket] = []


def free_address() -> str:
    """Returns a loopback address that a server can bind, and that the kernel gives to no other program."""
    _reserved.append(holder := socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{holder.getsockname()[1]}"


def spawn(
    command: Command,
    log: Path,
    output: Path | None = None,
    cwd: Path | None = None,
    variables: Mapping[str, str] = ENVIRONMENT,
) -> subprocess.Popen[bytes]:
    """Starts a program that appends its stderr to `log`, and its stdout to `output` or `log`."""
    with log.open("ab") as stderr, (output or log).open("ab") as stdout:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, cwd=cwd, env=variables)


@dataclass
class Member:
    """One member, which has the name of its data directory and logs to a file beside that directory."""

    data: Path
    url: str
    peer_url: str
    cwd: Path | None = None
    initial_cluster: str = ""
    process: subprocess.Popen[bytes] | None = None

    @property
    def name(self) -> str:
        return self.data.name

    @property
    def log(self) -> Path:
        return self.data.with_suffix(".log")

    @property
    def identity(self) -> list[str]:
        """The flags that the server and `snapshot restore` share."""
        flags = [f"--name={self.name}", f"--data-dir={self.data}", f"--initial-cluster={self.initial_cluster}"]
        return [*flags, f"--initial-advertise-peer-urls={self.peer_url}"]

    def start(self, program: Command, *flags: str, variables: Mapping[str, str] = ENVIRONMENT) -> None:
        """Starts the server. `flags` can replace the usual ones, because the last flag of a name wins."""
        urls = [f"--{kind}-client-urls={self.url}" for kind in ("listen", "advertise")]
        command = [*program, *self.identity, *urls, f"--listen-peer-urls={self.peer_url}", *flags]
        self.process = spawn(command, self.log, cwd=self.cwd, variables=variables)

    def signal(self, number: int) -> None:
        assert self.process, f"{self.name} is not running"
        self.process.send_signal(number)

    def stop(self, number: int) -> None:
        """Sends a signal to the server if it is running, and waits until it has exited."""
        if self.process:
            self.process.send_signal(number)
            self.process.wait(TIMEOUT)
            self.process = None

    def kill(self) -> None:
        self.stop(SIGKILL)

    def check_running(self) -> None:
        assert self.process and self.process.poll() is None, f"{self.name} exited:\n{self.log.read_text()[-2000:]}"


def form_cluster(members: Iterable[Member]) -> None:
    """Makes these members the initial cluster of each other."""
    members = list(members)
    for member in members:
        member.initial_cluster = ",".join(f"{other.name}={other.peer_url}" for other in members)
