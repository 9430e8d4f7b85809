"""Decodes and restores objects that a real kube-apiserver has written. See ci/apps/values.sh.

The arguments are a directory with certificates, the server program, quoratectl and a directory for samples, or "".
"""

import base64
import contextlib
import functools
import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from control_plane import API_PORT, Server, connect, run, send, start_api_server, start_members
from manual import Manual, shell
from polling import wait

DIRECTORY, SERVER, QUORATECTL, SAMPLES = sys.argv[1:]
MANUAL = Manual("data.md")
MEMBER = Server(1)
CTL = f"{QUORATECTL} --endpoints={MEMBER.url} --cacert=ca.crt --cert=tls.crt --key=tls.key --command-timeout=60s"
KUBECTL = (
    f"kubectl --server=https://127.0.0.1:{API_PORT} --certificate-authority=ca.crt --token=admin --cache-dir=cache"
)
OBJECTS = Path(__file__).resolve().with_name("values.yaml")
DEPLOYMENTS, WEB = "/apis/apps/v1/namespaces/shop/deployments", "/registry/deployments/shop/web"


def call(path: str, body: Any = None, method: str = "") -> Any:
    with contextlib.closing(connect(API_PORT)) as connection:
        return json.load(send(connection, path, body, method))


def quoratectl(line: str) -> str:
    return shell(f"{CTL} {line}", Path())


def save_sample(name: str, key: str) -> None:
    if SAMPLES:
        Path(SAMPLES, name).write_bytes(
            base64.b64decode(json.loads(quoratectl(f"get {key} -w json"))["kvs"][0]["value"])
        )


def without_nulls(node: Any) -> Any:
    """Protobuf cannot tell a missing field from null."""
    if isinstance(node, dict):
        return {name: without_nulls(value) for name, value in node.items() if value is not None}
    return [without_nulls(item) for item in node] if isinstance(node, list) else node


def current_revision() -> int:
    return int(json.loads(quoratectl("get none -w json"))["header"]["revision"])


@functools.cache
def plurals(root: str) -> dict[str, str]:
    """Returns the name in URLs of each kind that the API server serves below `root`."""
    # Some kinds are stored in a version that is no longer served.
    resources = [] if root.endswith("/v1beta1") else call(root)["resources"]
    return {it["kind"]: it["name"] for it in resources if "/" not in it["name"]}


def compare_all() -> set[str]:
    """Compares each object with the API server's, and returns their kinds."""
    revision, kinds = current_revision(), set()
    text = quoratectl(f"get /registry/ --prefix --rev {revision} --decode --show-managed-fields --print-value-only")
    with contextlib.closing(connect(API_PORT)) as connection:
        for stored in yaml.load_all(text, yaml.CSafeLoader):
            version, kind, metadata = stored["apiVersion"], stored["kind"], stored["metadata"]
            root = f"/apis/{version}" if "/" in version else f"/api/{version}"
            # The API server records its own address in an Endpoints object without a name, which it does not serve.
            if kind not in plurals(root) or "name" not in metadata:
                continue
            namespace = f"/namespaces/{metadata['namespace']}" if "namespace" in metadata else ""
            served = json.load(send(connection, f"{root}{namespace}/{plurals(root)[kind]}/{metadata['name']}"))
            # The API server renews its own lease, and updates the status of new objects.
            if int(served["metadata"].pop("resourceVersion")) <= revision:
                assert without_nulls(stored) == without_nulls(served), f"decoded: {stored}\nserved:  {served}"
                kinds.add(kind)
    return kinds


def restore_deployment() -> None:
    def step(name: str) -> str:
        return shell(MANUAL.step(name, {"quoratectl": CTL, "kubectl": KUBECTL}), Path())

    original = call(f"{DEPLOYMENTS}/web")
    quoratectl("snapshot save backup.db")
    for name in ("web", "web-2"):
        call(f"{DEPLOYMENTS}/{name}", method="DELETE")
    quoratectl(f"compaction {current_revision()}")

    assert step("find").split() == ["1", WEB, "1", f"{WEB}-2"]
    assert yaml.safe_load(step("read"))["spec"] == without_nulls(original["spec"])
    assert "  +  replicas: 3\n" in step("review") and not call(DEPLOYMENTS)["items"]
    assert step("restore").startswith("Done: 1 created.\nNAME ")
    restored = call(f"{DEPLOYMENTS}/web")
    del original["metadata"]["resourceVersion"], restored["metadata"]["resourceVersion"]
    assert restored == original
    wait("the API server's cache has the object", lambda: call(f"{DEPLOYMENTS}?resourceVersion=0")["items"][0])
    assert len(call(DEPLOYMENTS)["items"]) == 1, "another object was restored too"
    MANUAL.check_all_used()
    print("ok: the Deployment is back from the backup, with its UID")

    restored["spec"]["replicas"] = 5
    revision = call(f"{DEPLOYMENTS}/web", restored, "PUT")["metadata"]["resourceVersion"]
    save_sample("deployment-scaled.pb", WEB)
    for command in ("history", "diff"):
        assert "  -  replicas: 3\n  +  replicas: 5\n" in quoratectl(f"{command} {WEB} --revisions {revision} --decode")
    assert "  -  replicas: 5\n  +  replicas: 3\n" in quoratectl(f"undo {WEB} --revisions {revision} --decode")
    print("ok: history, diff and undo show the changed lines")


def check_cbor_and_encryption() -> None:
    """Starts an API server that stores custom resources as CBOR, and encrypts Secrets."""
    key = {"name": "key1", "secret": base64.b64encode(bytes(32)).decode()}
    resources = [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}, {"identity": {}}]}]
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    Path("encryption.json").write_text(json.dumps(config))
    flags = ["--feature-gates=CBORServingAndStorage=true", "--encryption-provider-config=encryption.json"]
    start_api_server([MEMBER], *flags)

    path, stored = "/apis/example.com/v1/namespaces/shop/carts/ann", "/registry/example.com/carts/shop/ann"
    cart = call(path)
    cart["spec"]["paid"] = True
    call(path, cart, "PUT")
    assert quoratectl(f"get {stored} --hex --print-value-only").startswith(r"\xd9\xd9\xf7")
    assert "Cart" in compare_all()
    save_sample("cart.cbor", stored)

    call("/api/v1/namespaces/shop/secrets", {"metadata": {"name": "sealed"}})
    assert 'provider aescbc v1 and the key "key1"' in quoratectl("get /registry/secrets/shop/sealed --decode")
    save_sample("secret.aescbc", "/registry/secrets/shop/sealed")
    print("ok: CBOR is decoded, and the provider of an encrypted value is named")


def main() -> None:
    start_members([MEMBER], SERVER)
    api_server = start_api_server([MEMBER])
    apply = f"{KUBECTL} apply --server-side --validate=false --filename={OBJECTS} --output=name"
    # The custom resource fails until its definition is served.
    wait(
        "all objects are created",
        lambda: subprocess.run(apply.split(), check=False, timeout=120).returncode == 0,
        2,
        60,
    )
    kinds = compare_all()
    assert {it["kind"] for it in yaml.safe_load_all(OBJECTS.read_text())} - kinds <= {"CustomResourceDefinition"}, kinds
    print(f"ok: the objects of {len(kinds)} kinds equal those of the API server")
    save_sample("deployment.pb", WEB)
    save_sample("pod.pb", "/registry/pods/shop/web-1")
    save_sample("cart.json", "/registry/example.com/carts/shop/ann")
    restore_deployment()
    api_server.send_signal(signal.SIGKILL)
    api_server.wait(60)
    check_cbor_and_encryption()


run(DIRECTORY, main)
