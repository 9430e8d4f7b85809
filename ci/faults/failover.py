#!/usr/bin/env python3
"""Runs every quoratectl command, directly and through both proxies, while one member of three is broken.

A scenario is named FAULT/MEMBER/AUTH, such as paused/0/auth or cut-off/1/open. Member 0 is the leader, and the broken
member is the first endpoint. Without names, all 24 scenarios run.
"""

import argparse
import contextlib
import itertools
import json
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import failover_commands as commands
from failover_cluster import FAULTS, MEMBERS, Cluster
from failover_commands import Step
from launcher import ENVIRONMENT

SCENARIOS = [f"{fault}/{member}/{auth}" for fault in FAULTS for member in MEMBERS for auth in ("open", "auth")]
# All times are in seconds. A proxy may send a write to the broken member until it has noticed the fault.
DETECTION_TIME = 3
TTL = 12
TIMEOUT = 60


class Failure(Exception):
    pass


def check_completeness(ctl: Path) -> list[str]:
    """Returns a problem for each command without a test. The reference page is generated from the command table."""
    reference = (Path(__file__).parents[2] / "docs/reference/quoratectl-commands.md").read_text()
    v2_help = subprocess.check_output([ctl, "--help"], env={"ETCDCTL_API": "2"}, text=True)
    v3 = re.findall(r"^### (.+)", reference, re.MULTILINE)
    v2 = re.findall(r"^  ([a-z][a-z -]*?)  ", v2_help, re.MULTILINE)
    assert "put" in v3 and "member add" in v2, "the lists of commands have a new format"
    lines = [step.line for step in itertools.chain(*commands.ON_EVERY_ROUTE, *commands.DIRECT, commands.LAST)]
    lines += [*commands.LASTING_ON_EVERY_ROUTE.values(), *commands.LASTING_DIRECT.values()]
    tested = [re.sub(r"--\S+ ", "", f"{line} ") for line in lines]
    return [
        f"ci/faults/failover_commands.py does not list the command `{name}`"
        for name in [*v3, *(f"v2 {name}" for name in v2)]
        if not {name, name.split()[0]} & commands.OFFLINE and not any(line.startswith(f"{name} ") for line in tested)
    ]


class Scenario:
    def __init__(self, programs: Path, cluster: Cluster, victim: int) -> None:
        self.ctl, self.cluster, self.victim = programs / "quoratectl", cluster, victim
        self.has_v2, self.has_auth = "--enable-v2" in cluster.server, False
        urls = cluster.urls[victim:] + cluster.urls[:victim]
        self.healthy, self.routes = urls[1:], {"direct": ",".join(urls)}
        for kind in ("grpc-proxy", "gateway"):
            self.routes[kind] = cluster.start_proxy(programs / "quorate", kind, self.routes["direct"])
        self.variables = {"good": urls[1], "victim": f"m{victim}", "ttl": str(TTL), "directory": str(cluster.directory)}
        self.lasting: dict[str, subprocess.Popen[bytes]] = {}

    def command(self, endpoints: str, line: str) -> list[str]:
        words = line.split()
        if words[0] == "v2":
            flags = ["--timeout=8s", "--total-timeout=10s", *["--username=root:secret"] * self.has_auth]
            return ["env", "ETCDCTL_API=2", str(self.ctl), "--endpoints", endpoints, *flags, *words[1:]]
        words += ["--dest-user=root:secret"] * (self.has_auth and words[0] == "make-mirror")
        flags = ["--command-timeout=10s", *["--user=root:secret"] * self.has_auth]
        editor = ["env", "VISUAL=sed -i s/^/edited-/"] * (words[0] == "edit")
        if words[0] == "context":
            # `context update` takes the endpoints from the context.
            flags += ["--endpoints", endpoints] * (words[1] == "set")
            return ["env", f"QUORATECTL_CONFIG_DIR={self.cluster.directory}/config", str(self.ctl), *flags, *words]
        return [*editor, str(self.ctl), "--endpoints", endpoints, *flags, *words]

    def supports(self, line: str) -> bool:
        return self.has_v2 or not line.startswith("v2 ")

    def run(self, endpoints: str, step: Step) -> re.Match[str]:
        # Dozens of commands start at once, and must not starve the healthy members.
        command = ["nice", *self.command(endpoints, step.line)]
        try:
            done = subprocess.run(
                command, check=False, input=step.stdin, capture_output=True, text=True, timeout=TIMEOUT, env=ENVIRONMENT
            )
        except subprocess.TimeoutExpired:
            raise Failure(f"`{step.line}` hangs") from None
        found = re.search(step.pattern, done.stdout + done.stderr, re.MULTILINE)
        if not found or done.returncode not in step.codes:
            raise Failure(f"`{step.line}` exits with {done.returncode}: {(done.stdout + done.stderr)[-400:].strip()}")
        return found

    def ask(self, line: str) -> str:
        """Runs a command on a healthy member."""
        return self.run(self.healthy[0], Step(line)).string if self.supports(line) else ""

    def run_script(self, route: str, script: list[Step]) -> list[str]:
        variables = {**self.variables, "id": route}
        for step in (step for step in script if self.supports(step.line)):
            line, pattern, stdin = (text.format(**variables) for text in (step.line, step.pattern, step.stdin))
            try:
                variables |= self.run(self.routes[route], Step(line, pattern, step.codes, stdin)).groupdict()
            except Failure as failure:
                return [f"{route}: {failure}"]
        return []

    def prepare(self, has_auth: bool) -> None:
        ids = {it["name"]: f"{it['ID']:x}" for it in json.loads(self.ask("member list -w json"))["members"]}
        self.variables |= {"victim_id": ids[f"m{self.victim}"], "good_id": ids[f"m{(self.victim + 1) % len(ids)}"]}
        setup = ["user add root:secret", "user grant-role root root", "v2 user add root:secret"]
        for line in setup + ["v2 auth enable", "auth enable"] * has_auth:
            self.ask(line)
        self.has_auth = has_auth
        self.run(self.routes["direct"], Step(f"move-leader {ids['m0']}"))
        self.cluster.wait_healthy(self.cluster.urls)
        self.publish("before")
        for route, endpoints in self.routes.items():
            self.ask(f"put {route}-queue/holder yes")
            lease = self.ask(f"lease grant {TTL}").split()[1]
            self.ask(f"put held/{route}-keep-alive yes --lease {lease}")
            lasting = commands.LASTING_ON_EVERY_ROUTE | (commands.LASTING_DIRECT if route == "direct" else {})
            for name, template in lasting.items():
                line = template.format(id=route, lease=lease, endpoints=endpoints, **self.variables)
                if self.supports(line):
                    self.lasting[f"{route}-{name}"] = self.cluster.spawn(
                        f"{route}-{name}", self.command(endpoints, line)
                    )
        if problems := eventually(lambda: self.check_lasting("before")):
            raise Failure(f"before the fault: {problems}")

    def publish(self, mark: str) -> None:
        for line in (f"put events/{mark} {mark}", f"put observed/leader {mark}", f"v2 set /event {mark}"):
            self.ask(line)

    def check_lasting(self, mark: str) -> Iterator[str]:
        """Checks that each lasting command holds its key, or has seen the changes from `publish(mark)`."""
        keys = self.ask("get a --from-key --keys-only")
        for name, process in self.lasting.items():
            output = self.cluster.output(name)
            if process.poll() is not None:
                yield f"{name} has exited: {self.cluster.output(name, 'log')[-200:].strip()}"
            elif name.endswith(("lock", "elect", "keep-alive")) and (f"held/{name}" not in keys or not output):
                yield f"{name} does not hold its key"
            elif name.endswith(("watch", "observer")) and mark not in output.split():
                yield f"{name} is stale"
            elif name.endswith("mirror") and f"{name}/{mark}" not in keys:
                yield f"{name} has not copied the latest write"
            elif name.endswith("waiter") and not re.search(name.replace("waiter", "queue/[0-9a-f]"), keys):
                yield f"{name} is not in the queue"
            elif name.endswith("waiter") and bool(output) != (mark == "after"):
                yield f"{name} has its lock at the wrong time"
        backups = sorted(self.cluster.directory.glob("backups/*.db"))
        if not backups or f"events/{mark}".encode() not in backups[-1].read_bytes():
            yield "the newest backup is stale"

    def write_until(self, stop: threading.Event, route: str) -> None:
        """Writes each key once. A write that meets the fault may fail."""
        for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
            self.run(self.routes[route], Step(f"put events/{route}-{number} once", codes=(0, 1, 2)))

    def check_events(self) -> Iterator[str]:
        """Checks that no write was applied twice, and that each watch has printed each write once and in order."""
        written = self.ask("get --prefix events/ --keys-only --sort-by MODIFY").split()
        for route in self.routes:
            if re.findall(r"events/\S+", self.cluster.output(f"{route}-watch")) != written:
                yield f"the events of {route}-watch differ from the writes"
        for prefix in ["events/", *(f"{route}-mirror/" for route in self.routes)]:
            versions = [kv["version"] for kv in json.loads(self.ask(f"get --prefix {prefix} -w json"))["kvs"]]
            if versions != [1] * len(written):
                yield f"{prefix} lacks a write, or has one twice"

    def test(self, fault: str) -> Iterator[str]:
        scripts = [*itertools.product(["direct"], commands.DIRECT)]
        scripts += itertools.product(self.routes, commands.ON_EVERY_ROUTE)
        with ThreadPoolExecutor(len(scripts) + len(self.routes)) as pool:
            stop = threading.Event()
            writers = [pool.submit(self.write_until, stop, route) for route in self.routes]
            try:
                time.sleep(0.5)
                self.cluster.inject(fault, self.victim)
                time.sleep(1)
            finally:
                stop.set()
            self.cluster.wait_healthy(self.healthy)
            expiry = time.monotonic() + TTL
            self.ask("put after-fault yes")
            time.sleep(DETECTION_TIME)
            yield from itertools.chain(*pool.map(lambda pair: self.run_script(*pair), scripts))
            for writer in writers:
                writer.result()
        time.sleep(max(0, expiry - time.monotonic()))
        for route in self.routes:
            self.ask(f"del {route}-queue/holder")
        self.publish("after")
        yield from eventually(lambda: itertools.chain(self.check_lasting("after"), self.check_events()))
        yield from self.run_script("direct", commands.LAST)


def eventually(check: Callable[[], Iterator[str]]) -> list[str]:
    """Repeats `check` until it finds no problems, or returns those that remain."""
    deadline = time.monotonic() + TIMEOUT / 2
    while (problems := list(check())) and time.monotonic() < deadline:
        time.sleep(0.5)
    return problems


def run_scenario(programs: Path, server: list[str], name: str) -> Iterator[str]:
    fault, victim, auth = name.split("/")
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        scenario = Scenario(programs, Cluster(stack, Path(directory), server), int(victim))
        try:
            scenario.prepare(auth == "auth")
            yield from scenario.test(fault)
        except Failure as failure:
            yield str(failure)


def report(name: str, problems: list[str]) -> bool:
    print(f"{name}: {'FAILED' if problems else 'ok'}", *problems, sep="\n  ", flush=True)
    return not problems


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with quorate and quoratectl")
    parser.add_argument("scenarios", nargs="*", default=SCENARIOS)
    parser.add_argument("--etcd", type=Path, help="run the members with this etcd, version 3.5 or later")
    parser.add_argument("--jobs", type=int, default=1, help="the number of scenarios that run at once")
    args = parser.parse_args()
    if unknown := set(args.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenarios {sorted(unknown)}: choose from {' '.join(SCENARIOS)}")
    programs = args.programs.resolve()
    server = [str((args.etcd or programs / "quorate").resolve())]
    if not args.etcd or "etcd Version: 3.5" in subprocess.check_output([*server, "--version"], text=True):
        server.append("--enable-v2")
    is_complete = report("every command is listed", check_completeness(programs / "quoratectl"))
    with ThreadPoolExecutor(args.jobs) as pool:
        passed = list(pool.map(lambda name: report(name, list(run_scenario(programs, server, name))), args.scenarios))
    return 0 if is_complete and all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
