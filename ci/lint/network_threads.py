#!/usr/bin/env python3
"""Runs a command under strace, and fails if a server's network thread has used a file (docs/internals/threads.md)."""

import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable

THREAD = "quorate-network"
# The calls that take a path, and those that only files support. A plain read or write of a file follows one of them,
# unless another thread has opened the file.
CALLS = "%file,%fstatfs,pread64,preadv,pwrite64,pwritev,getdents64,fsync,fdatasync,fallocate,ftruncate"
HARMLESS = re.compile(
    # The allocator and the cryptography library each check once per process whether such a file exists.
    r'"/sys/devices/system/node/|"/dev/sysgenid"'
    # After a member has stopped serving, its last task closes the storage engine and removes the unix sockets.
    r'|^fsync\(.*\.jnl>|^unlink\("(?!.*/member/)'
)


def file_calls(lines: Iterable[str]) -> tuple[int, Counter[str]]:
    """Returns the number of network threads, and their calls without numbers and temporary names."""
    running: set[str] = set()
    threads, calls = 0, Counter[str]()
    for line in lines:
        thread, event = line.split(maxsplit=1)
        if event.startswith(f'prctl(PR_SET_NAME, "{THREAD}"'):
            running.add(thread)
            threads += 1
        elif event.startswith("+++"):
            running.discard(thread)
        elif thread in running and not event.startswith(("<...", "---", "prctl(")) and not HARMLESS.search(event):
            calls[re.sub(r"\.tmp\w+|0x\w+|\b\d+\b", "N", event.strip())[:160]] += 1
    return threads, calls


def main() -> int:
    with tempfile.NamedTemporaryFile("r", errors="replace") as trace:
        # Signals stay in the trace. Without them, strace omits the end of a killed thread, whose ID is later reused.
        options = ["--follow-forks", "--seccomp-bpf", "--decode-fds=path", "-q"]
        command = ["strace", *options, f"--trace={CALLS},prctl", f"--output={trace.name}", *sys.argv[1:]]
        status = subprocess.run(command, check=False).returncode
        threads, calls = file_calls(trace)
    for call, count in calls.most_common():
        print(f"a network thread has called {call} ({count} times)")
    print(f"{threads} network threads made {calls.total()} calls on files")
    return 1 if status or calls or not threads else 0


if __name__ == "__main__":
    sys.exit(main())
