#!/usr/bin/env python3
"""Runs a cluster, the proxies and the command-line client in each environment of network_table.py.

The script needs user namespaces, iproute2, nftables and openssl. With --etcd, it also runs etcd 3.6 or later as a
control: an environment that etcd fails is a mistake in the table, unless the table gives a reason.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from network_site import Site
from network_table import SHORT, TABLE

UNSHARE = ["unshare", "--map-root-user", "--net", "--mount-proc", "--pid", "--fork", "--kill-child"]
RUN_TIMEOUT = 400


def run_inside(name: str, server: str) -> None:
    site = Site(Path(server), Path(server + "ctl"), TABLE[name].families)
    for step in TABLE[name].steps:
        step(site)


def run(name: str, server: Path) -> bool:
    """Runs one environment in new namespaces, prints the result, and returns whether it passed."""
    began = time.monotonic()
    inside = f"import sys; sys.path[:1] = {sys.path[:2]!r}; import network; network.run_inside(*sys.argv[1:])"
    command = ["timeout", "--signal=KILL", str(RUN_TIMEOUT), *UNSHARE, sys.executable, "-c", inside, name, str(server)]
    with tempfile.TemporaryDirectory() as directory:
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
        lines = [f"{'FAILED' if done.returncode else 'ok':6} {server.name:8} {name} ({time.monotonic() - began:.0f} s)"]
        if done.returncode:
            lines += done.stderr.splitlines()
            for log in sorted(Path(directory).glob("*.log")):
                lines += [f"{log.name}: {line}" for line in log.read_text().splitlines()[-5:]]
    print("\n    ".join(lines), flush=True)
    return done.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="ENVIRONMENT", help="the environments to run (default: all)")
    parser.add_argument("--quorate", type=Path, metavar="DIR", help="the directory with quorate and quoratectl")
    parser.add_argument("--etcd", type=Path, metavar="DIR", help="the directory with etcd and etcdctl")
    parser.add_argument("--short", action="store_true", help="run only the selection for each merge")
    parser.add_argument("--jobs", type=int, default=4, help="the number of environments that run at the same time")
    options = parser.parse_args()
    names = options.names or (SHORT if options.short else list(TABLE))
    if unknown := [name for name in names if name not in TABLE]:
        parser.error(f"unknown environment {unknown[0]}: choose from {', '.join(TABLE)}")
    runs = [(name, options.quorate.resolve() / "quorate") for name in names if options.quorate]
    runs += [(name, options.etcd.resolve() / "etcd") for name in names if options.etcd and not TABLE[name].beyond_etcd]
    if not runs:
        parser.error("nothing to run: pass --quorate, or --etcd with an environment that etcd supports")
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda arguments: run(*arguments), runs))
    print(f"{sum(results)} of {len(results)} runs passed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
