//! Runs each component test and each disaster with a few seeds. `quorate-sim trial` runs them with more.
//! This file also generates their catalogue in the manual.

use std::path::{Path, PathBuf};
use std::{env, fs};

use quorate_sim::trials::{Trial, catalogue, names, run_alone};

const SEEDS: u64 = 3;
const PAGE: &str = "docs/internals/trials.md";
const REGENERATE: &str = "UPDATE=1 cargo test --workspace the_catalogue";

fn run_group(group: &str) {
    for trial in catalogue().filter(|trial| trial.group == group && trial.covered_by.is_none()) {
        (0..SEEDS).for_each(|seed| assert_eq!(run_alone(trial.name, seed), Ok(()), "{}, seed {seed}", trial.name));
    }
}

macro_rules! groups {
    ($($(#[$attribute:meta])* $group:ident),+) => {
        $(#[test] $(#[$attribute])* fn $group() { run_group(stringify!($group)); })+

        #[test]
        fn each_group_has_a_test() {
            let mut groups = Vec::from_iter(catalogue().map(|trial| trial.group));
            groups.dedup();
            assert_eq!(groups, [$(stringify!($group)),+]);
        }
    };
}

groups!(
    raft,
    replica,
    store,
    watch,
    member,
    budget,
    proxy,
    v2,
    #[ignore = "slow: simulates several runs"]
    runs,
    disasters
);

#[test]
fn damaged_and_interrupted_members_serve_correct_data_or_refuse() {
    for name in ["log", "disaster"] {
        (SEEDS..60).for_each(|seed| assert_eq!(run_alone(name, seed), Ok(()), "{name}, seed {seed}"));
    }
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

#[test]
fn each_name_has_a_description_or_a_test_that_covers_it() {
    for Trial { name, about, covered_by, .. } in catalogue() {
        assert_eq!(names().filter(|other| *other == name).count(), 1, "{name} is listed twice");
        let Some(other) = covered_by else {
            assert!(about.ends_with('.'), "{name} is not described by a sentence");
            continue;
        };
        let (path, function) = other.split_once("::").unwrap_or((other, ""));
        let is_trial = catalogue().any(|trial| trial.name == other && trial.covered_by.is_none());
        let file = in_repository(path);
        let is_test = file.exists()
            && (function.is_empty() || fs::read_to_string(file).unwrap().contains(&format!("fn {function}(")));
        assert!(is_trial || is_test, "{name} is covered by {other}, which does not exist");
    }
}

fn page() -> String {
    let mut page = format!(
        "# Trials\n\n\
         This page lists the [component tests](simulator.md#component-tests) and the other [trials](simulator.md#trials), as\n\
         `quorate-sim trial --list` does. To run a trial or a group, pass its name to `quorate-sim trial`.\n\n\
         The page is generated from the tables in `sim/src/components` and `sim/src/modes`. After you edit a table, run\n\
         `{REGENERATE}`.\n"
    );
    let trials = Vec::from_iter(catalogue().filter(|trial| trial.covered_by.is_none()));
    for group in trials.chunk_by(|one, next| one.group == next.group) {
        page += &format!("\n## `{}`\n\n| Name | What it checks |\n|---|---|\n", group[0].group);
        page.extend(group.iter().map(|trial| format!("| `{}` | {} |\n", trial.name, trial.about)));
    }
    page
}

#[test]
fn the_catalogue_in_the_manual_is_up_to_date() {
    let path = in_repository(PAGE);
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, page()).unwrap();
    }
    assert!(fs::read_to_string(&path).is_ok_and(|text| text == page()), "{PAGE} is out of date: run `{REGENERATE}`");
}
