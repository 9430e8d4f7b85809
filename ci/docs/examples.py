#!/usr/bin/env python3
"""Runs the shell examples of the manual, and compares their output with the output that the manual shows.

Each page runs in its own shell and temporary directory. Pages run in parallel, each in its own network namespace. Where
`unshare` is not allowed, they run one after another on loopback.

A `sh` block is run as a whole. In a `console` block, each command starts with `$ ` and is followed by its output,
in which `...` matches any text. Every command must succeed. HTML comments in the page change this:

    <!-- test: skip, REASON -->     do not run the next block
    <!-- test: runbook NAME -->     do not run the next block, because a script in ci/deploy or ci/apps runs it by this name
    <!-- test: varies -->           in the next block, ignore numbers, IDs, table borders and the order of lines
    <!-- test: prints TEXT -->      the last command of the next block must print TEXT; its shown output is an example
    <!-- test: fails -->            the last command of the next block must exit with a code other than 0
    <!-- test: types WORD... -->    each command of the next `console` block gets these answers at its prompts
    <!-- test: file NAME -->        save the next block as NAME
    <!-- test: run COMMAND -->      run a command that the reader does not see
    <!-- test: needs COMMAND -->    if COMMAND fails, skip the rest of the page; with QUORATE_CI=1, fail instead
    <!-- test: terminal NAME -->    the next block is in another terminal (see below)

The first block of a terminal is a `console` block with one command. The command keeps running in the background, and
$NAME is its process ID. Each later block of that terminal is a `text` block with further output. The test waits until
the command has printed as many lines as a block shows.

Commands can use $REPOSITORY, the root of the repository.
"""

import argparse
import contextlib
import math
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
PAGES = ["README.md", "docs/getting-started.md", "docs/guides/*.md", "docs/operations/*.md"]
PAGES += ["docs/reference/configuration.md"]
# This page needs eight machines, so deploy.sh runs it.
DEPLOYMENT = REPOSITORY / "docs/operations/deploy.md"
SHELL_LANGUAGES = {"sh", "bash", "shell", "console"}
NAMESPACE = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
# Addresses that examples use without naming them in full: the default ones, and those of local clusters.
USUAL_ADDRESSES = {(f"127.0.0.{host}", port) for host in (1, 2, 3) for port in (2379, 2380)}
USUAL_ADDRESSES |= {("127.0.0.1", port) for port in (2378, 2389, 2399)}

MARKER_OR_BLOCK = re.compile(
    r"^ *<!-- test: (?P<marker>[^\n]*?) -->$|^(?P<indent> *)```(?P<language>\w*)\n(?P<body>.*?)^(?P=indent)```$",
    re.MULTILINE | re.DOTALL,
)
# A command continues after a line that ends with a backslash.
COMMAND_AND_OUTPUT = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)

# `next_lines FILE SKIP COUNT` waits up to 20 seconds for COUNT lines after the first SKIP lines, and prints them.
NEXT_LINES = """next_lines() {
  local deadline=$((SECONDS + 20))
  until [ "$(wc -l <"$1")" -ge $(($2 + $3)) ] || [ $SECONDS -ge $deadline ]; do sleep 0.05; done
  tail -n +$(($2 + 1)) "$1" | head -n "$3"
}"""


class ExampleError(Exception):
    """A page is malformed, or one of its examples does not behave as shown."""


@dataclass
class Step:
    """One command of a page, and the result that the page shows."""

    line: int
    command: str
    output: str | None = None
    varies: bool = False
    fails: bool = False
    is_prerequisite: bool = False


def block_steps(line: int, language: str, body: str, markers: dict[str, str]) -> list[Step]:
    """Returns the steps of the code block that starts at `line`."""
    if "file" in markers:
        return [Step(line, f"printf %s {shlex.quote(body)} >{shlex.quote(markers['file'])}")]
    if "skip," in markers or "runbook" in markers or language not in SHELL_LANGUAGES:
        return []
    if language != "console":
        return [Step(line, body, fails="fails" in markers)]
    if not body.startswith("$ "):
        raise ExampleError(f"line {line}: a console block must start with '$ '")
    steps = [
        Step(line + 1 + body.count("\n", 0, found.start()), found[1], found[2], varies="varies" in markers)
        for found in COMMAND_AND_OUTPUT.finditer(body)
    ]
    steps[-1].fails = "fails" in markers
    if "types" in markers:
        answers = shlex.quote("\n".join(markers["types"].split()))
        for step in steps:
            step.command = f"{{ {step.command}\n}} <<<{answers}"
    if "prints" in markers:
        steps[-1].output, steps[-1].varies = f"...{markers['prints']}...\n", False
    return steps


def terminal_step(line: int, body: str, markers: dict[str, str], lines_shown: dict[str, int]) -> Step:
    """Returns the step of a block in another terminal. `lines_shown` counts each terminal's output so far."""
    name = markers["terminal"]
    log, start, output = f'"$RESULTS/{name}.terminal"', "", body
    if name not in lines_shown:
        found = COMMAND_AND_OUTPUT.fullmatch(body)
        if not found or not name.isidentifier():
            raise ExampleError(f"line {line}: a terminal needs a variable name, and must begin with one command")
        start, output, lines_shown[name] = f": >{log}; {found[1]} >>{log} 2>&1 & {name}=$!; ", found[2], 0
    skip, count = lines_shown[name], output.count("\n")
    lines_shown[name] += count
    return Step(line, f"{start}next_lines {log} {skip} {count}", output, varies="varies" in markers)


def parse(text: str) -> list[Step]:
    """Returns the steps of a page, in order."""
    steps: list[Step] = []
    markers: dict[str, str] = {}
    lines_shown: dict[str, int] = {}
    for found in MARKER_OR_BLOCK.finditer(text):
        line = text.count("\n", 0, found.start()) + 1
        if found["marker"] is None:
            body = re.sub(f"(?m)^{found['indent']}", "", found["body"])
            if "terminal" in markers:
                steps.append(terminal_step(line, body, markers, lines_shown))
            else:
                steps += block_steps(line, found["language"], body, markers)
            markers = {}
            continue
        kind, _, argument = found["marker"].partition(" ")
        if kind in ("run", "needs") and argument:
            steps.append(Step(line, argument, is_prerequisite=kind == "needs"))
        elif kind in (("skip,", "runbook", "file", "terminal", "prints", "types") if argument else ("varies", "fails")):
            markers[kind] = argument
        else:
            raise ExampleError(f"line {line}: malformed marker: {found['marker']}")
    return steps


def script(steps: list[Step], results: Path) -> str:
    """Returns a bash script that saves step N's output as `N.out`, and creates `N.ok` if its exit code is right."""
    lines = ["set -e", f"RESULTS={shlex.quote(str(results))}", 'exec 2>"$RESULTS/shell.err"', NEXT_LINES]
    for number, step in enumerate(steps):
        result = shlex.quote(str(results / str(number)))
        run = f"{{\n{step.command}\n}} >{result}.out 2>&1"
        lines += [f"if {run}; then exit 1; fi" if step.fails else run, f": >{result}.ok"]
    return "\n".join(lines) + "\n"


def stable_lines(text: str) -> list[str]:
    """Returns the sorted lines of `text` without the parts that change from run to run."""
    masked = re.sub(r"\b[0-9a-f]{6,16}\b|[0-9][0-9.]*(?:[µm]?s\b)?", "0", text)
    return sorted(re.sub(r"[ ─]+", "", line) for line in masked.splitlines())


def matches(step: Step, actual: str) -> bool:
    """Returns whether `actual` is the output that the page shows for `step`."""
    if step.output is None:
        return True
    # A prompt ends with a space.
    shown, actual = step.output.strip(), actual.replace(": \n", ":\n").strip()
    if step.varies:
        return stable_lines(shown) == stable_lines(actual)
    return re.fullmatch(".*".join(map(re.escape, shown.split("..."))), actual, re.DOTALL) is not None


def check(steps: list[Step], results: Path, timed_out: bool) -> str:
    """Returns a summary of a page's run, or raises an error for its first wrong step."""
    for number, step in enumerate(steps):
        output = results / f"{number}.out"
        actual = output.read_text(errors="replace") if output.exists() else ""
        where = f"line {step.line}: {step.command.strip()}"
        if not (results / f"{number}.ok").exists():
            if step.is_prerequisite and not timed_out and os.environ.get("QUORATE_CI") != "1":
                return f"{number} steps passed; skipped the rest, which needs {where}"
            problem = "timed out" if timed_out else "succeeded, but should fail" if step.fails else "failed"
            shell_errors = results / "shell.err"
            actual += shell_errors.read_text(errors="replace") if shell_errors.exists() else ""
            raise ExampleError(f"{where}\n--- {problem}:\n{actual}")
        if not matches(step, actual):
            raise ExampleError(f"{where}\n--- the page shows:\n{step.output}--- the command printed:\n{actual}")
    return f"{len(steps)} steps passed"


def require_free_ports(steps: list[Step]) -> None:
    """Raises an error if another process listens on an address of the examples, which would then write to it."""
    named = re.findall(r"(127\.0\.0\.\d+):(\d+)", "\n".join(step.command for step in steps))
    for host, port in sorted(USUAL_ADDRESSES | {(host, int(port)) for host, port in named}):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError as error:
                raise ExampleError(f"cannot use {host}:{port}: {error.strerror}") from error


def environment(binaries: list[Path], configuration: Path) -> dict[str, str]:
    """Returns the examples' environment. It has no variable or context that could send a command to another server."""
    kept = {name: value for name, value in os.environ.items() if not re.match(r"(?i)etcd|grpc|.*_proxy$", name)}
    path = os.pathsep.join([*(str(directory.absolute()) for directory in binaries), os.environ["PATH"]])
    contexts = {"QUORATECTL_CONFIG_DIR": str(configuration), "QUORATECTL_CONTEXT": ""}
    return kept | {"PATH": path, "REPOSITORY": str(REPOSITORY), "GOPROXY": "off", "CGO_ENABLED": "0"} | contexts


def stop_group(shell: subprocess.Popen[bytes]) -> None:
    """Kills a page's shell and the servers that it started, and gives them up to two seconds to release their ports."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
        for _ in range(40):
            os.killpg(shell.pid, 0)
            time.sleep(0.05)


@contextlib.contextmanager
def started(steps: list[Step], binaries: list[Path], isolated: bool) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Starts a page's shell in its own process group, and yields the shell and the directory of its results."""
    if not isolated:
        require_free_ports(steps)
    with tempfile.TemporaryDirectory(prefix="quorate-docs-") as directory:
        results = Path(directory)
        (results / "work").mkdir()
        (results / "page.sh").write_text(script(steps, results))
        shell = subprocess.Popen(
            [*(NAMESPACE if isolated else []), "bash", str(results / "page.sh")],
            cwd=results / "work",
            env=environment(binaries, results / "configuration"),
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            yield shell, results
        finally:
            stop_group(shell)


def run_together(pages: list[Path], binaries: list[Path], isolated: bool, deadline: float) -> int:
    """Runs `pages` in parallel, prints a result for each, and returns the number of pages that failed."""
    failures = 0
    with contextlib.ExitStack() as stack:
        running = []
        for page in pages:
            try:
                if steps := parse(page.read_text()):
                    running.append((page, steps, *stack.enter_context(started(steps, binaries, isolated))))
            except ExampleError as error:
                print(f"FAILED {os.path.relpath(page)}: {error}")
                failures += 1
        for page, steps, shell, results in running:
            with contextlib.suppress(subprocess.TimeoutExpired):
                shell.wait(max(0, deadline - time.monotonic()))
            try:
                print(f"ok     {os.path.relpath(page)}: {check(steps, results, timed_out=shell.poll() is None)}")
            except ExampleError as error:
                print(f"FAILED {os.path.relpath(page)}: {error}")
                failures += 1
    return failures


def can_isolate() -> bool:
    """Returns whether this process may create a network namespace."""
    try:
        return subprocess.run([*NAMESPACE, "true"], capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False


def main() -> int:
    """Runs the pages that the command line selects, and returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="*", type=Path, help="directories to put first in PATH (default: none)")
    parser.add_argument("--page", action="append", type=Path, help="run only this page; can be repeated")
    parser.add_argument("--timeout", type=float, default=240, help="seconds for all pages together (default: 240)")
    parser.add_argument("--no-namespace", action="store_true", help="use loopback even if `unshare` is allowed")
    arguments = parser.parse_args()
    for program in ("quorate", "quoratectl"):
        if not arguments.binaries and not shutil.which(program):
            parser.error(f"{program} is not in PATH: install it, or name the directory that contains it")
        if arguments.binaries and not any((directory / program).is_file() for directory in arguments.binaries):
            parser.error(f"none of the directories contains {program}")

    # Exit through an exception, so that the servers are stopped.
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda number, _frame: sys.exit(128 + number))
    if any(page.resolve() == DEPLOYMENT for page in arguments.page or []):
        parser.error(f"{DEPLOYMENT.name} installs packages and services, so run it with ci/docs/deploy.sh")
    found = [page for pattern in PAGES for page in sorted(REPOSITORY.glob(pattern))]
    pages = arguments.page or [page for page in found if page != DEPLOYMENT]
    isolated = not arguments.no_namespace and can_isolate()
    deadline = time.monotonic() + arguments.timeout
    # On a few cores, all pages at once would exceed the time limits of their commands.
    rounds = math.ceil(6 / len(os.sched_getaffinity(0))) if isolated else len(pages)
    groups = [pages[first::rounds] for first in range(rounds)]
    failures = sum(run_together(group, arguments.binaries, isolated, deadline) for group in groups)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
