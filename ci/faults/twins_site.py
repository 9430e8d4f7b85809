"""One of the twins: a cluster with its peer links, its balancer and its applications."""

import json
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from launcher import Command, spawn
from network_site import BRIDGE, CLIENT_PORT, IPV4, PEER_PORT, Site, entering, output_of, shell, until
from twins_symptoms import Journal

ROOT = Path(__file__).resolve().parents[2]
LINKS = ("direct", "20ms", "haproxy-tcp", "haproxy-http")
ENDPOINTS = ("all", "one", "balancer")
SPARE_HOSTS = 2
SMALL_DISK_MIB = 512
# A put that measures a recovery is repeated after this many seconds.
PROBE_TIMEOUT = 2
GO_ACTIVITIES = ("put", "stm", "get", "serializable get", "cache", "mutex", "election")
HAPROXY_DEFAULTS = """
global
    nbthread 1
    maxconn 400
defaults
    timeout connect 2s
    timeout client 1h
    timeout server 1h
"""


@dataclass(frozen=True)
class Setup:
    size: int
    links: str
    endpoints: str
    seed: int

    def __str__(self) -> str:
        return f"{self.size} members, links: {self.links}, endpoints: {self.endpoints}"


class Twin(Site):
    def __init__(self, server: Path, setup: Setup, has_small_disks: bool = False) -> None:
        hosts = tuple(range(1, setup.size + SPARE_HOSTS + 1))
        super().__init__(server, Path(f"{server}ctl"), (IPV4,), hosts)
        self.setup, self.founders = setup, hosts[: setup.size]
        self.journal = Journal()
        # A member that is out of room reopens its port for the metrics, so the manual requires this check.
        self.balancer_check = "option httpchk GET /readyz" if has_small_disks else ""
        self.helpers: dict[str, subprocess.Popen[bytes]] = {}
        # The port on which a member itself accepts its peers' connections.
        self.peer_port = PEER_PORT
        # A member that is down for 10 to 20 seconds then needs a snapshot.
        self.flags = {"snapshot-count": "500", "snapshot-catchup-entries": "500"}
        if setup.links == "20ms":
            self.delay_links()
        elif setup.links != "direct":
            self.proxy_links()
        for host in self.founders:
            if has_small_disks:
                shell(f"mkdir m{host}; mount -t tmpfs -o size={SMALL_DISK_MIB}m,mode=700 tmpfs m{host}")
            self.start(host)
        self.wait_until_healthy()
        if setup.links == "20ms":
            delayed = json.loads(output_of("ip -json -stats link show delay"))[0]["stats64"]["rx"]["packets"]
            assert delayed > 10, "the peers' packets bypass the delay"

    def start_helper(self, name: str, command: Command) -> None:
        self.helpers[name] = spawn(command, Path(f"{name}.log"), Path(f"{name}.out"))

    def start_haproxy(self, host: int, *lines: str) -> None:
        configuration = Path(f"haproxy{host}.cfg")
        configuration.write_text("\n".join([HAPROXY_DEFAULTS, "listen members", *lines, ""]))
        self.start_helper(configuration.stem, [*entering(host), "haproxy", "-db", "-f", configuration])

    def delay_links(self) -> None:
        """Routes the packets between hosts through a delay line. The clients stay close to all members."""
        shell("""ip tuntap add delay mode tun; ip link set delay txqueuelen 10000 up
            ip rule add iif eth0 table 7; ip route add default dev delay table 7
            cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 >conf/all/rp_filter; echo 0 >conf/delay/rp_filter""")
        self.start_helper("delay", [sys.executable, ROOT / "ci/lib/delay_line.py", "delay", "0.010"])
        for host in self.hosts:
            shell(f"ip route add {IPV4.format(0)}/28 via {IPV4.format(BRIDGE)}", host)

    def proxy_links(self) -> None:
        """Puts HAProxy in front of each peer port. In HTTP mode, it uses HTTP/2 for Quorate and HTTP/1.1 for etcd."""
        self.peer_port = PEER_PORT + 10
        self.flags["listen-peer-urls"] = f"http://127.0.0.1:{self.peer_port}"
        lines = [f"server member 127.0.0.1:{self.peer_port}", f"bind :{PEER_PORT}"]
        if self.setup.links == "haproxy-http":
            lines[0] += "" if self.server.name == "etcd" else " proto h2"
            lines += ["mode http", "option http-no-delay", "http-reuse never"]
        for host in self.hosts:
            self.start_haproxy(host, *lines)

    def urls(self, client: int) -> list[str]:
        """Returns the endpoints of the client with this number."""
        if self.setup.endpoints == "balancer":
            return [f"http://{self.endpoint(BRIDGE)}"]
        urls = [f"http://{self.endpoint((client + n) % self.setup.size + 1)}" for n in range(self.setup.size)]
        return urls if self.setup.endpoints == "all" else urls[:1]

    def start_applications(self, clients: Path, etcd: Path) -> None:
        if self.setup.endpoints == "balancer":
            servers = (f"server m{host} {self.endpoint(host)} check inter 1s" for host in self.founders)
            options = ("balance roundrobin", "option redispatch 1", self.balancer_check)
            self.start_haproxy(BRIDGE, f"bind :{CLIENT_PORT}", *options, *servers)
        sources = ROOT / "jepsen/clients"
        java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Djava.io.tmpdir=."]
        applications: dict[str, tuple[Command, tuple[str, ...]]] = {
            **{f"go{n}": ([clients / "go-service", str(self.setup.seed + n)], GO_ACTIVITIES) for n in range(3)},
            "java": ([*java, "-cp", f"{clients}/jetcd:{clients}/jetcd/*", "Registry"], ("jetcd", "jetcd watch")),
            "python": ([clients / "etcd3gw/bin/python", sources / "python/agent.py"], ("etcd3gw", "etcd3gw watch")),
            "backup": ([sources / "backup.sh", etcd], ("backup",)),
            "contenders": ([sys.executable, sources / "python/contenders.py"], ("lock service", "election service")),
        }
        for number, (name, (command, activities)) in enumerate(applications.items()):
            self.start_helper(name, [*command, *self.urls(number)])
            self.journal.follow(Path(f"{name}.out"), activities)

    def wait_until_healthy(self) -> None:
        for name, helper in self.helpers.items():
            assert helper.poll() is None, f"{name} exited"
        for host in self.members:
            self.wait_until_serving(host)

    def time_until_writable(self) -> float:
        """Waits until each member has taken a put, and returns the seconds that the slowest one needed."""

        def put(host: int) -> None:
            until(f"m{host} takes a put", lambda: self.call(host, "kv/put", PROBE_TIMEOUT, key=b"recovery"))

        began = time.monotonic()
        with ThreadPoolExecutor(len(self.members)) as pool:
            list(pool.map(put, self.members))
        return time.monotonic() - began

    def wait_until_serving(self, host: int) -> None:
        until(f"m{host} serves", lambda: self.call(host, "kv/range", key=b"health"))

    def member_id(self, host: int) -> int:
        return int(self.call(host, "maintenance/status")["header"]["member_id"])

    def move_leader(self, host: int) -> None:
        def leads() -> bool:
            if self.metric(host, "etcd_server_is_leader"):
                return True
            self.call(self.by_role()[0], "maintenance/transfer-leadership", targetID=str(self.member_id(host)))
            return False

        until(f"m{host} leads", leads)

    def change_members(self, host: int, *words: str) -> str:
        """Runs a `member` command of the server's own client, and retries while the cluster refuses it as too early."""
        command = [str(self.client), f"--endpoints=http://{self.endpoint(host)}", "member", *words]
        output = ""

        def is_accepted() -> bool:
            nonlocal output
            done = subprocess.run(command, env=self.variables, capture_output=True, text=True, check=False)
            output = done.stdout
            if done.returncode and re.search("unhealthy cluster|not enough started members", done.stderr):
                raise ConnectionError(done.stderr[-300:])
            assert done.returncode == 0, f"member {words[0]} failed: {done.stderr[-300:]}"
            return True

        until(f"member {words[0]} is accepted", is_accepted, pause=1)
        return output
