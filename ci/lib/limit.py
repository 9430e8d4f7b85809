#!/usr/bin/env python3
"""Runs a command with a time limit, and then stops every process that it has left: limit.py SECONDS COMMAND...

Unlike `timeout`, this also stops processes that have started their own process group or session, as test servers do.
The exit code is the command's, or 124 if the time ran out.
"""

import contextlib
import ctypes
import os
import signal
import sys
import time
from pathlib import Path

TIMED_OUT = 124
GRACE_SECONDS = 5
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36


def descendants() -> list[int]:
    """Returns the IDs of all processes below this one."""
    children: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            _state, parent, *_ = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
            children.setdefault(int(parent), []).append(int(name))
    found = [os.getpid()]
    for process in found:
        found += children.pop(process, [])
    return found[1:]


def reap() -> dict[int, int]:
    """Returns the exit codes of the children that have exited, as a shell would report them."""
    codes = {}
    with contextlib.suppress(ChildProcessError):
        while child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG):
            codes[child.si_pid] = child.si_status + (0 if child.si_code == os.CLD_EXITED else 128)
    return codes


def wait(command: int, seconds: float) -> int:
    """Waits until the command exits, the time runs out or a signal arrives, and returns the exit code."""
    deadline = time.monotonic() + seconds
    while command not in (codes := reap()):
        if (left := deadline - time.monotonic()) <= 0:
            return TIMED_OUT
        received = signal.sigtimedwait({signal.SIGCHLD, *STOP_SIGNALS}, left)
        if received and received.si_signo in STOP_SIGNALS:
            return 128 + received.si_signo
    return codes[command]


def send(number: int) -> None:
    for process in descendants():
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)


def stop_descendants() -> None:
    """Gives the processes time to delete their temporary files, and then kills them."""
    send(signal.SIGTERM)
    kill_at = time.monotonic() + GRACE_SECONDS
    while descendants() and time.monotonic() < kill_at + GRACE_SECONDS:
        if time.monotonic() > kill_at:
            send(signal.SIGKILL)
        time.sleep(0.1)
        reap()


def main(seconds: float, command: list[str]) -> int:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, *STOP_SIGNALS})
    # Adopt orphans, so that they stay descendants. Also stop if the parent is killed.
    for option, value in ((PR_SET_CHILD_SUBREAPER, 1), (PR_SET_PDEATHSIG, signal.SIGTERM)):
        if ctypes.CDLL(None, use_errno=True).prctl(option, ctypes.c_ulong(value)) != 0:
            raise OSError(ctypes.get_errno(), "prctl failed")
    # Python ignores the first two signals, and the command would inherit that.
    defaults = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGQUIT, *STOP_SIGNALS)
    try:
        return wait(os.posix_spawnp(command[0], command, os.environ, setsigmask=(), setsigdef=defaults), seconds)
    finally:
        stop_descendants()


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1]), sys.argv[2:]))
