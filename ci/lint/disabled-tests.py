#!/usr/bin/env python3
"""Fails if a library has tests that its manifest disables.

Libraries without unit tests or doctests set `test = false` or `doctest = false`, which saves a pass of the compiler.
`test = false` also needs `bench = false`, because `cargo clippy --all-targets` would otherwise still make that pass.
"""

import json
import re
import subprocess
import sys
from pathlib import Path


def has_doctest(source: str) -> bool:
    opening_fences = re.findall(r"(?m)^ *//[/!] *```(.*)", source)[::2]
    return any(language not in ("text", "sh", "toml") for language in opening_fences)


def main() -> None:
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"]))
    for library in (it for package in metadata["packages"] for it in package["targets"] if "lib" in it["kind"]):
        for file in Path(library["src_path"]).parent.rglob("*.rs"):
            source = file.read_text(encoding="utf-8")
            if not library["test"] and re.search(r"#\[(tokio::)?test\b", source):
                sys.exit(f"{file} has a test: remove `test = false` from its Cargo.toml")
            if not library["doctest"] and has_doctest(source):
                sys.exit(f"{file} has a doctest: remove `doctest = false` from its Cargo.toml")


if __name__ == "__main__":
    main()
