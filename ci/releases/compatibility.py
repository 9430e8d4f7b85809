#!/usr/bin/env python3
"""Checks that what the last release's manual shows still works.

Its Rust examples must compile with today's libraries. Its shell examples run with today's quoratectl, both on today's
server and on the release's own. Every failure must be listed in differences.toml, and every listed difference must occur.
QUORATE_BIN and QUORATECTL_BIN name today's programs.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TIMEOUT = 1800

# The output of each page that has failed, by its name.
Failures = dict[str, str]


def compile_rust_examples(source: Path) -> None:
    """Type-checks a release's example applications, with today's packages in place of its own."""
    applications = source / "jepsen/clients/rust"
    for manifest in applications.glob("*/Cargo.toml"):
        manifest.write_text(manifest.read_text().replace("../../../..", str(ROOT)))
    # The example of `Cluster` is a part of the simulator's package, so it needs a package to be compiled in.
    shutil.copytree(source / "sim/examples", applications / "fencing/examples")
    with (applications / "fencing/Cargo.toml").open("a") as file:
        file.write(f'quorate-core = {{ path = "{ROOT}/core" }}\nmadsim = "0.2"\n')
    shutil.copy(ROOT / "jepsen/clients/rust/Cargo.lock", applications)
    command = ["cargo", "check", "--workspace", "--all-targets", f"--target-dir={ROOT}/target/clients/rust"]
    subprocess.run(command, cwd=applications, check=True, timeout=TIMEOUT)


def accept_any_version(source: Path) -> None:
    """Replaces the server's version in a release's examples with a wildcard."""
    for page in source.glob("docs/**/*.md"):
        page.write_text(re.sub(r'"quorate":"[0-9.]+"', '"quorate":"..."', page.read_text()))


def fetch_go_modules(source: Path) -> None:
    """Fills Go's cache with the versions that a release's examples use, because the examples run without a network."""
    command = ["go", "list", "-deps", "go.etcd.io/etcd/client/v3"]
    subprocess.run(command, cwd=source / "jepsen/clients/go", stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT)


def run_shell_examples(source: Path, server: Path) -> Failures:
    for name, program in [("quorate", server), ("quoratectl", Path(os.environ["QUORATECTL_BIN"]))]:
        (source / "bin" / name).unlink(missing_ok=True)
        (source / "bin" / name).symlink_to(program.resolve(strict=True))
    command = [f"{source}/ci/docs/examples.py", f"{source}/bin", "--timeout=600"]
    variables = os.environ | {"TMPDIR": str(source), "RUST_BACKTRACE": "0"}
    done = subprocess.run(
        command, cwd=source, env=variables, capture_output=True, text=True, check=False, timeout=TIMEOUT
    )
    failures = dict(re.findall(r"(?ms)^FAILED (\S+): (.*?)(?=^ok  |^FAILED |\Z)", done.stdout))
    passed = len(re.findall(r"(?m)^ok ", done.stdout))
    assert passed > 0 and bool(failures) == bool(done.returncode), f"{command} is broken:\n{done.stdout}{done.stderr}"
    print(f"  {passed} pages passed, {len(failures)} failed", flush=True)
    return failures


def problems(server: str, failures: Failures) -> list[str]:
    """Compares the failures with the list of differences."""
    found, unexplained = [], dict(failures)
    for it in tomllib.loads((HERE / "differences.toml").read_text()).get("difference", []):
        assert it["reason"], f"{it['page']} needs a reason"
        if server in it["servers"]:
            if it["output"] in failures.get(it["page"], ""):
                del unexplained[it["page"]]
            else:
                found.append(f"{it['page']} does not fail as differences.toml says")
    return found + [f"{page} fails:\n{output.strip()}" for page, output in unexplained.items()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="the commit of the release")
    parser.add_argument("server", type=Path, help="the server of the release")
    options = parser.parse_args()
    has_failed = False
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory)
        tar = subprocess.check_output(["git", "archive", options.release], cwd=ROOT)
        subprocess.run(["tar", "--extract"], input=tar, cwd=source, check=True)
        (source / "bin").mkdir()
        accept_any_version(source)
        fetch_go_modules(source)
        for kind, server in {"current": Path(os.environ["QUORATE_BIN"]), "released": options.server}.items():
            print(f"{options.release}, with the {kind} server:", flush=True)
            for problem in problems(kind, run_shell_examples(source, server)):
                print(f"FAILED {problem}", flush=True)
                has_failed = True
        compile_rust_examples(source)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
