//! Reads the tables and applies their edits to the text of a source file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde::Deserialize;

use crate::{Error, Problem, files, snippet};

/// The directory of the tables, relative to the workspace root.
pub(crate) const DIRECTORY: &str = "sim/mutants";

/// The word in a replacement that stands for the mutant's run-time switch.
const SWITCH: &str = "PLANTED";

/// Returns the root of the workspace that contains the package being built or tested.
///
/// # Panics
///
/// Panics if the program was not started by cargo for a package of this workspace.
#[must_use]
pub fn workspace_root() -> PathBuf {
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR"));
    let root = package.ancestors().find(|directory| directory.join(DIRECTORY).is_dir());
    root.expect("the workspace contains the mutant tables").to_owned()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TableToml {
    mutant: Vec<MutantToml>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MutantToml {
    id: String,
    name: String,
    description: Option<String>,
    edit: Vec<EditToml>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EditToml {
    file: String,
    original: String,
    replacement: String,
}

/// One `[[mutant]]` entry of a table, without its edits.
#[derive(Debug)]
pub struct Entry {
    /// The path of the table, relative to the workspace root.
    pub table: String,
    /// The mutant's ID, such as `R01`.
    pub id: String,
    /// The mutant's variant of `quorate_mutant_switch::Mutant`.
    pub name: String,
    /// A one-line description of the bug, unless the mutant's entry in another table has it.
    pub description: Option<String>,
}

impl Entry {
    pub(crate) fn error(&self, reason: &'static str) -> Error {
        Error::Entry { table: self.table.clone(), id: self.id.clone(), reason }
    }
}

/// The replacement of one snippet in one file.
#[derive(Clone, Debug)]
pub struct Edit {
    /// The path of the table that contains the edit, relative to the workspace root.
    pub table: String,
    /// The mutant's ID, such as `R01`.
    pub id: String,
    /// The mutant's variant of `quorate_mutant_switch::Mutant`.
    pub name: String,
    /// The path of the source file, relative to the workspace root.
    pub file: String,
    /// The snippet to replace. It must occur exactly once in the file, ignoring whitespace.
    pub original: String,
    /// The new code, in which `PLANTED` stands for the mutant's run-time switch.
    pub replacement: String,
}

impl Edit {
    /// Returns whether the replacement depends on the mutant's run-time switch.
    #[must_use]
    pub fn uses_switch(&self) -> bool {
        snippet::split_at_word(&self.replacement, SWITCH).len() > 1
    }

    pub(crate) fn error(&self, problem: Problem) -> Error {
        Error::Edit { edit: Box::new(self.clone()), problem }
    }

    /// Applies this edit to `text`, which is the file `clean` after the preceding edits.
    fn apply(&self, clean: &str, text: &mut String) -> Result<(), Problem> {
        match snippet::find(clean, &self.original).len() {
            0 => return Err(Problem::Missing),
            1 => {}
            count => return Err(Problem::Ambiguous(count)),
        }
        let found = snippet::find(text, &self.original);
        let [range] = &found[..] else { return Err(Problem::Overlap(found.len())) };
        let switch = format!("::quorate_mutant_switch::is_on(::quorate_mutant_switch::Mutant::{})", self.name);
        snippet::replace(text, range.clone(), &snippet::split_at_word(&self.replacement, SWITCH).join(&switch));
        Ok(())
    }
}

/// The contents of all tables.
#[derive(Debug, Default)]
pub struct Tables {
    entries: Vec<Entry>,
    /// The edits in the order in which they are applied: by table name, then by position in the table.
    edits: Vec<Edit>,
}

impl Tables {
    /// Reads the tables of the workspace at `root`.
    pub fn read(root: &Path) -> Result<Self, Error> {
        let mut tables = Self::default();
        for path in files::list(&root.join(DIRECTORY))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.ends_with(".toml") && name != "Cargo.toml" {
                tables.add(format!("{DIRECTORY}/{name}"), &files::read(&path)?)?;
            }
        }
        Ok(tables)
    }

    /// Adds the table with the path `table` and the contents `text`.
    pub(crate) fn add(&mut self, table: String, text: &str) -> Result<(), Error> {
        let parsed: TableToml =
            toml::from_str(text).map_err(|source| Error::Syntax { table: table.clone(), source: Box::new(source) })?;
        for MutantToml { id, name, description, edit } in parsed.mutant {
            for EditToml { file, original, replacement } in edit {
                let (table, id, name) = (table.clone(), id.clone(), name.clone());
                self.edits.push(Edit { table, id, name, file, original, replacement });
            }
            self.entries.push(Entry { table: table.clone(), id, name, description });
        }
        Ok(())
    }

    /// Returns the entries of all tables.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns all edits in the order in which they are applied.
    #[must_use]
    pub fn edits(&self) -> &[Edit] {
        &self.edits
    }

    /// Returns the text `clean` of `file` with its edits applied. An edit that does not fit is added to `errors`.
    pub(crate) fn mutate(&self, file: &Path, clean: &str, errors: &mut Vec<Error>) -> String {
        let mut text = clean.to_owned();
        for edit in self.edits.iter().filter(|edit| Path::new(&edit.file) == file) {
            errors.extend(edit.apply(clean, &mut text).err().map(|problem| edit.error(problem)));
        }
        text
    }

    /// Returns an error for every edit that does not fit the source of the workspace at `root`.
    #[must_use]
    pub fn check(&self, root: &Path) -> Vec<Error> {
        let mut errors = Vec::new();
        let mut checked = BTreeSet::new();
        for edit in self.edits.iter().filter(|edit| checked.insert(&edit.file)) {
            match fs::read_to_string(root.join(&edit.file)) {
                Ok(clean) => {
                    self.mutate(Path::new(&edit.file), &clean, &mut errors);
                    if !crate::copy::is_copied(root, &edit.file) {
                        errors.push(edit.error(Problem::NotCopied));
                    }
                }
                Err(error) => errors.push(edit.error(Problem::Unreadable(error))),
            }
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies one mutant per `(original, replacement)` pair, and returns the text and the error messages.
    fn mutate(file: &str, clean: &str, edits: &[(&str, &str)]) -> (String, Vec<String>) {
        let mut tables = Tables::default();
        for (n, (original, replacement)) in edits.iter().enumerate() {
            let text = format!(
                "[[mutant]]\nid = 'R0{n}'\nname = 'M{n}'\n\
                 [[mutant.edit]]\nfile = '{file}'\noriginal = '{original}'\nreplacement = '{replacement}'"
            );
            tables.add("t.toml".into(), &text).unwrap();
        }
        let mut errors = Vec::new();
        let text = tables.mutate(Path::new(file), clean, &mut errors);
        (text, errors.iter().map(Error::to_string).collect())
    }

    #[test]
    fn the_switch_needs_no_import() {
        let (text, _) = mutate("x.rs", "a", &[("a", "!PLANTED")]);
        assert_eq!(text, "!::quorate_mutant_switch::is_on(::quorate_mutant_switch::Mutant::M0)");
    }

    #[test]
    fn two_mutants_can_share_a_snippet() {
        assert_eq!(mutate("x.rs", "a", &[("a", "(a || b)"), ("a", "(a && c)")]), ("((a && c) || b)".into(), vec![]));
    }

    #[test]
    fn errors_name_the_table_the_mutant_the_file_and_the_snippet() {
        let (_, errors) = mutate("x.rs", "a b b", &[("c", ""), ("b", ""), ("a", "d"), ("a", "")]);
        let expected = [
            ("t.toml: mutant R00: x.rs: the snippet no longer occurs", "\nc"),
            ("t.toml: mutant R01: x.rs: the snippet occurs 2 times in the file", "\nb"),
            ("t.toml: mutant R03: x.rs: the snippet occurs 0 times after the preceding edits", "\na"),
        ];
        assert_eq!(errors.len(), expected.len());
        for (error, (start, end)) in errors.iter().zip(expected) {
            assert!(error.starts_with(start) && error.ends_with(end), "{error}");
        }
    }

    #[test]
    fn a_misspelled_key_is_rejected() {
        let error = Tables::default().add("t.toml".into(), "[[mutant]]\nid = 'R01'\nnmae = 'M'").unwrap_err();
        assert!(error.to_string().starts_with("t.toml: ") && error.to_string().contains("nmae"), "{error}");
    }
}
