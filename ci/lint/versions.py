#!/usr/bin/env python3
"""Checks that each feature level or format has its own version, so that operators can tell incompatible builds apart."""

import re
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TABLE = "ci/lint/versions.toml"
# The file that defines each number of the table, and the text before the number.
SOURCES = {
    "feature_level": ("core/src/entry.rs", r"const FEATURE_LEVEL: FeatureLevel = FeatureLevel\("),
    "data_format": ("node/storage/src/datadir.rs", r"const FORMAT: u32 = "),
    "log_format": ("core/src/format/wal.rs", r"const VERSION: u32 = "),
    "encoding": ("core/src/format/codec.rs", r"const VERSION: u8 = "),
    "archive_formats": ("node/member/src/archive/object.rs", r"const \w+: u8 = "),
}


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def problems() -> list[str]:
    version = tomllib.loads(read("Cargo.toml"))["workspace"]["package"]["version"]
    last, entry = list(tomllib.loads(read(TABLE)).items())[-1]
    if version != last:
        return [f"the last entry of {TABLE} is {last}: add one for version {version}"]
    found = []
    for name, (path, prefix) in SOURCES.items():
        numbers = [int(number) for number in re.findall(prefix + r"(\d+)", read(path))]
        if numbers not in (entry[name], [entry[name]]):
            found.append(
                f"version {version} has {name} = {entry[name]}, but {path} has {numbers}: "
                f"raise the version in Cargo.toml, and add an entry to {TABLE}"
            )
    return found


if __name__ == "__main__":
    sys.exit("\n".join(problems()) or None)
