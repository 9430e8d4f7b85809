"""Reads the table of jobs. The comment at the top of ci/jobs.toml explains the fields."""

import tomllib
from dataclasses import dataclass, field
from pathlib import Path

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
        }
        for rule, holds in rules.items():
            if not holds:
                raise ValueError(rule)


def load(path: Path) -> list[Job]:
    """Returns the jobs in the order of the table."""
    try:
        rows = tomllib.loads(path.read_text("utf-8-sig"))
    except (OSError, ValueError) as error:
        raise TableError(f"{path}: {error}") from error
    jobs = []
    for name, row in rows.items():
        try:
            jobs.append(Job(name, **row))
        except (TypeError, ValueError) as error:
            raise TableError(f"{path}: job {name}: {str(error).removeprefix('Job.__init__() ')}") from error
    return jobs
