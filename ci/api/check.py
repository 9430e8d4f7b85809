#!/usr/bin/env python3
"""Checks that the Rust API of all packages is compatible with the releases, which ci/api/released.txt lists.

It also checks that each new public enum or struct is #[non_exhaustive] or #[doc(hidden)], and that the documentation has no
warnings.

cargo-semver-checks cannot do this job. It does not follow re-exports between packages (its issue 638), and it does not
compare the types in signatures.
"""

import argparse
import gc
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import listing
from crates import clippy_variables, document, document_commit
from facts import Api, Fact

RELEASED = Path(__file__).resolve().with_name("released.txt")
BUILDS = [
    ["--locked", "--workspace", "--features", "quorate-sim/grpc"],
    # The server refuses to compile with these features.
    ["--locked", "-p", "quorate-core", "-p", "quorate-sim", "--features", "quorate-sim/grpc,marks,mutants"],
]
# The modules that are complete only in the second build.
NEEDS_FEATURES = re.compile(r"quorate_core::(mutant|reach)::|quorate_sim::mutants::")


def broken(released: set[Fact], api: Api) -> Iterator[tuple[Fact, str | None]]:
    """Yields each released fact that no longer holds, with the value that has replaced it, if any."""
    values = defaultdict(list)
    for fact in api.facts:
        values[fact.subject, fact.aspect].append(fact.value)
    for fact in sorted(set(map(api.translate, released)) - api.facts.keys()):
        now = None if fact.aspect in ("impl", "path") else " | ".join(values[fact.subject, fact.aspect]) or None
        # A trait may require less than before.
        if not (fact.aspect == "requires" and now and set(now.split(", ")) <= {"none", *fact.value.split(", ")}):
            yield fact, now


def problems(released: set[Fact], api: Api) -> list[str]:
    found = [f"changed: {fact}\n    now: {now}" if now else f"removed: {fact}" for fact, now in broken(released, api)]
    known = {api.translate(fact).subject for fact in released}
    return found + sorted(
        f"new: {item.path} must be private, #[non_exhaustive] or #[doc(hidden)]"
        for item in api.items
        if item.kind in ("enum", "struct")
        and item.is_exhaustive
        and any(item.paths.values())
        and item.path not in known
    )


def record(released: set[Fact], api: Api) -> set[Fact]:
    """Returns the facts that must hold after `api` is released. New hidden items are internal, so they are left out."""
    return set(map(api.translate, released)) | {fact for fact, is_visible in api.facts.items() if is_visible}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--quick", action="store_true", help="leave out the build with marks and mutants")
    choice.add_argument(
        "--record",
        nargs="?",
        const="",
        metavar="COMMIT",
        help="check this release or else the working tree, and add its new API to the listing if the check passes",
    )
    arguments = parser.parse_args()
    gc.disable()  # Collections take most of the time while the JSON is loaded, and free nothing.
    try:
        if arguments.quick:
            # rustdoc needs the metadata of each library. Share it with ci/lint/check.sh instead of compiling it again.
            os.environ.update(clippy_variables())
        text, root = RELEASED.read_text(encoding="utf-8-sig"), RELEASED.parents[2]
        released, builds = listing.parse(text), BUILDS[:1] if arguments.quick else BUILDS
        api = Api(document_commit(root, arguments.record, builds) if arguments.record else document(root, builds))
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        print(f"cannot check the API: {error}", file=sys.stderr)
        return 2
    if arguments.quick:
        released -= {fact for fact, _ in broken(released, api) if NEEDS_FEATURES.match(fact.subject)}
    if found := problems(released, api):
        print(*found, 'See "Change the Rust API" in docs/internals/contributing.md.', sep="\n")
        return 1
    print(f"all {len(released)} facts about the released API still hold")
    if arguments.record is not None:
        commits = list(dict.fromkeys(listing.releases(text) + arguments.record.split()))
        RELEASED.write_text(listing.render(record(released, api), commits), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
