"""Prints types and signatures, so that the text does not depend on imports, aliases or the names of arguments."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from crates import Crate, Item, Json, Workspace, tagged

# The names in these modules of the standard library are clear without the module.
PRELUDE = {
    "boxed",
    "clone",
    "cmp",
    "convert",
    "default",
    "hash",
    "marker",
    "option",
    "panic",
    "result",
    "string",
    "vec",
}


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Printer:
    """Prints the types that occur in one crate's JSON."""

    workspace: Workspace
    crate: Crate
    # Collects the workspace's items that were printed.
    mentioned: set[Item] = field(default_factory=set)
    # The values of `Self`, and of the parameters of the alias that is being expanded.
    bindings: dict[str, str] = field(default_factory=dict)

    def type(self, value: Json) -> str:
        kind, it = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "primitive" | "generic" | "lifetime" | "outlives" | "param":
                return self.bindings.get(it, str(it))
            case "type":
                return self.type(it)
            case "const" | "constant":
                return str(it["expr"])
            case "tuple":
                return f"({', '.join(map(self.type, it))})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = self.bindings.get(it["lifetime"], it["lifetime"])
                prefix = "&" if lifetime in (None, "'_") else f"&{lifetime} "
                return prefix + "mut " * bool(it["is_mutable"]) + self.type(it["type"])
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in it["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, it["lifetime"]]))
            case "function_pointer":
                return f"fn{self.signature(it['sig'])}"
            case "qualified_path":
                return f"<{self.type(it['self_type'])}>::{it['name']}{angled(self.arguments(it['args']))}"
            case "trait_bound":
                return ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
            case "use":
                return f"use<{', '.join(map(self.type, it))}>"
        raise NotImplementedError(f"cannot print {value}")

    def path(self, path: Json) -> str:
        item, arguments = self.workspace.find(self.crate, path["id"]), path.get("args")
        if item and item.kind == "type_alias":
            return self.expand(item, self.arguments(arguments))
        if item:
            self.mentioned.add(item)
        name = item.path if item else self.foreign(path["id"])
        if arguments and (call := arguments.get("parenthesized")):
            return name + self.call(call["inputs"], call["output"])
        return name + angled(it for it in self.arguments(arguments) if it != "'_")

    def foreign(self, id: int) -> str:
        """Names a dependency's item without its private modules, which change between versions."""
        _, crate, *path = self.crate.definitions[id]
        if not path:
            return str(crate)
        *modules, name = path
        if crate not in ("core", "alloc", "std"):
            return f"{crate}::{name}"
        return str(name) if modules[0] in PRELUDE else f"{modules[0]}::{name}"

    def expand(self, alias: Item, arguments: list[str]) -> str:
        printer = replace(self, crate=alias.crate, bindings={})
        for parameter in alias.inner["generics"]["params"]:
            value = arguments.pop(0) if arguments else printer.type(parameter["kind"]["type"]["default"])
            printer.bindings[parameter["name"]] = value
        return printer.type(alias.inner["type"])

    def arguments(self, arguments: Json) -> list[str]:
        if not arguments:
            return []
        parts = [self.type(it) for it in arguments["angle_bracketed"]["args"]]
        for constraint in arguments["angle_bracketed"]["constraints"]:
            kind, it = tagged(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self.type(it)}" if kind == "equality" else f": {self.bounds(it)}"))
        return parts

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.type, bounds)))

    def parameters(self, generics: Json) -> str:
        """Prints the generic parameters without their bounds."""
        parts = []
        for parameter in generics["params"]:
            kind, it = tagged(parameter["kind"])
            if kind == "const":
                parts.append(f"const {parameter['name']}: {self.type(it['type'])}")
            elif not it.get("is_synthetic"):
                parts.append(parameter["name"] + (f" = {self.type(it['default'])}" if it.get("default") else ""))
        return angled(parts)

    def where(self, *generics: Json) -> str:
        """Prints all bounds as one `where` clause, wherever they were written."""
        subjects = [(it["name"], tagged(it["kind"])[1]) for each in generics for it in each["params"]]
        for _, it in (tagged(predicate) for each in generics for predicate in each["where_predicates"]):
            subjects.append((it.get("lifetime") or self.type(it["type"]), it))
        bounds = {
            f"{subject}: {bound}"
            for subject, it in subjects
            if not it.get("is_synthetic")
            for bound in [*map(self.type, it.get("bounds", [])), *it.get("outlives", [])]
        }
        return f" where {', '.join(sorted(bounds))}" if bounds else ""

    def call(self, inputs: list[Json], output: Json) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def signature(self, signature: Json) -> str:
        inputs = signature["inputs"]
        if inputs and inputs[0][0] == "self":
            receiver = replace(self, bindings={"Self": "self"}).type(inputs[0][1])
            inputs = [("self", {"generic": receiver}), *inputs[1:]]
        return self.call([type for _, type in inputs], signature["output"])

    def declaration(self, item: Item, *outer_generics: Json) -> str:
        """Prints an item without its name and its members. `outer_generics` are those of its impl block."""
        it = item.inner
        match item.kind:
            case "struct_field":
                return self.type(it)
            case "constant" | "assoc_const":
                return f"const {self.type(it['type'])}"
            case "static":
                return f"static {self.type(it['type'])}"
            case "use":
                return f"use {self.foreign(it['id'])}"
            case "macro":
                return "macro"
            case "variant":
                return f"{tagged(it['kind'])[0]} variant" + (
                    f" = {it['discriminant']['value']}" if it["discriminant"] else ""
                )
            case "function":
                keyword, rest = "async fn" if it["header"]["is_async"] else "fn", self.signature(it["sig"])
            case "struct" | "enum" | "trait" | "type_alias" | "assoc_type":
                keyword = "type" if "type" in it else item.kind
                rest = f": {self.bounds(it['bounds'])}" if it.get("bounds") else ""
                rest += f" = {self.type(it['type'])}" if it.get("type") else ""
            case _:
                raise NotImplementedError(f"cannot print the {item.kind} {item.path}")
        return keyword + self.parameters(it["generics"]) + rest + self.where(it["generics"], *outer_generics)
