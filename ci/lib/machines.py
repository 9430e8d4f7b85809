"""Boots Debian machines whose process 1 is the real systemd.

Call `need machines`, and run the test through ci/lib/machines/site.sh, which removes the machines afterwards. The test
first creates the network with `create_switch` and `create_host` of containers.py.

The machines have no cgroup controllers, so limits on CPU and memory have no effect. Their disks are in memory, except
for /var/lib/docker, /var/lib/containerd and /var/lib/kubelet. Docker, containerd, Prometheus and sshd are installed, but
disabled.
"""

import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from containers import first_process, run
from polling import TIMEOUT, wait

BOOT = Path(__file__).with_name("machines") / "boot.sh"
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root"}


def in_cgroup(group: Path) -> list[str]:
    """Returns the words that run a command in `group`."""
    return ["sh", "-ec", 'echo 0 >"$0/cgroup.procs"; exec "$@"', str(group)]


class Machine:
    """A running machine in the network namespace `name`. It shares the directory `shared`, which is under /run."""

    def __init__(self, name: str, shared: Path) -> None:
        assert "QUORATE_SITE" in os.environ, "run this test through ci/lib/machines/site.sh"
        self.name, self.shared, self.group = name, shared, Path("/sys/fs/cgroup", name)
        self.boot()

    def boot(self) -> None:
        """Boots from the machine's disk, and waits for multi-user.target."""
        self.group.mkdir()
        run("ip", "link", "set", f"to-{self.name}", "up")
        command = [*in_cgroup(self.group), "nsenter", f"--net=/run/netns/{self.name}"]
        command += ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child"]
        command += [str(BOOT), self.name, f"/run/disks/{self.name}", str(self.shared)]
        self.launcher = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)
        wait(f"machine {self.name} has reached multi-user.target", self.has_booted)

    def has_booted(self) -> bool:
        assert self.launcher.poll() is None, f"machine {self.name} exited during its boot"
        # systemd creates this cgroup. Until then, a command could still see the host's root directory.
        if not (self.group / "init.scope").exists():
            return False
        command = [*self.entrance(), "systemctl", "is-active", "multi-user.target"]
        return subprocess.run(command, capture_output=True, check=False, timeout=TIMEOUT).returncode == 0

    def entrance(self, env: Mapping[str, str] | None = None) -> list[str]:
        """Returns the words that run a command on this machine as root. They are valid until the next power cut."""
        enter = ["nsenter", f"--target={first_process(self.launcher.pid)}", "--all", "--root", "--wd"]
        variables = map("=".join, {**ENVIRONMENT, **(env or {})}.items())
        return [*in_cgroup(self.group / "init.scope"), *enter, "/usr/bin/env", "-i", *variables]

    def cut_power(self) -> None:
        """Kills all processes without a packet to their peers. Unlike a real disk, the disk keeps unsynced writes."""
        run("ip", "link", "set", f"to-{self.name}", "down")
        (self.group / "cgroup.kill").write_text("1")
        self.launcher.wait(TIMEOUT)
        wait(f"machine {self.name} has stopped", lambda: "populated 0" in (self.group / "cgroup.events").read_text())
        run("find", str(self.group), "-depth", "-type", "d", "-delete")

    def shut_down(self) -> None:
        """Lets systemd stop all units, and then cuts the power."""
        # This signal starts poweroff.target. A shutdown could kill `systemctl poweroff` before it returns.
        os.kill(first_process(self.launcher.pid), signal.SIGRTMIN + 4)
        self.launcher.wait(TIMEOUT)
        self.cut_power()
