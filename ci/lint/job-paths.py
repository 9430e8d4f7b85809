#!/usr/bin/env python3
"""Checks that each tracked file selects a job for `ci/run changed`, and that each path in ci/jobs.toml matches a file."""

import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "ci/lib"))
sys.dont_write_bytecode = True

from changes import git
from table import load, matches

# A job that every change selects does not show that anything tests a file.
EVERYTHING = "**"


def problems(table: Path) -> Iterator[str]:
    files = git(table.parent, "ls-files", "-z", "--full-name", ":/").split("\0")[:-1]
    jobs = [replace(job, paths=[path for path in job.paths if path != EVERYTHING]) for job in load(table)]
    for file in files:
        if not any(job.is_selected_by(file) for job in jobs):
            yield f"{file} selects no job: add it to the paths of a job that tests it, in {table.name}"
    for path in sorted({path for job in jobs for path in job.paths}):
        if not any(matches(path, file) for file in files):
            yield f"{path} matches no tracked file: correct it in {table.name}"


if found := list(problems(Path(sys.argv[1]) if sys.argv[1:] else ROOT / "ci/jobs.toml")):
    sys.exit("\n".join(found))
