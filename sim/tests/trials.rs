//! Runs each component test and each disaster with a few seeds. `quorate-sim trial` runs them with more.

use quorate_sim::trials::{catalogue, run_alone};

const SEEDS: u64 = 3;

fn run_group(group: &str) {
    for trial in catalogue().filter(|trial| trial.group == group && trial.covered_by.is_none()) {
        (0..SEEDS).for_each(|seed| assert_eq!(run_alone(trial.name, seed), Ok(()), "{}, seed {seed}", trial.name));
    }
}

macro_rules! groups {
    ($($group:ident),+) => {
        $(#[test] fn $group() { run_group(stringify!($group)); })+

        #[test]
        fn each_group_has_a_test() {
            let mut groups = Vec::from_iter(catalogue().map(|trial| trial.group));
            groups.dedup();
            assert_eq!(groups, [$(stringify!($group)),+]);
        }
    };
}

groups!(raft, replica, store, watch, member, budget, proxy, v2, runs, disasters);

#[test]
fn damaged_and_interrupted_members_serve_correct_data_or_refuse() {
    for name in ["log", "disaster"] {
        (SEEDS..60).for_each(|seed| assert_eq!(run_alone(name, seed), Ok(()), "{name}, seed {seed}"));
    }
}
