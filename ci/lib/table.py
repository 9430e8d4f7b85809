"""Reads the table of jobs. The comment at the top of ci/jobs.toml explains the fields."""

import glob
import re
import tomllib
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from pathlib import Path
from typing import Any

TIERS = ("merge", "release", "nightly")
# The name that selects the jobs which a change affects.
CHANGED = "changed"


class TableError(Exception):
    """The table cannot be read, or one of its rows is wrong."""


@cache
def compile_path(path: str) -> re.Pattern[str]:
    either = (glob.translate(pattern, recursive=True, include_hidden=True) for pattern in (path, f"{path}/**"))
    return re.compile("|".join(either))


def matches(path: str, file: str) -> bool:
    """Returns whether one of a job's paths matches the file, or a directory above it."""
    return bool(compile_path(path).match(file))


@dataclass(frozen=True)
class Job:
    name: str
    tier: str
    minutes: float
    command: str
    needs: list[str] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)
    size: dict[str, str | int] = field(default_factory=dict)
    background: bool = False
    together: bool = False
    description: str = ""
    variables: dict[str, str] = field(default_factory=dict)
    day: int | None = None

    def __post_init__(self) -> None:
        rules = {
            # The job that tests the packages is older than the tier of the same name.
            "a job cannot have the name of a tier": self.name not in TIERS or self.name == "release",
            f"a job cannot be named {CHANGED}": self.name != CHANGED,
            f"tier must be {' or '.join(TIERS)}": self.tier in TIERS,
            "minutes must be a positive number": isinstance(self.minutes, int | float) and self.minutes > 0,
            "command must be a string": isinstance(self.command, str),
            "description must be a string": isinstance(self.description, str),
            "needs must be a list of names": isinstance(self.needs, list)
            and all(isinstance(need, str) for need in self.needs),
            "paths must be a list of strings": isinstance(self.paths, list)
            and all(isinstance(path, str) for path in self.paths),
            "size must have the keys full and reduced": isinstance(self.size, dict)
            and set(self.size) in (set(), {"full", "reduced"}),
            "background must be true or false": isinstance(self.background, bool),
            "together must be true or false": isinstance(self.together, bool),
            "variables must be a table of strings": isinstance(self.variables, dict)
            and all(isinstance(value, str) for value in self.variables.values()),
            "day must be a number": isinstance(self.day, int | None),
        }
        for rule, holds in rules.items():
            if not holds:
                raise ValueError(rule)

    @cached_property
    def scripts(self) -> list[str]:
        """The files under ci/ that the command names."""
        return re.findall(r"\bci/[\w/.-]+", self.command)

    def is_selected_by(self, file: str) -> bool:
        return any(matches(path, file) for path in [*self.paths, *self.scripts])


def runs(name: str, row: dict[str, Any]) -> list[Job]:
    """Returns a job's run in each earlier tier that it has a table for, and then that in its own tier."""
    job = Job(name, **{key: value for key, value in row.items() if key not in TIERS})
    found = []
    for tier in (tier for tier in TIERS if tier in row):
        if TIERS.index(tier) >= TIERS.index(job.tier):
            raise ValueError(f"{tier} must be an earlier tier than {job.tier}")
        changes = {"day": 0} | row[tier]
        if "command" in changes:
            raise ValueError("a job has the same command in all tiers")
        if "size" in changes:
            changes["size"] = dict.fromkeys(("full", "reduced"), changes["size"])
        found.append(replace(job, name=f"{name}:{tier}", tier=tier, **changes))
    return [*found, job]


def read_rows(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(path.read_text("utf-8-sig"))
    except (OSError, ValueError) as error:
        raise TableError(f"{path}: {error}") from error


def load(path: Path) -> list[Job]:
    """Returns the jobs in the order of the table."""
    jobs = []
    for name, row in read_rows(path).items():
        try:
            jobs += runs(name, row)
        except (TypeError, ValueError) as error:
            raise TableError(f"{path}: job {name}: {str(error).removeprefix('Job.__init__() ')}") from error
    return jobs
