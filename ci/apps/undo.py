"""Undoes the deletion of 1,000 ConfigMaps and of a namespace under a running kube-apiserver. See ci/apps/undo.sh.

The arguments are a directory with certificates, the Quorate program and quoratectl.
"""

import contextlib
import itertools
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from control_plane import (
    API_PORT,
    OBJECTS,
    Server,
    connect,
    get,
    run,
    send,
    settled_lists,
    start_api_server,
    start_members,
)
from manual import Manual
from polling import TIMEOUT, wait
from undo_namespace import restore_namespace
from undo_restore import restore_backup

DIRECTORY, QUORATE, QUORATECTL = sys.argv[1:]
PREFIX = "/registry/configmaps/default/"
NAMES = [f"object-{number:04}" for number in range(1000)]
CLIENTS = 8
MANUAL = Manual("undo.md")


def request_all(method: str, requests: list[tuple[str, Any]]) -> None:
    """Sends each pair of a path and a body to the API server, over several connections."""

    def client(number: int) -> None:
        with contextlib.closing(connect(API_PORT)) as connection:
            for path, body in requests[number::CLIENTS]:
                send(connection, path, body, method).read()

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))


def objects(query: str = "") -> dict[str, Any]:
    """Returns the ConfigMaps by name, without their resource versions."""
    items = json.loads(get(API_PORT, OBJECTS + query))["items"]
    for item in items:
        del item["metadata"]["resourceVersion"]
    return {item["metadata"]["name"]: item for item in items}


def audited_deletions() -> list[int]:
    """Returns the revisions that have deleted a ConfigMap. The last line of a file may still be incomplete."""
    records = (json.loads(line) for path in Path().glob("*.audit") for line in path.read_text().split("\n")[:-1])
    return [
        record["revision"]
        for record in records
        if any(key.get("deleted") and key["key"].startswith(PREFIX) for key in record.get("keys", []))
    ]


def watch(revision: int) -> list[tuple[str, str]]:
    """Returns the events after `revision`, up to the last object.

    The API server closes the watch of a slow client, which resumes after its last event. This client does so regularly.
    """
    events: list[tuple[str, str]] = []

    def read_some() -> bool:
        nonlocal revision
        with contextlib.closing(connect(API_PORT)) as connection:
            for line in itertools.islice(send(connection, f"{OBJECTS}?watch=1&resourceVersion={revision}"), 125):
                event = json.loads(line)
                assert event["type"] != "ERROR", event
                metadata = event["object"]["metadata"]
                events.append((event["type"], metadata["name"]))
                revision = int(metadata["resourceVersion"])
                if metadata["name"] == NAMES[-1]:
                    return True
        return False

    wait("the watch delivers the last object", read_some)
    return events


def quoratectl(members: list[Server]) -> list[str]:
    endpoints = ",".join(f"https://127.0.0.1:{member.port}" for member in members)
    tls = ["--cacert=ca.crt", "--cert=tls.crt", "--key=tls.key"]
    return [QUORATECTL, f"--endpoints={endpoints}", "--command-timeout=60s", *tls]


def undo(members: list[Server], flags: str) -> str:
    command = [*quoratectl(members), "undo", PREFIX, *flags.split()]
    return subprocess.check_output(command, env={}, text=True, timeout=TIMEOUT)


def restore_config_maps(members: list[Server], api_server: subprocess.Popen[bytes]) -> None:
    request_all("POST", [(OBJECTS, {"metadata": {"name": name}, "data": {"name": name}}) for name in NAMES])
    original, lists = objects(), settled_lists()
    assert sorted(original) == NAMES

    request_all("DELETE", [(f"{OBJECTS}/{name}", None) for name in NAMES])
    wait("the audit logs have every deletion", lambda: len(audited_deletions()) == len(NAMES))
    revisions = audited_deletions()
    flags = f"--revisions={min(revisions)}..{max(revisions)}"
    assert f"Plan: {len(NAMES)} to restore." in undo(members, flags)
    assert not objects(), "the deleted objects exist before --apply"

    with ThreadPoolExecutor() as pool:
        watched = pool.submit(watch, max(revisions))
        began = time.monotonic()
        result = undo(members, f"{flags} --apply").splitlines()[-1]
        print(f"undo {flags} took {time.monotonic() - began:.1f} s: {result}")
    events = sorted(watched.result())
    assert events == [("ADDED", name) for name in NAMES], f"the watch has delivered {len(events)} events: {events[-3:]}"
    assert objects() == original, "the objects differ from the deleted ones"
    assert objects("?resourceVersion=0") == original, "the API server's cache differs from the deleted objects"

    path = f"{OBJECTS}/{NAMES[0]}"
    request_all("PUT", [(path, json.loads(get(API_PORT, path)) | {"data": {"name": "updated"}})])
    assert api_server.poll() is None, "the API server has exited"
    after = settled_lists()
    for count in ["watch cache initializations", "reflector lists"]:
        assert after[count] == lists[count] > 0, f"the API server has listed again: {lists} before, {after} after"
    print(f"ok: {len(NAMES)} objects are back with their UIDs, a watch has seen them all, and nothing has restarted")


def main() -> None:
    archive = Path("archive").resolve()
    members = [Server(number, f"--audit-log=m{number}.audit --archive={archive}") for number in range(3)]
    start_members(members, QUORATE)
    api_server = start_api_server(members)
    restore_config_maps(members, api_server)
    restore_namespace(MANUAL, " ".join(quoratectl(members)), archive)
    restore_backup(quoratectl(members), api_server)


run(DIRECTORY, main)
