"""Measures the compression of objects that a real kube-apiserver has written. See ci/apps/objects.sh.

The script plays the controllers and the kubelets. The applications differ in their containers, variables and number of
replicas, and all names and digests are random. The arguments are a directory with certificates, the Quorate program,
quoratectl and the file for the objects.
"""

import base64
import http.client
import json
import random
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from control_plane import API_PORT, Server, connect, get, run, send, start_api_server, start_members, total

DIRECTORY, QUORATE, QUORATECTL, SAMPLE = sys.argv[1:]
NODES, NAMESPACES, APPLICATIONS_PER_NAMESPACE = 20, 10, 12
REPLICAS = [1, 1, 1, 2, 2, 3, 3, 5, 10, 20]
RANDOM = random.Random(1)
Json = dict[str, Any]


def word(length: int = 8) -> str:
    return "".join(RANDOM.choices("abcdefghijklmnopqrstuvwxyz", k=length))


def digest() -> str:
    return RANDOM.randbytes(32).hex()


def address() -> str:
    return ".".join(map(str, [10, *RANDOM.randbytes(3)]))


def moment() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - RANDOM.randrange(10**6)))


def write(api: http.client.HTTPSConnection, path: str, body: Json, manager: str, method: str = "POST") -> Json:
    stored: Json = json.load(send(api, f"{path}?fieldManager={manager}", body, method))
    return stored


def owned_by(owner: Json) -> Json:
    """Returns the metadata of an object that a controller creates for `owner`."""
    name, uid, labels = (owner["metadata"][field] for field in ("name", "uid", "labels"))
    reference = {"apiVersion": "apps/v1", "kind": owner["kind"], "name": name, "uid": uid, "controller": True}
    return {"generateName": f"{name}-", "labels": labels, "ownerReferences": [reference]}


def container() -> Json:
    port = RANDOM.randrange(1024, 9999)
    resources = {"cpu": f"{RANDOM.randrange(1, 40) * 50}m", "memory": f"{RANDOM.randrange(1, 32) * 64}Mi"}
    probes = RANDOM.sample(["livenessProbe", "readinessProbe", "startupProbe"], RANDOM.randrange(4))
    return {
        "name": word(),
        "image": f"registry.example/{word()}/{word()}:1.{RANDOM.randrange(99)}",
        "args": [f"--{word()}={word()}" for _ in range(RANDOM.randrange(5))],
        "env": [{"name": word(12).upper(), "value": word(16)} for _ in range(RANDOM.randrange(12))],
        "ports": [{"containerPort": port}],
        "resources": {"requests": resources, "limits": resources},
        **{probe: {"httpGet": {"path": "/healthz", "port": port}} for probe in probes},
    }


def start_pod(api: http.client.HTTPSConnection, namespace: str, pod: Json, images: dict[str, str]) -> None:
    """Reports a running pod and its event, as a kubelet does."""
    path, name, started = f"/api/v1/namespaces/{namespace}", pod["metadata"]["name"], moment()
    kinds = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
    running = {"ready": True, "started": True, "state": {"running": {"startedAt": started}}}
    containers = [
        {"name": it["name"], "image": it["image"], "imageID": images[it["image"]], **running}
        for it in pod["spec"]["containers"]
    ]
    pod["status"] |= {
        "phase": "Running",
        "hostIP": address(),
        "podIP": address(),
        "startTime": started,
        "conditions": [{"type": kind, "status": "True", "lastTransitionTime": started} for kind in kinds],
        "containerStatuses": [it | {"containerID": f"containerd://{digest()}"} for it in containers],
    }
    write(api, f"{path}/pods/{name}/status", pod, "kubelet", "PUT")
    event = {
        "metadata": {"name": f"{name}.{digest()[:16]}"},
        "involvedObject": {"kind": "Pod", "namespace": namespace, "name": name, "uid": pod["metadata"]["uid"]},
        "reason": "Started",
        "message": f"Started container {containers[0]['name']}",
        "source": {"component": "kubelet", "host": pod["spec"]["nodeName"]},
        "firstTimestamp": started,
    }
    write(api, f"{path}/events", event, "kubelet")


def deploy(api: http.client.HTTPSConnection, namespace: str, nodes: list[str]) -> None:
    """Creates one application: a Secret, a Service, a Deployment, its ReplicaSet and its Pods."""
    core, apps = f"/api/v1/namespaces/{namespace}", f"/apis/apps/v1/namespaces/{namespace}"
    name, replicas = word(), RANDOM.choice(REPLICAS)
    labels = {"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": word()}
    named = {"metadata": {"name": name, "labels": labels}}
    containers = [container() for _ in range(RANDOM.choice([1, 1, 2, 3]))]
    images = {it["image"]: f"{it['image']}@sha256:{digest()}" for it in containers}
    secret = base64.b64encode(RANDOM.randbytes(RANDOM.choice([32, 64, 2000]))).decode()
    write(api, f"{core}/secrets", named | {"data": {"key": secret}}, "helm")
    write(api, f"{core}/services", named | {"spec": {"selector": labels, "ports": [{"port": 80}]}}, "helm")
    template = {"metadata": {"labels": labels}, "spec": {"containers": containers}}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    owner = write(api, f"{apps}/deployments", named | {"spec": spec}, "helm")
    owner = write(api, f"{apps}/replicasets", {"metadata": owned_by(owner), "spec": spec}, "kube-controller-manager")
    for _ in range(replicas):
        pod = {"metadata": owned_by(owner), "spec": {"containers": containers, "nodeName": RANDOM.choice(nodes)}}
        start_pod(api, namespace, write(api, f"{core}/pods", pod, "kube-controller-manager"), images)


def quoratectl(member: Server, *arguments: str) -> bytes:
    flags = f"--endpoints=https://127.0.0.1:{member.port} --cacert=ca.crt --cert=tls.crt --key=tls.key"
    return subprocess.check_output([QUORATECTL, *flags.split(), "--command-timeout=60s", *arguments])


def main() -> None:
    members = [Server(number) for number in (1, 2, 3)]
    start_members(members, QUORATE)
    start_api_server(members)
    api, nodes = connect(API_PORT), [f"node-{word()}" for _ in range(NODES)]
    images = [{"names": [f"registry.example/{word()}@sha256:{digest()}"]} for _ in range(200)]
    for node in nodes:
        status = {"addresses": [{"type": "InternalIP", "address": address()}], "images": RANDOM.sample(images, 30)}
        write(api, "/api/v1/nodes", {"metadata": {"name": node}, "status": status}, "kubelet")
    for namespace in [word() for _ in range(NAMESPACES)]:
        write(api, "/api/v1/namespaces", {"metadata": {"name": namespace}}, "helm")
        write(api, f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}}, "helm")
        for _ in range(APPLICATIONS_PER_NAMESPACE):
            deploy(api, namespace, nodes)

    member = members[0]
    Path(SAMPLE).write_bytes(quoratectl(member, "get", "--prefix", "/registry/", "-w", "protobuf"))
    # Earlier revisions of an object would improve the ratio.
    revision = json.loads(quoratectl(member, "get", "none", "-w", "json"))["header"]["revision"]
    quoratectl(member, "compaction", "--physical", str(revision))
    quoratectl(member, "defrag")
    time.sleep(2)  # The member measures its disk periodically.
    metrics = get(member.port, "/metrics")
    tables = total(metrics, "quorate_disk_table_bytes")
    logical = total(metrics, "etcd_mvcc_db_total_size_in_use_in_bytes")
    result = f"{logical:.0f} bytes of objects take {tables:.0f} bytes of tables, which is {tables / logical:.1%}"
    assert 0 < tables <= logical / 3, result
    print(f"ok: {result}")


run(DIRECTORY, main)
