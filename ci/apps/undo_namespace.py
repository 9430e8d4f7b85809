"""Deletes a namespace under a real kube-controller-manager, and restores it with the runbook. See ci/apps/undo.sh.

There are no nodes, so the pods stay pending. A thread plays the kubelet that runs the controller manager.
"""

import contextlib
import json
import threading
import time
from pathlib import Path
from typing import Any

from control_plane import API_PORT, connect, send
from launcher import spawn
from manual import Manual, shell
from polling import wait

CORE, APPS, CUSTOM = "/api/v1", "/apis/apps/v1", "/apis/example.com/v1"
SHOP, VOLUMES = f"{CORE}/namespaces/shop", f"{CORE}/persistentvolumes"
RESOURCES = {
    CORE: "configmaps endpoints persistentvolumeclaims pods secrets serviceaccounts services",
    APPS: "controllerrevisions statefulsets",
    CUSTOM: "carts",
}
# These collections get objects whose keys resemble those of the namespace.
SIMILAR = {
    f"{CORE}/namespaces/shop-2/secrets": {},
    f"{CUSTOM}/namespaces/shop-2/carts": {"apiVersion": "example.com/v1", "kind": "Cart"},
    f"{CUSTOM}/shop": {"apiVersion": "example.com/v1", "kind": "Store"},
}
MANIFEST = Path("kubernetes/manifests/kube-controller-manager.yaml")
REPLICAS = 3


def call(path: str, body: Any = None, method: str = "") -> Any:
    with contextlib.closing(connect(API_PORT)) as connection:
        return json.load(send(connection, path, body, method))


def create(path: str, name: str, metadata: dict[str, Any] | None = None, **fields: Any) -> Any:
    return call(path, {"metadata": {"name": name, **(metadata or {})}, **fields})


def items(path: str) -> dict[str, Any]:
    return {item["metadata"]["name"]: item for item in call(path)["items"]}


def phases(path: str) -> list[str]:
    return [item["status"]["phase"] for item in items(path).values()]


def contents() -> dict[str, Any]:
    """Returns the namespace and its objects, without the fields that controllers update."""
    paths = [f"{api}/namespaces/shop/{name}" for api, names in RESOURCES.items() for name in names.split()]
    found = {f"{path}/{name}": item for path in paths for name, item in items(path).items()} | {SHOP: call(SHOP)}
    fields = ["uid", "ownerReferences", "deletionTimestamp"]
    return {path: [it.get("spec"), it.get("data"), *map(it["metadata"].get, fields)] for path, it in found.items()}


def play_kubelet() -> None:
    """Runs the controller manager, with its default controllers, while its manifest exists. Restarts it if it exits."""
    flags = "--kubeconfig=kubeconfig --secure-port=0 --kube-api-qps=200"
    while True:
        if MANIFEST.exists():
            with spawn(["kube-controller-manager", *flags.split()], Path("kube-controller-manager.log")) as process:
                while MANIFEST.exists() and process.poll() is None:
                    time.sleep(0.5)
                process.terminate()
        time.sleep(0.5)


def start_controllers() -> None:
    cluster = {"server": f"https://127.0.0.1:{API_PORT}", "certificate-authority": "ca.crt"}
    config = {
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": {"token": "admin"}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "x",
    }
    Path("kubeconfig").write_text(json.dumps(config))
    MANIFEST.parent.mkdir(parents=True)
    MANIFEST.touch()
    threading.Thread(target=play_kubelet, daemon=True).start()


def define(plural: str, kind: str, scope: str) -> None:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    spec = {"group": "example.com", "names": {"plural": plural, "kind": kind}, "scope": scope, "versions": [version]}
    create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{plural}.example.com", spec=spec)
    wait(f"the API server serves {plural}", lambda: call(f"{CUSTOM}/{plural}"))


def owned_by_cart(uid: str) -> dict[str, Any]:
    return {"ownerReferences": [{"apiVersion": "example.com/v1", "kind": "Cart", "name": "db", "uid": uid}]}


def deploy() -> None:
    """Creates a custom resource that owns a StatefulSet, which owns claims with bound volumes."""
    for name in ["shop", "shop-2"]:
        create(f"{CORE}/namespaces", name)
    access, size, labels = {"accessModes": ["ReadWriteOnce"]}, {"storage": "1Gi"}, {"app": "db"}
    for number in range(REPLICAS):
        volume = {"capacity": size, "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": f"/data/{number}"}}
        create(VOLUMES, f"shop-{number}", spec=access | volume)
    cart = create(f"{CUSTOM}/namespaces/shop/carts", "db", apiVersion="example.com/v1", kind="Cart")
    owned = owned_by_cart(cart["metadata"]["uid"])
    create(f"{SHOP}/configmaps", "db", owned, data={"currency": "EUR"})
    create(f"{SHOP}/secrets", "db", stringData={"password": "example"})
    create(f"{SHOP}/services", "db", spec={"selector": labels, "ports": [{"port": 80}]})
    spec = {
        "replicas": REPLICAS,
        "podManagementPolicy": "Parallel",
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "db"}]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": access | {"resources": {"requests": size}}}],
    }
    create(f"{APPS}/namespaces/shop/statefulsets", "db", owned, spec=spec)


def settle() -> None:
    """Waits until each controller that could harm the namespace has done some work."""
    claims, orphans = f"{SHOP}/persistentvolumeclaims", f"{CORE}/namespaces/shop-2/configmaps"
    create(orphans, "orphan", owned_by_cart("missing"))
    create(f"{CORE}/namespaces", "brief")
    call(f"{CORE}/namespaces/brief", method="DELETE")
    wait("the garbage collector deletes an orphan", lambda: "orphan" not in items(orphans))
    wait("the namespace controller deletes a namespace", lambda: "brief" not in items(f"{CORE}/namespaces"))
    wait("the volumes are bound", lambda: phases(VOLUMES) == phases(claims) == ["Bound"] * REPLICAS)
    wait("the pods exist", lambda: len(items(f"{SHOP}/pods")) == REPLICAS)
    wait("the claims have an owner", lambda: all(it["metadata"]["ownerReferences"] for it in items(claims).values()))
    address = call(f"{SHOP}/services/db")["spec"]["clusterIP"]
    wait("the Service's address is allocated", lambda: call(f"/apis/networking.k8s.io/v1/ipaddresses/{address}"))


def delete_and_restore(manual: Manual, words: dict[str, str], is_stuck: bool) -> None:
    def compact() -> None:
        header = json.loads(shell(f"{words['quoratectl']} get none -w json", Path()))["header"]
        shell(f"{words['quoratectl']} compaction {header['revision']}", Path())

    def step(name: str) -> str:
        return shell(manual.step(name, words), Path()).strip()

    if is_stuck:
        create(f"{SHOP}/configmaps", "stuck", {"finalizers": ["example.com/hold"]})
    for path, fields in SIMILAR.items():
        create(path, "shop", None, **fields)
    original = contents()
    call(SHOP, method="DELETE")
    for path, fields in SIMILAR.items():
        call(f"{path}/shop", method="DELETE")
        call(path, {"metadata": {"generateName": "shop"}, **fields})
    if is_stuck:
        wait("only the finalizer is left", lambda: set(contents()) == {SHOP, f"{SHOP}/configmaps/stuck"})
    else:
        wait("the namespace is gone", lambda: "shop" not in items(f"{CORE}/namespaces"))
    wait("the volumes are released", lambda: phases(VOLUMES) == ["Released"] * REPLICAS)
    compact()

    assert step("stop-controllers").endswith("stopped")
    others = {path: items(path) for path in [*SIMILAR, VOLUMES]}
    words = words | {"5120..5391": step("find-deletion")}
    step("plan")
    result = step("apply")
    print(*(line for line in result.splitlines() if "/events/" not in line), sep="\n")
    assert "skipped" not in result
    assert others == {path: items(path) for path in others}, "objects outside the namespace have changed"
    step("start-controllers")
    settle()
    restored = contents()
    differing = [path for path in original | restored if original.get(path) != restored.get(path)]
    assert not differing, f"these objects differ from the deleted ones: {differing}"
    assert call(SHOP)["status"]["phase"] == "Active"
    print(
        f"ok: the {'stuck' if is_stuck else 'deleted'} namespace is back, with {len(restored)} objects and its volumes"
    )


def keep_recreated(manual: Manual, words: dict[str, str]) -> None:
    """A deployment tool has created the namespace and one object again before the runbook starts."""
    call(f"{SHOP}/configmaps/stuck", {"metadata": {"name": "stuck"}}, "PUT")
    call(SHOP, method="DELETE")
    wait("the namespace is gone", lambda: "shop" not in items(f"{CORE}/namespaces"))
    create(f"{CORE}/namespaces", "shop")
    recreated = create(f"{SHOP}/configmaps", "db")
    shell(manual.step("stop-controllers", words), Path())
    revisions = shell(manual.step("find-deletion", words), Path()).strip()
    shell(manual.step("apply", words | {"5120..5391": revisions}), Path())
    assert call(f"{SHOP}/configmaps/db") == recreated and "db" in items(f"{SHOP}/secrets")
    print("ok: an object that was created again stays, and the others return")


def restore_namespace(manual: Manual, quoratectl: str, archive: Path) -> None:
    define("carts", "Cart", "Namespaced")
    define("shop", "Store", "Cluster")
    deploy()
    start_controllers()
    settle()
    words = {"quoratectl": quoratectl, "/mnt/archive": str(archive), "/etc/kubernetes": "kubernetes"}
    delete_and_restore(manual, words, is_stuck=False)
    # The last hour now includes the first deletion.
    delete_and_restore(manual, words | {"1 hour ago": f"{time.time():.3f}"}, is_stuck=True)
    keep_recreated(manual, words | {"1 hour ago": f"{time.time():.3f}"})
    manual.check_all_used()
