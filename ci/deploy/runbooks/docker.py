"""Stands in for the `docker compose` commands that the manual uses, because the tests have no container engine.

The directory $ENGINE has the images, the volumes, and the project as the real Compose has parsed it. Each service has
a network namespace with its name.
"""

import argparse
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from containers import DOCKERFILE, container_command, exec_command, first_process
from polling import wait

ENGINE = Path(os.environ["ENGINE"])
SERVICES: dict[str, Any] = json.loads((ENGINE / "project.json").read_text())["services"]
USER: str = re.findall(r"(?m)^USER (.*)", DOCKERFILE)[0]
ENTRY_POINT: list[str] = json.loads(re.findall(r"(?m)^ENTRYPOINT (.*)", DOCKERFILE)[0])


def environment(name: str) -> dict[str, str]:
    """Returns a service's variables. Those without a value come from the shell, if it has them."""
    env = {"PATH": "/usr/local/bin", **SERVICES[name].get("environment", {})}
    return {key: value or os.environ[key] for key, value in env.items() if value or key in os.environ}


def container(name: str, command: list[str], variables: list[str], volumes: list[str]) -> list[str]:
    """Returns the command that runs a new container of a service."""
    service, env = SERVICES[name], environment(name)
    # Docker gives every container a writable /dev/shm.
    mounts = [(ENGINE / "shm", "/dev/shm", False)]
    for volume in service["volumes"]:
        assert "source" in volume, f"the volume {volume['target']} has no name, so `docker compose down` loses it"
        mounts.append((ENGINE / "volumes" / volume["source"], volume["target"], volume.get("read_only", False)))
    for source, target, *options in (volume.split(":") for volume in volumes):
        mounts.append((Path(source), target, "ro" in options))
    env.update(variable.partition("=")[::2] for variable in variables)
    command = [*(ENTRY_POINT if service["image"] == "quorate" else []), *(command or service.get("command") or [])]
    root = ENGINE / "images" / service["image"].partition(":")[0]
    return ["nsenter", f"--net=/run/netns/{name}", *container_command(root, USER, mounts, env, command)]


def process(name: str) -> int | None:
    with contextlib.suppress(OSError, ValueError):
        return first_process(int((ENGINE / f"{name}.pid").read_text()))
    return None


def inside(name: str) -> list[str]:
    found = process(name)
    assert found, f"{name} is not running"
    return exec_command(found, USER, environment(name))


def is_healthy(name: str) -> bool:
    kind, *command = SERVICES[name]["healthcheck"]["test"]
    assert kind == "CMD", "the image has no shell"
    with (ENGINE / "health.log").open("a") as log:
        return subprocess.call([*inside(name), *command], stdout=log, stderr=log) == 0


def start(name: str) -> None:
    if not process(name):
        with (ENGINE / f"{name}.log").open("a") as log:
            started = subprocess.Popen(container(name, [], [], []), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        (ENGINE / f"{name}.pid").write_text(str(started.pid))
        wait(f"{name} starts", lambda: process(name) or started.poll() is not None, pause=0.02)


def stop(name: str, number: signal.Signals) -> None:
    def has_stopped() -> bool:
        # Process 1 ignores SIGTERM until it has a handler, so the signal is repeated.
        if found := process(name):
            os.kill(found, number)
        return not found

    wait(f"{name} stops", has_stopped, pause=0.2)
    (ENGINE / f"{name}.pid").unlink(missing_ok=True)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="docker")
    actions = parser.add_subparsers(required=True).add_parser("compose").add_subparsers(dest="action", required=True)
    up, stop, kill, run, execute = map(actions.add_parser, ("up", "stop", "kill", "run", "exec"))
    up.add_argument("--detach", action="store_true", required=True)
    up.add_argument("--wait", action="store_true")
    run.add_argument("--rm", action="store_true", required=True)
    run.add_argument("-T", action="store_true")
    for flag in ("--env", "--volume"):
        run.add_argument(flag, action="append", default=[])
    for action in (up, stop, kill):
        action.add_argument("names", nargs="*", default=[name for name in SERVICES if "profiles" not in SERVICES[name]])
    for action in (run, execute):
        action.add_argument("name")
        action.add_argument("command", nargs=argparse.REMAINDER)
    return parser.parse_args()


def main(args: argparse.Namespace) -> int:
    if args.action == "run":
        return subprocess.call(container(args.name, args.command, args.env, args.volume))
    if args.action == "exec":
        return subprocess.call([*inside(args.name), *args.command])
    for name in args.names:
        if args.action == "up":
            start(name)
        else:
            stop(name, signal.SIGKILL if args.action == "kill" else signal.SIGTERM)
    if args.action == "up" and args.wait:
        wait("the containers are healthy", lambda: {is_healthy(name) for name in args.names} == {True})
    return 0


if __name__ == "__main__":
    sys.exit(main(parse()))
