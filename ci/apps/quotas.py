"""Stops a runaway creator of custom objects with a prefix quota. See ci/apps/quotas.sh.

The arguments are a directory with certificates, the Quorate program and quoratectl.
"""

import contextlib
import http.client
import json
import subprocess
import sys
from typing import Any

from control_plane import API_PORT, OBJECTS, Server, connect, get, run, send, start_api_server, start_members
from polling import TIMEOUT, wait

DIRECTORY, QUORATE, QUORATECTL = sys.argv[1:]
MEMBERS = [Server(number, "--quota-backend-bytes=100000000") for number in range(3)]
LIMIT_BYTES, OBJECT_BYTES = 20 << 20, 200_000
WIDGETS = "/apis/example.com/v1/namespaces/default/widgets"
DEFINITION = {
    "metadata": {"name": "widgets.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"data": {"type": "string"}}}},
            }
        ],
    },
}


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT).stdout


def quoratectl(*words: str) -> str:
    endpoints = ",".join(f"https://127.0.0.1:{member.port}" for member in MEMBERS)
    return output(QUORATECTL, f"--endpoints={endpoints}", "--cacert=ca.crt", "--cert=tls.crt", "--key=tls.key", *words)


def kubectl(*words: str) -> str:
    server = f"--server=https://127.0.0.1:{API_PORT}"
    return output("kubectl", server, "--certificate-authority=ca.crt", "--token=admin", "--cache-dir=cache", *words)


def request(path: str, body: Any, method: str = "POST") -> None:
    with contextlib.closing(connect(API_PORT)) as connection:
        send(connection, path, body, method).read()


def create_widget(name: str) -> None:
    metadata = {"name": name, "finalizers": ["example.com/cleanup"]}
    widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "data": "x" * OBJECT_BYTES}
    request(WIDGETS, widget)


def widgets() -> Any:
    return json.loads(get(API_PORT, WIDGETS))["items"]


def run_away() -> None:
    """Creates more widgets than the whole store can hold, and a ConfigMap after each."""
    refusals = []
    for number in range(600):
        try:
            create_widget(f"widget-{number}")
        except http.client.HTTPException as error:
            refusals.append(str(error))
        request(OBJECTS, {"metadata": {"name": f"map-{number}"}, "data": {"number": str(number)}})
    (quota,) = json.loads(quoratectl("quota", "list", "-w", "json"))["quotas"]
    assert LIMIT_BYTES - 2 * OBJECT_BYTES < quota["used_bytes"] <= LIMIT_BYTES + 2 * OBJECT_BYTES, quota
    assert len(widgets()) + len(refusals) == 600
    assert all("prefix quota exceeded" in it and "/registry/example.com/" in it for it in refusals), refusals
    assert not quoratectl("alarm", "list")
    print(f"{len(refusals)} of 600 widgets were refused, and no ConfigMap: {refusals[0]}")


def delete_widgets() -> None:
    """Deletes the widgets without a compaction, and removes their finalizers as a controller would."""
    kubectl("delete", "widgets", "--all", "--wait=false")
    for widget in widgets():
        assert "deletionTimestamp" in widget["metadata"]
        widget["metadata"]["finalizers"] = []
        request(f"{WIDGETS}/{widget['metadata']['name']}", widget, "PUT")
    assert not kubectl("get", "widgets", "--output=name")
    print("kubectl has deleted all widgets")


def main() -> None:
    start_members(MEMBERS, QUORATE)
    start_api_server(MEMBERS)
    quoratectl("quota", "set", "/registry/", str(LIMIT_BYTES), "--each")
    request("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", DEFINITION)
    wait("widgets are served", lambda: get(API_PORT, WIDGETS))
    run_away()
    delete_widgets()
    revision = json.loads(quoratectl("get", "none", "-w", "json"))["header"]["revision"]
    quoratectl("compaction", str(revision))
    create_widget("after-the-compaction")
    print("PASSED")


run(DIRECTORY, main)
