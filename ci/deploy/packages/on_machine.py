"""Runs a command on a new machine, which has DIRECTORY at /run/test: on_machine.py DIRECTORY COMMAND..."""

import subprocess
import sys
from pathlib import Path

from containers import create_host, create_switch, run
from machines import Machine

SHARED = Path("/run/test")

create_switch("10.0.0.100")
create_host("a", "10.0.0.1")
SHARED.mkdir()
run("mount", "-o", "bind,ro", sys.argv[1], str(SHARED))
entrance = Machine("a", SHARED).entrance()
if code := subprocess.call([*entrance, *sys.argv[2:]]):
    print(run(*entrance, "journalctl", "--unit=quorate", "--lines=15", "--output=cat"))
sys.exit(code)
