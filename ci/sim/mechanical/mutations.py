"""Finds the mechanical mutations of Rust source, and plants them behind a run-time switch."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

SOURCES = ["core/src", "node/member/src"]
# The server does not run these modules. They contain tests, test instruments, and conversions for released types.
EXCLUDED = {"tests", "reach"}
OBSERVER = Path("core/src/replica/observer.rs")
OPERATORS = {
    "==": "!=",
    "!=": "==",
    "<": "<=",
    "<=": "<",
    ">": ">=",
    ">=": ">",
    "&&": "||",
    "||": "&&",
    "+": "-",
    "-": "+",
}
DELETABLE = {"call_expression", "try_expression", "assignment_expression", "compound_assignment_expr"}

SWITCH = """
pub mod mutation {
    extern crate std;
    use std::sync::{LazyLock, Once};
    static ON: LazyLock<Option<usize>> = LazyLock::new(|| std::env::var("MUTATION").ok()?.parse().ok());
    static REACHED: [Once; 10_000] = [const { Once::new() }; 10_000];
    pub fn is_on(number: usize) -> bool {
        REACHED[number].call_once(|| std::eprintln!("reached mutation {number}"));
        *ON == Some(number)
    }
}
"""


@dataclass(frozen=True)
class Mutation:
    """Replaces the expression between two byte offsets of a file."""

    file: str
    line: int
    start: int
    end: int
    replacement: str
    description: str

    def overlaps(self, other: Mutation) -> bool:
        return self.file == other.file and self.start < other.end and other.start < self.end


def text(node: Node | None) -> str:
    return node.text.decode() if node and node.text else ""


def walk(node: Node) -> Iterator[Node]:
    """Yields the nodes below `node`, without tests and without code that runs at compile time."""
    is_test = False
    for child in node.named_children:
        if child.type == "attribute_item":
            is_test |= "cfg(test)" in text(child)
            continue
        is_const = any(part.type == "function_modifiers" and "const" in text(part) for part in child.children)
        if not (is_test or is_const or child.type in ("const_item", "static_item", "const_block", "array_type")):
            yield child
            yield from walk(child)
        is_test = False


def changes(node: Node) -> Iterator[tuple[Node, str, str]]:
    """Yields each expression to replace, with its replacement and the name of the change."""
    field = node.child_by_field_name
    if node.type == "binary_expression" and (old := text(field("operator"))) in OPERATORS:
        new = OPERATORS[old]
        yield node, f"({text(field('left'))}) {new} ({text(field('right'))})", f"{old} to {new}"
    elif node.type == "if_expression" and (condition := field("condition")) and not condition.type.startswith("let_"):
        yield condition, f"!({text(condition)})", "negate"
    elif node.type == "expression_statement" and node.children[0].type in DELETABLE:
        yield node, "", "delete"


def find_mutations(root: Path) -> Iterator[Mutation]:
    parser = Parser(Language(tree_sitter_rust.language()))
    for path in sorted(path.relative_to(root) for source in SOURCES for path in (root / source).rglob("*.rs")):
        if EXCLUDED.isdisjoint(path.with_suffix("").parts) and path != OBSERVER:
            source = (root / path).read_bytes()
            for node in walk(parser.parse(source).root_node):
                for it, replacement, name in changes(node):
                    line = source.count(b"\n", 0, it.start_byte) + 1
                    description = f"{name}: {' '.join(text(it).split())[:100]}"
                    yield Mutation(str(path), line, it.start_byte, it.end_byte, replacement, description)


def plant(file: str, source: bytes, mutations: dict[int, Mutation]) -> tuple[bytes, dict[int, int]]:
    """Returns the source of `file` with its mutations, and the new byte offset of each."""
    result, offsets, position = b"", {}, 0
    core = "crate" if file.startswith("core/") else "::quorate_core"
    for start, number in sorted((it.start, number) for number, it in mutations.items() if it.file == file):
        mutation = mutations[number]
        result += source[position:start]
        offsets[number], position = len(result), mutation.end
        original = source[start:position].decode()
        choice = f"if {core}::mutation::is_on({number}) {{ {mutation.replacement} }} else {{ {original} }}"
        result += (f"({choice})" if mutation.replacement else choice).encode()
    return result + source[position:] + (SWITCH.encode() if file == "core/src/lib.rs" else b""), offsets
