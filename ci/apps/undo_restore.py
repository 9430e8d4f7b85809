"""Brings a deleted namespace back with `quoratectl restore`, while the control plane keeps running. See ci/apps/undo.sh.

Some controllers remember the newest version of an object, even after they have listed again. The restore's
pause must therefore make the controller manager lose its lease and exit, so that its supervisor starts a new one.
"""

import json
import subprocess
import time
from pathlib import Path

from control_plane import lists, settled_lists
from launcher import spawn
from polling import TIMEOUT, wait
from undo_namespace import CORE, MANIFEST, VOLUMES, call, create, items, phases

NAMESPACE = f"{CORE}/namespaces/blog"
DELETED = f"{CORE}/namespaces/drafts"
PODS, CLAIMS = f"{NAMESPACE}/pods", f"{NAMESPACE}/persistentvolumeclaims"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/blog/endpointslices"
WATCH_LOG = Path("kubectl.log")
ACCESS, SIZE = {"accessModes": ["ReadWriteOnce"], "storageClassName": "blog"}, {"storage": "1Gi"}
LABELS = {"app": "web"}
# The controllers must work again within this many seconds after the restore has begun.
RECOVERY_SECONDS = 120


def config_maps(query: str = "") -> dict[str, str]:
    return {name: it["metadata"]["uid"] for name, it in items(f"{NAMESPACE}/configmaps{query}").items()}


def has_default_account(namespace: str) -> bool:
    return "default" in items(f"{namespace}/serviceaccounts")


def routed_addresses() -> list[str]:
    """Returns the addresses to which kube-proxy would route the Service."""
    endpoints = (endpoint for it in items(SLICES).values() for endpoint in it["endpoints"] or [])
    return [address for it in endpoints if it["conditions"]["ready"] for address in it["addresses"]]


def add_pod(address: str) -> None:
    """Creates a running pod that is named after its address, and waits until the Service is routed to it."""
    pod = create(PODS, address, {"labels": LABELS}, spec={"containers": [{"name": "web", "image": "web"}]})
    pod["status"] = {"phase": "Running", "podIP": address}
    call(f"{PODS}/{address}/status", pod, "PUT")
    wait(f"the Service is routed to {address}", lambda: address in routed_addresses(), timeout=RECOVERY_SECONDS)


def delete_pod(address: str) -> None:
    call(f"{PODS}/{address}", method="DELETE")
    wait(f"the Service is no longer routed to {address}", lambda: address not in routed_addresses())


def claim_volume(name: str) -> None:
    create(CLAIMS, name, spec=ACCESS | {"resources": {"requests": SIZE}})
    wait(f"the claim {name} is bound", lambda: phases(CLAIMS) == ["Bound"], timeout=RECOVERY_SECONDS)


def deploy() -> None:
    """Creates an empty namespace, another with a ConfigMap and a Service, and a volume that nothing claims."""
    create(f"{CORE}/namespaces", "drafts")
    create(f"{CORE}/namespaces", "blog")
    create(f"{NAMESPACE}/configmaps", "settings", data={"theme": "dark"})
    wait("the namespaces have their accounts", lambda: all(map(has_default_account, [DELETED, NAMESPACE])))
    wait("the namespace has the cluster's CA", lambda: len(config_maps()) == 2)
    # With this setting, a pod needs no node and no kubelet to get traffic.
    service = {"selector": LABELS, "ports": [{"port": 80}], "publishNotReadyAddresses": True}
    create(f"{NAMESPACE}/services", "web", spec=service)
    add_pod("10.244.0.1")
    create(VOLUMES, "blog", spec=ACCESS | {"capacity": SIZE, "hostPath": {"path": "/data/blog"}})
    wait("the volume is available", lambda: call(f"{VOLUMES}/blog")["status"]["phase"] == "Available")


def wait_for_state(query: str, original: dict[str, str]) -> None:
    wait("the namespace is back", lambda: "drafts" in items(f"{CORE}/namespaces{query}"))
    wait("the ConfigMap is back", lambda: config_maps(query) == original)
    assert "later" not in items(f"{CORE}/namespaces{query}"), "a namespace from after the backup remains"


def restore_backup(quoratectl: list[str], api_server: subprocess.Popen[bytes]) -> None:
    def run(line: str) -> str:
        return subprocess.check_output([*quoratectl, *line.split()], env={}, text=True, timeout=TIMEOUT)

    MANIFEST.touch()
    deploy()
    original = config_maps()
    run("snapshot save backup.db")

    # The controllers now see newer versions of the EndpointSlice and of the volume than the backup has. The Service ends
    # with the pod of the backup, because reverting its pods could make a surviving controller repair the slice by chance.
    add_pod("10.244.0.2")
    delete_pod("10.244.0.2")
    claim_volume("discarded")
    call(f"{NAMESPACE}/configmaps/settings", method="DELETE")
    call(DELETED, method="DELETE")
    wait("the namespace is gone", lambda: "drafts" not in items(f"{CORE}/namespaces"))
    create(f"{CORE}/namespaces", "later")
    watch = spawn(["kubectl", "--kubeconfig=kubeconfig", "get", "namespaces", "--watch", "--output=name"], WATCH_LOG)
    wait("kubectl has listed the namespaces", lambda: "namespace/later" in WATCH_LOG.read_text())
    initializations = lists()["watch cache initializations"]

    began = time.monotonic()
    revision = json.loads(run("restore backup.db --yes --write-out json"))["revision"]
    wait_for_state("", original)
    # With this version, the API server answers from its caches.
    wait_for_state("?resourceVersion=0", original)
    assert call(DELETED)["status"]["phase"] == "Active"
    # This also gives the controllers time to list again, before the Service's pods change.
    assert settled_lists()["watch cache initializations"] > initializations, "the API server has not listed again"
    # kubectl does not list again by itself. Its watch must end, instead of continuing on a stale list.
    watch.wait(TIMEOUT)

    add_pod("10.244.0.3")
    delete_pod("10.244.0.1")
    claim_volume("new")
    seconds = time.monotonic() - began
    assert seconds < RECOVERY_SECONDS, f"the controllers have needed {seconds:.0f} s"
    print(f"ok: {seconds:.0f} s after a restore has begun, a Service is routed to its new pod, and a claim is bound")

    # The controller creates this account only if its informers show the restored namespace, and then the deletion.
    deleted = call(f"{DELETED}/serviceaccounts/default", method="DELETE")["metadata"]["uid"]
    wait("a controller creates the account again", lambda: has_default_account(DELETED))
    account = call(f"{DELETED}/serviceaccounts/default")["metadata"]
    assert account["uid"] != deleted and int(account["resourceVersion"]) > revision, account
    assert api_server.poll() is None, "the API server has exited"
    print("ok: a restore has brought back a namespace, and the API server and the controllers have noticed it")
