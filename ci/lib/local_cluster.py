"""Runs members on loopback, and calls them through the JSON gateway. QUORATE_BIN and QUORATECTL_BIN name the programs."""

import base64
import contextlib
import http.client
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, Self

import launcher
from polling import TIMEOUT, wait

SAMPLES = Path(__file__).resolve().parents[2] / "node/tests/released"


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def quoratectl(*words: str | Path, succeeds: bool | None = True) -> str:
    """Returns the command's output, or its error if it must fail. With `succeeds=None`, any exit code is accepted."""
    command = [os.environ["QUORATECTL_BIN"], *words]
    done = subprocess.run(command, env={}, capture_output=True, text=True, check=False, timeout=TIMEOUT)
    assert succeeds in (None, done.returncode == 0), (
        f"{words} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    )
    return done.stderr if succeeds is False else done.stdout


class Member(launcher.Member):
    """A member whose peer port follows its client port."""

    def __init__(self, data: Path, port: int) -> None:
        super().__init__(data, f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}")
        self.port = port

    def fetch(self, path: str, body: str | None = None, timeout: float = TIMEOUT) -> str:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)) as connection:
            connection.request("GET" if body is None else "POST", path, body)
            reply = connection.getresponse()
            text = reply.read().decode()
        if reply.status != http.client.OK:
            raise http.client.HTTPException(f"{self.url}{path}: {text}")
        return text

    def call(self, method: str, request: object, timeout: float = TIMEOUT) -> Any:
        return json.loads(self.fetch(f"/v3/{method}", json.dumps(request), timeout))

    def metric(self, name: str) -> float:
        self.check_running()
        return float(dict(line.rsplit(" ", 1) for line in self.fetch("/metrics").splitlines() if " " in line)[name])

    def signal_during_conversion(self, number: int) -> None:
        """Sends a signal as soon as the member writes compressed tables. A whole conversion can take under a second."""
        tables = "member/kv/*/keyspaces/2/tables/*"
        wait("the conversion has begun", lambda: any(it.stat().st_size for it in self.data.glob(tables)), 0.002)
        self.signal(number)

    def revision(self) -> int:
        self.check_running()
        return int(self.call("kv/range", {"key": encode("any")})["header"]["revision"])


class LocalCluster:
    """Members with their data in `stem`-N. Leaving the `with` block kills them with SIGKILL, and deletes their data."""

    def __init__(self, stem: Path, size: int, port: int) -> None:
        self.members = [Member(Path(f"{stem}-{n}"), port + 2 * n) for n in range(size)]
        launcher.form_cluster(self.members)

    @classmethod
    def from_sample(cls, sample: str, directory: Path) -> Self:
        """Unpacks the three members of a release's sample into `directory`. Their data records their names and ports."""
        subprocess.run(["tar", "-xf", SAMPLES / sample / "three.tar.xz", "-C", directory], check=True)
        cluster = cls(directory, 0, 0)
        cluster.members = [Member(directory / f"m{n}", 3800 + 10 * n) for n in (1, 2, 3)]
        launcher.form_cluster(cluster.members)
        return cluster

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        for member in self.members:
            shutil.rmtree(member.data, ignore_errors=True)

    def restore(self, snapshot: Path) -> None:
        """Restores every member at the snapshot's own revision."""
        for member in self.members:
            quoratectl("snapshot", "restore", snapshot, "--bump-revision=0", *member.identity)

    def start(self, *flags: str) -> None:
        """Starts the members that are down, and waits until all serve."""
        for member in self.members:
            if not member.process:
                member.start([os.environ["QUORATE_BIN"]], *flags, variables={})
        wait("all members serve", lambda: all(member.revision() for member in self.members))

    def kill(self) -> None:
        for member in self.members:
            member.kill()

    def feature_level(self) -> int:
        """Returns the cluster's feature level."""
        report = quoratectl("--endpoints", self.members[0].url, "status", "-w", "json", succeeds=None)
        (status,) = json.loads(report)["clusters"]
        pending = status.get("pending_upgrade")
        return int(pending["from"] if pending else min(member["feature_level"] for member in status["members"]))

    def assert_same_data(self) -> None:
        hashes = {it.call("maintenance/hashkv", {"revision": it.revision()})["hash"] for it in self.members}
        assert len(hashes) == 1, "the members differ"

    def highest(self, metric: str) -> float:
        return max(member.metric(metric) for member in self.members if member.process)

    def wait_until_archived(self, revision: int) -> None:
        wait(
            f"revision {revision} is archived", lambda: self.highest("quorate_archive_restorable_revision") >= revision
        )
