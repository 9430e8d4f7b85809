//! Runs each component test and each disaster with a few seeds. `quorate-sim search` runs them with more.

use crate::modes::kinds::{self, Kind};
use crate::modes::report::Recording;

const SEEDS: u64 = 3;

fn check(kind: &Kind, seed: u64) {
    assert_eq!(kind.run(seed, Recording::default()).violation, None, "{}, seed {seed}", kind.name);
}

fn run_group(group: &str) {
    for kind in kinds::all().filter(|kind| kind.group == group) {
        (0..SEEDS).for_each(|seed| check(kind, seed));
    }
}

macro_rules! groups {
    ($($(#[$attribute:meta])* $group:ident),+) => {
        $(#[test] $(#[$attribute])* fn $group() { run_group(stringify!($group)); })+

        #[test]
        fn each_group_has_a_test() {
            let mut groups = Vec::from_iter(kinds::all().map(|kind| kind.group));
            groups.dedup();
            assert_eq!(groups, [$(stringify!($group)),+]);
        }
    };
}

groups!(
    #[ignore = "slow: simulates several runs"]
    runs,
    raft,
    replica,
    store,
    watch,
    member,
    budget,
    proxy,
    v2,
    disasters
);

#[test]
fn damaged_and_interrupted_members_serve_correct_data_or_refuse() {
    for name in ["log", "disaster"] {
        (SEEDS..60).for_each(|seed| check(kinds::named(name), seed));
    }
}
