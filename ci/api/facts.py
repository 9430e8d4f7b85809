"""Turns a workspace's public API into facts on which a program can rely. A compatible change only adds facts."""

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from crates import Item, Workspace, tagged
from signatures import Printer

# Programs cannot name these traits on stable Rust.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
PATH = re.compile(r"\w+(?:::\w+)+!?")


class Fact(NamedTuple):
    """For example, `Fact("quorate_core::Term", ".0", "u64")`."""

    subject: str
    aspect: str
    value: str

    def __str__(self) -> str:
        return f"{self.subject} {self.aspect}: {self.value}"


class Api:
    """The facts about a workspace."""

    def __init__(self, workspace: Workspace) -> None:
        self.workspace = workspace
        # The value is true if the fact is visible in the documentation.
        self.facts: dict[Fact, bool] = {}
        self.items = {item for item in workspace.items() if item.paths or item.kind in ("struct", "enum", "trait")}
        self.preferred = {path: item.path for item in self.items for path in item.paths}
        for item in self.items:
            self._add_item(item)
        for item in workspace.items():
            if item.kind == "impl" and not item.inner["blanket_impl"] and not item.inner["is_negative"]:
                self._add_impl(item)

    def translate(self, fact: Fact) -> Fact:
        """Rewrites a fact about an earlier version with the paths that its items prefer now."""

        def rewrite(text: str) -> str:
            return PATH.sub(lambda path: self.preferred.get(path[0], path[0]), text)

        value = fact.value if fact.aspect == "path" else rewrite(fact.value)
        return Fact(rewrite(fact.subject), rewrite(fact.aspect), value)

    def _add_item(self, item: Item) -> None:
        for path, is_visible in item.paths.items():
            self.facts[Fact(item.path, "path", path)] = is_visible
        printer = Printer(self.workspace, item.crate)
        for aspect, value, is_hidden in describe(printer, item, ""):
            self.facts[Fact(item.path, aspect or "is", value)] = any(item.paths.values()) and not is_hidden

    def _add_impl(self, block: Item) -> None:
        it, printer = block.inner, Printer(self.workspace, block.crate)
        target = printer.type(it["for"])
        printer = replace(printer, bindings={"Self": target})
        members = block.children(it["items"])
        trait = it["trait"] and printer.path(it["trait"])
        if trait in UNSTABLE_TRAITS:
            return
        is_visible = not block.is_hidden and all(any(item.paths.values()) for item in printer.mentioned)
        if trait:
            types = [member for member in members if member.kind == "assoc_type"]
            found = [(f"<{trait}>::{type.name}", printer.declaration(type), False) for type in types]
            found.append(("impl", trait + printer.where(it["generics"]), False))
        else:
            found = [fact for member in members for fact in describe(printer, member, f"::{member.name}", block)]
        for aspect, value, is_hidden in found:
            self.facts[Fact(target, aspect, value)] = is_visible and not is_hidden


def describe(printer: Printer, item: Item, name: str, *blocks: Item) -> Iterator[tuple[str, str, bool]]:
    """Yields the aspect and value of each fact about an item and its members, and whether the fact is hidden."""
    it = item.inner
    facts = {"": printer.declaration(item, *(block.inner["generics"] for block in blocks))}
    members = []
    match item.kind:
        case "function" if it["header"]["is_const"]:
            facts["usable as"] = "const"
        case "enum":
            members = item.children(it["variants"])
            if item.is_exhaustive:
                facts["all variants"] = ", ".join(member.name for member in members) or "none"
        case "struct" | "variant":
            shape, fields = tagged(it["kind"])
            ids = fields["fields"] if isinstance(fields, dict) else fields or []
            members = item.children(ids)
            has_private = len(members) < len(ids) or isinstance(fields, dict) and fields["has_stripped_fields"]
            if item.is_exhaustive and not has_private:
                names = ", ".join(sorted(member.name for member in members))
                facts["all fields"] = "none" if fields is None else f"({names})" if shape == "tuple" else f"{{{names}}}"
        case "trait":
            members = item.children(it["items"])
            facts["requires"] = ", ".join(sorted(member.name for member in members if is_required(member))) or "none"
            if it["is_dyn_compatible"]:
                facts["usable as"] = "dyn"
    for aspect, value in facts.items():
        yield f"{name} {aspect}".strip(), value, item.is_hidden
    for member in members:
        separator = "." if member.kind == "struct_field" else "::"
        for aspect, value, is_hidden in describe(printer, member, name + separator + member.name):
            yield aspect, value, is_hidden or item.is_hidden


def is_required(member: Item) -> bool:
    """Returns whether a member of a trait has no default."""
    return not member.inner[{"function": "has_body", "assoc_type": "type", "assoc_const": "value"}[member.kind]]
