"""The installed chart and its client, for the scenarios of ci/deploy/helm.sh."""

import base64
import contextlib
import functools
import http.client
import os
import re
import signal
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from containers import run
from manual import Manual, shell
from nodes import REGISTRY, SHARED, Kubernetes, Node, exchange, is_ready, process_with
from polling import TIMEOUT, wait
from writer import Writer

CHART = "node/deploy/helm"
WORK = SHARED / "work"
CERTS = WORK / "certs"
WAIT = ["--wait", f"--timeout={2 * TIMEOUT}s"]
# With the default bcrypt cost, logins time out on a busy machine.
BASE = f"--set=image.repository={REGISTRY}/quorate,extraArgs[0]=--bcrypt-cost=4"
BACKUPS = "backup.enabled=true,backup.every=10s,backup.keep=2"
NO_DATA = "Waiting for a quorum, because this pod has no data"
MANUAL = Manual("helm.md")


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@functools.cache
def tls(certificate: str | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=CERTS / "ca.crt")
    context.check_hostname = False  # The test reaches pods by their addresses.
    if certificate:
        context.load_cert_chain(CERTS / certificate, CERTS / "tls.key")
    return context


def connect(address: str, port: int = 2379, certificate: str | None = "app.crt") -> http.client.HTTPSConnection:
    return http.client.HTTPSConnection(address, port, context=tls(certificate), timeout=10)


class Cluster:
    """The release, as a user sees it. Its writer opens a new connection to the Service for each put."""

    def __init__(self, kube: Kubernetes) -> None:
        self.kube = kube
        self.service = self.password = self.token = ""
        self.writer = Writer(lambda number: self.request(self.service, "kv/put", key=encode(f"key-{number}")), 0.1)

    def request(self, address: str, path: str, **body: Any) -> Any:
        try:
            return exchange(connect(address), f"/v3/{path}", body, self.token)
        except http.client.HTTPException as error:
            if not re.search("invalid auth token|user name is empty|revision of auth store", str(error)):
                raise
        login = {"name": "root", "password": self.password}
        self.token = exchange(connect(address), "/v3/auth/authenticate", login)["token"]
        return exchange(connect(address), f"/v3/{path}", body, self.token)

    def call(self, pod: int, path: str, **body: Any) -> Any:
        return self.request(self.address(pod), path, **body)

    def get(self, path: str) -> Any:
        return self.kube.call(f"namespaces/quorate/{path}")

    def pods(self, pattern: str = "") -> dict[str, Any]:
        """Returns the pods whose names begin with a match of `pattern`."""
        return {name: it for it in self.get("pods")["items"] if re.match(pattern, name := it["metadata"]["name"])}

    def address(self, pod: int) -> str:
        return str(self.get(f"pods/quorate-{pod}")["status"]["podIP"])

    def node(self, pattern: str) -> Node:
        (pod,) = self.pods(pattern).values()
        return self.kube.nodes[pod["spec"]["nodeName"]]

    def members(self) -> list[Any]:
        members: list[Any] = self.call(0, "cluster/member/list", linearizable=True)["members"]
        return sorted(members, key=lambda member: member["peerURLs"])

    def voters(self) -> list[str]:
        return [member.get("name") for member in self.members() if not member.get("isLearner")]

    def make_leader(self, pod: int) -> None:
        ids = [member["ID"] for member in self.members()]

        def transfer() -> Any:
            leader = ids.index(self.call(0, "maintenance/status")["leader"])
            return leader == pod or self.call(leader, "maintenance/transfer-leadership", targetID=ids[pod]) is not None

        wait(f"quorate-{pod} leads", transfer)

    def log_files(self, pattern: str) -> Iterator[Path]:
        for pod in self.pods(pattern).values():
            if node := self.kube.nodes.get(pod["spec"].get("nodeName")):
                yield from node.path("/var/log/pods").glob(f"*_{pod['metadata']['uid']}/*/*.log")

    def log(self, pattern: str) -> str:
        return "".join(path.read_text() for path in self.log_files(pattern))

    def wait_for_log(self, pattern: str, text: str) -> None:
        wait(f"{pattern} logs '{text}'", lambda: re.search(text, self.log(pattern)), pause=1)

    def wait_for_backups(self, count: int) -> None:
        count += self.log("quorate-backup").count("Snapshot saved")
        wait("there are new backups", lambda: self.log("quorate-backup").count("Snapshot saved") >= count, pause=1)

    def volume(self, claim: str) -> Path:
        name = self.get(f"persistentvolumeclaims/{claim}")["spec"]["volumeName"]
        return self.kube.nodes[name.rpartition("-")[0]].path(f"/srv/{name}")

    def containers(self, count: int) -> list[str]:
        pods = self.pods()
        return [pods[f"quorate-{pod}"]["status"]["containerStatuses"][0]["containerID"] for pod in range(count)]

    @contextlib.contextmanager
    def holding(self, *pods: str) -> Iterator[None]:
        """Keeps new pods with these names from being scheduled."""
        policy = Path(__file__).with_name("hold.yaml").read_text().replace("NAMES", str(list(pods)))
        run("kubectl", "create", "--filename=-", stdin=policy)

        def is_held() -> bool:
            binding = {"metadata": {"name": pods[0]}, "target": {"name": "node-1"}}
            try:
                self.kube.call(f"namespaces/quorate/pods/{pods[0]}/binding?dryRun=All", binding)
            except http.client.HTTPException as error:
                return "the test holds this pod" in str(error)
            return False

        wait("the policy applies", is_held)
        yield
        run("kubectl", "delete", "--filename=-", stdin=policy)

    def delete(self, pod: str, with_volume: bool = False) -> None:
        """Deletes a member's pod, and waits until the StatefulSet has created the next one."""
        old = self.get(f"pods/{pod}")["metadata"]["uid"]
        run("kubectl", "delete", "--wait=false", *([f"pvc/data-{pod}"] if with_volume else []), f"pod/{pod}")
        wait(f"{pod} is replaced", lambda: self.get(f"pods/{pod}")["metadata"]["uid"] != old)

    def check(self, size: int, what: str) -> None:
        """Checks the members and the pods, and that every member has every acknowledged write. Starts the writer."""
        names = [f"quorate-{pod}" for pod in range(size)]

        def are_ready() -> bool:
            pods = self.pods(r"quorate-\d")
            return sorted(pods) == names and all(map(is_ready, pods.values()))

        wait(f"the pods are {names}, and ready", are_ready, pause=1, timeout=2 * TIMEOUT)
        wait(f"the members are {names}", lambda: self.voters() == names and len(self.members()) == size, pause=1)
        self.service = self.get("services/quorate")["spec"]["clusterIP"]
        self.writer.start()
        expected = {encode(f"key-{number}") for number in list(self.writer.acknowledged)}

        def has_all(pod: int) -> bool:
            found = self.call(pod, "kv/range", key=encode("key-"), range_end=encode("key."))
            lost = expected - {kv["key"] for kv in found.get("kvs", [])}
            assert not lost, f"{what}: quorate-{pod} lacks {len(lost)} acknowledged writes"
            return True

        for pod in range(size):
            wait(f"quorate-{pod} serves", functools.partial(has_all, pod))
        if self.password:
            wait("the users exist", lambda: self.call(0, "auth/user/list")["users"] == ["app", "root"])
            wait("authentication is enabled", lambda: self.call(0, "auth/status")["enabled"])
        print(f"ok: {what} (every member has all {len(expected)} acknowledged writes)")

    @contextlib.contextmanager
    def undisturbed(self, size: int, what: str) -> Iterator[None]:
        """Checks that a change loses no write, and pauses the writer no longer than a failover does."""
        with self.writer.measure(what):
            yield
            self.check(size, what)


def kill(pod: int) -> None:
    os.kill(process_with(f"--name=quorate-{pod}"), signal.SIGKILL)


def upgrade(values: str, *flags: str) -> None:
    run("helm", "upgrade", "quorate", CHART, "--reuse-values", "--set", values, *flags)


def wait_for_scaler() -> None:
    run("kubectl", "rollout", "status", "deployment/quorate-scaler", WAIT[1])


def terminal(script: str, check: bool = True) -> str:
    return shell(script, WORK, check=check)


def follow(step: str, words: dict[str, str] | None = None, check: bool = True) -> str:
    return terminal(MANUAL.step(step, words), check)
