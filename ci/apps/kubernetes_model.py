"""Runs each test of ci/apps/kubernetes/model on three new members. Start it with ci/apps/kubernetes_model.sh."""

import itertools
import subprocess
import sys

from control_plane import new_cluster, run
from launcher import ENVIRONMENT

DIRECTORY, SERVER, TESTS = sys.argv[1:]
LAYERS = ("etcd3", "cacher")


def check(name: str) -> None:
    with new_cluster(SERVER, 3) as members:
        endpoints = ",".join(member.url for member in members)
        command = [TESTS, "-test.v", "-test.timeout=5m", f"-test.run={name}", f"-endpoints={endpoints}"]
        result = subprocess.run(
            command, check=False, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
    # Go also reports success if no test has this name.
    if result.returncode != 0 or f"--- PASS: {name} " not in result.stdout:
        print(result.stdout)
        raise AssertionError(f"{name} failed")
    summaries = [line.partition(": ")[2] for line in result.stdout.splitlines() if ": checked " in line]
    cases = result.stdout.count(f"--- PASS: {name}/")
    print(f"ok: {name}:", *summaries or [f"checked {cases} reads and watches"])


def scenario() -> None:
    tests = subprocess.check_output([TESTS, "-test.list=^Test"], text=True).split()
    assert tests, "the program has no tests"
    for test, layer in itertools.product(tests, LAYERS):
        check(f"{test}/{layer}")


run(DIRECTORY, scenario)
