"""The faults of the twin runs. Each one asserts that it had an effect, and leaves the original members running."""

import contextlib
import http.client
import os
import re
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from network_site import BRIDGE, IPV4, output_of, shell
from twins_site import Twin
from twins_symptoms import Record

# The duration of a lasting fault in seconds. It exceeds the leases' TTL, and both servers' timeouts for a silent peer.
LASTING = 10
MEMBERS = f"{IPV4.format(0)}/28"


@dataclass(frozen=True)
class Episode:
    """One fault. `severity` is between 0 and 1, and selects a value in the fault's range of durations or rates."""

    fault: str
    leader: int
    follower: int
    severity: float

    def __str__(self) -> str:
        return f"{self.fault} (leader m{self.leader}, follower m{self.follower}, severity {self.severity})"

    def strike(self, twin: Twin) -> None:
        victims = {"leader": [self.leader], "follower": [self.follower]}
        FAULTS[self.fault](twin, victims.get(self.fault.split("-")[-1], list(twin.founders)), self.severity)


def between(low: float, high: float, severity: float) -> float:
    return low + (high - low) * severity


def drop(family: str, matches: dict[int, list[str]], seconds: float) -> None:
    """Drops the matching packets on each host for this long."""
    for host, rules in matches.items():
        body = "".join(f"{rule} counter drop; " for rule in rules)
        shell(f"nft 'table {family} fault {{ chain c {{ type filter hook prerouting priority 0; {body} }}; }}'", host)
    time.sleep(seconds)
    for host in matches:
        counters = output_of(f"nft list table {family} fault; nft delete table {family} fault", host)
        assert re.search("packets [1-9]", counters), "the fault dropped no packet"


def peer_packets(hosts: list[int]) -> list[str]:
    """Returns the matches for the packets that these hosts send to their peers, and for those that they receive."""
    victims = ", ".join(map(IPV4.format, hosts))
    return [f"ip saddr {{ {victims} }} ip daddr {MEMBERS}", f"ip saddr {MEMBERS} ip daddr {{ {victims} }}"]


def pause(twin: Twin, hosts: list[int], severity: float) -> None:
    for host in hosts:
        twin.members[host].signal(signal.SIGSTOP)
    time.sleep(between(0.5, 2, severity))
    for host in hosts:
        process = twin.members[host].process
        assert process and "(stopped)" in Path(f"/proc/{process.pid}/status").read_text(), f"m{host} was not paused"
        process.send_signal(signal.SIGCONT)


def blackout(_: Twin, hosts: list[int], severity: float) -> None:
    drop("bridge", {BRIDGE: peer_packets(hosts)}, between(0.5, 2, severity))


def mtu_black_hole(_: Twin, hosts: list[int], severity: float, directions: int = 2) -> None:
    mtu = int(between(1480, 1280, severity))
    drop("bridge", {BRIDGE: [f"{match} meta length > {mtu}" for match in peer_packets(hosts)[:directions]]}, LASTING)


def outgoing_black_hole(twin: Twin, hosts: list[int], severity: float) -> None:
    """A follower sends large packets only for its clients' writes, and it may have no clients. So this makes one write."""

    def put() -> None:
        time.sleep(1)
        with contextlib.suppress(OSError, http.client.HTTPException):
            twin.call(hosts[0], "kv/put", 1, key=b"large", value=os.urandom(4096))

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(put)
        mtu_black_hole(twin, hosts, severity, directions=1)
        writing.result()


def drop_connections(twin: Twin, hosts: list[int], _: float) -> None:
    """A firewall forgets the connections that the members have accepted from peers or proxies. New ones work."""
    matches = {}
    for host in hosts:
        sockets = output_of(f"ss -Htn state established sport = :{twin.peer_port}", host).splitlines()
        ports = ", ".join({line.rsplit(":", 1)[1].strip() for line in sockets})
        matches[host] = [f"tcp dport {twin.peer_port} tcp sport {{ {ports} }}"]
        matches[host] += [f"tcp sport {twin.peer_port} tcp dport {{ {ports} }}"]
    drop("inet", matches, LASTING)


def slow_link(_: Twin, hosts: list[int], severity: float) -> None:
    """Limits a member's peer traffic in both directions, to about the rate that one follower needs."""
    ends = [(BRIDGE, f"to{hosts[0]}"), (hosts[0], "eth0")]
    rate = int(between(600, 200, severity))
    for host, device in ends:
        script = f"""tc qdisc add dev {device} root handle 1: htb
            tc class add dev {device} parent 1: classid 1:1 htb rate 1gbit quantum 1500
            tc qdisc add dev {device} parent 1:1 tbf rate {rate}kbit burst 4k latency 300ms
            tc filter add dev {device} parent 1: u32 match ip src {MEMBERS} match ip dst {MEMBERS} flowid 1:1"""
        shell(script, host)
    time.sleep(LASTING)
    counters = [
        output_of(f"tc -s qdisc show dev {device}; tc qdisc del dev {device} root", host) for host, device in ends
    ]
    assert re.search("qdisc tbf.*\n.*overlimits [1-9]", "".join(counters)), "the slow link delayed no packet"


def flapping_link(twin: Twin, hosts: list[int], severity: float) -> None:
    """The link between a follower and its leader fails again and again, while both reach all others."""
    ends = [IPV4.format(host) for host in (hosts[0], twin.by_role()[0])]
    matches = [f"ip saddr {source} ip daddr {destination}" for source, destination in (ends, ends[::-1])]
    for _ in range(LASTING // 2):
        drop("bridge", {BRIDGE: matches}, between(0.5, 1.5, severity))
        time.sleep(1.5)


def bulk_load(twin: Twin, hosts: list[int], severity: float) -> None:
    """The leader has three times the uplink of the others. A bulk load fills it, so that all puts wait for about two seconds."""
    followers, end = len(twin.founders) - 1, time.monotonic() + 2 * LASTING
    for host in twin.founders:
        share = 6 if host in hosts else 2
        script = f"""tc qdisc add dev eth0 root handle 1: htb
            tc class add dev eth0 parent 1: classid 1:99 htb rate {followers * share}mbit quantum 1500"""
        # The peers share the uplink fairly. With one queue, TCP would starve a random follower.
        for peer in twin.founders:
            script += f"""
                tc class add dev eth0 parent 1:99 classid 1:{peer} htb rate {share}mbit ceil {followers * share}mbit quantum 1500
                tc qdisc add dev eth0 parent 1:{peer} bfifo limit 128k
                tc filter add dev eth0 parent 1: u32 match ip dst {IPV4.format(peer)} flowid 1:{peer}"""
        shell(script, host)

    def write(_: int) -> None:
        while time.monotonic() < end:
            try:
                twin.call(hosts[0], "kv/put", key=b"bulk", value=os.urandom(50_000))
            except OSError, http.client.HTTPException:
                twin.journal.records.append(Record(time.time(), "bulk load", "error", ""))
                time.sleep(0.5)

    clients = int(between(12, 22, severity))
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(write, range(clients)))
    counters = [output_of("tc -s class show dev eth0; tc qdisc del dev eth0 root", host) for host in twin.founders]
    assert re.search("overlimits [1-9]", "".join(counters)), "the uplinks delayed no packet"


def catch_up(twin: Twin, hosts: list[int], severity: float) -> None:
    """A member is down during an import of 8 to 32 MiB. The import is deleted once the member has caught up."""
    twin.stop(hosts[0])
    leader, batches = twin.by_role()[0], int(between(32, 128, severity))
    for batch in range(batches):
        puts = [{"key": b"objects/import/%d/%d" % (batch, n), "value": os.urandom(4096)} for n in range(64)]
        twin.call(leader, "kv/txn", success=[{"request_put": put} for put in puts])
        time.sleep(LASTING / batches)
    twin.start(hosts[0])
    twin.wait_until_serving(hosts[0])
    reply = twin.call(hosts[0], "kv/deleterange", key=b"objects/import/", range_end=b"objects/import0")
    assert int(reply["deleted"]) == 64 * batches, "the member lacks a part of the import"


def kill(twin: Twin, hosts: list[int], severity: float) -> None:
    for host in hosts:
        twin.members[host].check_running()
        twin.members.pop(host).kill()
    time.sleep(between(0.5, 2, severity))
    for host in hosts:
        twin.start(host)


@contextlib.contextmanager
def disks_filled(twin: Twin, hosts: list[int], free_mib: int) -> Iterator[None]:
    """Another program takes all but this much of each member's small disk."""
    files = [twin.members[host].data / "other-program" for host in hosts]
    for file in files:
        assert file.parent.is_mount(), "the member has no disk of its own"
        with file.open("wb", buffering=0) as output, contextlib.suppress(OSError):
            while (excess := shutil.disk_usage(file).free - (free_mib << 20)) > 0:
                output.write(bytes(min(excess, 4 << 20)))
        assert shutil.disk_usage(file).free < (free_mib + 4) << 20, "the disk was not filled"
    yield
    for file in files:
        file.unlink()


def nearly_full_disk(twin: Twin, hosts: list[int], severity: float) -> None:
    with disks_filled(twin, hosts, int(between(100, 80, severity))):
        time.sleep(LASTING)


def full_disk(twin: Twin, hosts: list[int], _: float) -> None:
    """etcd exits, and is started again once there is room. Quorate must return by itself."""
    process, is_etcd = twin.members[hosts[0]].process, twin.server.name == "etcd"
    with disks_filled(twin, hosts, 0):
        time.sleep(LASTING)
        assert process and (process.poll() if is_etcd else twin.metric(hosts[0], "quorate_disk_short")), "no effect"
    if is_etcd:
        twin.start(hosts[0])


def rolling_restart(twin: Twin, hosts: list[int], severity: float) -> None:
    for host in hosts:
        twin.stop(host)
        twin.start(host)
        twin.wait_until_serving(host)
        time.sleep(between(2, 0.5, severity))


def check_member_list(twin: Twin, host: int) -> None:
    twin.wait_until_serving(host)
    urls = {member["peerURLs"][0] for member in twin.call(host, "cluster/member/list")["members"]}
    assert urls == set(map(twin.peer_url, twin.members)), f"the cluster has the members {urls}"


def add_member(twin: Twin, host: int) -> None:
    """Starts a new member with the settings that `member add` prints."""
    printed = twin.change_members(min(twin.members), "add", f"m{host}", f"--peer-urls={twin.peer_url(host)}")
    settings = re.findall('^ETCD_([A-Z_]+)="(.*)"$', printed, re.MULTILINE)
    assert settings, f"member add printed no settings: {printed}"
    twin.start(host, *(f"--{name.lower().replace('_', '-')}={value}" for name, value in settings))
    check_member_list(twin, host)


def remove_member(twin: Twin, host: int) -> None:
    identifier, member = twin.member_id(host), twin.members.pop(host)
    consent = [] if twin.server.name == "etcd" else ["--yes"]
    twin.change_members(min(twin.members), "remove", f"{identifier:x}", *consent)
    check_member_list(twin, min(twin.members))
    member.stop(signal.SIGTERM)
    shell(f"find {member.data} -mindepth 1 -delete")


def replace(twin: Twin, hosts: list[int], severity: float) -> None:
    remove_member(twin, hosts[0])
    time.sleep(between(0.5, 2, severity))
    add_member(twin, hosts[0])


def grow_and_shrink(twin: Twin, hosts: list[int], _: float) -> None:
    for change in add_member, remove_member:
        for host in twin.hosts[len(hosts) :]:
            change(twin, host)


# The last word of a name selects the victim. By default, all members are affected.
FAULTS: dict[str, Callable[[Twin, list[int], float], None]] = {
    "none": lambda *_: time.sleep(LASTING),
    "pause-follower": pause,
    "pause-leader": pause,
    "pause-all": pause,
    "blackout-follower": blackout,
    "blackout-leader": blackout,
    "blackout-all": blackout,
    "mtu-follower": mtu_black_hole,
    "mtu-leader": mtu_black_hole,
    "mtu-outgoing-follower": outgoing_black_hole,
    "mtu-outgoing-leader": partial(mtu_black_hole, directions=1),
    "slow-link-follower": slow_link,
    "slow-link-leader": slow_link,
    "flapping-link-follower": flapping_link,
    "dead-connections-leader": drop_connections,
    "dead-connections-all": drop_connections,
    "kill-leader": kill,
    "kill-all": kill,
    "disk-nearly-full-all": nearly_full_disk,
    "disk-full-follower": full_disk,
    "disk-full-leader": full_disk,
    "rolling-restart": rolling_restart,
    "replace-follower": replace,
    "replace-leader": replace,
    "grow-and-shrink": grow_and_shrink,
    "bulk-load-leader": bulk_load,
    "catch-up-follower": catch_up,
}
