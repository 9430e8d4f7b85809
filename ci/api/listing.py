"""Reads and writes a set of facts as text: each subject on a line, followed by one indented line per aspect.

To keep the text short, `@` stands for the subject, and ` | ` separates the values of one aspect.
"""

import re
from collections.abc import Sequence
from itertools import groupby

from facts import Fact

HEADER = "# The released Rust API. Written by `ci/api/check.py --record`; see docs/internals/contributing.md."
RELEASES = "# Releases: "


def releases(text: str) -> list[str]:
    """Returns the commits whose API a listing includes."""
    return next((line.removeprefix(RELEASES).split() for line in text.splitlines() if line.startswith(RELEASES)), [])


def render(facts: set[Fact], commits: Sequence[str] = ()) -> str:
    lines = [HEADER, RELEASES + " ".join(commits)]
    for subject, about in groupby(sorted(facts), lambda fact: fact.subject):
        lines.append(subject)
        itself = re.compile(rf"(?<![\w:]){re.escape(subject)}(?![\w:])")
        for aspect, group in groupby(about, lambda fact: fact.aspect):
            lines.append(itself.sub("@", f"  {aspect}: {' | '.join(fact.value for fact in group)}"))
    return "\n".join(lines) + "\n"


def parse(text: str) -> set[Fact]:
    facts: set[Fact] = set()
    subject = ""
    for number, line in enumerate(text.splitlines(), start=1):
        if not line.strip() or line.startswith("#"):
            continue
        if not line[0].isspace():
            subject = line.strip()
            continue
        aspect, _, values = line.strip().replace("@", subject).partition(": ")
        if not subject or not values:
            raise ValueError(f"line {number} of the listing is not `ASPECT: VALUE` below a subject")
        facts.update(Fact(subject, aspect, value) for value in values.split(" | "))
    if not facts:
        raise ValueError("the listing is empty")
    return facts
