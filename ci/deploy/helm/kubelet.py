"""A Kubernetes control plane, and a stand-in for its scheduler, kubelet, DNS and storage.

Each container runs as process 1 of its own PID namespace, as the pod's user, in a root directory that contains only the
two programs and the pod's volumes. Each pod has its own network namespace and a new address. Run this only as root in
private network, mount and PID namespaces, as ci/deploy/helm.sh does.
"""

import base64
import contextlib
import http.client
import itertools
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import time
from pathlib import Path
from typing import Any

from containers import container_command, create_host, create_image, create_switch, exec_command, first_process, run

NAMESPACE = "quorate"
HOST = "10.0.0.1"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "deployment,replicaset,statefulset,job,disruption,garbagecollector,serviceaccount,pvc-protection"


def replace(path: Path, content: bytes) -> None:
    """Writes a file atomically, because containers may be reading it."""
    path.with_suffix(".new").write_bytes(content)
    path.with_suffix(".new").rename(path)


def start_control_plane(tmp: Path, server: Path) -> None:
    """Starts the API server on a Quorate member of its own, and the controllers. Writes $KUBECONFIG."""
    create_switch(HOST)
    pki = tmp / "pki"
    run("node/deploy/certs.sh", str(pki), HOST)
    (pki / "tokens").write_text("admin,admin,admin,system:masters\n")
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [
            {"name": "c", "cluster": {"server": f"https://{HOST}:6443", "certificate-authority": f"{pki}/ca.crt"}}
        ],
        "users": [{"name": "u", "user": {"token": "admin"}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u", "namespace": NAMESPACE}}],
        "current-context": "x",
    }
    kubeconfig = Path(os.environ["KUBECONFIG"])
    kubeconfig.write_text(json.dumps(config))
    kubeconfig.chmod(0o600)

    def start(program: str, flags: str, ready_path: str = "") -> None:
        """Starts a program, and waits until the API server returns `ready_path`."""
        log = tmp / f"{Path(program).name}.log"
        with log.open("w") as file:
            process = subprocess.Popen([program, *flags.split()], stdout=file, stderr=file)
        deadline = time.monotonic() + 300
        while ready_path:
            with contextlib.suppress(OSError, AssertionError):
                if Api(tmp).call("GET", ready_path):
                    return
            assert process.poll() is None, f"{program} has exited"
            assert time.monotonic() < deadline, f"{program} is not ready"
            time.sleep(1)

    start(str(server), f"--data-dir={tmp}/store --unsafe-no-fsync")
    # The controller manager exits unless the API server is healthy within ten seconds.
    start(
        "kube-apiserver",
        f"""--etcd-servers=http://127.0.0.1:2379 --bind-address={HOST} --advertise-address={HOST}
        --tls-cert-file={pki}/tls.crt --tls-private-key-file={pki}/tls.key --token-auth-file={pki}/tokens
        --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://{HOST}
        --service-account-key-file={pki}/tls.crt --service-account-signing-key-file={pki}/tls.key
        --enable-priority-and-fairness=false""",
        "/readyz",
    )
    flags = f"--kubeconfig={kubeconfig} --controllers={CONTROLLERS} --leader-elect=false --secure-port=0"
    start("kube-controller-manager", flags, "/api/v1/namespaces/default/serviceaccounts/default")


class Api:
    """A connection to the API server, for one thread."""

    def __init__(self, tmp: Path) -> None:
        tls = ssl.create_default_context(cafile=tmp / "pki/ca.crt")
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.connection = http.client.HTTPSConnection(HOST, 6443, context=tls, timeout=60)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Returns the response, or None if the object does not exist or has been replaced."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer admin", "Content-Type": kind}
        self.connection.request(method, path, body and json.dumps(body), headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status in (404, 409):
            return None
        assert response.status < 300, f"{method} {path}: {text!r}"
        return json.loads(text) if response.getheader("Content-Type") == "application/json" else text


class Pod:
    """A running pod. It has one container at a time: each init container in turn, and then the main container."""

    def __init__(self, kubelet: "Kubelet", manifest: Any, number: int) -> None:
        self.kubelet, self.metadata, self.spec = kubelet, manifest["metadata"], manifest["spec"]
        self.name: str = self.metadata["name"]
        self.address, self.network = f"10.0.{1 + number // 250}.{1 + number % 250}", f"pod{number}"
        self.directory = kubelet.tmp / "pods" / self.metadata["uid"]
        self.log = kubelet.tmp / f"{self.name}.log"
        self.containers = [*self.spec.get("initContainers", []), *self.spec["containers"]]
        self.process: subprocess.Popen[bytes] | None = None
        self.env: dict[str, str] = {}
        self.restarts = True
        self.is_ready = False
        self.reported: Any = None
        self.log.write_text("")
        self.user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        self.entrance: Path = kubelet.tmp / "exec" / self.name
        create_host(self.network, self.address)

    def secret(self, name: str) -> dict[str, bytes]:
        data = self.kubelet.api.call("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def volume(self, volume: Any) -> Path:
        """Returns the directory of a volume, after updating its files."""
        api, name = self.kubelet.api, volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            return self.kubelet.claim_directory(api.call("GET", f"{CORE}/persistentvolumeclaims/{claim['claimName']}"))
        if "secret" in volume:
            files = self.secret(volume["secret"]["secretName"])
        elif secrets := [it["secret"] for it in volume.get("projected", {}).get("sources", []) if "secret" in it]:
            files = {item["path"]: self.secret(it["name"])[item["key"]] for it in secrets for item in it["items"]}
        elif "configMap" in volume:
            found = api.call("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")
            assert found or volume["configMap"]["optional"]
            files = {key: value.encode() for key, value in (found or {}).get("data", {}).items()}
        else:
            path = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            token = api.call("POST", path, {"spec": {}})["status"]["token"]
            ca = (self.kubelet.tmp / "pki/ca.crt").read_bytes()
            files = {"token": token.encode(), "namespace": NAMESPACE.encode(), "ca.crt": ca}
        directory: Path = self.directory / name
        directory.mkdir(parents=True, exist_ok=True)
        for key, content in files.items():
            replace(directory / key, content)
        for file in directory.iterdir():
            if file.name not in files:
                file.unlink()
        return directory

    def variables(self, container: Any) -> dict[str, str]:
        env = {"PATH": "/usr/local/bin", "KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": "6443"}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if field := source.get("fieldRef"):
                env[variable["name"]] = self.metadata[field["fieldPath"].removeprefix("metadata.")]
            elif key := source.get("secretKeyRef"):
                secret = self.kubelet.api.call("GET", f"{CORE}/secrets/{key['name']}")
                assert secret or key["optional"]
                if secret:
                    env[variable["name"]] = base64.b64decode(secret["data"][key["key"]]).decode()
            else:
                env[variable["name"]] = variable["value"]
        return env

    def start(self) -> None:
        container, root = self.containers[0], self.kubelet.image
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        mounts = [
            (self.volume(volumes[mount["name"]]), mount["mountPath"], mount.get("readOnly", False))
            for mount in container["volumeMounts"]
        ]
        env = self.env = self.variables(container)
        command = [re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], word) for word in container["command"]]
        command = container_command(root, self.user, mounts, env, command)
        self.entrance.unlink(missing_ok=True)
        with self.log.open("a") as log:
            network = f"--net=/run/netns/{self.network}"
            self.process = subprocess.Popen(["nsenter", network, *command], stdout=log, stderr=log)

    def process_id(self) -> int:
        """Returns the ID of the container's first process. Raises OSError or ValueError if it is not running."""
        if self.process is None:
            raise ProcessLookupError(self.name)
        return first_process(self.process.pid)

    def send(self, number: signal.Signals) -> None:
        with contextlib.suppress(OSError, ValueError):
            os.kill(self.process_id(), number)

    def publish_entrance(self) -> bool:
        """Writes the script for `kubectl exec` once the container has its root directory. Returns whether it has."""
        with contextlib.suppress(OSError, ValueError):
            if not self.entrance.exists() and self.kubelet.image.samefile(f"/proc/{self.process_id()}/root"):
                self.entrance.write_text(
                    f'exec {shlex.join(exec_command(self.process_id(), self.user, self.env))} "$@"'
                )
        return self.entrance.exists()

    def stop(self) -> bool:
        """Sends SIGTERM to the container, and returns whether it has exited. There is no SIGKILL."""
        self.is_ready = False
        self.entrance.unlink(missing_ok=True)
        if self.process is None or self.process.poll() is not None:
            return True
        self.send(signal.SIGTERM)
        return False

    def probe(self, kind: str) -> bool:
        container = self.containers[0]
        if kind not in container:
            return True
        get = container[kind]["httpGet"]
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == get["port"])
        with contextlib.closing(http.client.HTTPConnection(self.address, port, timeout=2)) as connection:
            try:
                connection.request("GET", get["path"])
                return connection.getresponse().status == 200
            except (OSError, http.client.HTTPException):
                return False

    def sync(self) -> None:
        """Starts the next container if none is running, and reports the pod's status."""
        code = self.process.poll() if self.process else None
        if code is not None and not self.restarts:
            return self.report("Running", False)
        if code == 0 and len(self.containers) > 1:
            self.containers.pop(0)
        elif code == 0 and self.spec["restartPolicy"] != "Always":
            return self.report("Succeeded", False)
        if self.process is None or code is not None:
            self.start()
        for volume in self.spec["volumes"]:
            if "configMap" in volume:
                self.volume(volume)
        is_main = self.publish_entrance() and len(self.containers) == 1
        probes = ["readinessProbe"] if self.is_ready else ["startupProbe", "livenessProbe", "readinessProbe"]
        self.report("Running" if is_main else "Pending", is_main and all(map(self.probe, probes)))

    def report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        if self.reported != (phase, is_ready):
            self.reported = (phase, is_ready)
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            patch = {"status": {"phase": phase, "conditions": [ready]}}
            self.kubelet.api.call("PATCH", f"{CORE}/pods/{self.name}/status", patch)


class Kubelet:
    """Runs all pods of the namespace, apart from those in `unschedulable`."""

    def __init__(self, tmp: Path, server: Path) -> None:
        self.tmp, self.api, self.image = tmp, Api(tmp), tmp / "image"
        self.pods: dict[str, Pod] = {}
        self.unschedulable: set[str] = set()
        self.numbers = itertools.count()
        (tmp / "exec").mkdir()
        # On a busy disk, `quoratectl doctor` would report slow syncs.
        run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", str(tmp / "volumes"))
        create_image(self.image, server)

    def claim_directory(self, claim: Any) -> Path:
        directory: Path = self.tmp / "volumes" / claim["metadata"]["uid"]
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o777)
        return directory

    def sync(self) -> None:
        claims = {}
        for claim in self.api.call("GET", f"{CORE}/persistentvolumeclaims")["items"]:
            name = claim["metadata"]["name"]
            claims[name] = "deletionTimestamp" not in claim["metadata"]
            if claim["status"]["phase"] != "Bound":
                self.api.call("PATCH", f"{CORE}/persistentvolumeclaims/{name}/status", {"status": {"phase": "Bound"}})
        for manifest in self.api.call("GET", f"{CORE}/pods")["items"]:
            name, uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
            pod = self.pods.get(name)
            if "deletionTimestamp" in manifest["metadata"]:
                if pod is None or pod.stop():
                    self.pods.pop(name, None)
                    options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
                    self.api.call("DELETE", f"{CORE}/pods/{name}", options)
            elif pod and pod.metadata["uid"] == uid:
                pod.sync()
            elif name not in self.unschedulable:
                needed = [volume.get("persistentVolumeClaim") for volume in manifest["spec"]["volumes"]]
                binding = {"metadata": {"name": name, "uid": uid}, "target": {"name": "node"}}
                has_claims = all(claims.get(claim["claimName"]) for claim in needed if claim)
                if has_claims and self.api.call("POST", f"{CORE}/pods/{name}/binding", binding):
                    self.pods[name] = Pod(self, manifest, next(self.numbers))
                    self.publish_names()
        self.publish_names()

    def publish_names(self) -> None:
        """Writes the pods' DNS records. A Service with a cluster IP resolves to its ready pods instead."""
        lines = ["127.0.0.1 localhost"]
        for service in self.api.call("GET", f"{CORE}/services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for pod in self.pods.values():
                is_published = pod.is_ready or spec.get("publishNotReadyAddresses")
                if is_published and spec["selector"].items() <= pod.metadata["labels"].items():
                    prefix = f"{pod.spec['hostname']}." if pod.spec.get("subdomain") == name else ""
                    lines.append(f"{pod.address} {prefix}{name}.{NAMESPACE}.svc")
        replace(self.image / "etc/hosts", "\n".join([*lines, ""]).encode())
