"""Hosts on a bridge, each with a network namespace and a member. Clients and services run on the bridge itself.

The caller must be in new network, mount and PID namespaces, so that nothing here reaches or outlives them.
"""

import base64
import http.client
import ipaddress
import json
import os
import signal
import subprocess
import time
from functools import partial
from pathlib import Path
from typing import Any

import polling
from launcher import Member, form_cluster, spawn
from network_services import NameServer

HOSTS = (1, 2, 3)
# The host numbers of the bridge, and of an address that drops all packets.
BRIDGE, BLACK_HOLE = 100, 99
IPV4, IPV6, LINK_LOCAL = "10.0.0.{}", "fd00::{}", "fe80::{}"
NAME = "m{}.peers.test"
CLIENT_PORT, PEER_PORT, METRICS_PORT = 2379, 2380, 2381
TIMEOUT = 60
until = partial(polling.wait, pause=0.2, timeout=TIMEOUT)


def shell(script: str, host: int = BRIDGE) -> None:
    subprocess.run([*entering(host), "sh", "-ec", script], check=True, timeout=TIMEOUT)


def output_of(script: str, host: int = BRIDGE) -> str:
    return subprocess.check_output([*entering(host), "sh", "-ec", script], text=True, timeout=TIMEOUT)


def entering(host: int) -> list[str]:
    return [] if host == BRIDGE else ["nsenter", f"--net=net{host}"]


def add_address(family: str, number: int) -> str:
    return f"ip address add {family.format(number)}/{'24' if family == IPV4 else '64 nodad'} dev eth0"


def bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


class Site:
    """The attributes are the settings for the next start. In their texts, `{}` stands for a host's number."""

    def __init__(self, server: Path, client: Path, families: tuple[str, ...], hosts: tuple[int, ...] = HOSTS) -> None:
        self.server, self.client, self.families = server, client, families
        # The founders are the hosts of the initial cluster.
        self.hosts = self.founders = hosts
        self.scheme = "http"
        self.listen = "0.0.0.0"
        self.peer_host = self.client_host = bracketed(families[0])
        self.flags: dict[str, str] = {}
        # etcd's releases use Go's own resolver.
        self.variables = {"PATH": os.environ["PATH"], "GODEBUG": "netdns=go"}
        self.members: dict[int, Member] = {}
        self.addresses = {host: families[0].format(host) for host in hosts}
        self.connect_hosts()
        self.dns = NameServer(families[0].format(BRIDGE))
        for host in hosts:
            self.register(host, host)
        for name, text in {
            "resolv.conf": f"nameserver {families[0].format(BRIDGE)}\nsearch peers.test\n",
            "hosts": "127.0.0.1 localhost\n",
            "nsswitch.conf": "hosts: files dns\n",
            "host.conf": "",
        }.items():
            Path(name).write_text(text)
            shell(f"[ ! -e /etc/{name} ] || mount --bind {name} /etc/{name}")

    def connect_hosts(self) -> None:
        shell("ip link add name eth0 address 02:00:00:00:01:00 type bridge mcast_snooping 0")
        for host in self.hosts:
            shell(f"""touch net{host}; unshare --net=net{host} true
                ip link add name to{host} type veth peer name eth0 netns ./net{host}
                ip link set to{host} master eth0 up""")
        for host in (BRIDGE, *self.hosts):
            steps = ["ip link set lo up", "ip link set eth0 addrgenmode none", "ip link set eth0 up"]
            for family in self.families:
                steps.append(add_address(family, host))
                steps.append(f"ip neighbour add {family.format(BLACK_HOLE)} lladdr 02:00:00:00:00:99 dev eth0")
            shell("\n".join(steps), host)

    def register(self, host: int, number: int) -> None:
        """Points the host's name at the addresses with this number. Each address has three reverse names."""
        self.dns.records[NAME.format(host)] = addresses = [family.format(number) for family in self.families]
        for address in addresses:
            self.dns.records[ipaddress.ip_address(address).reverse_pointer] = ["a.test", NAME.format(host), "z.test"]

    def spawn(self, name: str, host: int, *arguments: str) -> None:
        spawn([*entering(host), self.server, *arguments], Path(f"{name}.log"), variables=self.variables)

    def peer_url(self, host: int) -> str:
        return f"{self.scheme}://{self.peer_host.format(host)}:{PEER_PORT}"

    def endpoint(self, host: int) -> str:
        return f"{self.client_host.format(host)}:{CLIENT_PORT}"

    def start(self, host: int, *overrides: str) -> None:
        members = {n: Member(Path(f"m{n}"), f"http://{self.endpoint(n)}", self.peer_url(n)) for n in self.hosts}
        form_cluster(members[n] for n in self.founders)
        flags = {
            "listen-peer-urls": f"{self.scheme}://{self.listen}:{PEER_PORT}",
            "listen-client-urls": f"http://{self.listen}:{CLIENT_PORT}",
            "listen-metrics-urls": f"http://{self.listen}:{METRICS_PORT}",
            "unsafe-no-fsync": "true",
        } | self.flags
        arguments = (f"--{name}={value.format(host)}" for name, value in flags.items())
        members[host].start([*entering(host), self.server], *arguments, *overrides, variables=self.variables)
        self.members[host] = members[host]

    def stop(self, host: int) -> None:
        self.members.pop(host).stop(signal.SIGTERM)

    def fetch(self, host: int, port: int, path: str, body: str | None = None, timeout: float = 10) -> str:
        for member in self.members.values():
            member.check_running()
        connection = http.client.HTTPConnection(self.addresses[host], port, timeout=timeout)
        connection.request("POST" if body else "GET", path, body)
        response = connection.getresponse()
        text = response.read().decode()
        if response.status != http.client.OK:
            raise http.client.HTTPException(text)
        return text

    def call(self, host: int, method: str, timeout: float = 10, /, **request: object) -> Any:
        body = json.dumps(request, default=lambda data: base64.b64encode(data).decode())
        return json.loads(self.fetch(host, CLIENT_PORT, f"/v3/{method}", body, timeout))

    def metric(self, host: int, name: str) -> float:
        lines = self.fetch(host, METRICS_PORT, "/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith((name + " ", name + "{")))

    def by_role(self) -> list[int]:
        """Returns the hosts with the leader's first."""
        return sorted(self.members, key=lambda host: -self.metric(host, "etcd_server_is_leader"))

    def put(self, host: int, key: bytes, value: bytes) -> None:
        until(f"m{host} accepts a write", lambda: self.call(host, "kv/put", key=key, value=value))

    def expect(self, endpoint: str, key: str, value: str) -> None:
        """Reads `key` with the command-line client."""

        def is_read() -> bool:
            flags = [f"--endpoints=http://{endpoint}", "--dial-timeout=15s", "--command-timeout=15s"]
            command = [str(self.client), *flags, "get", key, "--print-value-only"]
            done = subprocess.run(command, env=self.variables, capture_output=True, text=True, check=False)
            if done.returncode:
                raise ConnectionError(done.stderr[-300:])
            assert done.stdout.strip() == value, f"{endpoint} returned {done.stdout[:100]!r}"
            return True

        until(f"the client reads from {endpoint}", is_read)

    def check(self) -> None:
        """Requires that every member accepts writes, and that the client then reads the last one."""
        key = str(time.monotonic_ns())
        for host in HOSTS:
            self.put(host, key.encode(), str(host).encode())
            assert self.metric(host, "etcd_server_proposals_committed_total") > 0
        self.expect(self.endpoint(HOSTS[0]), key, str(HOSTS[-1]))
