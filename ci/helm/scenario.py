"""Follows docs/operations/helm.md on a real control plane while a client writes. See ci/helm.sh."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import ssl
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kubelet import CORE, NAMESPACE, Api, Kubelet, Pod, run, start_control_plane
from polling import CALL_ERRORS, TIMEOUT, wait

TMP, SERVER = map(Path, sys.argv[1:])
CHART = "node/deploy/helm"
CERTS = TMP / "certs"
WAIT = ["--wait", f"--timeout={TIMEOUT}s"]
# With the default bcrypt cost, logins time out in a debug build on a busy machine.
VALUES = "--set=backup.enabled=true,backup.every=10s,backup.keep=2,extraArgs={--bcrypt-cost=4}"


def fail() -> None:
    traceback.print_exc()
    for log in sorted(TMP.glob("*.log"), key=lambda path: path.stat().st_mtime)[-9:]:
        print(f"--- {log.name}", *(line[:260] for line in log.read_text().splitlines()[-10:]), sep="\n")
    print("FAILED", flush=True)
    os._exit(1)


def repeat(action: Callable[[], None], pause: float) -> None:
    """Calls `action` in a background thread until the process exits."""

    def loop() -> None:
        try:
            while True:
                action()
                time.sleep(pause)
        finally:
            fail()

    threading.Thread(target=loop, daemon=True).start()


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


def template(replicas: int) -> str:
    values = f"--set=replicas={replicas},backup.existingClaim=quorate-backup"
    return run("helm", "template", "quorate", CHART, "--namespace", NAMESPACE, VALUES, values)


def apply(replicas: int) -> None:
    run("kubectl", "apply", "--filename=-", stdin=template(replicas))
    run("kubectl", "rollout", "status", "deployment/quorate-scaler", f"--timeout={TIMEOUT}s")


def lose_volume(cluster: Cluster, pod: str) -> None:
    old = cluster.kubelet.pods[pod]
    run("kubectl", "delete", "--wait=false", f"pvc/data-{pod}", f"pod/{pod}")
    wait("the pod is replaced", lambda: cluster.kubelet.pods[pod] is not old)


def create_secret() -> None:
    run("kubectl", "create", "namespace", NAMESPACE)
    run("kubectl", "label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
    run("node/deploy/certs.sh", str(CERTS), "quorate.quorate.svc", "*.quorate-members.quorate.svc")
    files = [f"--from-file={CERTS}/{name}" for name in ("ca.crt", "tls.crt", "tls.key")]
    run("kubectl", "create", "secret", "generic", "quorate-tls", *files)
    # An application's certificate has the same CA, but not the members' names.
    request = run("openssl", "req", "-new", "-key", f"{CERTS}/tls.key", "-subj", "/O=app")
    signing = ["-CA", f"{CERTS}/ca.crt", "-CAkey", f"{CERTS}/ca.key", "-set_serial", "2", "-days", "1"]
    run("openssl", "x509", "-req", *signing, "-out", f"{CERTS}/app.crt", stdin=request)


def is_refused(action: Callable[[], object]) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException):
        action()
        return False
    return True


def grow_and_shrink(cluster: Cluster) -> None:
    run("helm", "install", "quorate", CHART, VALUES, *WAIT)
    assert len(cluster.voters()) == 3, "helm --wait returned early"
    cluster.is_writing = True
    cluster.check(3, "helm install")
    assert cluster.pod("quorate-0").execute("quoratectl put greeting hello") == "OK\n"
    assert cluster.request(0, "/members", None, 2380, tls(CERTS / "tls.crt"))
    assert is_refused(lambda: cluster.request(0, "/members", None, 2380)), "an application reaches the peer port"
    assert is_refused(lambda: cluster.request(0, "/version", None, 2379, tls(None))), "a client needs no certificate"
    budget = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/quorate"
    wait("one eviction is allowed", lambda: Api(TMP).call("GET", budget)["status"]["disruptionsAllowed"] == 1)

    processes = cluster.processes(3)
    upgrade("replicas=5", *WAIT)
    assert len(cluster.voters()) == 5, "helm --wait returned early"
    cluster.check(5, "from 3 to 5 members")

    ids = [member["ID"] for member in cluster.members()]
    leader = ids.index(cluster.call(0, "maintenance/status")["leader"])
    cluster.call(leader, "maintenance/transfer-leadership", targetID=ids[4])
    upgrade("replicas=3", *WAIT)
    assert "Transferring leadership to quorate-" in cluster.log("quorate-scaler")
    cluster.check(3, "from 5 to 3 members, one of which was the leader")
    assert cluster.processes(3) == processes, "scaling restarted a member"


def enable_authentication(cluster: Cluster) -> None:
    cluster.call(0, "auth/user/add", name="root", password="secret")
    cluster.call(0, "auth/user/grant", user="root", role="root")
    cluster.call(0, "auth/enable")
    cluster.password = "secret"
    wait("the scaler asks for the password", lambda: "refused the login" in cluster.log("quorate-scaler"))
    cluster.call(0, "auth/disable")
    cluster.password = ""
    cluster.tokens.clear()

    # The manual stores the password first, so the pods must also accept one that they do not need yet.
    run("kubectl", "create", "secret", "generic", "quorate-auth", "--from-literal=user=root:secret")
    run("kubectl", "rollout", "restart", "deployment", "--selector=app.kubernetes.io/instance=quorate")
    for deployment in ("scaler", "backup"):
        run("kubectl", "rollout", "status", f"deployment/quorate-{deployment}", f"--timeout={TIMEOUT}s")
    cluster.wait_for_backups(1)
    cluster.call(0, "auth/enable")
    cluster.password = "secret"
    cluster.wait_for_backups(2)
    cluster.check(3, "authentication is enabled for the remaining steps")


def interrupt_and_repair(cluster: Cluster) -> None:
    cluster.kubelet.unschedulable = {"quorate-4"}
    upgrade("replicas=5")
    wait("the scaler waits", lambda: "Waiting for quorate-4 to be healthy" in cluster.log("quorate-scaler"))
    assert (len(cluster.voters()), len(cluster.members())) == (3, 5)
    run("helm", "rollback", "quorate", *WAIT)
    cluster.check(3, "a pod that cannot start gets no vote, and helm rollback removes the learners")

    cluster.kubelet.unschedulable = set()
    upgrade("replicas=5", *WAIT)
    for pod in (3, 4):
        assert (cluster.volume(f"data-quorate-{pod}") / "quorate.removed/member").exists()
    cluster.check(5, "from 3 to 5 members on the volumes of removed members")

    cluster.kubelet.unschedulable = {"quorate-0"}
    run("kubectl", "delete", "pvc/data-quorate-0", "pod/quorate-0")
    upgrade("replicas=3")
    wait("the scaler waits", lambda: "Waiting for quorate-0 to be healthy" in cluster.log("quorate-scaler"))
    assert len(cluster.call(1, "cluster/member/list", linearizable=True)["members"]) == 5
    cluster.kubelet.unschedulable = set()
    cluster.check(3, "from 5 to 3 members, only after quorate-0 has recovered from a lost volume")

    processes = cluster.processes(3)
    upgrade("tls.requireClientCertificates=false", *WAIT)
    wait("all pods are replaced", lambda: not set(processes) & set(cluster.processes(3)))
    cluster.check(3, "a rolling restart")
    assert cluster.request(0, "/version", None, 2379, tls(None))


def interrupt_change(cluster: Cluster, replicas: int, step: str) -> None:
    """Changes `replicas`, and kills the new scaler as soon as it logs `step`. That scaler is not restarted."""
    old = cluster.pod("quorate-scaler")
    upgrade(f"replicas={replicas}")
    wait("the scaler is replaced", lambda: old.name not in cluster.kubelet.pods)
    wait(f"the scaler logs {step}", lambda: step in cluster.log("quorate-scaler"), pause=0.03)
    scaler = cluster.pod("quorate-scaler")
    scaler.restarts = False
    scaler.send(signal.SIGKILL)


def change_quickly_and_crash(cluster: Cluster) -> None:
    for replicas, step, killed in ((7, "Promoting", 1), (1, "Removing quorate-2", 0), (5, "Promoting", 2)):
        interrupt_change(cluster, replicas, step)
        cluster.pod(f"quorate-{killed}").send(signal.SIGKILL)
    upgrade("replicas=3", *WAIT)
    cluster.check(3, "changes to 7, 1 and 5 members are interrupted halfway, and a member is killed each time")

    ids = [member["ID"] for member in cluster.members()]
    for pod in range(3):
        cluster.pod(f"quorate-{pod}").send(signal.SIGKILL)
    lose_volume(cluster, "quorate-0")
    cluster.check(3, "all members are killed, and quorate-0 loses its volume")

    processes = cluster.processes(3)
    run("kubectl", "scale", "statefulset/quorate", "--replicas=1")
    wait("the pods are replaced", lambda: not set(processes[1:]) & set(cluster.processes(3)))
    cluster.check(3, "the scaler undoes kubectl scale")
    assert [member["ID"] for member in cluster.members()] == ids


def without_helm(cluster: Cluster) -> None:
    run("helm", "uninstall", "quorate", *WAIT)
    wait("all pods are gone", lambda: not cluster.kubelet.pods)
    apply(1)
    cluster.check(1, "helm template: from 3 stopped members to 1")
    apply(3)
    cluster.check(3, "helm template: from 1 to 3 members")
    apply(1)
    cluster.check(1, "helm template: from 3 to 1 member")


def lose_everything_and_restore(cluster: Cluster) -> None:
    cluster.is_writing = False
    backups = cluster.volume("quorate-backup")
    # The next backup may have begun before the last write, so wait for two.
    cluster.wait_for_backups(2)
    cluster.pod("quorate-backup").execute("quoratectl doctor --endpoints quorate.quorate.svc:2379 --backups /backups")

    lose_volume(cluster, "quorate-0")
    wait("the pod waits", lambda: "Waiting for a quorum, because this pod has no data" in cluster.log("quorate-0"))
    assert not list(cluster.volume("data-quorate-0").iterdir())
    print("ok: the only member does not create a second cluster on an empty volume", flush=True)

    run("kubectl", "delete", "--filename=-", stdin=template(1))
    run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/instance=quorate,app.kubernetes.io/component=member")
    run("kubectl", "delete", "configmap", "quorate-cluster")
    job = re.findall(r"```yaml\n(.*?)```", Path("docs/operations/helm.md").read_text(), re.DOTALL)[0]
    job = re.sub(r"backup-\w+-\w+\.db", max(backups.glob("*.db")).name, job)
    job = job.replace("- restore\n", "- restore\n        - --bump-revision=1000000000\n")
    run("kubectl", "create", "--filename=-", stdin=job)
    run("kubectl", "wait", "--for=condition=complete", "job/quorate-restore", f"--timeout={TIMEOUT}s")
    run("kubectl", "delete", "job/quorate-restore")
    run("helm", "install", "quorate", CHART, VALUES, *WAIT)
    cluster.is_writing = True
    cluster.check(3, "a restored backup")
    assert int(cluster.call(0, "maintenance/status")["header"]["revision"]) > 1_000_000_000


def main() -> None:
    os.umask(0o022)
    start_control_plane(TMP, SERVER)
    create_secret()
    cluster = Cluster(Kubelet(TMP, SERVER))
    repeat(cluster.kubelet.sync, 0.7)
    repeat(cluster.write, 0.1)
    grow_and_shrink(cluster)
    enable_authentication(cluster)
    interrupt_and_repair(cluster)
    change_quickly_and_crash(cluster)
    without_helm(cluster)
    lose_everything_and_restore(cluster)
    print("all steps passed", flush=True)
    os._exit(0)


if __name__ == "__main__":
    try:
        main()
    finally:
        fail()
