#!/usr/bin/env python3
"""Runs the manual's examples and the CLI's tests of earlier releases with today's quoratectl.

Each runs with today's server, and with the release's own. Every failure must be listed in differences.toml, and every
listed difference must occur. Tests with #[ignore] do not run.
QUORATE_BIN and QUORATECTL_BIN name today's programs.
"""

import argparse
import json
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
# The tests of several members run themselves again as each member. This code runs the chosen server instead.
EXEC = """
flags.extend(std::env::args().any(|it| it.ends_with("member_with_v2")).then(|| "--enable-v2".to_owned()));
panic!("{}", std::os::unix::process::CommandExt::exec(Command::new(env!("QUORATE_BIN")).args(&flags)));
"""

# The output of each test or page that has failed, by its name.
Failures = dict[str, str]


def cargo(*words: str) -> str:
    return subprocess.check_output(["cargo", *words, "--locked"], cwd=ROOT, text=True)


def libraries() -> list[str]:
    """Builds today's libraries, and returns rustc's arguments for those that the CLI's tests may use."""
    host = cargo("-vV").split("host: ")[1].split()[0]
    metadata = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={host}"))
    cli = next(it["id"] for it in metadata["packages"] if it["name"] == "quorate-cli")
    node = next(it for it in metadata["resolve"]["nodes"] if it["id"] == cli)
    names = {it["pkg"]: it["name"] for it in node["deps"]} | {cli: "quorate_cli"}
    # This selection reuses the libraries that `cargo test` has built.
    output = cargo("build", "--workspace", "--test=all", "--message-format=json-render-diagnostics")
    messages = [json.loads(line) for line in output.splitlines()]
    files = {
        names[it["package_id"]]: file
        for it in sorted(messages, key=lambda it: len(it.get("features", [])))
        for file in it.get("filenames", [])
        if it["package_id"] in names and file.endswith(".rlib")
    }
    paths = [f"dependency={metadata['target_directory']}/debug/deps"]
    paths += [path for it in messages for path in it.get("linked_paths", [])]
    return [f"--extern={name}={file}" for name, file in files.items()] + [f"-L{path}" for path in paths]


def build_tests(source: Path, arguments: list[str]) -> None:
    """Compiles a release's tests, so that they run the programs in its directory `bin`."""
    tests = source / "cli/tests"
    shutil.copy(HERE / "server.rs", tests / "cluster/server.rs")
    text, count = re.subn(r"(?m)^ *flags\..*bcrypt.*$", rf"\g<0>{EXEC}", (tests / "processes.rs").read_text())
    assert count == 1, "processes.rs starts its members in another way"
    (tests / "processes.rs").write_text(text)
    variables = {
        "CARGO_BIN_EXE_quoratectl": f"{source}/bin/quoratectl",
        "CARGO_MANIFEST_DIR": f"{source}/cli",
        "QUORATE_BIN": f"{source}/bin/quorate",
    }
    command = ["rustc", "--test", "--edition=2024", "--cap-lints=allow", f"{tests}/main.rs", "-o", f"{source}/tests"]
    subprocess.run([*command, *arguments], cwd=ROOT, env=os.environ | variables, check=True)


def accept_any_version(source: Path) -> None:
    """Replaces the server's version in a release's examples with a wildcard."""
    for page in source.glob("docs/**/*.md"):
        page.write_text(re.sub(r'"quorate":"[0-9.]+"', '"quorate":"..."', page.read_text()))


def failures_of(command: list[str], source: Path, pattern: str) -> Failures:
    """Runs a suite. `pattern` matches the name and the output of each failure."""
    variables = os.environ | {"TMPDIR": str(source), "RUST_BACKTRACE": "0"}
    done = subprocess.run(
        command, cwd=source, env=variables, capture_output=True, text=True, check=False, timeout=TIMEOUT
    )
    failures = dict(re.findall(pattern, done.stdout, re.MULTILINE | re.DOTALL))
    passed = len(re.findall(r"(?m)^ok | ok$", done.stdout))
    assert passed > 0 and bool(failures) == bool(done.returncode), f"{command} is broken:\n{done.stdout}{done.stderr}"
    print(f"  {Path(command[0]).name}: {passed} passed, {len(failures)} failed", flush=True)
    return failures


def run_suites(source: Path, server: Path) -> Failures:
    for name, program in [("quorate", server), ("quoratectl", Path(os.environ["QUORATECTL_BIN"]))]:
        (source / "bin" / name).unlink(missing_ok=True)
        (source / "bin" / name).symlink_to(program.resolve(strict=True))
    examples = [f"{source}/ci/docs/examples.py", f"{source}/bin", "--timeout=600"]
    pages = failures_of(examples, source, r"^FAILED (\S+): (.*?)(?=^ok  |^FAILED |\Z)")
    return pages | failures_of([f"{source}/tests"], source, r"^---- (\S+) stdout ----$(.*?)(?=^---- |^failures:)")


def problems(release: str, server: str, failures: Failures) -> list[str]:
    """Compares the failures with the list of differences."""
    found, unexplained = [], dict(failures)
    for it in tomllib.loads((HERE / "differences.toml").read_text()).get("difference", []):
        assert it["reason"], f"{it['name']} needs a reason"
        if release in it["releases"] and server in it["servers"]:
            if it["output"] in failures.get(it["name"], ""):
                del unexplained[it["name"]]
            else:
                found.append(f"{it['name']} does not fail as differences.toml says")
    return found + [f"{name} fails:\n{output.strip()}" for name, output in unexplained.items()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("servers", type=Path, help="the directory with a program quorate-RELEASE for each release")
    parser.add_argument("releases", nargs="+", help="the commits of the releases")
    options = parser.parse_args()
    arguments, has_failed = libraries(), False
    for release in options.releases:
        with tempfile.TemporaryDirectory() as directory:
            source = Path(directory)
            tar = subprocess.check_output(["git", "archive", release], cwd=ROOT)
            subprocess.run(["tar", "--extract"], input=tar, cwd=source, check=True)
            (source / "bin").mkdir()
            accept_any_version(source)
            build_tests(source, arguments)
            servers = {"current": Path(os.environ["QUORATE_BIN"]), "released": options.servers / f"quorate-{release}"}
            for kind, server in servers.items():
                print(f"{release}, with the {kind} server:", flush=True)
                for problem in problems(release, kind, run_suites(source, server)):
                    print(f"FAILED {problem}", flush=True)
                    has_failed = True
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
