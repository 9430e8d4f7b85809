#!/usr/bin/env python3
"""Checks the links, anchors and repository paths in the manual, and the pages that other files mention."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
CODE_BLOCK = re.compile(r"^( *)```.*?^\1```$", re.MULTILINE | re.DOTALL)
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
# A link without a scheme, which is relative to its page.
LINK = re.compile(r"\]\(([^):#]*)(?:#([^)]*))?\)")
# A path that starts at the root of the repository. It may contain wildcards.
PATH = re.compile(r"(?<![\w./-])(?:core|node|cli|jepsen|sim|fuzz|ci|docs|\.ci|\.cargo|\.github)/[\w./*-]*[\w*/]")


def pages() -> list[Path]:
    """Returns the pages of the manual and those at the root of the repository."""
    return sorted([*REPOSITORY.glob("*.md"), *REPOSITORY.glob("docs/**/*.md")])


def prose(page: Path) -> str:
    """Returns the text of `page` without its code blocks."""
    return CODE_BLOCK.sub("", page.read_text())


def anchors(page: Path) -> set[str]:
    """Returns the anchors that GitHub generates for the headings of `page`."""
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in HEADING.findall(prose(page))}


def broken_references(page: Path) -> Iterator[str]:
    """Yields each link, anchor and path in `page` that does not exist."""
    for name, anchor in LINK.findall(prose(page)):
        target = page.parent / name if name else page
        if not target.exists():
            yield name
        elif anchor and anchor not in anchors(target):
            yield f"{name}#{anchor}"
    for path in PATH.findall(page.read_text()):
        if not any(REPOSITORY.glob(path.rstrip("/"))):
            yield path


def broken_mentions() -> Iterator[tuple[str, str]]:
    """Yields the file and the name for each missing page that a source file or a script mentions."""
    search = ["git", "grep", "-IoE", r"docs/[[:alnum:]/_-]+\.md", "--", ":!*.md"]
    for line in subprocess.run(search, cwd=REPOSITORY, capture_output=True, text=True, check=False).stdout.splitlines():
        file, _, name = line.rpartition(":")
        if not (REPOSITORY / name).exists():
            yield file, name


def main() -> int:
    """Prints every broken reference, and returns the exit code."""
    broken = [(str(page.relative_to(REPOSITORY)), name) for page in pages() for name in broken_references(page)]
    broken += broken_mentions()
    for file, name in broken:
        print(f"{file} names {name}, which does not exist")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
