"""Reads the steps of the manual's runbooks. A step is a `sh` block that follows `<!-- test: runbook NAME -->`."""

import re
import subprocess
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path

STEP = re.compile(r"<!-- test: runbook (\S+) -->\n *```sh\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
STEP_TIMEOUT = 600


def substitute(text: str, words: Mapping[str, str]) -> str:
    """Replaces each whole word at most once, as a reader does who adapts an example to another member."""
    pattern = "|".join(rf"(?<!\w){re.escape(word)}(?!\w)" for word in sorted(words, key=len, reverse=True))
    return re.sub(pattern, lambda found: words[found[0]], text) if words else text


def shell(script: str, directory: Path, prefix: Sequence[str] = (), check: bool = True) -> str:
    """Runs `script` in bash, and returns its output. Without `check`, it continues after errors, as a terminal does."""
    options = ["-euo", "pipefail"] if check else []
    command = [*prefix, "env", f"--chdir={directory}", "bash", *options, "-c", script]
    done = subprocess.run(command, input="", capture_output=True, text=True, check=False, timeout=STEP_TIMEOUT)
    assert done.returncode == 0 or not check, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout if check else done.stdout + done.stderr


def console_commands(page: str, heading: str) -> list[str]:
    """Returns the commands that follow a `$` prompt in a page of docs/operations, from `heading` to the next `##`."""
    _, found, rest = Path("docs/operations", page).read_text().partition(f"\n{heading}\n")
    assert found, f"{page} has no heading {heading!r}"
    return re.findall(r"^\$ (.*)", rest.partition("\n## ")[0], re.MULTILINE)


class Manual:
    """The steps of some pages in docs/operations."""

    def __init__(self, *pages: str) -> None:
        text = "".join(Path("docs/operations", page).read_text() for page in pages)
        self.steps = {name: textwrap.dedent(body) for name, body in STEP.findall(text)}
        assert len(self.steps) == text.count("<!-- test: runbook"), f"{pages}: a step is malformed or repeats a name"
        self.unused = set(self.steps)

    def step(self, name: str, words: Mapping[str, str] | None = None) -> str:
        self.unused.discard(name)
        return substitute(self.steps[name], words or {})

    def check_all_used(self) -> None:
        assert not self.unused, f"no test runs these steps of the manual: {sorted(self.unused)}"
