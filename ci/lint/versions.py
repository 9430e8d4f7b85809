#!/usr/bin/env python3
"""Checks the source, the changelog and the samples against the list of releases.

Each feature level or format must have its own version, so that operators can tell incompatible builds apart.
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "ci/lib"))
sys.dont_write_bytecode = True

from releases import LIST, entries, group

# The file that defines each number of the list, and the text before the number.
SOURCES = {
    "feature_level": ("core/src/entry.rs", r"const FEATURE_LEVEL: FeatureLevel = FeatureLevel\("),
    "data_format": ("node/storage/src/datadir.rs", r"const FORMAT: u32 = "),
    "log_format": ("core/src/format/wal.rs", r"const VERSION: u32 = "),
    "encoding": ("core/src/format/codec.rs", r"const VERSION: u8 = "),
    "archive_formats": ("node/member/src/archive/object.rs", r"const \w+: u8 = "),
}
SAMPLES = "node/tests/released"
DATA_TEST = "node/tests/released.rs"
ARCHIVE_TEST = "cli/tests/cluster/archive/released.rs"


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def commits(name: str) -> list[str]:
    return [release.commit for release in group(name)]


def source_problems() -> Iterator[str]:
    version = tomllib.loads(read("Cargo.toml"))["workspace"]["package"]["version"]
    *earlier, last = entries()
    yield from (f"{LIST} lacks the commit of version {it.version}" for it in earlier if not it.commit)
    if version != last.version:
        yield f"the last entry of {LIST} is {last.version}: add one for version {version}"
        return
    for name, (path, prefix) in SOURCES.items():
        listed, numbers = getattr(last, name), [int(number) for number in re.findall(prefix + r"(\d+)", read(path))]
        if numbers not in (listed, [listed]):
            yield (
                f"version {version} has {name} = {listed}, but {path} has {numbers}: "
                f"raise the version in Cargo.toml, and add an entry to {LIST}"
            )


def changelog_problems() -> Iterator[str]:
    """Requires that the changelog's table has exactly the releases of the list."""
    rows = set(re.findall(r"(?m)^\| ([\d.]+) \| (\w+) \| [\d-]+ \| (\d+) \|$", read("CHANGELOG.md")))
    listed = {(release.version, release.commit, str(release.feature_level)) for release in group("all")}
    for version, commit, level in sorted(listed - rows):
        yield f"CHANGELOG.md lacks the row '| {version} | {commit} | DATE | {level} |'"
    for version, commit, level in sorted(rows - listed):
        yield f"{LIST} lacks release {version} ({commit}, level {level}) of CHANGELOG.md"


def sample_problems() -> Iterator[str]:
    """Requires each release's samples, and a test that names their directory."""
    expected = []
    for release in group("all"):
        names = ["one-clean", "one-killed", "three"] + (["one-merged"] if release.has_merged_sample else [])
        expected.append((f"format-{release.data_format}-{release.commit}", names, DATA_TEST))
    expected += [(f"archive-{commit}", ["archive"], ARCHIVE_TEST) for commit in commits("archive")]
    for directory, names, test in expected:
        paths = [f"{SAMPLES}/{directory}/{name}.tar.xz" for name in names]
        yield from (f"the sample {path} is missing" for path in paths if not (ROOT / path).is_file())
        if f'"{directory}"' not in read(test):
            yield f"{test} does not open {directory}"
    unlisted = {path.name for path in (ROOT / SAMPLES).iterdir()} - {directory for directory, _, _ in expected}
    yield from (f"{SAMPLES}/{name} belongs to no release in {LIST}" for name in sorted(unlisted))


def difference_problems() -> Iterator[str]:
    path = "ci/releases/differences.toml"
    if [tomllib.loads(read(path))["release"]] != commits("last"):
        yield f"{path} is not about the last release: replace its commit, and remove its entries"


if __name__ == "__main__":
    checks = (source_problems, changelog_problems, sample_problems, difference_problems)
    sys.exit("\n".join(problem for check in checks for problem in check()) or None)
