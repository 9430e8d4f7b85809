#!/usr/bin/env python3
"""Checks that the references of the metrics, the alerts and doctor's findings match their definitions in the code."""

import argparse
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import yaml  # type: ignore[import-untyped]

REPOSITORY = Path(__file__).resolve().parents[2]
UPDATE_COMMAND = "ci/docs/references.py --update"
TELEMETRY = REPOSITORY / "node/server/src/telemetry"

# The ways in which the server defines a metric's name and its help text.
METRIC_DEFINITIONS = [
    r'/// (?P<help>.*)\n +\w+: \w+\("(?P<name>quorate_\w+)"',
    r'"(?P<name>quorate_\w+)",\s+"(?P<help>[^"]+)"',
    r'let help = "(?P<help>[^"]+)";\n.*Opts::new\("(?P<name>quorate_\w+)", help\)',
]
METRIC_NAME = re.compile(r'"(quorate_\w+)"')
FINDING = re.compile(r'((?:///.*\n)+)pub const \w+: &str = "(.*)";')
# A placeholder in an alert's summary, with the name of its label or `value`.
PLACEHOLDER = re.compile(r"\{\{ \$(?:labels\.)?(\w+)[^}]*\}\}")

METRICS = """# Metrics

A member has [etcd's metrics](differences.md#metrics), and adds those below. The `quorate_archive_` metrics exist only
with `--archive`. See [Monitoring](../operations/monitoring.md#metrics) to collect them.
"""
ALERTS = """# Alerts

These are the rules in `node/deploy/monitoring/alerts.yml`. See [Monitoring](../operations/monitoring.md#alerts) to
install them.
"""
FINDINGS = """# Findings of doctor

With `-w json`, each of the `findings` of [`quoratectl doctor`](../operations/troubleshooting.md#check-the-cluster-with-doctor)
has one of these kinds.
"""

Row = tuple[str, ...]


def metrics() -> Iterator[Row]:
    """Yields the name and the help text of each of Quorate's own metrics."""
    files = [TELEMETRY / "metrics.rs", *sorted(TELEMETRY.glob("metrics/*.rs"))]
    code = "".join(file.read_text().partition("#[cfg(test)]")[0] for file in files)
    helps = {found["name"]: found["help"] for pattern in METRIC_DEFINITIONS for found in re.finditer(pattern, code)}
    # These two have their names in constants, because other modules use them too.
    for name_file, help_file in (
        (REPOSITORY / "node/tls/src/pki/in_use.rs", TELEMETRY / "metrics/certificates.rs"),
        (TELEMETRY / "metrics/quotas.rs", TELEMETRY / "metrics/quotas.rs"),
    ):
        [name] = METRIC_NAME.findall(name_file.read_text())
        [helps[name]] = re.findall(r'(?:let help|const HELP: &str) = "(.*)";', help_file.read_text())
    if missing := set(METRIC_NAME.findall(code)) - set(helps):
        sys.exit(f"found no help text for {sorted(missing)}: extend METRIC_DEFINITIONS in {__file__}")
    for name, text in sorted(helps.items()):
        yield f"`{name}`", markdown(text)


def alerts() -> Iterator[Row]:
    """Yields the name, the severity, the delay, the summary and the advice of each alert."""
    for group in yaml.safe_load((REPOSITORY / "node/deploy/monitoring/alerts.yml").read_text())["groups"]:
        for rule in group["rules"]:
            summary = PLACEHOLDER.sub(r"*\1*", rule["annotations"]["summary"])
            texts = markdown(summary), markdown(rule["annotations"]["description"])
            yield f"`{rule['alert']}`", rule["labels"]["severity"], rule.get("for", ""), *texts


def findings() -> Iterator[Row]:
    """Yields the name and the description of each kind of finding."""
    for comment, kind in FINDING.findall((REPOSITORY / "node/doctor/src/kind.rs").read_text()):
        yield f"`{kind}`", " ".join(line.removeprefix("/// ") for line in comment.splitlines())


def markdown(text: str) -> str:
    """Formats the flags in `text` as code, and turns the paths of manual pages into links."""
    return re.sub(r"docs/(\S+\.md(?:#[\w-]+)?)", r"[\1](../\1)", re.sub(r"--[\w-]+", r"`\g<0>`", text))


def page(introduction: str, header: Row, rows: Iterable[Row]) -> str:
    """Returns a page with one table."""
    table = "".join(f"| {' | '.join(row)} |\n" for row in [header, ("---",) * len(header), *rows])
    return f"<!-- Generated file. To update it, run `{UPDATE_COMMAND}`. -->\n\n{introduction}\n{table}"


def main() -> int:
    """Checks or rewrites the pages, and returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="rewrite the pages")
    arguments = parser.parse_args()
    pages = {
        "docs/reference/metrics.md": page(METRICS, ("Metric", "Meaning"), metrics()),
        "docs/reference/alerts.md": page(ALERTS, ("Alert", "Severity", "After", "Summary", "What to do"), alerts()),
        "docs/reference/findings.md": page(FINDINGS, ("Kind", "Reported when"), findings()),
    }
    if arguments.update:
        for name, text in pages.items():
            (REPOSITORY / name).write_text(text)
    outdated = [name for name, text in pages.items() if (REPOSITORY / name).read_text() != text]
    for name in outdated:
        print(f"{name} is out of date: run `{UPDATE_COMMAND}`")
    return 1 if outdated else 0


if __name__ == "__main__":
    sys.exit(main())
