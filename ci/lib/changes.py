"""Finds the jobs that a change affects, for `ci/run changed`."""

import subprocess
import tomllib
from pathlib import Path

from table import Job, read_rows


def git(directory: Path, *arguments: str) -> str:
    """Returns the output of Git, or raises CalledProcessError with its message in `stderr`."""
    return subprocess.run(["git", *arguments], cwd=directory, capture_output=True, text=True, check=True).stdout


def default_base(directory: Path) -> str:
    """Returns the branch that a change will be merged into."""
    return "origin/main" if git(directory, "branch", "--remotes", "--list", "origin/main") else "main"


def affected(table: Path, jobs: list[Job], base: str | None) -> dict[str, str]:
    """Returns the name of each job that is affected by the changes since HEAD has left `base`, and one reason.

    Uncommitted and untracked files count too. A job is named only in its own tier, where it checks the most.
    """
    directory = table.parent
    fork = git(directory, "merge-base", "--end-of-options", base or default_base(directory), "HEAD").strip()
    # Without rename detection, a moved file selects the jobs of both its names.
    listed = git(directory, "diff", "-z", "--name-only", "--no-renames", "--no-relative", fork)
    listed += git(directory, "ls-files", "-z", "--others", "--exclude-standard", "--full-name", ":/")
    files = listed.split("\0")[:-1]
    rows, old_rows = read_rows(table), tomllib.loads(git(directory, "show", f"{fork}:./{table.name}"))
    reasons = {}
    for job in jobs:
        if job.name not in rows:
            continue
        if file := next(filter(job.is_selected_by, files), None):
            reasons[job.name] = file
        elif rows[job.name] != old_rows.get(job.name):
            reasons[job.name] = f"its row in {table.name}"
    return reasons
