"""Breaks a cluster, follows the runbook for that failure, and checks the result. See ci/deploy/runbooks.sh."""

import json
import os
import random
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from containers import create_switch, run
from layouts import ADDRESSES, MEMBERS, Compose, Layout, Plain, Service
from polling import TIMEOUT, wait

LAYOUTS: dict[str, Callable[[Path], Layout]] = {"plain": Plain, "service": Service, "compose": Compose}
ROOT = "root:secret"
EMPTY_DISK = re.compile("no file member/format|no such file or directory")
TIMELINE = re.compile(r"\b[0-9a-f]{16}\b")


class Cluster:
    """A client that remembers its acknowledged writes. Each write creates a key and a user with the same name."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.written: list[str] = []
        for command in (f"user add {ROOT}", "user grant-role root root", "role add reader"):
            self.call(0, command)
        self.call(0, "role grant-permission reader read name- --prefix")
        self.call(0, "auth enable")
        layout.log_in(ROOT)

    def attempt(self, member: int, command: str, user: str) -> subprocess.CompletedProcess[str]:
        words = [*self.layout.client(member), *command.split()]
        env = os.environ | {"ETCDCTL_USER": user}
        return subprocess.run(words, env=env, capture_output=True, text=True, check=False, timeout=TIMEOUT)

    def call(self, member: int, command: str, user: str = ROOT) -> str:
        """Repeats a command until it has taken effect, and returns its output."""
        outputs = []

        def succeeds() -> bool:
            done = self.attempt(member, command, user)
            outputs.append(done.stdout)
            (self.layout.tmp / "client.log").write_text(done.stderr)
            return done.returncode == 0 or "already exists" in done.stderr

        wait(f"{self.layout.names[member]} answers `{command}`", succeeds)
        return outputs[-1]

    def write(self, member: int) -> None:
        name = f"name-{len(self.written):04}"
        for command in (f"user add {name}:{name}", f"user grant-role {name} reader", f"put {name} {name}"):
            self.call(member, command)
        self.written.append(name)

    def is_served(self) -> bool:
        """Whether every member accepts a write at the first attempt."""
        return all(self.attempt(member, "put probe value", ROOT).returncode == 0 for member in MEMBERS)

    def check(self, members: Sequence[int] = MEMBERS) -> None:
        """Checks that `members` are one cluster that has every key and user, and that refuses anonymous clients."""
        latest = self.written[-1]
        for member in members:
            users = self.call(member, "user list").split()
            assert users == [*self.written, "root"], f"the users are {users} instead of root and {self.written}"
            values = self.call(member, "get name- --prefix --print-value-only", f"{latest}:{latest}").split()
            assert values == self.written, f"the values are {values} instead of {self.written}"
            assert self.attempt(member, "put anonymous write", "").returncode != 0, "authentication is off"
        token = os.urandom(8).hex()
        self.call(members[0], f"put token {token}")
        assert all(token in self.call(member, "get token") for member in members[1:]), "there are several clusters"


def lost_disk(cluster: Cluster, rng: random.Random) -> None:
    member = rng.choice(MEMBERS)
    cluster.layout.kill(member)
    cluster.layout.lose_disk(member)
    cluster.layout.rejoin(member)


def second_cluster(cluster: Cluster, rng: random.Random) -> None:
    """The operator skips step 1 of "Lost disk", so the member serves an empty cluster. The final check must notice."""
    layout, member = cluster.layout, rng.choice(MEMBERS)
    assert isinstance(layout, Plain)
    layout.stop_all()
    layout.lose_disk(member)
    layout.start(member, f"--initial-cluster={layout.names[member]}=https://{ADDRESSES[member]}:2380")
    cluster.call(member, "put written elsewhere")
    others = sorted(set(MEMBERS) - {member})
    for other in others:
        layout.start(other)
    cluster.check(others)
    assert not layout.is_repaired(), "the final check passes with two clusters"
    layout.replace_data(member)


def replaced_data(cluster: Cluster, rng: random.Random) -> None:
    cluster.layout.replace_data(rng.choice(MEMBERS))


def restored_backup(cluster: Cluster, rng: random.Random) -> None:
    layout = cluster.layout
    layout.back_up(rng.choice(MEMBERS))
    cluster.call(0, "put name-after-the-backup discarded")
    layout.kill(absent := rng.choice(MEMBERS))
    layout.restore()
    layout.start(absent)


def rebuilt_cluster(cluster: Cluster, rng: random.Random) -> None:
    layout = cluster.layout
    layout.back_up(rng.choice(MEMBERS))
    cluster.call(0, "put name-after-the-backup discarded")
    layout.stop_all()
    for member in rng.sample(MEMBERS, rng.randint(0, len(MEMBERS))):
        layout.lose_disk(member)
    layout.rebuild()


def truncated_backup(cluster: Cluster, rng: random.Random) -> None:
    """The restore must fail, and the cluster must keep its data."""
    layout, backup = cluster.layout, cluster.layout.work / "backup.db"
    layout.back_up(rng.choice(MEMBERS))
    os.truncate(backup, int(rng.random() * backup.stat().st_size))
    cluster.write(0)
    assert "checksum" in (output := layout.restore(check=False)), output


def choose_survivor(cluster: Cluster, rng: random.Random) -> int:
    """Leaves one member with all writes, one with some or none, and one without a disk. Exports the runbook's choice."""
    layout = cluster.layout
    current, stale, lost = rng.sample(MEMBERS, len(MEMBERS))
    # The export must not leave this older file in place.
    layout.back_up(current)
    layout.kill(stale)
    cluster.write(current)
    layout.kill(lost)
    layout.lose_disk(lost)
    if rng.choice((False, True)):
        layout.kill(current)
        layout.start(current)
    if rng.choice((False, True)):
        layout.lose_disk(stale)
        layout.start(stale)
    layout.stop_all()
    errors = layout.write_reports([current, stale, lost])
    output = layout.follow("survivor-compare", check=False)
    assert "it is empty" in output and "Keep" not in output, f"the comparison ignores a failed report: {output}"
    failed = [report for report in layout.work.glob("*.json") if not report.read_text()]
    assert len(failed) == len(EMPTY_DISK.findall(errors)), f"the manual does not allow deleting a report: {errors}"
    for report in failed:
        report.unlink()
    chosen = layout.names.index(re.findall(r"(?m)^Keep (\S+)", layout.follow("survivor-compare"))[0])
    layout.follow("survivor-export", chosen)
    return chosen


def lost_quorum(cluster: Cluster, rng: random.Random) -> None:
    choose_survivor(cluster, rng)
    cluster.layout.rebuild()


def refused_export(cluster: Cluster, rng: random.Random) -> None:
    """The operator exports an empty disk, and overlooks the error. An older backup must be kept, but not restored."""
    layout, member = cluster.layout, rng.choice(MEMBERS)
    layout.back_up(member)
    older = (layout.work / "backup.db").read_bytes()
    cluster.write(member)
    layout.stop_all()
    layout.lose_disk(member)
    assert EMPTY_DISK.search(output := layout.follow("survivor-export", member, check=False)), output
    assert "no such file" in (output := layout.restore(check=False)), output
    assert older in map(Path.read_bytes, layout.work.glob("backup.db*")), "the older backup is gone"
    others = sorted(set(MEMBERS) - {member})
    for other in others:
        layout.start(other)
    # "Lost disk" requires that the other members serve.
    cluster.check(others)
    layout.rejoin(member)


def add_member(layout: Plain, member: int) -> None:
    layout.follow("set-aside", member, check=False)
    step, outputs = layout.manual.step("add-member", layout.words(member)), []

    def is_answered() -> bool:
        outputs.append(layout.operate(step, check=False))
        return "Error: etcdserver: unhealthy cluster" not in outputs[-1]

    wait("the cluster accepts a new member", is_answered)
    printed = dict(re.findall(r'(?m)^ETCD_INITIAL_(CLUSTER\w*)="(.*)"$', outputs[-1]))
    assert printed, outputs[-1]
    assert not layout.is_repaired(), "the final check passes before the new member has started"
    layout.start(member, f"--initial-cluster={printed['CLUSTER']} --initial-cluster-state={printed['CLUSTER_STATE']}")
    wait("the new member is healthy", lambda: layout.succeeds("quoratectl endpoint health --cluster"))


def grow(layout: Plain, first: int) -> None:
    """Adds the other machines to a cluster of one member."""
    for member in MEMBERS:
        if member != first:
            assert not layout.is_repaired(), "the final check passes although a member is missing"
            add_member(layout, member)


def forced_cluster(cluster: Cluster, rng: random.Random) -> None:
    assert isinstance(cluster.layout, Plain)
    survivor = choose_survivor(cluster, rng)
    cluster.layout.start(survivor, "--force-new-cluster")
    cluster.check([survivor])
    cluster.layout.stop(survivor)
    cluster.layout.start(survivor)
    cluster.check([survivor])
    members = cluster.layout.operate("quoratectl member list").splitlines()
    assert [line.split(", ")[2] for line in members] == [cluster.layout.names[survivor]], members
    grow(cluster.layout, survivor)


def salvaged_log(cluster: Cluster, rng: random.Random) -> None:
    """The only survivor's log is damaged. Every write before the damage must be restored."""
    layout, survivor = cluster.layout, rng.choice(MEMBERS)
    assert isinstance(layout, Plain)
    layout.back_up(survivor)
    marker = f"{rng.getrandbits(64):016x}"
    cluster.write(survivor)
    for value in (marker, "a-later-write"):
        cluster.call(survivor, f"put expendable {value}")
    for member in MEMBERS:
        layout.kill(member)
    damage = f"sed -i s/{marker}/{'x' * len(marker)}/ $(grep -l {marker} /var/lib/etcd/member/wal/*.wal)"
    layout.shell(survivor, damage)
    layout.follow("salvage-export", survivor)
    layout.rebuild()
    assert "Status: true" in layout.operate("quoratectl auth status")


def lost_cluster(cluster: Cluster, rng: random.Random) -> None:
    """Only the archive is left. The last write is newer than its base."""
    layout = cluster.layout
    assert isinstance(layout, Plain)
    words = {"/mnt/quorate-archive": (archive := str(layout.tmp / "archive"))}

    def follow(step: str) -> str:
        return layout.operate(layout.manual.step(step, words))

    def wait_until_archived() -> None:
        revision = json.loads(cluster.call(0, "get token -w json"))["header"]["revision"]
        note = f"newest restorable point is revision {revision},"
        wait("doctor reports the archive as current", lambda: note in cluster.attempt(0, "doctor", ROOT).stdout)

    for member in MEMBERS:
        layout.kill(member)
        layout.start(member, f"--archive={archive}")
    wait_until_archived()
    cluster.write(rng.choice(MEMBERS))
    wait_until_archived()
    for member in MEMBERS:
        layout.kill(member)
        layout.lose_disk(member)
    listing = follow("archive-check")
    # These members need no --await-restore, because they find their own history in the archive.
    for member in MEMBERS:
        layout.start(member, f"--archive={archive}")
    follow("archive-restore")
    wait_until_archived()
    assert set(TIMELINE.findall(follow("archive-check"))) > set(TIMELINE.findall(listing)), "there is no new timeline"
    # Later drills restart single members without the flag, and doctor reports members that differ.
    layout.stop_all()
    layout.start_all()


def crash(cluster: Cluster, rng: random.Random) -> None:
    """systemd must restart the member."""
    cluster.layout.shell(rng.choice(MEMBERS), "systemctl kill --kill-whom main --signal KILL quorate")


def power_cut(cluster: Cluster, rng: random.Random) -> None:
    """The first machine to return must finish its boot without a quorum, and name the members that it waits for."""
    layout = cluster.layout
    assert isinstance(layout, Service)
    first, *others = rng.sample(MEMBERS, len(MEMBERS))
    for machine in layout.machines:
        machine.cut_power()
    layout.machines[first].boot()
    layout.wait_for_status(first, "waiting for a quorum; unreachable members: ", [layout.names[n] for n in others])
    for member in others:
        layout.machines[member].boot()
    layout.wait_for_status(first, "serving clients")


def reboot(cluster: Cluster, rng: random.Random) -> None:
    """A shutdown must stop the member before it stops the network, so that a leader can hand over."""
    layout, member = cluster.layout, rng.choice(MEMBERS)
    assert isinstance(layout, Service)
    layout.machines[member].shut_down()
    layout.machines[member].boot()
    log = layout.shell(member, "journalctl --identifier systemd --output cat")
    log = log.rpartition("Stopped target multi-user")[2]
    assert re.search(r"(?s)Stopped quorate\.service.*Stopped target network-online", log), log


def docker_restart(cluster: Cluster, rng: random.Random) -> None:
    """The members must return without a command, although Docker may give them each other's addresses."""
    cluster.layout.shell(0, "systemctl restart docker")


def docker_power_cut(cluster: Cluster, rng: random.Random) -> None:
    assert isinstance(cluster.layout, Compose)
    cluster.layout.machine.cut_power()
    cluster.layout.machine.boot()


def main(tmp: Path, server: Path, name: str, seed: str) -> None:
    os.umask(0o022)
    create_switch("10.0.0.100")
    tmp.mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", str(tmp))
    (tmp / "bin").mkdir()
    for program in ("quorate", "quoratectl", "quorate-sim"):
        shutil.copy(server.with_name(program), tmp / "bin")
    os.environ["PATH"] = f"{tmp}/bin:{os.environ['PATH']}"

    layout, rng = LAYOUTS[name](tmp), random.Random(f"{name} {seed}")
    cluster = Cluster(layout)
    drills = [lost_disk, replaced_data, restored_backup, rebuilt_cluster, truncated_backup, lost_quorum, refused_export]
    drills += [second_cluster, forced_cluster, salvaged_log, lost_cluster] if isinstance(layout, Plain) else []
    drills += [crash, power_cut, reboot] if isinstance(layout, Service) else []
    drills += [docker_restart, docker_power_cut] if isinstance(layout, Compose) else []
    try:
        for drill in rng.sample(drills, len(drills)):
            print(f"{name}, seed {seed}: {drill.__name__}", flush=True)
            layout.shell(0, "rm -f ./*.db* ./*.json")
            cluster.write(rng.choice(MEMBERS))
            drill(cluster, rng)
            if isinstance(layout, Plain):
                wait("the runbook's final check passes", layout.is_repaired)
                assert cluster.is_served(), "the final check has passed before all members serve"
            cluster.check()
    except Exception:
        if isinstance(layout, Compose):
            print(layout.shell(0, "docker compose ps --all; docker compose logs --tail 8", check=False))
        raise
    layout.manual.check_all_used()
    print(f"ok: {name}, seed {seed}")


if __name__ == "__main__":
    directory, program, layout_name, seed_text = sys.argv[1:]
    if layout_name not in LAYOUTS:
        sys.exit(f"unknown layout {layout_name!r}: choose from {', '.join(LAYOUTS)}")
    try:
        main(Path(directory), Path(program), layout_name, seed_text)
    except Exception:
        for log in sorted(Path(directory).glob("*.log")):
            print(f"--- {log.name}", *(line[:500] for line in log.read_text().splitlines()[-8:]), sep="\n")
        print(f"FAILED: {layout_name}, seed {seed_text}", flush=True)
        raise
