"""Remembers the jobs that have passed, for `ci/run --resume`."""

import hashlib
import os
import re
import subprocess
from pathlib import Path

# The variables that select other programs than those of the source.
PROGRAM_VARIABLES = re.compile(r"QUORATE_\w+|\w+_BIN")


class Ledger:
    """A directory with one file for each result. The file's name is a hash of the source and of the job's settings."""

    def __init__(self, repository: Path) -> None:
        self.directory = repository / os.environ.get("CARGO_TARGET_DIR", "target") / "passed"
        self.directory.mkdir(parents=True, exist_ok=True)
        self.repository = repository
        self.source = self.read_source()
        self.is_outdated = False

    def read_source(self) -> bytes:
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=self.repository)
        changes = subprocess.check_output(["git", "diff", "--binary", "--no-ext-diff", "HEAD"], cwd=self.repository)
        variables = sorted(item for item in os.environ.items() if PROGRAM_VARIABLES.fullmatch(item[0]))
        return commit + changes + repr(variables).encode()

    def has_source_changed(self) -> bool:
        """Returns whether any check has seen an edit. Undoing the edit does not help, because jobs share builds."""
        try:
            if self.read_source() != self.source:
                self.is_outdated = True
        except OSError, subprocess.CalledProcessError:
            self.is_outdated = True
        return self.is_outdated

    def path(self, settings: str) -> Path:
        return self.directory / hashlib.sha256(self.source + settings.encode()).hexdigest()

    def result(self, settings: str) -> str:
        """Returns the recorded result of the job with these settings, or an empty string."""
        path = self.path(settings)
        return path.read_text() if path.exists() else ""

    def record(self, settings: str, result: str) -> None:
        self.path(settings).write_text(result)
