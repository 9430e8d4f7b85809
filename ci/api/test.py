#!/usr/bin/env python3
"""Tests the API check on a small workspace, with the real Cargo and rustdoc."""

import os
import tempfile
import unittest
from pathlib import Path

import listing
from check import problems, record
from crates import document
from facts import Api, Fact

# The package `upper` has this source, and depends on the package `lower`.
SOURCE = """
#[derive(Clone)] pub enum Command { Put { key: u8 }, Delete(u8) }
#[non_exhaustive] pub enum Open { First }
pub struct Config { pub size: Size }
pub struct Store<T> { value: T, count: u8 }
impl<T: Clone> Store<T> {
    pub const fn new(value: T) -> Self { loop {} }
    pub fn apply(&self, command: &Command) -> Result<(), std::io::Error> { loop {} }
}
impl Iterator for Config { type Item = i8; fn next(&mut self) -> Option<Self::Item> { None } }
pub trait Disk { fn sync(&self); fn close(&self) {} }
pub type Size = u32;
pub fn start(config: Config) -> impl Sized + Send {}
pub mod old { pub use super::Config as Settings; }
"""

# The text to replace, its replacement, and a part of the expected report.
BREAKS = [
    ("Delete(u8)", "Delete(u8), Get", "now: Put, Delete, Get"),
    ("Delete(u8)", "Delete(u8), #[doc(hidden)] Get", "now: Put, Delete, Get"),
    ("Delete(u8)", "Delete(u8, u8)", "Command ::Delete all fields"),
    ("key: u8", "key: u8, lease: u8", "now: {key, lease}"),
    ("pub enum Command", "#[non_exhaustive] pub enum Command", "removed: upper::Command all variants"),
    ("First", "Second", "removed: upper::Open ::First"),
    ("pub size: Size", "pub size: Size, pub more: u8", "now: {more, size}"),
    ("pub size: Size", "pub size: Size, more: u8", "removed: upper::Config all fields"),
    ("Size = u32", "Size = u64", "changed: upper::Config .size: u32"),
    ("&Command", "&Open", "changed: upper::Store<T> ::apply"),
    ("apply(&self", "apply(&mut self", "changed: upper::Store<T> ::apply"),
    ("io::Error", "fmt::Error", "changed: upper::Store<T> ::apply"),
    ("T: Clone", "T: Copy", "changed: upper::Store<T> ::apply"),
    ("const fn", "fn", "::new usable as: const"),
    ("Sized + Send", "Sized", "changed: upper::start"),
    ("pub fn start", "fn start", "removed: upper::start"),
    ("pub mod old", "mod old", "path: upper::old::Settings"),
    ("Config as Settings", "Open as Settings", "path: upper::old::Settings"),
    ("#[derive(Clone)]", "", "removed: upper::Command impl: Clone"),
    ("Item = i8", "Item = u8", "::Item: type = i8"),
    ("count: u8", "count: std::rc::Rc<u8>", "impl: Send"),
    ("count: u8", "count: std::cell::Cell<u8>", "impl: Sync"),
    ("fn sync(&self);", "fn sync(&self); fn trim(&self);", "now: sync, trim"),
    ("fn close(&self) {}", "fn close(&self);", "now: close, sync"),
    ("fn sync(&self);", "fn sync(&self); fn map<T>(&self) {}", "usable as: dyn"),
    ("trait Disk", "trait Disk: Send", "now: trait: Send"),
    ("pub mod old {", "pub mod old { pub enum New {}", "new: upper::old::New"),
    ("pub mod old {", "#[doc(hidden)] pub mod a { pub struct New; } pub mod old { pub use super::a::New;", "new: "),
]

COMPATIBLE = [
    ("First", "First, Second"),
    ("count: u8", "count: u64, more: u8"),
    ("size: Size", "size: u32"),
    ("config: Config", "settings: old::Settings"),
    ("-> Self", "-> Store<T>"),
    ("impl<T: Clone> Store<T>", "impl<T> Store<T> where T: Clone"),
    ("fn sync(&self);", "fn sync(&self) {} fn trim(&self) {}"),
    ("pub mod old {", "pub mod old { #[non_exhaustive] pub struct A; #[doc(hidden)] pub enum B {}"),
    ("pub mod old {", "#[doc(hidden)] pub mod internal { pub struct New; } pub mod old {"),
]


def api(upper: str, lower: str = "") -> Api:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        (root / "Cargo.toml").write_text('workspace = { members = ["upper", "lower"], resolver = "3" }')
        for name, source, rest in ("upper", upper, 'dependencies.lower.path = "../lower"'), ("lower", lower, ""):
            (root / name / "src").mkdir(parents=True)
            (root / name / "src/lib.rs").write_text(f"#![allow(unused)]\n{source}")
            (root / name / "Cargo.toml").write_text(f'package = {{ name = "{name}", edition = "2024" }}\n{rest}')
        return Api(document(root, [["--workspace"]]))


class Check(unittest.TestCase):
    released: set[Fact]

    @classmethod
    def setUpClass(cls) -> None:
        cls.released = listing.parse(listing.render(record(set(), api(SOURCE))))

    def report(self, upper: str, lower: str = "") -> str:
        return "\n".join(problems(self.released, api(upper, lower)))

    def test_breaks_are_reported(self) -> None:
        # Each break gets its own module, so that rustdoc runs only twice.
        def modules(sources: list[str]) -> Api:
            return api("".join(f"pub mod m{number} {{ {source} }}" for number, source in enumerate(sources)))

        released = record(set(), modules([SOURCE] * len(BREAKS)))
        found = problems(released, modules([SOURCE.replace(old, new) for old, new, _ in BREAKS]))
        for number, (old, new, expected) in enumerate(BREAKS):
            module = f"::m{number}::"
            with self.subTest(old=old, new=new):
                self.assertIn(expected, "\n".join(it.replace(module, "::") for it in found if module in it))

    def test_compatible_changes_pass(self) -> None:
        source = SOURCE
        for old, new in COMPATIBLE:
            self.assertIn(old, source)
            source = source.replace(old, new)
        self.assertEqual(self.report(source), "")

    def test_an_item_can_be_renamed_behind_a_reexport(self) -> None:
        self.assertEqual(self.report(SOURCE.replace("Command", "Call") + "pub use Call as Command;"), "")

    def test_items_are_followed_into_a_private_module_of_another_package(self) -> None:
        upper, lower = "#[doc(hidden)] pub use lower::*;", f"mod compat {{ {SOURCE} }} pub use compat::*;"
        self.assertEqual(self.report(upper, lower), "")
        self.assertIn("now: Put, Get, Delete", self.report(upper, lower.replace("Delete", "Get, Delete")))

    def test_a_release_adds_visible_items_and_keeps_hidden_released_ones(self) -> None:
        source = SOURCE.replace("pub fn start", "pub fn added() {} #[doc(hidden)] pub fn start")
        self.released = record(self.released, api(source + "#[doc(hidden)] pub fn internal() {}"))
        self.assertEqual(self.report(source), "")
        self.assertIn("removed: upper::added", self.report(SOURCE))
        self.assertIn("removed: upper::start", self.report(source.replace("start", "begin")))

    def test_a_damaged_listing_is_refused(self) -> None:
        for text in "", "  is: enum", "upper::Open\n  is":
            self.assertRaises(ValueError, listing.parse, text)


if __name__ == "__main__":
    os.environ.pop("CARGO_TARGET_DIR", None)
    unittest.main()
