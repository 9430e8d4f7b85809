//! Writes the mutated copy of a package's modules for its build script.
//!
//! The package's `lib.rs` marks each top-level module that contains mutants, and includes the generated declarations:
//!
//! ```text
//! #[cfg(not(feature = "mutants"))]
//! pub mod raft;
//! #[cfg(feature = "mutants")]
//! include!(concat!(env!("OUT_DIR"), "/mutated.rs"));
//! ```
//!
//! rustc looks for the files of these modules next to `mutated.rs`, so it compiles the copy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, process};

use crate::tables::DIRECTORY;
use crate::{Error, Problem, Tables, files, snippet, workspace_root};

/// The attribute in `lib.rs` that marks a module to be copied.
const MARKER: &str = "#[cfg(not(feature = \"mutants\"))]";

/// Writes the mutated copy of the calling package to `OUT_DIR`. Call this from a build script.
///
/// If an edit does not fit the source, this function prints all errors and exits the process.
pub fn build() {
    let variable = |name| PathBuf::from(env::var_os(name).expect("cargo runs this build script"));
    let (root, source) = (workspace_root(), variable("CARGO_MANIFEST_DIR").join("src"));
    println!("cargo::rerun-if-changed={}", source.display());
    println!("cargo::rerun-if-changed={}", root.join(DIRECTORY).display());

    let mut errors = Vec::new();
    let copy = Tables::read(&root).and_then(|tables| mutated_copy(&tables, &root, &source, &mut errors));
    errors.extend(copy.and_then(|copy| write(&variable("OUT_DIR"), &copy)).err());
    for error in &errors {
        eprintln!("error: {error}\n");
    }
    if !errors.is_empty() {
        process::exit(1);
    }
}

/// A top-level module that `lib.rs` marks to be copied.
struct Module<'a> {
    name: &'a str,
    /// The module's declaration, with the attributes that follow the marker.
    declaration: &'a str,
}

impl Module<'_> {
    /// Returns whether `file`, a path relative to `src`, belongs to this module.
    fn contains(&self, file: &Path) -> bool {
        file.with_extension("").starts_with(self.name)
    }
}

/// Returns the modules that the text of a `lib.rs` marks to be copied.
fn marked_modules(lib: &str) -> Vec<Module<'_>> {
    let items = lib.split(MARKER).skip(1).filter_map(|rest| Some(rest.split_once(';')?.0.trim()));
    items
        .filter_map(|declaration| {
            let mut words = declaration.split_whitespace().rev();
            let name = words.next()?;
            (words.next()? == "mod").then_some(Module { name, declaration })
        })
        .collect()
}

/// Returns whether `file`, a path relative to `root`, is in a module that its package marks to be copied.
pub(crate) fn is_copied(root: &Path, file: &str) -> bool {
    let Some((package, file)) = file.split_once("/src/") else { return false };
    let lib = fs::read_to_string(root.join(package).join("src/lib.rs")).unwrap_or_default();
    marked_modules(&lib).iter().any(|module| module.contains(Path::new(file)))
}

/// Returns the files of the copy of the directory `source`, keyed by their paths relative to that directory.
fn mutated_copy(
    tables: &Tables,
    root: &Path,
    source: &Path,
    errors: &mut Vec<Error>,
) -> Result<BTreeMap<PathBuf, String>, Error> {
    let lib = files::read(&source.join("lib.rs"))?;
    let modules = marked_modules(&lib);
    let package = source.strip_prefix(root).expect("the package is in the workspace");

    let mut copy = BTreeMap::new();
    for path in files::walk(source)? {
        let file = path.strip_prefix(source).expect("the walk started there");
        if is_rust(file) && modules.iter().any(|module| module.contains(file)) {
            let text = tables.mutate(&package.join(file), &files::read(&path)?, errors);
            copy.insert(file.to_owned(), anchor_includes(text, path.parent().unwrap_or(source)));
        }
    }
    for edit in tables.edits() {
        if Path::new(&edit.file).strip_prefix(package).is_ok_and(|file| !copy.contains_key(file)) {
            let unreadable = fs::metadata(root.join(&edit.file)).err();
            errors.push(edit.error(unreadable.map_or(Problem::NotCopied, Problem::Unreadable)));
        }
    }

    // The default build lints the clean source, and replacements need not be idiomatic.
    let declarations =
        modules.iter().map(|module| format!("#[allow(warnings, clippy::all)]\n{};\n", module.declaration));
    copy.insert("mutated.rs".into(), declarations.collect());
    Ok(copy)
}

fn is_rust(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "rs")
}

/// Makes the relative paths of included files absolute, because these files are not copied.
fn anchor_includes(mut text: String, directory: &Path) -> String {
    let prefix = format!("{}/", directory.display()).escape_default().to_string();
    for opening in ["include_str!(\"", "include_bytes!(\"", "include!(\""] {
        for range in snippet::find(&text, opening).into_iter().rev() {
            text.insert_str(range.end, &prefix);
        }
    }
    text
}

/// Writes `copy` to the directory `out`, and removes the files of modules that no longer exist.
fn write(out: &Path, copy: &BTreeMap<PathBuf, String>) -> Result<(), Error> {
    for path in files::walk(out)? {
        if is_rust(&path) && path.strip_prefix(out).is_ok_and(|file| !copy.contains_key(file)) {
            fs::remove_file(&path).map_err(Error::io(&path))?;
        }
    }
    copy.iter().try_for_each(|(file, text)| files::write_if_changed(&out.join(file), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_modules_are_copied() {
        let lib = format!("pub mod a;\n{MARKER}\n#[macro_use]\npub mod b;\n{MARKER}\nuse c;\n{MARKER}\nmod d;");
        let modules = marked_modules(&lib);
        let found: Vec<_> = modules.iter().map(|module| (module.name, module.declaration)).collect();
        assert_eq!(found, [("b", "#[macro_use]\npub mod b"), ("d", "mod d")]);
        let contained = ["b.rs", "b/c.rs", "bc.rs", "a/b.rs"].map(|file| modules[0].contains(Path::new(file)));
        assert_eq!(contained, [true, true, false, false]);
    }

    #[test]
    fn included_files_are_read_from_the_source_tree() {
        let text = anchor_includes("include_str!(\"../a\"); include_bytes!(\n\"b\");".into(), Path::new("/src"));
        assert_eq!(text, "include_str!(\"/src/../a\"); include_bytes!(\n\"/src/b\");");
    }
}
