#!/usr/bin/env python3
"""Fails if `cargo test --workspace` would compile anything again that `cargo run --bin PROGRAM` has compiled.

That happens if a test's dependency enables a feature of a program's dependency.
"""

import functools
import json
import os
import subprocess
import sys


def units(*command: str) -> dict[int, str]:
    """Returns the name of each unit that a Cargo command compiles, by a hash of its settings and its dependencies."""
    output = subprocess.check_output(
        ["cargo", *command, "--locked", "-Zunstable-options", "--unit-graph"],
        env=os.environ | {"RUSTC_BOOTSTRAP": "1"},
    )
    graph = json.loads(output)["units"]
    # Macros ignore this setting. Each library that they share with only some programs or tests would have two builds.
    if any(unit["profile"]["lto"] != "false" for unit in graph):
        sys.exit("the debug profile must not set `lto`, not even to off")

    @functools.cache
    def identity(index: int) -> int:
        unit = graph[index]
        # The profiles `dev` and `test` share their output.
        settings = [unit["pkg_id"], unit["target"], unit["mode"], unit["features"], unit["profile"] | {"name": ""}]
        return hash((json.dumps(settings), frozenset(identity(edge["index"]) for edge in unit["dependencies"])))

    return {identity(index): unit["target"]["name"] for index, unit in enumerate(graph)}


def main() -> None:
    tests = units("test", "--workspace")
    for program in "quorate", "quoratectl", "quorate-sim":
        again = {name for key, name in units("build", "--bin", program).items() if key not in tests}
        if again:
            sys.exit(f"the tests compile {len(again)} crates of {program} again: {' '.join(sorted(again))}")


if __name__ == "__main__":
    main()
