//! Runs each component test and each disaster with a few seeds. `quorate-sim trial` runs them with more.

use quorate_sim::trials::{Trial, catalogue, names, run_alone};

const SEEDS: u64 = 3;

fn run_group(group: &str) {
    for trial in catalogue().filter(|trial| trial.group == group) {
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

#[test]
fn each_trial_has_its_own_name_and_a_description() {
    for Trial { name, about, .. } in catalogue() {
        assert_eq!(names().filter(|other| *other == name).count(), 1, "{name} is listed twice");
        assert!(about.ends_with('.'), "{name} is not described by a sentence");
    }
}
