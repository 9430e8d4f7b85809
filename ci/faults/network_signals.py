"""Puts a member into each state of the manual's table of signals, and compares what it and its peers show with that table.

This is the environment `signals` of network.py.
"""

import contextlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from network_site import BRIDGE, CLIENT_PORT, HOSTS, METRICS_PORT, TIMEOUT, Site, shell, until

MANUAL = Path(__file__).resolve().parents[2] / "docs/operations/monitoring.md"
HEALTHY, RESTARTED, SICK = HOSTS
MIB = 1 << 20
STORE_MIB = 90
# A probe that takes longer has failed.
PATIENCE = 3

Row = dict[str, str]


def read_table() -> dict[str, Row]:
    """Returns the cells of each state, by the name of their column."""
    section = MANUAL.read_text().partition("\n### States and signals\n")[2].partition("\n#")[0]
    lines = [line.replace("`", "") for line in section.splitlines() if line.startswith("| ")]
    header, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return {row[0]: dict(zip(header[1:], row[1:], strict=True)) for row in rows}


def page(site: Site, host: int, path: str, port: int = CLIENT_PORT) -> str:
    connection = http.client.HTTPConnection(site.addresses[host], port, timeout=PATIENCE)
    try:
        connection.request("GET", path)
        return "ok" if connection.getresponse().status == http.client.OK else "503"
    except ConnectionRefusedError:
        return "closed"
    except TimeoutError, http.client.RemoteDisconnected:
        return "no reply"


def check(site: Site, host: int, path: str, port: int = CLIENT_PORT) -> str:
    return "ok" if page(site, host, path, port) == "ok" else "fails"


def liveness(site: Site, host: int) -> str:
    paths = "/livez", "/health?serializable=true"
    return " or ".join({check(site, host, path, port) for path in paths for port in (CLIENT_PORT, METRICS_PORT)})


def grpc_health(site: Site, host: int) -> str:
    url = f"http://{site.endpoint(host)}/grpc.health.v1.Health/Check"
    command = ["curl", "-s", f"-m{PATIENCE}", "--http2-prior-knowledge", "-Hcontent-type:application/grpc", url]
    done = subprocess.run(
        [*command, "--data-binary", "@-"], input=bytes(5), env=site.variables, capture_output=True, check=False
    )
    return "ok" if done.stdout == b"\0\0\0\0\2\x08\x01" else "fails"


def client(site: Site, hosts: tuple[int, ...], *words: str) -> subprocess.CompletedProcess[str]:
    endpoints = ",".join(site.endpoint(host) for host in hosts)
    command = [str(site.client), f"--endpoints={endpoints}", f"--command-timeout={PATIENCE}s", *words]
    return subprocess.run(command, env=site.variables, capture_output=True, text=True, check=False, timeout=TIMEOUT)


def alarm_list(site: Site, host: int) -> str:
    done = client(site, (host,), "alarm", "list")
    return "fails" if done.returncode else done.stdout.rpartition(":")[2].strip() or "empty"


def status(site: Site, host: int) -> str:
    done = client(site, (host,), "endpoint", "status", "-w", "json")
    return "fails" if done.returncode else "errors" if json.loads(done.stdout)[0]["Status"].get("errors") else "ok"


def advice(site: Site, host: int) -> str:
    """Returns the kinds of `doctor`'s findings about the member. `status` must name a problem if there are any."""
    report = json.JSONDecoder().raw_decode(client(site, HOSTS, "doctor", "-w", "json").stdout)[0]
    kinds = {finding["kind"] for finding in report["findings"] if finding["subject"] == f"m{host}"}
    # These depend on the machine's load, or only repeat that the test has cut a link and turned off syncs.
    kinds -= {"slow-member", "slow-disk", "slow-links", "peer", "unsafe-flag"}
    overview = json.JSONDecoder().raw_decode(client(site, HOSTS, "status", "-w", "json").stdout)[0]
    problem = next(it for it in overview["clusters"][0]["members"] if it["name"] == f"m{host}").get("problem")
    if bool(problem) != bool(kinds):
        return f"doctor has {kinds}, but status has {problem}"
    return ", ".join(sorted(kinds)) or "none"


COLUMNS: dict[str, Callable[[Site, int], str]] = {
    "/version": lambda site, host: page(site, host, "/version"),
    "/livez": liveness,
    "/readyz": lambda site, host: check(site, host, "/readyz"),
    "/health": lambda site, host: check(site, host, "/health"),
    "gRPC health": grpc_health,
    "Alarm list": alarm_list,
    "Status": status,
    "endpoint health": lambda site, host: "fails" if client(site, (host,), "endpoint", "health").returncode else "ok",
    "doctor": advice,
}


def observe(site: Site, rows: dict[int, str]) -> dict[int, Row]:
    with ThreadPoolExecutor(len(rows) * len(COLUMNS)) as pool:
        calls = {host: {name: pool.submit(probe, site, host) for name, probe in COLUMNS.items()} for host in rows}
    return {host: {name: call.result() for name, call in row.items()} for host, row in calls.items()}


class Table:
    """The manual's table, and the states that have not been checked yet."""

    def __init__(self, site: Site) -> None:
        self.site, self.rows = site, read_table()
        self.unchecked = set(self.rows)

    def expect(self, state: str, beside: str = "Serving") -> None:
        """Waits until the sick member shows the row of `state`, and the others that of `beside`."""
        rows = {SICK: state, HEALTHY: beside, RESTARTED: beside}
        deadline = time.monotonic() + TIMEOUT / 2
        while (seen := observe(self.site, rows)) != (wanted := {host: self.rows[row] for host, row in rows.items()}):
            assert time.monotonic() < deadline, f"{state}: the manual has {wanted}, but the members show {seen}"
        self.unchecked -= {state, beside}


@contextlib.contextmanager
def cut_off() -> Iterator[None]:
    rules = "tcp dport 2380 drop; tcp sport 2380 drop"
    chains = (f"chain {it} {{ type filter hook {it} priority 0; {rules}; }};" for it in ("input", "output"))
    shell(f"nft 'table inet cut {{ {' '.join(chains)} }}'", SICK)
    yield
    shell("nft delete table inet cut", SICK)


@contextlib.contextmanager
def slow_snapshots() -> Iterator[None]:
    """Limits the traffic to the sick member, so that a snapshot takes a minute and a half."""
    shell(f"tc qdisc add dev to{SICK} root tbf rate 8mbit burst 32k latency 50ms", BRIDGE)
    yield
    shell(f"tc qdisc del dev to{SICK} root", BRIDGE)


@contextlib.contextmanager
def filled(free_mib: int) -> Iterator[None]:
    """Another program takes all but this much of the sick member's disk."""
    path = Path(f"m{SICK}/other-program")
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(path).free - free_mib * MIB)
    yield
    path.unlink()


def has_logged(site: Site, text: str, times: int = 1) -> bool:
    return site.members[SICK].log.read_text().count(text) >= times


def move_leader(site: Site) -> None:
    target = site.call(HEALTHY, "maintenance/status")["header"]["member_id"]
    until(
        "the healthy member leads",
        lambda: site.call(site.by_role()[0], "maintenance/transfer-leadership", targetID=target) is not None,
    )


def away_from_peers(site: Site, table: Table) -> None:
    with cut_off():
        table.expect("Without a leader")
        site.stop(SICK)
        site.start(SICK)
        table.expect("Starting")


def out_of_room(site: Site, table: Table) -> None:
    with filled(50):
        table.expect("Short of room")
    table.expect("Serving")
    with filled(20):
        until("the port pauses", lambda: page(site, SICK, "/livez") == "closed")
        assert check(site, SICK, "/livez", METRICS_PORT) == "ok", "the metrics port pauses too"
        table.expect("Stepped aside")


def rebuilding(site: Site, table: Table) -> None:
    site.stop(SICK)
    for _ in range(100):
        site.put(HEALTHY, b"small", b"")
        time.sleep(0.05)
    with slow_snapshots(), filled(80):
        site.start(SICK)
        until("the member has given up its copy", lambda: has_logged(site, "starting over"))
        assert has_logged(site, "asking for a rebuild")
        table.expect("Rebuilding")
        site.stop(RESTARTED)
        # The excluded member has no vote, so this one returns to an election.
        site.start(RESTARTED)
        table.expect("Rebuilding")


def excluded(site: Site, table: Table) -> None:
    site.stop(SICK)
    for generation in Path(f"m{SICK}/member/kv").iterdir():
        shutil.rmtree(generation)
    with slow_snapshots():
        with cut_off():
            site.start(SICK)
            table.expect("State lost")
        until("the member is excluded", lambda: has_logged(site, "starting over", times=2))
        table.expect("Excluded", beside="Beside an excluded member")


def stopping(site: Site, table: Table) -> None:
    """A backup that is not read keeps the process from exiting for some seconds."""
    backup = http.client.HTTPConnection(site.addresses[SICK], CLIENT_PORT, timeout=TIMEOUT)
    backup.request("POST", "/v3/maintenance/snapshot", "{}")
    with backup.getresponse():
        member = site.members.pop(SICK)
        member.signal(signal.SIGTERM)
        until("the port closes", lambda: page(site, SICK, "/version") == "closed")
        member.check_running()
        table.expect("Stopping")
    member.stop(signal.SIGTERM)
    site.start(SICK)


def check_table(site: Site) -> None:
    table = Table(site)
    site.flags |= {"snapshot-count": "10", "snapshot-catchup-entries": "5", "election-timeout": "2000"}
    shell(f"mkdir m{SICK}; mount -t tmpfs -o size=512m,mode=700 tmpfs m{SICK}")
    for host in HOSTS:
        site.start(host)
    for number in range(STORE_MIB):
        site.put(HEALTHY, b"data/%d" % number, os.urandom(MIB))
    for scene in away_from_peers, out_of_room, stopping, rebuilding, excluded:
        table.expect("Serving")
        move_leader(site)
        scene(site, table)
    table.expect("Serving")
    assert not table.unchecked, f"no scene produces these states: {table.unchecked}"
