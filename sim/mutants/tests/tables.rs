//! Checks the tables against the source tree without compiling the mutants.

use quorate_mutants::{Error, Tables, workspace_root};

fn tables() -> Tables {
    Tables::read(&workspace_root()).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn every_snippet_matches_once() {
    let errors: Vec<String> = tables().check(&workspace_root()).iter().map(Error::to_string).collect();
    assert!(errors.is_empty(), "\n{}\n", errors.join("\n\n"));
}
