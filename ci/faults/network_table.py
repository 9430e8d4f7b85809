"""The network environments. Each is a list of steps, of which `start` forms the cluster."""

import contextlib
import json
import os
import shutil
import signal
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from network_services import AAAA, PTR, A, HttpProxy
from network_signals import check_table
from network_site import (
    BLACK_HOLE,
    BRIDGE,
    CLIENT_PORT,
    HOSTS,
    IPV4,
    IPV6,
    LINK_LOCAL,
    NAME,
    PEER_PORT,
    Site,
    add_address,
    bracketed,
    output_of,
    shell,
    until,
)

Step = Callable[[Site], object]


@dataclass(frozen=True)
class Environment:
    steps: list[Step]
    families: tuple[str, ...] = (IPV4,)
    # Why etcd is not required to pass.
    beyond_etcd: str = ""


# Steps before the start.


def on_hosts(script: str) -> Step:
    def step(_: Site) -> None:
        for host in HOSTS:
            shell(script.format(host), host)

    return step


def flags(**values: str) -> Step:
    return lambda site: site.flags.update({name.replace("_", "-"): value for name, value in values.items()})


def known_as(pattern: str) -> Step:
    def step(site: Site) -> None:
        site.peer_host = site.client_host = pattern

    return step


def ipv6_wildcard(site: Site) -> None:
    site.listen = "[::]"


def link_local(site: Site) -> None:
    for host in (BRIDGE, *HOSTS):
        shell(add_address(LINK_LOCAL, host), host)
    site.peer_host = f"[{LINK_LOCAL}%25eth0]"


def tls(alternative_name: str) -> Step:
    def step(site: Site) -> None:
        request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 2>>openssl.txt"
        shell(f"{request} -subj /CN=ca -keyout ca.key -out ca.crt")
        for host in HOSTS:
            shell(
                f"{request} -subj /CN=peer -keyout {host}.key -out {host}.crt -CA ca.crt -CAkey ca.key "
                f"-addext basicConstraints=CA:FALSE -addext 'subjectAltName={alternative_name.format(host)}'"
            )
        site.scheme = "https"
        flags(peer_cert_file="{}.crt", peer_key_file="{}.key", peer_trusted_ca_file="ca.crt")(site)

    return step


def hosts_file(*lines: str) -> Step:
    def step(site: Site) -> None:
        site.dns.records.clear()
        Path("hosts").write_text("".join(line.format(host) + "\n" for line in lines for host in HOSTS))

    return step


def dead_address(family: str) -> Step:
    """Makes a black hole the preferred address of each name."""

    def step(site: Site) -> None:
        for host in HOSTS:
            # Resolvers prefer the address with the longest prefix in common with their own.
            shell(add_address(IPV4, 200 + host), host)
            site.dns.records[NAME.format(host)] = [family.format(BLACK_HOLE), IPV4.format(200 + host)]

    return step


def late_names(site: Site) -> None:
    records, site.dns.records = site.dns.records, {}
    threading.Timer(3, site.dns.records.update, [records]).start()


def slow_dns(site: Site) -> None:
    site.dns.delay = 2.5


def dead_first_name_server(_: Site) -> None:
    Path("resolv.conf").write_text("".join(f"nameserver {IPV4.format(n)}\n" for n in (BLACK_HOLE, BRIDGE)))


def no_reverse_answers(site: Site) -> None:
    site.dns.ignored = {PTR}


def only_through_http_proxy(site: Site) -> None:
    site.variables["HTTPS_PROXY"] = HttpProxy(IPV4.format(BRIDGE), site.dns.records).url
    site.variables["NO_PROXY"] = site.listen  # etcd's JSON gateway connects to the listen address.
    site.dns.records = {}


def dead_http_proxy(site: Site) -> None:
    site.variables |= dict.fromkeys(["http_proxy", "https_proxy"], f"{IPV4.format(BLACK_HOLE)}:3128")


def start(site: Site) -> None:
    for host in HOSTS:
        site.start(host)
    site.check()


# Steps on a running cluster.


def restart(site: Site) -> None:
    site.stop(3)
    site.start(3)
    site.check()


def new_address(site: Site) -> None:
    """Moves a running member to another address. Its old connections are never closed."""
    host, number = 3, 33
    shell("; ".join(["ip address flush dev eth0", *(add_address(family, number) for family in site.families)]), host)
    site.addresses[host] = site.families[0].format(number)
    site.register(host, number)
    site.check()


def join_by_name(change_dns: Step) -> Step:
    """Replaces a member. The cluster has addresses, but the new member's flags have names."""

    def step(site: Site) -> None:
        member = site.call(3, "maintenance/status")["header"]["member_id"]
        site.stop(3)
        shutil.rmtree("m3")
        site.put(1, b"leader", b"elected")
        until("m3 is removed", lambda: site.call(1, "cluster/member/remove", ID=member))
        until("m3 is added", lambda: site.call(1, "cluster/member/add", peerURLs=[site.peer_url(3)]))
        others = f"m1={site.peer_url(1)},m2={site.peer_url(2)}"
        site.peer_host = NAME
        flags(initial_cluster_state="existing", initial_cluster=f"{others},m3={site.peer_url(3)}")(site)
        change_dns(site)
        site.start(3)
        site.check()

    return step


def proxies(site: Site) -> None:
    site.put(1, b"through", b"proxy")
    for port, command in enumerate(["gateway", "grpc-proxy"], 23790):
        site.spawn(command, 2, command, "start", f"--listen-addr=0.0.0.0:{port}", f"--endpoints={site.endpoint(1)}")
        site.expect(f"{bracketed(site.addresses[2])}:{port}", "through", "proxy")


def dns_outage(site: Site) -> None:
    """Lookups for a lost member neither pile up nor keep a member from stopping."""
    site.dns.ignored, site.dns.queries = {A, AAAA, PTR}, 0
    site.members.pop(3).kill()
    time.sleep(6)
    assert site.dns.queries < 60, f"{site.dns.queries} DNS queries for one name"
    site.put(1, b"large", b"x" * 500_000)
    site.expect(f"{bracketed(site.addresses[2])}:{CLIENT_PORT}", "large", "x" * 500_000)
    site.stop(2)
    site.dns.ignored = set()
    site.start(2)
    site.start(3)
    site.check()


def connection_burst(site: Site) -> None:
    """The kernel queues connections while the member is not scheduled."""
    site.members[3].signal(signal.SIGSTOP)
    with contextlib.ExitStack() as connections:
        for _ in range(600):
            connections.enter_context(socket.create_connection((site.addresses[3], CLIENT_PORT), timeout=10))
    site.members[3].signal(signal.SIGCONT)
    site.check()


def slow_link(site: Site, rate: str = "8mbit") -> None:
    """A follower behind a slow link receives large entries, and the leader keeps its connection meanwhile."""
    leader, follower, _ = site.by_role()
    disconnections = site.metric(leader, "etcd_network_disconnected_peers_total")
    shell(f"tc qdisc add dev to{follower} root tbf rate {rate} burst 16k latency 500ms")
    for key in b"a", b"b":
        site.put(leader, key, os.urandom(1 << 20))
    read = {"key": b"b", "serializable": True, "count_only": True}
    until("the follower has the entries", lambda: site.call(follower, "kv/range", **read).get("count"))
    assert site.metric(leader, "etcd_network_disconnected_peers_total") == disconnections, "a stream was closed"
    site.check()


def idle_traffic(site: Site) -> None:
    """An idle leader sends at most 1.3 times as much as etcd's, including the headers of its packets."""
    etcd_bytes_per_second_and_follower = 2340
    leader, *followers = site.by_role()

    def sent_bytes() -> int:
        return int(json.loads(output_of("ip -json -stats link show eth0", leader))[0]["stats64"]["tx"]["bytes"])

    began = time.monotonic()
    before = sent_bytes()
    time.sleep(10)
    rate = (sent_bytes() - before) / (time.monotonic() - began) / len(followers)
    assert rate < 1.3 * etcd_bytes_per_second_and_follower, f"the leader sends {rate:.0f} bytes/s to each follower"


def forgotten_connections(site: Site) -> None:
    """A firewall loses its state, and from then on drops the packets of all existing peer connections."""
    on_hosts("echo 20000 29999 >/proc/sys/net/ipv4/ip_local_port_range")(site)
    for host in HOSTS:
        firewall(host, f"tcp dport {PEER_PORT} tcp sport > 29999 drop")
    site.check()


def firewall(host: int, rule: str) -> None:
    chain = "add chain inet firewall incoming { type filter hook input priority 0; }"
    shell(f"echo 'add table inet firewall; {chain}; add rule inet firewall incoming {rule}' | nft -f -", host)


def cannot_be_dialled(verdict: str) -> Step:
    """Blocks the peer port of a follower, also for existing connections."""
    return lambda site: firewall(site.by_role()[1], f"tcp dport {PEER_PORT} {verdict}")


def cannot_dial(site: Site) -> None:
    """The leader's own connections go silent, and it cannot open new ones."""
    firewall(site.by_role()[0], f"tcp sport {PEER_PORT} drop")


def stale_name(site: Site) -> None:
    site.register(3, BLACK_HOLE)
    restart(site)


def every_pair(site: Site) -> None:
    """Any two members form a quorum, and the third then catches up."""
    site.check()
    for absent in HOSTS:
        site.stop(absent)
        for host in site.members:
            for key in range(10):
                site.put(host, b"%d" % key, os.urandom(100_000))
        site.start(absent)
        site.check()


def slow_detour(site: Site) -> None:
    """The entries for a follower behind a slow link take the connection that the follower has dialled."""
    cannot_be_dialled("reject with tcp reset")(site)
    site.check()
    slow_link(site, "1mbit")


SHORT_LOG = flags(snapshot_count="5", snapshot_catchup_entries="5")
NAMES = known_as(NAME)
NAME_TLS, WILDCARD_TLS = tls(f"DNS:{NAME}"), tls("DNS:*.peers.test")
LONG_ELECTIONS = flags(election_timeout="5000", heartbeat_interval="500")
V6_ONLY = on_hosts("echo 1 >/proc/sys/net/ipv6/bindv6only")
NO_IPV6 = on_hosts("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6")
SECOND_ADDRESS = "10.0.0.1{}"
BOTH = (IPV6, IPV4)

TABLE = {
    "ipv6-only": Environment([NAMES, WILDCARD_TLS, start, proxies], (IPV6,)),
    "ipv6-disabled": Environment([NO_IPV6, start, proxies, ipv6_wildcard, restart]),
    "bindv6only": Environment([V6_ONLY, ipv6_wildcard, tls(f"IP:{IPV4}"), start]),
    "mapped-addresses": Environment([V6_ONLY, known_as(f"[::ffff:{IPV4}]"), start]),
    "reused-ports": Environment([flags(socket_reuse_port="true"), start, restart], BOTH),
    "a-url-per-family": Environment(
        [
            flags(listen_client_urls=f"http://0.0.0.0:{CLIENT_PORT},http://[{IPV6}]:{CLIENT_PORT}"),
            flags(listen_peer_urls=f"http://0.0.0.0:{PEER_PORT},http://[::]:{PEER_PORT}"),
            V6_ONLY,
            start,
        ],
        BOTH,
        beyond_etcd="it binds the port twice",
    ),
    "link-local": Environment([ipv6_wildcard, link_local, start]),
    "link-local-tls": Environment(
        [link_local, known_as(f"[{LINK_LOCAL}%25eth0]"), tls(f"IP:{LINK_LOCAL}"), start, proxies],
        beyond_etcd="it compares the zone with the certificate",
    ),
    "source-address": Environment(
        [
            on_hosts(f"ip address add {SECOND_ADDRESS}/24 dev eth0"),
            known_as(SECOND_ADDRESS),
            tls(f"IP:{SECOND_ADDRESS}"),
            flags(feature_gates="SetMemberLocalAddr=true"),
            start,
        ]
    ),
    "broken-ipv6": Environment([NAMES, dead_address(IPV6), start, proxies], (IPV4, IPV6)),
    "dead-first-address": Environment([NAMES, dead_address(IPV4), LONG_ELECTIONS, start]),
    "search-domain": Environment([known_as("m{}"), tls("DNS:m{}"), start]),
    "trailing-dots": Environment([known_as(NAME + "."), NAME_TLS, start, proxies]),
    "hosts-file-aliases": Environment(
        [known_as(NAME + "."), hosts_file("10.0.0.{0} a m{0}.peers.test"), WILDCARD_TLS, start]
    ),
    "hosts-file-two-lines": Environment(
        [NAMES, hosts_file("fd00::{0} m{0}.peers.test", "10.0.0.{0} m{0}.peers.test"), start]
    ),
    "late-names": Environment(
        [NAMES, flags(initial_advertise_peer_urls=f"http://{IPV4}:{PEER_PORT}"), late_names, start]
    ),
    "join-with-a-late-name": Environment([start, join_by_name(late_names)]),
    "join-with-slow-dns": Environment([start, join_by_name(slow_dns)]),
    "slow-dns": Environment([NAMES, WILDCARD_TLS, LONG_ELECTIONS, start, slow_dns, restart, proxies]),
    "dead-first-name-server": Environment(
        [NAMES, NAME_TLS, dead_first_name_server, start, proxies], beyond_etcd="a lookup exceeds its dial timeout"
    ),
    "no-reverse-answers": Environment(
        [NAMES, NAME_TLS, no_reverse_answers, start], beyond_etcd="it waits for the reverse lookup first"
    ),
    "dns-outage": Environment([NAMES, start, dns_outage]),
    "http-proxy": Environment([NAMES, tls(f"DNS:{NAME},IP:{IPV4.format(BRIDGE)}"), only_through_http_proxy, start]),
    "dead-http-proxy": Environment([dead_http_proxy, start], beyond_etcd="it never connects directly"),
    "connection-burst": Environment([start, connection_burst]),
    "idle-traffic": Environment([start, idle_traffic]),
    "refused-dials": Environment([start, cannot_be_dialled("reject with tcp reset"), every_pair]),
    "dropped-dials-tls": Environment([NAMES, WILDCARD_TLS, start, cannot_be_dialled("drop"), every_pair]),
    "leader-cannot-dial": Environment(
        [start, cannot_dial, every_pair], beyond_etcd="its former leader no longer hears from its peers"
    ),
    "stale-name": Environment(
        [NAMES, SHORT_LOG, start, stale_name, every_pair], beyond_etcd="its leader must dial to send a snapshot"
    ),
    "slow-detour": Environment([start, slow_detour], beyond_etcd="its streams often time out"),
    "very-slow-link": Environment(
        [NAMES, start, lambda site: slow_link(site, "1mbit")], beyond_etcd="its streams often time out"
    ),
}

# Each fault of a link, in each family, with and without TLS.
TABLE |= {
    f"{fault.__name__.replace('_', '-')}-{label}{suffix}": Environment([NAMES, *security, start, fault], (family,))
    for fault in (new_address, slow_link, forgotten_connections)
    for label, family in (("ipv4", IPV4), ("ipv6", IPV6))
    for suffix, security in (("", []), ("-tls", [WILDCARD_TLS]))
}
TABLE["signals"] = Environment([check_table], beyond_etcd="most of these states are Quorate's own")

# The environments that run before each merge, slowest first.
SHORT = [
    "dead-first-name-server",
    "very-slow-link",
    "dns-outage",
    "leader-cannot-dial",
    "new-address-ipv4-tls",
    "late-names",
    "ipv6-only",
    "bindv6only",
    "link-local-tls",
    "broken-ipv6",
    "hosts-file-aliases",
    "http-proxy",
    "connection-burst",
]
