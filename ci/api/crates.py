"""Loads rustdoc's JSON for a workspace, and finds every public path of each item, also through other packages."""

import json
import os
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = Any

RUSTDOCFLAGS = "--cfg madsim -Z unstable-options --output-format json --document-hidden-items -D warnings"


def tagged(value: Json) -> tuple[str, Json]:
    """Returns the variant name and the contents of a serialized Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass(eq=False)
class Item:
    """Anything that rustdoc describes, such as a module, a type, a field or an impl block."""

    crate: "Crate"
    name: str
    attributes: list[Json]
    kind: str
    inner: Json
    # The public paths. The value is true if the path is visible in the documentation.
    paths: dict[str, bool] = field(default_factory=dict)

    @property
    def is_hidden(self) -> bool:
        return {"other": "#[doc(hidden)]"} in self.attributes

    @property
    def is_exhaustive(self) -> bool:
        return "non_exhaustive" not in self.attributes

    @property
    def path(self) -> str:
        """The preferred path. An item that is public but cannot be imported gets the path `CRATE::_::NAME`."""

        def rank(path: str) -> tuple[bool, bool, int, str]:
            return not path.startswith(f"{self.crate.name}::"), not self.paths[path], path.count("::"), path

        return min(self.paths, key=rank, default=f"{self.crate.name}::_::{self.name}")

    def children(self, ids: Iterable[int | None]) -> list["Item"]:
        """Returns the items with these IDs, except the private ones."""
        return [self.crate.items[id] for id in ids if id in self.crate.items]


class Crate:
    """One JSON file. The IDs in a file have no meaning in the others."""

    def __init__(self, document: Json) -> None:
        self.items = {
            item["id"]: Item(self, item["name"], item["attrs"], *tagged(item["inner"]))
            for item in document["index"].values()
            if item["crate_id"] == 0
        }
        self.root = self.items[document["root"]]
        self.name: str = self.root.name
        # The kind and the defining path of the items that this crate has or mentions.
        self.definitions = {int(id): (it["kind"], *it["path"]) for id, it in document["paths"].items()}


class Workspace:
    """The libraries of a workspace, with the references between them resolved."""

    def __init__(self, documents: Iterable[Json]) -> None:
        self.crates = {crate.name: crate for crate in map(Crate, documents)}
        self.defined = {
            definition: crate.items[id]
            for crate in self.crates.values()
            for id, definition in crate.definitions.items()
            if id in crate.items
        }
        for crate in self.crates.values():
            self._add_paths(crate.root, crate.name, not crate.root.is_hidden)

    def items(self) -> Iterator[Item]:
        for crate in self.crates.values():
            yield from crate.items.values()

    def find(self, crate: Crate, id: int) -> Item | None:
        """Returns the item that `crate` calls `id`, or None if it is private or belongs to a dependency."""
        return crate.items.get(id) or self.defined.get(crate.definitions.get(id, ()))

    def _add_paths(self, module: Item, prefix: str, is_visible: bool) -> None:
        for (name, _), (item, is_hidden) in self._exports(module).items():
            if item.kind == "module":
                self._add_paths(item, f"{prefix}::{name}", is_visible and not is_hidden)
            else:
                item.paths[f"{prefix}::{name}"] = is_visible and not is_hidden

    def _exports(self, module: Item) -> dict[tuple[str, str], tuple[Item, bool]]:
        """Returns a module's items by name and namespace, and whether each is hidden."""
        named, globbed = {}, {}
        for child in module.children(module.inner["variants" if module.kind == "enum" else "items"]):
            name, item = child.name, child
            if child.kind == "use":
                # The re-export of a dependency's item stands for that item.
                name, item = child.inner["name"], self.find(module.crate, child.inner["id"]) or child
                if child.inner["is_glob"] and item is not child:
                    for key, (export, is_hidden) in self._exports(item).items():
                        globbed[key] = export, is_hidden or child.is_hidden
                    continue
            namespace = "value" if item.kind in ("function", "constant", "static") else "type"
            named[f"{name}!" if item.kind == "macro" else name, namespace] = item, child.is_hidden or item.is_hidden
        return globbed | named


def clippy_variables() -> dict[str, str]:
    """Returns the variables that `cargo clippy -- -D warnings` passes to Cargo, or none if Clippy is not installed."""
    driver = Path(subprocess.check_output(["rustc", "--print=sysroot"], text=True).strip(), "bin/clippy-driver")
    arguments = "".join(f"{word}__CLIPPY_HACKERY__" for word in ("-D", "warnings"))
    return {"RUSTC_WORKSPACE_WRAPPER": str(driver), "CLIPPY_ARGS": arguments} if driver.exists() else {}


def metadata_of(root: Path, variables: Mapping[str, str]) -> Json:
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    return json.loads(subprocess.check_output(command, cwd=root, env=variables))


def document(root: Path, builds: list[list[str]], variables: Mapping[str, str] = os.environ) -> Workspace:
    """Runs `cargo doc` in `root` with each list of arguments. The last build of each library counts."""
    metadata = metadata_of(root, variables)
    names = [it["name"] for package in metadata["packages"] for it in package["targets"] if "lib" in it["kind"]]
    output = Path(metadata["target_directory"]) / "doc"
    variables = {**variables, "RUSTDOC": str(Path(__file__).with_name("rustdoc.sh")), "RUSTDOCFLAGS": RUSTDOCFLAGS}
    for arguments in builds:
        # Cargo does not know about the JSON files, and may skip a library whose HTML page exists.
        for name in names:
            (output / name / "index.html").unlink(missing_ok=True)
        subprocess.check_call(["cargo", "doc", "--quiet", "--no-deps", "--lib", *arguments], cwd=root, env=variables)
    return Workspace(json.loads((output / f"{name}.json").read_bytes()) for name in names)


def document_commit(root: Path, commit: str, builds: list[list[str]]) -> Workspace:
    """Documents a commit of the repository at `root`. It reuses the dependencies in that workspace's target directory."""
    variables = os.environ | {
        "CARGO_TARGET_DIR": metadata_of(root, os.environ)["target_directory"],
        # A wrapper changes the names of our own packages' artefacts, so those of the working tree are not replaced.
        "RUSTC_WORKSPACE_WRAPPER": "/usr/bin/env",
    }
    with tempfile.TemporaryDirectory() as source:
        tar = subprocess.check_output(["git", "archive", commit], cwd=root)
        # Without new modification times, Cargo would reuse the build of another commit.
        subprocess.run(["tar", "--extract", "--touch"], input=tar, cwd=source, check=True)
        return document(Path(source), builds, variables)
