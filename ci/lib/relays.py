"""Cuts the links of members without privileges, by relaying their Unix sockets."""

import contextlib
import itertools
import socket
import threading
import time
from pathlib import Path

from launcher import Member, form_cluster

# Only a download receives more than this many bytes on one connection.
DOWNLOAD_BYTES = 50_000


class Relay:
    """Forwards one Unix socket to another, until the program exits.

    The fault `drop` discards all traffic, and `cut` closes each connection that has traffic. The faults `stall`, `trickle`
    and `reset` affect only downloads.
    """

    def __init__(self, path: Path, target: Path) -> None:
        self.path, self.target = path, target
        self.fault: str | None = None
        self.last_download = 0.0
        self.listener = socket.create_server(str(path), family=socket.AF_UNIX)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            threading.Thread(target=self._serve, args=(self.listener.accept()[0],), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, socket.socket(socket.AF_UNIX) as server:
            if server.connect_ex(str(self.target)) == 0:
                replies = threading.Thread(target=self._copy, args=(server, client, True), daemon=True)
                replies.start()
                self._copy(client, server, False)
                replies.join()

    def _copy(self, source: socket.socket, sink: socket.socket, is_reply: bool) -> None:
        received = 0
        with contextlib.suppress(OSError):
            while data := source.recv(4096):
                fault = self.fault if received > DOWNLOAD_BYTES or self.fault in ("drop", "cut") else None
                if fault in ("cut", "reset"):
                    break
                if fault not in ("drop", "stall"):
                    sink.sendall(data)
                    received += len(data) * is_reply
                    if fault == "trickle":
                        time.sleep(1)
                    elif received > DOWNLOAD_BYTES:
                        self.last_download = time.monotonic()
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Links:
    """Members whose peer URLs are relative socket paths, so each reaches its peers through relays in its own directory."""

    def __init__(self, root: Path, client_urls: list[str]) -> None:
        self.homes = [root / f"peers{n}" for n in range(len(client_urls))]
        self.members = [
            Member(root / f"m{n}", url, f"unix://localhost:{n + 1}", cwd=self.homes[n])
            for n, url in enumerate(client_urls)
        ]
        form_cluster(self.members)
        for home in self.homes:
            home.mkdir()
        self.relays = {
            (a, b): Relay(self.homes[a] / f"localhost:{b + 1}", self.homes[b] / f"localhost:{b + 1}")
            for a, b in itertools.permutations(range(len(self.homes)), 2)
        }

    def isolate(self, member: int, fault: str | None) -> None:
        """Gives all links of `member` this fault, and heals the others."""
        for ends, relay in self.relays.items():
            relay.fault = fault if member in ends else None
