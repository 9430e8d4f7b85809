"""The ways to install three members. Each layout carries out the same operations with its own pages of the manual.

All members share one working directory, which stands for the files that an operator copies between machines.
"""

import json
import os
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from itertools import permutations
from pathlib import Path

from containers import create_host, run
from image import build_image
from machines import Machine
from manual import Manual, shell
from polling import TIMEOUT, wait

MEMBERS = (0, 1, 2)
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
# Logins and elections would otherwise take most of the time.
FAST = {"ETCD_BCRYPT_COST": "4", "ETCD_HEARTBEAT_INTERVAL": "50", "ETCD_ELECTION_TIMEOUT": "500"}
# A restore asks only on a terminal.
CONFIRMED = {"quoratectl restore": "quoratectl restore --yes"}


def write_program(path: Path, command: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    path.chmod(0o755)


def use_certificate(directory: Path, name: str) -> None:
    """Gives quoratectl a certificate without a common name, so that only a password logs it in."""
    files = {"CACERT": "ca.crt", "CERT": f"{name}.crt", "KEY": f"{name}.key"}
    os.environ.update({f"ETCDCTL_{flag}": str(directory / file) for flag, file in files.items()})


def client_settings() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith("ETCDCTL_")}


class Layout(ABC):
    """Three members. The constructor installs and starts them."""

    names = ("a", "b", "c")
    manual: Manual
    # The names of this layout's steps start with this text.
    prefix = ""

    def __init__(self, tmp: Path) -> None:
        self.tmp, self.work = tmp, tmp / "work"
        self.work.mkdir()
        self.entrances: list[list[str]] = [[] for _ in MEMBERS]
        for name, address in zip(self.names, ADDRESSES, strict=True):
            create_host(name, address)

    def words(self, member: int) -> dict[str, str]:
        """Adapts an example for the first member to `member`, by rotating the names and addresses."""
        return {words[n]: words[(n + member) % len(MEMBERS)] for words in (self.names, ADDRESSES) for n in MEMBERS}

    def shell(self, member: int, script: str, check: bool = True) -> str:
        return shell(script, self.work, self.entrances[member], check)

    def follow(self, step: str, member: int = 0, check: bool = True) -> str:
        return self.shell(member, self.manual.step(self.prefix + step, self.words(member)), check)

    def operate(self, script: str, member: int = 0, check: bool = True) -> str:
        """Runs commands of the manual with the endpoints of all members."""
        endpoints = ",".join(f"https://{address}:2379" for address in ADDRESSES)
        return self.shell(member, f"export ETCDCTL_ENDPOINTS={endpoints}\n{script}", check)

    def client(self, member: int) -> list[str]:
        """Returns the words that run quoratectl against `member`. Only the test's own writes and checks use them."""
        return ["quoratectl", f"--endpoints={ADDRESSES[member]}:2379"]

    def log_in(self, user: str) -> None:
        os.environ["ETCDCTL_USER"] = user

    def write_reports(self, survivors: Sequence[int]) -> str:
        """Returns the errors of the reports that have failed."""
        return "".join(self.follow("survivor-report", member, check=False) for member in survivors)

    @abstractmethod
    def kill(self, member: int) -> None: ...

    @abstractmethod
    def lose_disk(self, member: int) -> None: ...

    @abstractmethod
    def start(self, member: int) -> None: ...

    @abstractmethod
    def start_empty(self) -> None:
        """Moves the data of the stopped members aside, and starts a cluster that awaits a restore."""

    def stop(self, member: int) -> None:
        self.follow("stop", member)

    def rejoin(self, member: int) -> None:
        """Starts a member that has no data."""
        self.start(member)

    def start_all(self) -> None:
        for member in MEMBERS:
            self.start(member)

    def stop_all(self) -> None:
        for member in MEMBERS:
            self.stop(member)

    def replace_data(self, member: int) -> None:
        self.follow("replace", member)

    def back_up(self, member: int) -> None:
        self.operate("quoratectl snapshot save backup.db --replace", member)

    def restore(self, check: bool = True) -> str:
        return self.operate(self.manual.step("restore", CONFIRMED), check=check)

    def rebuild(self) -> None:
        """Replaces the stopped cluster with the contents of backup.db."""
        self.start_empty()
        self.restore()


class Plain(Layout):
    """The programs alone, started with the command in cluster.md."""

    names = ("m1", "m2", "m3")

    def __init__(self, tmp: Path) -> None:
        super().__init__(tmp)
        self.manual = Manual("cluster.md", "backup.md", "recovery.md", "archive.md")
        self.servers: dict[int, subprocess.Popen[bytes]] = {}
        self.create_overlays()
        run("node/deploy/certs.sh", str(tmp / "certs"), *ADDRESSES)
        use_certificate(tmp / "certs", "tls")
        files = {"CERT_FILE": "tls.crt", "KEY_FILE": "tls.key", "TRUSTED_CA_FILE": "ca.crt"}
        tls = {flag: str(tmp / "certs" / file) for flag, file in files.items()} | {"CLIENT_CERT_AUTH": "true"}
        self.env = FAST | {f"ETCD_{side}{flag}": value for side in ("", "PEER_") for flag, value in tls.items()}
        # The data directory is a mount point, as in most production systems, so it cannot be renamed.
        for member in MEMBERS:
            self.shell(member, "mkdir /var/lib/etcd; mount -t tmpfs -o mode=700 tmpfs /var/lib/etcd")
        self.start_all()

    def create_overlays(self) -> None:
        """Gives each member private copies of the system's directories."""
        script = """for directory in etc usr var; do
          mkdir -p $0/$directory $0/work/$directory
          mount -t overlay overlay -o lowerdir=/$directory,upperdir=$0/$directory,workdir=$0/work/$directory /$directory
        done
        rm -rf /var/lib/etcd
        mount -t tmpfs tmpfs /run
        echo ready
        exec sleep infinity"""
        for member, name in enumerate(self.names):
            command = ["nsenter", f"--net=/run/netns/{name}", "unshare", "--mount", "sh", "-ec", script]
            holder = subprocess.Popen([*command, self.tmp / name], stdout=subprocess.PIPE)
            assert holder.stdout and holder.stdout.readline() == b"ready\n", "cannot mount the overlays"
            self.entrances[member] = ["nsenter", f"--target={holder.pid}", "--net", "--mount"]

    def words(self, member: int) -> dict[str, str]:
        return super().words(member) | {"http": "https", "survivor.db": "backup.db"}

    def succeeds(self, script: str) -> bool:
        output = self.operate(f"{script.strip()} && echo succeeded", check=False)
        (self.tmp / "operator.log").write_text(output)
        return "succeeded" in output.splitlines()

    def is_repaired(self) -> bool:
        """Runs the final check of recovery.md."""
        return self.succeeds(self.manual.step("check"))

    def start(self, member: int, flags: str = "") -> None:
        command = f"exec {self.manual.step('start', self.words(member)).strip()} {flags}"
        with (self.tmp / f"{self.names[member]}.log").open("a") as log:
            words = [*self.entrances[member], "bash", "-c", command]
            self.servers[member] = subprocess.Popen(words, env=os.environ | self.env, stdout=log, stderr=log)

    def start_empty(self) -> None:
        for member in MEMBERS:
            self.follow("set-aside", member, check=False)
            self.start(member, "--await-restore")

    def stop(self, member: int) -> None:
        self.servers[member].terminate()
        self.servers[member].wait(TIMEOUT)

    def kill(self, member: int) -> None:
        self.servers[member].kill()
        self.servers[member].wait(TIMEOUT)

    def lose_disk(self, member: int) -> None:
        self.shell(member, "rm -rf /var/lib/etcd/*; mkdir /var/lib/etcd/lost+found")

    def replace_data(self, member: int) -> None:
        self.stop(member)
        self.follow("set-aside", member)
        self.rejoin(member)

    def rejoin(self, member: int) -> None:
        assert not self.is_repaired(), "the final check passes without a member"
        self.start(member, "--initial-cluster-state=existing")


class Service(Layout):
    """The Debian package, on three machines with systemd."""

    prefix = "service-"

    def __init__(self, tmp: Path) -> None:
        super().__init__(tmp)
        self.manual = Manual("systemd.md", "backup.md")
        # systemd.md refers to some steps of this page.
        self.recovery = Manual("recovery.md")
        # The package gets scripts that run the programs, because compressing the programs takes longer than the test.
        for program in (tmp / "bin").iterdir():
            write_program(tmp / "packaged" / program.name, str(program))
        run("env", f"QUORATE_PROGRAMS={tmp}/packaged", "QUORATE_PACKAGES=deb", "node/deploy/release.sh", str(tmp))
        run("quoratectl", "cert", "create", str(tmp / "pki"), *map("=".join, zip(self.names, ADDRESSES, strict=True)))
        use_certificate(tmp / "pki/members/a", "server")
        self.machines = [Machine(name, tmp) for name in self.names]
        for member, name in enumerate(self.names):
            settings = " ".join(map("=".join, FAST.items()))
            script = f"""dpkg --no-triggers --install {tmp}/*.deb
                sed -e '/^ETCD_NAME=/s/=.*/={name}/' -e '/_URLS=/s/{ADDRESSES[0]}/{ADDRESSES[member]}/' \\
                  /usr/share/quorate/cluster.conf >/etc/quorate/quorate.conf
                printf '%s\\n' {settings} >>/etc/quorate/quorate.conf
                install -o quorate -m 600 {tmp}/pki/members/{name}/* /etc/quorate/
                printf '[Service]\\nStandardOutput=append:{tmp}/{name}.log\\n' | systemctl edit --stdin quorate
                systemctl enable --now --no-block quorate"""
            self.shell(member, script)
            if missing := self.names[member + 1 :]:
                self.wait_for_status(member, "waiting for initial members to start: ", missing)

    def shell(self, member: int, script: str, check: bool = True) -> str:
        return shell(script, self.work, self.machines[member].entrance(client_settings()), check)

    def wait_for_status(self, member: int, text: str, names: Sequence[str] = ()) -> None:
        """Waits until `systemctl status` shows `text`, followed by `names` in any order."""
        lines = [text + ", ".join(order) for order in permutations(names)]
        command = "systemctl show --value --property StatusText quorate"
        wait(f"the status is {lines[0]!r}", lambda: self.shell(member, command).strip() in lines)

    def follow(self, step: str, member: int = 0, check: bool = True) -> str:
        if not step.startswith("survivor-"):
            return super().follow(step, member, check)
        words = {"/var/lib/etcd": "/var/lib/quorate/member", "m1": f"m{member}", "survivor.db": "backup.db"}
        return self.shell(member, self.recovery.step(step, words), check)

    def start(self, member: int) -> None:
        self.shell(member, "systemctl start --no-block quorate")

    def start_empty(self) -> None:
        for member in MEMBERS:
            self.follow("start-empty", member)

    def kill(self, member: int) -> None:
        self.shell(member, "systemctl kill --kill-whom main --signal KILL quorate; systemctl stop quorate")

    def lose_disk(self, member: int) -> None:
        self.shell(member, "rm -rf /var/lib/quorate/*")


class Compose(Layout):
    """The Compose file, on one machine with Docker."""

    prefix = "compose-"

    def __init__(self, tmp: Path) -> None:
        super().__init__(tmp)
        self.manual = Manual("compose.md")
        for file in ("compose.yaml", "certs.sh"):
            shutil.copy(Path("node/deploy", file), self.work)
        # The members' commands have the three forms that Compose files use.
        commands = {"a": "--log-level info", "b": "etcd --log-level info", "c": "/usr/local/bin/etcd"}
        services = {name: {"command": command, "environment": FAST} for name, command in commands.items()}
        (self.work / "compose.override.yaml").write_text(json.dumps({"services": services}))
        self.machine = Machine("a", tmp)
        build_image(self.machine, tmp / "bin/quorate")
        self.follow("install")
        use_certificate(self.work / "certs", "tls")
        self.shell(0, "systemctl enable docker; docker compose exec a quoratectl snapshot save /tmp/backup.db")

    def shell(self, member: int, script: str, check: bool = True) -> str:
        return shell(script, self.work, self.machine.entrance(client_settings()), check)

    def client(self, member: int) -> list[str]:
        return ["nsenter", "--net=/run/netns/a", "quoratectl", f"--endpoints=127.0.0.1:{member + 1}2379"]

    def log_in(self, user: str) -> None:
        super().log_in(user)
        self.start_all()

    def write_reports(self, survivors: Sequence[int]) -> str:
        return self.follow("survivor-report", check=False)

    def start(self, member: int) -> None:
        self.shell(member, f"docker compose up --detach {self.names[member]}")

    def start_all(self) -> None:
        self.shell(0, "docker compose up --detach --wait")

    def start_empty(self) -> None:
        self.follow("start-empty")

    def stop_all(self) -> None:
        self.follow("stop")

    def kill(self, member: int) -> None:
        self.shell(member, f"docker compose kill {self.names[member]}")

    def lose_disk(self, member: int) -> None:
        name = self.names[member]
        self.shell(member, f"docker compose rm --stop --force {name}; docker volume rm {self.work.name}_{name}")

    def back_up(self, member: int) -> None:
        # The file may be from before an earlier drill's restore.
        self.shell(member, "rm -f backup.db")
        self.follow("backup", member)

    def restore(self, check: bool = True) -> str:
        return self.shell(0, self.manual.step("compose-restore", CONFIRMED), check)
