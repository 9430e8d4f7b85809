#!/usr/bin/env python3
"""Generates man pages and shell completions from the programs' `--help` texts, so that they cannot go out of date.

Usage: manuals.py DIRECTORY VERSION [EMULATOR]

DIRECTORY contains the programs. The script adds the directories `man` and `completions` to it. EMULATOR runs
programs that are built for another CPU architecture.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

EMULATOR = sys.argv[3:]
SUMMARIES = {
    "quorate": "distributed key-value store that can replace etcd",
    "quoratectl": "command-line client for Quorate and etcd",
    "quorate-sim": "deterministic simulator of Quorate clusters",
}
SERVER_SECTIONS = r""".SH ENVIRONMENT
You can also set each flag of a member, except \-\-version and \-\-check\-config, with an environment variable.
For example, ETCD_DATA_DIR sets \-\-data\-dir.
.SH FILES
.TP
.I /etc/quorate/quorate.conf
The environment variables of quorate.service.
.TP
.I /var/lib/quorate
The data of quorate.service.
.TP
.I /usr/share/doc/quorate/docs
The manual. Paths that start with docs/ refer to this directory.
"""

# Each completion script has two tables. One maps the start of a command line to its flags, and the other maps a whole
# command line to the words that can follow it. The shell completes file names if neither table has an answer.
SCRIPTS = {
    "bash": """# Completion for PROGRAM in bash.
_FUNCTION() {
  local typed="${COMP_WORDS[*]:1:COMP_CWORD-1} " current=${COMP_WORDS[COMP_CWORD]} values=
  if [[ $current == -* ]]; then
    case $typed in
FLAGS
    esac
  else
    case $typed in
WORDS
    esac
  fi
  mapfile -t COMPREPLY < <(compgen -W "$values" -- "$current")
}
complete -o default -F _FUNCTION PROGRAM
""",
    "zsh": """#compdef PROGRAM
local typed="${(j: :)words[2,CURRENT-1]} " values=
if [[ $PREFIX == -* ]]; then
    case $typed in
FLAGS
    esac
else
    case $typed in
WORDS
    esac
fi
compadd -- ${=values} || { compset -P '-*='; _files }
""",
    "fish": """# Completion for PROGRAM in fish.
function _FUNCTION
  set -l words (commandline -opc)
  if string match -q -- '-*' (commandline -ct)
    switch "$words[2..-1] "
FLAGS
    end
  else
    switch "$words[2..-1] "
WORDS
    end
  end
end
complete -c PROGRAM -a '(_FUNCTION)'
""",
}

HEADING = re.compile(r"([A-Z][^.]{0,50}):")
# A flag, an argument or a command, and the start of its description.
TWO_COLUMNS = re.compile(r" +(\S.*?) {2,}(\S.*)")
COMMAND_ENTRY = re.compile(r"  ([a-z][a-z0-9-]*(?: [a-z]+)?) +(\S.*)")
FLAG_ENTRY = re.compile(r"^(?:  | {6}|  -\w, )(--[a-z][\w-]*)", re.MULTILINE)

# The words of a subcommand, such as ("member", "add"). The program itself has no words.
Command = tuple[str, ...]


@dataclass
class Paragraph:
    """A part of a help text. `term` is a heading, a flag or a command, and `text` is prose."""

    kind: str
    term: str = ""
    text: str = ""


def output(program: Path, *arguments: str) -> str:
    """Returns the program's standard error and standard output. The server prints its usage to standard error."""
    command = [*EMULATOR, str(program), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=True, env={}, timeout=60)
    return done.stderr + done.stdout


def indent(line: str) -> int:
    """Returns the number of spaces at the start of `line`."""
    return len(line) - len(line.lstrip())


def parse(text: str) -> list[Paragraph]:
    """Splits a help text into headings, definitions, literal lines and prose."""
    paragraphs: list[Paragraph] = []
    lines = re.sub(r"^Usage: ", "Usage:\n       ", text, flags=re.MULTILINE).splitlines()
    heading = ""
    while lines:
        line = lines.pop(0).rstrip()
        if not line or line.startswith('Use "'):
            continue
        if HEADING.fullmatch(line):
            heading = line[:-1]
            paragraphs.append(Paragraph("heading", heading))
            continue
        is_command_list = heading.lower().endswith("commands") or heading.startswith("Commands to ")
        columns = (COMMAND_ENTRY if is_command_list else TWO_COLUMNS).fullmatch(line)
        # `margin` is the least indentation of the lines that continue this paragraph.
        if columns:
            paragraph = Paragraph("command" if is_command_list else "definition", *columns.groups())
            margin = columns.start(2)
        elif indent(line) and (line.lstrip().startswith("-") or (lines and indent(lines[0]) > indent(line))):
            paragraph, margin = Paragraph("definition", line.strip()), indent(line) + 1
        elif indent(line) and (heading.startswith(("Usage", "Example")) or line.lstrip().startswith("quorate")):
            paragraphs.append(Paragraph("literal", line.strip()))
            continue
        else:
            paragraph, margin = Paragraph("prose", text=line.strip()), indent(line)
        while lines and lines[0].strip() and indent(lines[0]) >= margin and not HEADING.fullmatch(lines[0]):
            if FLAG_ENTRY.match(lines[0]) or (paragraph.kind == "prose" and indent(lines[0]) > margin):
                break
            paragraph.text = f"{paragraph.text} {lines.pop(0).strip()}".strip()
        paragraphs.append(paragraph)
    return paragraphs


def help_texts(program: Path, command: Command = ()) -> Iterator[tuple[Command, str]]:
    """Yields the help text of `command`, and those of its subcommands."""
    if command == ("options",):
        # This command of quoratectl is itself a help text, which lists the global flags.
        text = output(program, *command)
    elif program.name == "quoratectl" and not command:
        text = output(program, "help", "--all")
    else:
        text = output(program, *command, "--help")
    yield command, text
    if program.name == "quorate":
        # The server has no list of commands. Its usage shows them, as in "quorate gateway start [flags]".
        usages = [] if command else re.findall(r"^  quorate((?: [a-z][a-z-]*)+)(?= \[|$)", text, re.MULTILINE)
    else:
        usages = [paragraph.term for paragraph in parse(text) if paragraph.kind == "command"]
    for usage in dict.fromkeys(usages):
        if usage.split()[0] != "help":
            yield from help_texts(program, (*command, *usage.split()))


def roff(text: str) -> str:
    """Escapes `text`, so that man shows it unchanged."""
    escapes = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", '"': r"\(dq", "~": r"\(ti", "^": r"\(ha"}
    escaped = "".join(escapes.get(char, char if char.isascii() else rf"\[u{ord(char):04X}]") for char in text)
    return rf"\&{escaped}" if escaped.startswith(".") else escaped


def man_page(name: str, version: str, texts: dict[Command, str]) -> str:
    """Returns a man page with one section for the program, and one for each subcommand."""
    date = time.strftime("%Y-%m-%d", time.gmtime(int(os.environ.get("SOURCE_DATE_EPOCH", time.time()))))
    lines = [f'.TH {roff(name.upper())} 1 {date} "Quorate {version}" "Quorate manual"', ".nh", ".ad l"]
    lines += [".SH NAME", rf"{roff(name)} \- {roff(SUMMARIES[name])}"]
    for command, text in texts.items():
        lines.append(f".SH {roff(' '.join((name, *command)).upper()) if command else 'DESCRIPTION'}")
        for paragraph in parse(text):
            if paragraph.kind == "heading":
                lines.append(f".SS {roff(paragraph.term)}")
            elif paragraph.kind == "prose":
                lines += [".PP", roff(paragraph.text)]
            elif paragraph.text:
                lines += [".TP", rf"\fB{roff(paragraph.term)}\fR", roff(paragraph.text)]
            else:
                lines += [".PP", rf"\fB{roff(paragraph.term)}\fR"]
    if name == "quorate":
        lines += SERVER_SECTIONS.splitlines()
    lines += [".SH SEE ALSO", ", ".join(rf"\fB{roff(other)}\fR(1)" for other in SUMMARIES if other != name)]
    return "\n".join(lines) + "\n"


def completion(name: str, shell: str, texts: dict[Command, str]) -> str:
    """Returns a script that completes the program's subcommands and flags in `shell`."""

    def case(typed: str, is_prefix: bool, values: list[str]) -> str:
        star, listed = "*" if is_prefix else "", " ".join(dict.fromkeys(values))
        if shell == "fish":
            return f"      case '{typed}{star}'; string split ' ' -- '{listed}'"
        return f"      '{typed}'{star}) values='{listed}' ;;"

    # The first matching case wins, so the longest commands come first.
    flags = [
        case("".join(f"{word} " for word in command), True, [*FLAG_ENTRY.findall(texts[command]), "--help"])
        for command in sorted(texts, key=len, reverse=True)
    ]
    following: dict[Command, list[str]] = {}
    for command in texts:
        for position, word in enumerate(command):
            following.setdefault(command[:position], []).append(word)
    words = [case(" ".join(typed) + " ", False, values) for typed, values in following.items()]
    script = SCRIPTS[shell].replace("FUNCTION", name.replace("-", "_")).replace("PROGRAM", name)
    return script.replace("\nFLAGS\n", "\n".join(["", *flags, ""])).replace("\nWORDS\n", "\n".join(["", *words, ""]))


def main() -> None:
    """Writes the man page and the completion scripts of each program."""
    directory, version = Path(sys.argv[1]).resolve(), sys.argv[2]
    (directory / "man").mkdir()
    (directory / "completions").mkdir()
    for name in SUMMARIES:
        program = directory / name
        texts = dict(help_texts(program))
        (directory / "man" / f"{name}.1").write_text(man_page(name, version, texts))
        for shell in SCRIPTS:
            # quoratectl has its own scripts, which also complete keys, members and users.
            is_client = name == "quoratectl"
            script = output(program, "completion", shell) if is_client else completion(name, shell, texts)
            (directory / "completions" / f"{name}.{shell}").write_text(script)


if __name__ == "__main__":
    main()
