#!/usr/bin/env python3
"""Fails if a directory of Rust modules is part of a dependency cycle. Run it in the repository to check.

The check compares modules that have the same parent. Each counts together with everything below it, so a path in
`grpc/watch.rs` that names `crate::v2::V2` makes `grpc` depend on `v2`. A module may use the items of its ancestors.

Below the top of a crate, only subdirectories are compared, because the files beside them often implement one type
together. In the directories of `LAYERED`, the files are compared too.

If a crate's root lists its modules under comments `// Layer N`, no module may use one of a later layer.

Tests are exempt.
"""

import re
import subprocess
import sys
from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# A module or an item, as the names that lead to it from the root of its crate.
Name = tuple[str, ...]
# For each module, the siblings that it uses, each with the place of one use.
Graph = dict[Name, dict[Name, str]]

# In these directories, not even two files may depend on each other.
LAYERED = {Path("cli/src/v2")}

COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|r(\#*)".*?"\1|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)'""",
    re.DOTALL,
)
# These patterns rely on rustfmt's indentation to find the end of an item.
TEST_ITEM = re.compile(r"^( *)#\[cfg\(test\)\]\n\1[^;{]*(?:;|\{[^\n]*\};?$|\{.*?^\1\})", re.MULTILINE | re.DOTALL)
MODULE = re.compile(r"^(?:pub\S* )?mod (\w+)(?:;| \{$(.*?)^\})", re.MULTILINE | re.DOTALL)
USE_OR_PATH = re.compile(r"\buse ([^;]+);|\b((?:crate|super)(?:::\w+)+)")


@dataclass
class Module:
    """The paths that the code of one module contains."""

    file: Path
    paths: list[Name]
    # The path behind each name that a `use` declaration binds.
    imports: dict[str, Name]


def expand(tree: str) -> Iterator[tuple[str, Name]]:
    """Yields the bound name and the path for each leaf of a tree such as `a::{b, c::d as e}`."""
    prefixes: list[Name] = [()]
    for text, delimiter in re.findall(r"([^{},]*)([{},]|$)", tree):
        written, _, alias = text.partition(" as ")
        path = prefixes[-1] + tuple(word for word in re.findall(r"\w+", written) if word != "self")
        if delimiter == "{":
            prefixes.append(path)
        elif path and text.strip():
            yield alias.strip() or path[-1], path
        if delimiter == "}":
            prefixes.pop()


class Crate:
    """The modules of a library or a program."""

    def __init__(self, root: Path) -> None:
        """Reads the crate whose `lib.rs` or `main.rs` is `root`."""
        self.directory = root.parent
        self.modules: dict[Name, Module] = {}
        source = root.read_text()
        self.read((), root, source)
        sections = source.split("\n// Layer ")
        self.layers: dict[Name, int] = {
            (name,): n for n, section in enumerate(sections) for name, _ in MODULE.findall(section)
        }
        directories = {name[:-1] for name in self.modules}
        # The modules that must not be part of a cycle.
        self.checked = directories | {name for name, module in self.modules.items() if module.file.parent in LAYERED}

    def read(self, name: Name, file: Path, source: str) -> None:
        """Adds the module `name` and all modules below it."""
        code = TEST_ITEM.sub("", COMMENT_OR_LITERAL.sub("", source))
        module = self.modules[name] = Module(file, [], {})
        for tree, path in USE_OR_PATH.findall(MODULE.sub("", code)):
            leaves = list(expand(tree or path))
            module.paths += [leaf for _, leaf in leaves]
            if tree:
                module.imports.update(leaves)
        for child, body in MODULE.findall(code):
            if body:
                self.read((*name, child), file, body.replace("\n    ", "\n"))
            else:
                child_file = self.directory.joinpath(*name, f"{child}.rs")
                self.read((*name, child), child_file, child_file.read_text())

    def resolve(self, scope: Name, path: Name) -> Name:
        """Returns the module that defines the item which `scope` calls `path`. Follows re-exports."""
        for word in path:
            imported = self.modules[scope].imports.get(word)
            if word == "crate":
                scope = ()
            elif word == "super":
                scope = scope[:-1]
            elif (*scope, word) in self.modules:
                scope = (*scope, word)
            elif imported and imported[0] != word:
                return self.resolve(scope, imported)
            else:
                break
        return scope

    def graph(self) -> Graph:
        """Returns the dependencies between siblings."""
        graph: Graph = defaultdict(dict)
        for name, module in self.modules.items():
            for path in module.paths:
                target = self.resolve(name, path)
                depth = next((n for n, (a, b) in enumerate(zip(name, target, strict=False), 1) if a != b), None)
                if depth == 1 or (depth and {name[:depth], target[:depth]} <= self.checked):
                    graph[name[:depth]].setdefault(target[:depth], f"{module.file} uses {'::'.join(path)}")
        return graph

    def cycles(self) -> Iterator[list[str]]:
        """Yields a cycle for each checked module that is part of one."""
        graph = self.graph()
        for name in sorted(self.checked):
            if cycle := shortest_cycle(graph, name):
                yield cycle

    def upward_uses(self) -> list[str]:
        """Returns the uses of a module from a later layer."""
        graph = self.graph()
        uses = ((layer, target, use) for name, layer in self.layers.items() for target, use in graph[name].items())
        return [use for layer, target, use in uses if self.layers[target] > layer]


def shortest_cycle(graph: Graph, start: Name) -> list[str] | None:
    """Returns the uses that lead from `start` back to it, if there are any."""
    queue: deque[tuple[Name, list[str]]] = deque([(start, [])])
    seen = set()
    while queue:
        name, uses = queue.popleft()
        for target, use in graph[name].items():
            if target == start:
                return [*uses, use]
            if target not in seen:
                seen.add(target)
                queue.append((target, [*uses, use]))
    return None


def main() -> int:
    """Prints every violation, and returns the exit code."""
    search = ["git", "ls-files", ":/*/lib.rs", ":/*/main.rs", ":/!*/tests/*"]
    roots = subprocess.run(search, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    crates = [Crate(Path(root)) for root in roots]
    cycles = {frozenset(cycle): cycle for crate in crates for cycle in crate.cycles()}
    for cycle in cycles.values():
        print("these modules form a cycle:", *cycle, sep="\n  ")
    upward = [use for crate in crates for use in crate.upward_uses()]
    for use in upward:
        print(f"{use}, which is in a later layer")
    print(f"checked {sum(len(crate.modules) for crate in crates)} modules in {len(crates)} crates")
    return 1 if cycles or upward or not crates else 0


if __name__ == "__main__":
    sys.exit(main())
