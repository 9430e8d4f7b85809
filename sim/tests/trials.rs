//! Runs each component test and each disaster with a few seeds. `quorate-sim trial` runs them with more.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_sim::trials::{Trial, catalogue, names, run_alone};

const SEEDS: u64 = 3;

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
