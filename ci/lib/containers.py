"""The image, the network and the containers, for tests that have no container engine.

Use this only as root in private network, mount and PID namespaces.
"""

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

DOCKERFILE = (Path(__file__).parents[2] / "node/deploy/Dockerfile").read_text()
COMMAND_TIMEOUT = 600


def run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, timeout=COMMAND_TIMEOUT)
    assert done.returncode == 0, f"{shlex.join(command)}: {done.stdout}{done.stderr}"
    return done.stdout


def create_switch(address: str) -> None:
    """Creates the bridge that connects all hosts. The test itself has `address` on it."""
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    # Without a fixed address, the bridge would take one from its ports, which come and go.
    bridge = "link add name switch address 02:00:00:00:00:01 up type bridge"
    run("ip", "-batch", "-", stdin=f"link set lo up\n{bridge}\naddress add {address}/16 dev switch\n")


def create_host(network: str, address: str) -> None:
    """Creates a network namespace that is connected to the bridge."""
    link = f"link add name to-{network} up master switch type veth peer name eth0 netns {network}"
    run("ip", "-batch", "-", stdin=f"netns add {network}\n{link}\n")
    inside = f"link set lo up\nlink set eth0 up\naddress add {address}/16 dev eth0\n"
    run("ip", "-netns", network, "-batch", "-", stdin=inside)


def create_root(root: Path, programs: Iterable[Path]) -> None:
    """Creates a root directory that has only `programs` and their libraries."""
    for path in ("usr/local/bin", "etc", "proc", "dev"):
        (root / path).mkdir(parents=True)
    run("cp", "--archive", "/dev/null", "/dev/urandom", str(root / "dev"))
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")
    for program in programs:
        shutil.copy(program, root / "usr/local/bin")
        libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
        for library in re.findall(r"/\S+", libraries):
            run("cp", "--dereference", "--parents", library, str(root))


def create_image(root: Path, server: Path) -> None:
    """Creates the root directory of Quorate's image."""
    create_root(root, [server, server.with_name("quoratectl")])
    for target, link in re.findall(r"ln -s (\S+) /image/(\S+)", DOCKERFILE):
        (root / link).symlink_to(target)


def container_command(
    root: Path, user: str, mounts: Iterable[tuple[Path, str, bool]], env: Mapping[str, str], command: Sequence[str]
) -> list[str]:
    """Returns a command that runs `command` as process 1. A mount is a source, a target, and whether it is read-only."""
    steps = [["mount", "-t", "proc", "proc", f"{root}/proc"]]
    for source, target, is_read_only in mounts:
        assert target.startswith("/"), f"a volume is mounted at {target!r}, which is not an absolute path"
        (root / target[1:]).mkdir(parents=True, exist_ok=True)
        steps.append(["mount", "-o", "bind,ro" if is_read_only else "bind", str(source), f"{root}{target}"])
    chroot = [str(shutil.which("chroot")), "--userspec", user, "--groups", "", str(root)]
    steps.append(["exec", "env", "-i", *(f"{name}={value}" for name, value in env.items()), *chroot, *command])
    return ["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", " && ".join(map(shlex.join, steps))]


def first_process(parent: int) -> int:
    """Returns the ID of a container's first process. Raises OSError or ValueError if it is not running."""
    return int(Path(f"/proc/{parent}/task/{parent}/children").read_text())


def exec_command(process: int, user: str, env: Mapping[str, str]) -> list[str]:
    """Returns the words that run a command in the container of `process`."""
    uid, gid = user.split(":")
    enter = [str(shutil.which("nsenter")), f"--target={process}", "--net", "--mount", "--pid", "--root", "--wd"]
    variables = [f"{name}={value}" for name, value in env.items()]
    return [str(shutil.which("env")), "-i", *variables, *enter, f"--setuid={uid}", f"--setgid={gid}"]
