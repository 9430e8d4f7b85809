"""The name server and the HTTP proxy of a test network."""

import base64
import contextlib
import ipaddress
import socket
import struct
import threading
import time
from collections.abc import Callable

A, PTR, AAAA, SRV = 1, 12, 28, 33
HEADER_BYTES = 12
# The flags of an authoritative response, and the code for a name that does not exist.
RESPONSE, NXDOMAIN = 0x8580, 3
# A compressed name that refers to the question.
QUESTION_NAME = 0xC000 | HEADER_BYTES


def background(work: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


def encode(value: str) -> tuple[int, bytes]:
    """Returns the type and the data of the record for an address, a name, or a name with a port."""
    try:
        address = ipaddress.ip_address(value)
    except ValueError:
        host, _, port = value.partition(":")
        name = b"".join(struct.pack(f"{len(label) + 1}p", label.encode()) for label in host.split(".")) + b"\0"
        return (SRV, struct.pack("!4xH", int(port)) + name) if port else (PTR, name)
    return A if address.version == 4 else AAAA, address.packed


class NameServer:
    """Answers from `records` after `delay` seconds, and drops the queries whose type is in `ignored`."""

    def __init__(self, address: str) -> None:
        self.records: dict[str, list[str]] = {}
        self.delay = 0.0
        self.ignored: set[int] = set()
        self.queries = 0
        self.socket = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((address, 53))
        background(self.serve)

    def serve(self) -> None:
        while True:
            background(self.answer, *self.socket.recvfrom(4096))
            self.queries += 1

    def answer(self, query: bytes, client: tuple[str, int]) -> None:
        labels, rest = [], query[HEADER_BYTES:]
        while length := rest[0]:
            labels.append(rest[1 : 1 + length].decode().lower())
            rest = rest[1 + length :]
        (wanted,) = struct.unpack_from("!H", rest, 1)
        if wanted in self.ignored:
            return
        time.sleep(self.delay)
        values = self.records.get(".".join(labels), [])
        answers = [data for kind, data in map(encode, values) if kind == wanted]
        reply = query[:2] + struct.pack("!HHH4x", RESPONSE if values else RESPONSE | NXDOMAIN, 1, len(answers))
        reply += query[HEADER_BYTES : -len(rest)] + rest[:5]
        for data in answers:
            reply += struct.pack("!HHH4xH", QUESTION_NAME, wanted, 1, len(data)) + data
        self.socket.sendto(reply, client)


class HttpProxy:
    """Serves CONNECT to clients that log in. It reaches only the names in `hosts`."""

    def __init__(self, address: str, hosts: dict[str, list[str]]) -> None:
        self.hosts = hosts
        self.listener = socket.create_server((address, 3128))
        self.url = f"http://user:p%40ss@{address}:3128"
        background(self.serve)

    def serve(self) -> None:
        while True:
            background(self.tunnel, self.listener.accept()[0])

    def tunnel(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            request = b""
            while not request.endswith(b"\r\n\r\n") and (data := client.recv(4096)):
                request += data
            if base64.b64encode(b"user:p@ss") not in request:
                client.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
                return
            host, port = request.split()[1].decode().split(":")
            with socket.create_connection((self.hosts[host][0], int(port))) as server:
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                background(copy, server, client)
                copy(client, server)


def copy(source: socket.socket, destination: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            destination.sendall(data)
    with contextlib.suppress(OSError):
        destination.shutdown(socket.SHUT_RDWR)
