//! Generates the list from which quorate-mutant-switch defines its `Mutant` enum.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, process};

use crate::tables::{DIRECTORY, Entry};
use crate::{Error, Tables, files, workspace_root};

/// The first letters of mutant IDs, in the order of the enum. Within an area, mutants are ordered by number.
const AREAS: &str = "RPAWHKLUJOQFMVBCN";

/// Writes the list of all mutants to `list.rs` in `OUT_DIR`. Call this from a build script.
///
/// If a table is invalid, this function prints the error and exits the process.
pub fn build_list() {
    let (root, out) = (workspace_root(), PathBuf::from(env::var_os("OUT_DIR").expect("cargo runs this build script")));
    println!("cargo::rerun-if-changed={}", root.join(DIRECTORY).display());
    let list = Tables::read(&root).and_then(|tables| tables.list());
    if let Err(error) = list.and_then(|list| files::write_if_changed(&out.join("list.rs"), &list)) {
        eprintln!("error: {error}");
        process::exit(1);
    }
}

impl Tables {
    /// Returns a call of the macro `mutants!` with the name, ID and description of each mutant.
    ///
    /// A mutant may have entries in several tables. They must have the same name, and exactly one must have a description.
    pub fn list(&self) -> Result<String, Error> {
        let mut mutants: BTreeMap<(usize, u16), Vec<&Entry>> = BTreeMap::new();
        for entry in self.entries() {
            let position =
                position(&entry.id).ok_or_else(|| entry.error("the ID must be an area's letter and a number"))?;
            mutants.entry(position).or_default().push(entry);
        }

        let mut list = "mutants! {\n".to_owned();
        for entries in mutants.values() {
            let Entry { id, name, .. } = entries[0];
            if let Some(other) = entries.iter().find(|entry| entry.name != *name) {
                return Err(other.error("a mutant with another name already has this ID"));
            }
            let descriptions: Vec<&String> =
                entries.iter().filter_map(|entry| entry.description.as_ref()).filter(|text| !text.is_empty()).collect();
            let [description] = descriptions[..] else {
                return Err(entries[0].error("exactly one entry with this ID must have a description"));
            };
            list += &format!("    {name} {id:?} {description:?},\n");
        }
        Ok(list + "}\n")
    }
}

/// Returns the sort key of the mutant `id`, or `None` if the ID is malformed.
fn position(id: &str) -> Option<(usize, u16)> {
    let (area, number) = id.split_at_checked(1)?;
    Some((AREAS.find(area)?, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines of the list for `(id, name, description)` entries, or the error message.
    fn list(entries: &[(&str, &str, Option<&str>)]) -> Result<Vec<String>, String> {
        let mut tables = Tables::default();
        for (id, name, description) in entries {
            let description = description.map(|text| format!("description = '{text}'")).unwrap_or_default();
            let text = format!("[[mutant]]\nid = '{id}'\nname = '{name}'\nedit = []\n{description}");
            tables.add("t.toml".into(), &text).unwrap();
        }
        let list = tables.list().map_err(|error| error.to_string())?;
        Ok(list.lines().filter_map(|line| line.strip_prefix("    ")).map(String::from).collect())
    }

    #[test]
    fn entries_are_merged_and_ordered_by_area_and_number() {
        let entries = [("A01", "C", None), ("R100", "B", Some("b")), ("R99", "A", Some("a")), ("A01", "C", Some("c"))];
        assert_eq!(list(&entries).unwrap(), [r#"A "R99" "a","#, r#"B "R100" "b","#, r#"C "A01" "c","#]);
    }

    #[test]
    fn inconsistent_entries_are_rejected() {
        let error = |entries| list(entries).unwrap_err();
        assert!(error(&[("X01", "A", Some("a"))]).starts_with("t.toml: mutant X01: the ID must be"));
        assert!(error(&[("R01", "A", Some("a")), ("R01", "B", None)]).contains("another name"));
        assert!(error(&[("R01", "A", None)]).contains("exactly one"));
        assert!(error(&[("R01", "A", Some(""))]).contains("exactly one"));
        assert!(error(&[("R01", "A", Some("a")), ("R01", "A", Some("a"))]).contains("exactly one"));
    }
}
