#!/usr/bin/env python3
"""Changes the memory of a running member. Its limits and its buffers must follow in both directions.

Run it under `unshare -rmn`, because it replaces /proc/meminfo and uses fixed ports. QUORATE_BIN names the server.
"""

import base64
import http.client
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from local_cluster import LocalCluster, Member, encode
from polling import wait

MIB = 1 << 20
SMALL_MIB = 128
AMPLE_MIB = 2048
PUT_BYTES = 250_000


def set_memory(meminfo: Path, mib: int) -> None:
    # The text has a fixed length and is not truncated first, so that the member never reads a part of it.
    with meminfo.open("r+") as file:
        file.write(f"MemTotal: {mib << 10:12} kB\n")


def resize(member: Member, meminfo: Path, mib: int) -> None:
    set_memory(meminfo, mib)
    wait("the budget follows", lambda: member.metric("quorate_memory_budget_bytes") == mib * MIB // 4)


def random_text() -> str:
    return base64.b64encode(os.urandom(PUT_BYTES)).decode()


def put(member: Member, key: str, value: str = "") -> bool:
    try:
        member.call("kv/put", {"key": key, "value": value})
    except http.client.HTTPException as error:
        assert "database space exceeded" in str(error), error
        return False
    return True


def used_mib(member: Member) -> int:
    assert member.process
    return int(re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{member.process.pid}/status").read_text())[0]) >> 10


def index_follows(member: Member, meminfo: Path) -> None:
    assert not all(put(member, random_text()) for _ in range(SMALL_MIB * MIB // PUT_BYTES)), "no put is refused"
    resize(member, meminfo, AMPLE_MIB)
    wait("puts work", lambda: put(member, random_text()))
    assert all(put(member, random_text()) for _ in range(20)), "a put is refused after the memory has grown"
    resize(member, meminfo, SMALL_MIB)
    wait("puts are refused again", lambda: member.metric("quorate_puts_refused"))
    assert not member.call("maintenance/alarm", {}).get("alarms")


def buffers_follow(member: Member, meminfo: Path) -> None:
    resize(member, meminfo, SMALL_MIB)
    for number in range(SMALL_MIB * MIB // PUT_BYTES):
        assert put(member, encode(str(number)), random_text()), "a put is refused although the index is small"
        # The other half is for the index.
        assert used_mib(member) < SMALL_MIB // 2, f"the member uses {used_mib(member)} MiB"


def main() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as directory:
        meminfo = Path(directory, "meminfo")
        meminfo.touch()
        subprocess.run(["mount", "--bind", meminfo, "/proc/meminfo"], check=True)
        try:
            for step, mib in (index_follows, SMALL_MIB), (buffers_follow, AMPLE_MIB):
                set_memory(meminfo, mib)
                with LocalCluster(Path(directory, "member"), 1, 23790) as cluster:
                    cluster.start()
                    step(cluster.members[0], meminfo)
                print(f"{step.__name__}: ok", flush=True)
        finally:
            subprocess.run(["umount", "--lazy", "/proc/meminfo"], check=True)


if __name__ == "__main__":
    main()
