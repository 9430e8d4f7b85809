#!/usr/bin/env python3
"""Prints the commits of a group of releases from ci/releases/list.toml, newest first."""

import argparse
import tomllib
from collections.abc import Callable
from dataclasses import dataclass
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
    has_merged_sample: bool = True


GROUPS: dict[str, Callable[[list[Release]], list[Release]]] = {
    "all": lambda releases: releases,
    "archive": lambda releases: [it for it in releases if it.archive_formats],
    "last": lambda releases: releases[-1:],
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
