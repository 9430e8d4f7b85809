#!/usr/bin/env python3
"""Prints the commits of a group of releases from ci/releases/list.toml, newest first."""

import argparse
import tomllib
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

LIST = "ci/releases/list.toml"


@dataclass(frozen=True)
class Release:
    """An entry of the list. The comment at the top of that file explains the fields."""

    version: str
    feature_level: int
    data_format: int
    log_format: int
    encoding: int
    archive_formats: list[int]
    commit: str = ""
    exempt: list[str] = field(default_factory=list)


GROUPS: dict[str, Callable[[list[Release]], list[Release]]] = {
    "all": lambda releases: releases,
    "api": lambda releases: [it for it in releases if "api" not in it.exempt],
    "archive": lambda releases: [it for it in releases if it.archive_formats],
    "last-two": lambda releases: releases[-2:],
    "upgrade": lambda releases: [it for it in releases if "upgrade" not in it.exempt],
}


def entries() -> list[Release]:
    """Returns all entries, oldest first. The last one may be unreleased."""
    text = (Path(__file__).resolve().parents[2] / LIST).read_text(encoding="utf-8")
    return [Release(**entry) for entry in tomllib.loads(text)["release"]]


def group(name: str) -> list[Release]:
    """Returns the released versions in a group, oldest first."""
    return GROUPS[name]([it for it in entries() if it.commit])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("group", choices=GROUPS)
    print(*(release.commit for release in reversed(group(parser.parse_args().group))))
