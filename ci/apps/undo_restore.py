"""Brings a deleted namespace back with `quoratectl restore`, while the control plane keeps running. See ci/apps/undo.sh."""

import json
import subprocess
from pathlib import Path

from control_plane import lists
from launcher import spawn
from polling import TIMEOUT, wait
from undo_namespace import CORE, MANIFEST, call, create, items

NAMESPACE = f"{CORE}/namespaces/blog"
WATCH_LOG = Path("kubectl.log")


def config_maps(query: str = "") -> dict[str, str]:
    return {name: it["metadata"]["uid"] for name, it in items(f"{NAMESPACE}/configmaps{query}").items()}


def has_default_account() -> bool:
    return "default" in items(f"{NAMESPACE}/serviceaccounts")


def wait_for_state(query: str, original: dict[str, str]) -> None:
    wait("the namespace is back", lambda: "blog" in items(f"{CORE}/namespaces{query}"))
    wait("its objects are back", lambda: config_maps(query) == original)
    assert "later" not in items(f"{CORE}/namespaces{query}"), "a namespace from after the backup remains"


def restore_backup(quoratectl: list[str], api_server: subprocess.Popen[bytes]) -> None:
    def run(line: str) -> str:
        return subprocess.check_output([*quoratectl, *line.split()], env={}, text=True, timeout=TIMEOUT)

    MANIFEST.touch()
    create(f"{CORE}/namespaces", "blog")
    create(f"{NAMESPACE}/configmaps", "settings", data={"theme": "dark"})
    wait("the controllers have set up the namespace", lambda: has_default_account() and len(config_maps()) == 2)
    original = config_maps()
    run("snapshot save backup.db")

    call(NAMESPACE, method="DELETE")
    wait("the namespace is gone", lambda: "blog" not in items(f"{CORE}/namespaces"))
    create(f"{CORE}/namespaces", "later")
    watch = spawn(["kubectl", "--kubeconfig=kubeconfig", "get", "namespaces", "--watch", "--output=name"], WATCH_LOG)
    wait("kubectl has listed the namespaces", lambda: "namespace/later" in WATCH_LOG.read_text())
    initializations = lists()["watch cache initializations"]

    revision = json.loads(run("restore backup.db --yes --write-out json"))["revision"]
    wait_for_state("", original)
    # With this version, the API server answers from its caches.
    wait_for_state("?resourceVersion=0", original)
    assert call(NAMESPACE)["status"]["phase"] == "Active"
    assert lists()["watch cache initializations"] > initializations, "the API server has not listed again"
    # kubectl does not list again by itself. Its watch must end, instead of continuing on a stale list.
    watch.wait(TIMEOUT)

    # The controller creates this account only if its informers show the restored namespace, and then the deletion.
    deleted = call(f"{NAMESPACE}/serviceaccounts/default", method="DELETE")["metadata"]["uid"]
    wait("a controller creates the account again", has_default_account)
    account = call(f"{NAMESPACE}/serviceaccounts/default")["metadata"]
    assert account["uid"] != deleted and int(account["resourceVersion"]) > revision, account
    assert api_server.poll() is None, "the API server has exited"
    print("ok: a restore has brought back a namespace, and the API server and the controllers have noticed it")
