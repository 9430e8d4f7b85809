//! Checks the tables against the source tree without compiling the mutants.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_mutants::{Edit, Error, Tables, workspace_root};

fn tables() -> Tables {
    Tables::read(&workspace_root()).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the Rust files in `directory` and its subdirectories, except for build output and test programs.
fn sources(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| !path.ends_with("target") && !path.ends_with("tests"));
    let files = paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

#[test]
fn every_snippet_matches_once() {
    let errors: Vec<String> = tables().check(&workspace_root()).iter().map(Error::to_string).collect();
    assert!(errors.is_empty(), "\n{}\n", errors.join("\n\n"));
}

#[test]
fn every_mutant_uses_its_switch() {
    let tables = tables();
    for entry in tables.entries() {
        let mut edits = tables.edits().iter().filter(|edit| edit.id == entry.id);
        assert!(edits.any(Edit::uses_switch), "{}: mutant {}: no replacement contains PLANTED", entry.table, entry.id);
    }
}

/// Such an `||` splits the chain, and so changes the code even while the mutant is switched off.
#[test]
fn no_replacement_adds_an_or_to_a_chain_of_ands() {
    let compact = |text: &str| String::from_iter(text.split_whitespace());
    let bare_ors = |code: &str| {
        let is_bare = |before: &str| before.matches(['(', '{']).count() == before.matches([')', '}']).count();
        code.match_indices("||").filter(|(at, _)| is_bare(&code[..*at])).count()
    };
    for edit in tables().edits().iter().filter(|edit| bare_ors(&edit.replacement) > bare_ors(&edit.original)) {
        let source = compact(&fs::read_to_string(workspace_root().join(&edit.file)).unwrap());
        let Some((before, after)) = source.split_once(&compact(&edit.original)) else { continue };
        assert!(!before.ends_with("&&") && !after.starts_with("&&"), "mutant {}: add parentheses", edit.id);
    }
}

#[test]
fn every_mutant_has_an_id_a_name_and_a_description() {
    tables().list().unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn no_source_file_contains_a_mutant() {
    let root = workspace_root();
    for file in
        ["core/src", "node", "jepsen/src", "sim/src"].iter().flat_map(|directory| sources(&root.join(directory)))
    {
        let has_mutant = fs::read_to_string(&file).unwrap().contains("switch::is_on");
        assert!(
            !has_mutant,
            "{} asks whether a mutant is on: move the mutant to a table in sim/mutants",
            file.display()
        );
    }
}
