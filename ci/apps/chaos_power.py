#!/usr/bin/env python3
"""Measures how often `quorate dev --chaos` finds common bugs in runs of 15 or 30 s.

`ci/run chaos-power` provides the programs. docs/guides/chaos.md gives the total of the table's last six rows. The script fails if:

- a corrected application ever fails;
- the bugs in REPORTED together are found in less than 60% of their runs, unless --only omits some of them;
- any other bug is found in less than 80% of its runs, or shows without faults.
"""

import argparse
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
LOGS = TARGET / "chaos-power"

BUGS = {
    "lock": ("Go", "a mutex without fencing, with a TTL of 3 s"),
    "lock-shared": ("Go", "a mutex without fencing, with the default TTL and a shared client"),
    "lock-slow": ("Go", "a mutex without fencing, with the default TTL, 1.5 s of work and heartbeats"),
    "external-lock": ("Python", "a lock with a TTL of 5 s around another store, without a fencing token"),
    "leader": ("Go", "a leader keeps working after its default session has ended"),
    "registration": ("Go", "a service does not register again after its default session has ended"),
    "deposits": ("Python", "a retry applies a write twice"),
    "unguarded": ("Python", "a read-modify-write without a comparison"),
    "watch-now": ("Go", "a watch restarts from the current revision"),
    "watch-compacted": ("Go", "a watch retries a compacted revision"),
    "watch-leaderless": ("Go", "a watch stays on a member that is silent or has no leader"),
    "stale-read": ("Go", "a serializable read must be fresh"),
    "no-deadline": ("Python", "a call has no deadline"),
}
# In these applications, the lease outlasts the run or the work under the lock, so they run with --revoke.
REVOKED = {"lock-shared", "lock-slow", "external-lock", "leader", "registration"}
# A model wrote these from public bug reports, without knowledge of the faults.
REPORTED = {
    "defaults": ("Go", "a failed read at startup counts as a missing key"),
    "backup": ("Go", "a paginated read does not pin its revision"),
    "batch": ("Go", "a watcher handles only one event per response"),
    "lock-leak": ("Go", "a failed Lock leaves its session alive"),
    "subnet": ("Go", "a host takes its expired subnet back from the new owner"),
    "index": ("Go", "a row and its index entry are written separately"),
    # These six had no part in the design of the faults.
    "registry": ("Go", "a service registers again with its expired lease"),
    "tokens": ("Go", "a serializable read follows a write"),
    "segments": ("Go", "memory is updated before a write that can fail"),
    "routes": ("Go", "a cache is not reloaded after a compaction"),
    "feed": ("Go", "a watch is reopened without a revision"),
    "standby": ("Go", "a lock's key is rewritten without its lease"),
}
BUGS |= REPORTED
# The floor applies to the total, so that nobody tunes the faults to one of these applications. It is well below the usual
# rate of about 75%, because a seed does not fix an application's timing.
REPORTED_MIN_PERCENT = 60


def command(name: str, flags: list[str]) -> list[str]:
    if BUGS[name][0] == "Go":
        return [str(TARGET / "clients" / ("go-reported" if name in REPORTED else "go-bugs")), *flags, name]
    script, *arguments = ["deposits.py", "--seconds=30"] if name == "deposits" else ["bugs.py", name]
    return ["python", str(ROOT / "jepsen/clients/python" / script), *flags, *arguments]


def run(name: str, form: str, seed: int) -> str:
    """Runs the `buggy`, the `corrected` or the `faultless` form, and returns `passed`, `bug` or `error`."""
    log = LOGS / f"{name}-{form}-{seed}.log"
    flags = [
        "--chaos",
        f"--seed={seed}",
        "--timeout=3m",
        "--faults=none" if form == "faultless" else "--require-faults",
        *(["--revoke"] if name in REVOKED else []),
    ]
    line = [os.environ["QUORATE_BIN"], "dev", *flags, "--", *command(name, [] if form == "corrected" else ["--buggy"])]
    with log.open("w") as output:
        status = subprocess.run(
            line, stdin=subprocess.DEVNULL, stdout=output, stderr=output, timeout=600, check=False
        ).returncode
    result = "passed" if status == 0 else "bug" if status == 1 and "BUG: " in log.read_text() else "error"
    if result != ("bug" if form == "buggy" else "passed"):
        print(f"{result}: {log}", file=sys.stderr)
    return result


def seed_range(text: str) -> range:
    start, end = map(int, text.split(".."))
    if not 0 <= start < end:
        raise ValueError(text)
    return range(start, end)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=seed_range, help="a range such as 0..10")
    parser.add_argument("--only", action="append", choices=BUGS, help="run only this application")
    parser.add_argument("--jobs", type=int, default=4, help="the number of runs at the same time")
    options = parser.parse_args()
    if "QUORATE_BIN" not in os.environ:
        parser.error("set QUORATE_BIN to the server, or use 'ci/run chaos-power'")
    LOGS.mkdir(parents=True, exist_ok=True)
    names, count, is_met = options.only or BUGS, len(options.seeds), True
    forms = {"buggy": options.seeds, "corrected": options.seeds, "faultless": [0]}
    runs = [(name, form, seed) for form, seeds in forms.items() for seed in seeds for name in names]
    with ThreadPoolExecutor(options.jobs) as pool:
        results = dict(zip(runs, pool.map(lambda arguments: run(*arguments), runs)))
    print("| Application | Language | Bug | Found | Corrected version fails |\n|---|---|---|---|---|")
    for name in names:
        found = sum(results[name, "buggy", seed] == "bug" for seed in options.seeds)
        failed = sum(results[name, "corrected", seed] != "passed" for seed in options.seeds)
        print(f"| `{name}` | {' | '.join(BUGS[name])} | {found} of {count} | {failed} of {count} |")
        is_met &= failed == 0
        if name not in REPORTED:
            is_met &= 10 * found >= 8 * count and results[name, "faultless", 0] == "passed"
    if REPORTED.keys() <= set(names):
        reported = [results[name, "buggy", seed] for name in REPORTED for seed in options.seeds]
        found, total = reported.count("bug"), len(reported)
        print(f"\nThe reported bugs were found in {found} of {total} runs. The minimum is {REPORTED_MIN_PERCENT}%.")
        is_met &= 100 * found >= REPORTED_MIN_PERCENT * total
    sys.exit(0 if is_met else "FAILED: see the logs that are listed above")


if __name__ == "__main__":
    main()
