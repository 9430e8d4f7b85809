#!/usr/bin/env python3
"""Fails if `cargo run --bin PROGRAM` or a build in CI cannot reuse the build of `cargo test --workspace`.

That happens if a test's dependency enables a feature of a program's dependency.
"""

import functools
import json
import os
import subprocess
import sys

PROGRAMS = "quorate", "quoratectl", "quorate-jepsen", "quorate-load", "quorate-sim"
COMMANDS = [
    # The form of `cargo run` and ci/lib/needs.sh. The choice of programs does not affect features, so one call covers all.
    "build --bin " + " --bin ".join(PROGRAMS),
    # The selection of ci/releases/compatibility.py and the job `ignored-tests`.
    "build --workspace --test all",
]


def units(*command: str) -> dict[int, str]:
    """Returns the name of each unit that a Cargo command compiles, by a hash of its settings and its dependencies."""
    output = subprocess.check_output(
        ["cargo", *command, "--locked", "-Zunstable-options", "--unit-graph"],
        env=os.environ | {"RUSTC_BOOTSTRAP": "1"},
    )
    graph = json.loads(output)["units"]
    # Macros ignore this setting. Each library that they share with only some programs or tests would have two builds.
    if "--profile" not in command and any(unit["profile"]["lto"] != "false" for unit in graph):
        sys.exit("the debug profile must not set `lto`, not even to off")

    @functools.cache
    def identity(index: int) -> int:
        unit = graph[index]
        # The profiles `dev` and `test` share their output.
        settings = [unit["pkg_id"], unit["target"], unit["mode"], unit["features"], unit["profile"] | {"name": ""}]
        return hash((json.dumps(settings), frozenset(identity(edge["index"]) for edge in unit["dependencies"])))

    return {identity(index): unit["target"]["name"] for index, unit in enumerate(graph)}


def main() -> None:
    # These are the builds `unoptimised` and `tests` of ci/lib/needs.sh.
    for settings in [], ["--profile", "optimised"]:
        tests = units("test", "--workspace", *settings)
        for command in COMMANDS:
            if again := {name for key, name in units(*command.split(), *settings).items() if key not in tests}:
                line = " ".join(["cargo", command, *settings])
                sys.exit(f"`{line}` compiles {len(again)} crates of the tests again: {' '.join(sorted(again))}")


if __name__ == "__main__":
    main()
