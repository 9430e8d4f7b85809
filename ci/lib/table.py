"""Reads the table of jobs. The comment at the top of ci/jobs.toml explains the fields."""

import tomllib
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

TIERS = ("merge", "release", "nightly")


class TableError(Exception):
    """The table cannot be read, or one of its rows is wrong."""


@dataclass(frozen=True)
class Job:
    name: str
    tier: str
    minutes: float
    command: str
    needs: list[str] = field(default_factory=list)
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
            f"tier must be {' or '.join(TIERS)}": self.tier in TIERS,
            "minutes must be a positive number": isinstance(self.minutes, int | float) and self.minutes > 0,
            "command must be a string": isinstance(self.command, str),
            "description must be a string": isinstance(self.description, str),
            "needs must be a list of names": isinstance(self.needs, list)
            and all(isinstance(need, str) for need in self.needs),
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


def load(path: Path) -> list[Job]:
    """Returns the jobs in the order of the table."""
    try:
        rows = tomllib.loads(path.read_text("utf-8-sig"))
    except (OSError, ValueError) as error:
        raise TableError(f"{path}: {error}") from error
    jobs = []
    for name, row in rows.items():
        try:
            jobs += runs(name, row)
        except (TypeError, ValueError) as error:
            raise TableError(f"{path}: job {name}: {str(error).removeprefix('Job.__init__() ')}") from error
    return jobs
