"""The installed chart and its client, for the scenarios of ci/deploy/helm.sh."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import re
import shutil
import ssl
import sys
from pathlib import Path
from typing import Any

from containers import run
from kubelet import CORE, Api, Kubelet, Pod
from manual import Manual, shell
from polling import CALL_ERRORS, TIMEOUT, wait

TMP, SERVER = map(Path, sys.argv[1:3])
CHART = "node/deploy/helm"
CERTS = TMP / "certs"
WAIT = ["--wait", f"--timeout={TIMEOUT}s"]
# With the default bcrypt cost, logins time out in a debug build on a busy machine.
FAST_LOGINS = "--set=extraArgs={--bcrypt-cost=4}"
BACKUPS = "backup.enabled=true,backup.every=10s,backup.keep=2"
VALUES = f"{FAST_LOGINS},{BACKUPS}"
MANUAL = Manual("helm.md")
WORK = TMP / "work"


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def tls(certificate: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=CERTS / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = False  # The test reaches pods by their addresses.
    if certificate:
        context.load_cert_chain(certificate, CERTS / "tls.key")
    return context


class Cluster:
    """The release, as a user sees it."""

    def __init__(self, kubelet: Kubelet) -> None:
        self.kubelet, self.tls = kubelet, tls(CERTS / "app.crt")
        self.password, self.tokens = "", dict[str, str]()
        self.is_writing, self.keys = False, itertools.count()
        self.acknowledged: list[str] = []
        self.failed_writes = 0

    def request(self, pod: int, path: str, body: Any, port: int = 2379, context: ssl.SSLContext | None = None) -> Any:
        address = self.kubelet.pods[f"quorate-{pod}"].address
        connection = http.client.HTTPSConnection(address, port, context=context or self.tls, timeout=10)
        token = self.tokens.get(address) if "authenticate" not in path else None
        with contextlib.closing(connection):
            method = "GET" if body is None else "POST"
            connection.request(
                method, path, None if body is None else json.dumps(body), {"Authorization": token} if token else {}
            )
            response = connection.getresponse()
            if response.status != 200:
                self.tokens.pop(address, None)
                raise http.client.HTTPException(response.read())
            return json.load(response)

    def call(self, pod: int, path: str, **body: Any) -> Any:
        address = self.kubelet.pods[f"quorate-{pod}"].address
        if self.password and address not in self.tokens:
            login = {"name": "root", "password": self.password}
            self.tokens[address] = self.request(pod, "/v3/auth/authenticate", login)["token"]
        return self.request(pod, f"/v3/{path}", body)

    def write(self) -> None:
        """Puts a new key through one of the ready members, as a client of the Service would."""
        pods = dict(self.kubelet.pods)
        ready = [n for n in range(7) if (pod := pods.get(f"quorate-{n}")) and pod.is_ready]
        if self.is_writing and ready:
            number = next(self.keys)
            key = encode(f"key-{number}")
            try:
                self.call(ready[number % len(ready)], "kv/put", key=key, value=key)
                self.acknowledged.append(key)
            except CALL_ERRORS:
                self.failed_writes += 1

    def members(self) -> list[Any]:
        members: list[Any] = self.call(0, "cluster/member/list", linearizable=True)["members"]
        return sorted(members, key=lambda member: member["peerURLs"])

    def voters(self) -> list[str]:
        return [member.get("name") for member in self.members() if not member.get("isLearner")]

    def log(self, prefix: str) -> str:
        """Returns the logs of the running pods whose names start with `prefix`."""
        return "".join(pod.log.read_text() for name, pod in dict(self.kubelet.pods).items() if name.startswith(prefix))

    def pod(self, prefix: str) -> Pod:
        return next(pod for name, pod in dict(self.kubelet.pods).items() if name.startswith(prefix))

    def wait_for_backups(self, count: int) -> None:
        count += self.log("quorate-backup").count("Snapshot saved")
        wait("there are new backups", lambda: self.log("quorate-backup").count("Snapshot saved") >= count)

    def volume(self, claim: str) -> Path:
        return self.kubelet.claim_directory(Api(TMP).call("GET", f"{CORE}/persistentvolumeclaims/{claim}"))

    def processes(self, count: int) -> list[object]:
        return [self.kubelet.pods[f"quorate-{pod}"].process for pod in range(count)]

    def check(self, size: int, what: str) -> None:
        """Checks the members and the pods, and that every member has every acknowledged write."""
        names = [f"quorate-{pod}" for pod in range(size)]
        wait(f"the members are {names}", lambda: self.voters() == names and len(self.members()) == size)
        wait(
            f"the pods are {names}",
            lambda: sorted(filter(re.compile(r"quorate-\d$").match, dict(self.kubelet.pods))) == names,
        )
        count = len(self.acknowledged)
        wait("writes succeed", lambda: not self.is_writing or len(self.acknowledged) > count + 5)
        expected = set(self.acknowledged)
        for pod in range(size):
            found: list[Any] = []

            def read(pod: int = pod, found: list[Any] = found) -> bool:
                found.extend(self.call(pod, "kv/range", key=encode("key-"), range_end=encode("key."))["kvs"])
                return True

            wait(f"quorate-{pod} serves", read)
            lost = expected - {kv["key"] for kv in found}
            assert not lost, f"{what}: quorate-{pod} lacks {len(lost)} acknowledged writes"
        print(f"ok: {what} ({len(expected)} writes so far, {self.failed_writes} failed)", flush=True)


def upgrade(values: str, *flags: str) -> None:
    run("helm", "upgrade", "quorate", CHART, "--reuse-values", "--set", values, *flags)


def lose_volume(cluster: Cluster, pod: str) -> None:
    old = cluster.kubelet.pods[pod]
    run("kubectl", "delete", "--wait=false", f"pvc/data-{pod}", f"pod/{pod}")
    wait("the pod is replaced", lambda: cluster.kubelet.pods[pod] is not old)


def terminal(script: str, check: bool = True) -> str:
    """Runs an operator's commands, which can include `kubectl exec`."""
    if not WORK.exists():
        WORK.mkdir()
        (WORK / "node").symlink_to(Path("node").absolute())
    path = f"PATH={Path(__file__).parent}:{os.environ['PATH']}"
    return shell(script, WORK, ["env", path, f"KUBELET={TMP}", f"REAL_KUBECTL={shutil.which('kubectl')}"], check)


def follow(step: str, words: dict[str, str] | None = None, check: bool = True) -> str:
    return terminal(MANUAL.step(step, words), check)
