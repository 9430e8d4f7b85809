//! Tests the oracles themselves. Each mutant of an oracle makes it miss some violation. This file checks that the
//! oracle's unit tests then fail. For the remaining mutants, `src/tests/blindness.rs` has a seed in which the mutated
//! oracle misses a bug.
//!
//! The test binary runs itself once per mutant, and passes the mutant in an environment variable. The child process
//! uses one thread, so its tests run in name order and the first test can enable the mutant.

use std::env;
use std::process::Command;

use quorate_mutant_switch::{Mutant, plant_in_checker};

/// The environment variable with the ID of the mutant to plant.
const MUTANT: &str = "QUORATE_BLINDNESS";

/// The modules whose tests must notice a mutant.
const NOTICED_BY: [(&str, &[Mutant]); 8] = [
    ("oracles::cache::", &[Mutant::AcceptMissedCacheUpdates, Mutant::IgnoreListedObjects]),
    (
        "oracles::consensus::",
        &[Mutant::AcceptChangedEntries, Mutant::AcceptDivergedStates, Mutant::AcceptSkippedEntries],
    ),
    ("oracles::lease::", &[Mutant::AcceptEarlyExpiry, Mutant::AcceptAnyRemainingTtl, Mutant::AcceptAnyLeaseKeys]),
    ("oracles::level::", &[Mutant::AcceptUnsupportedLevel]),
    ("oracles::lock::", &[Mutant::AcceptUnfencedWrites, Mutant::AcceptLockOutOfOrder]),
    (
        "oracles::membership::",
        &[Mutant::AcceptWrongMembers, Mutant::AcceptLearnerCampaign, Mutant::AcceptDirectVoterChange],
    ),
    ("oracles::watch::", &[Mutant::IgnoreWatchEvents, Mutant::AcceptUnfinishedWatch]),
    ("simulation::tests::", &[Mutant::AcceptMalformedFrames]),
];

#[test]
fn a_mutant_is_planted_first() {
    if let Ok(id) = env::var(MUTANT) {
        let mutant = Mutant::ALL.iter().find(|mutant| mutant.id() == id);
        plant_in_checker(Some(*mutant.expect("the ID of a mutant")));
    }
}

#[test]
fn the_tests_of_an_oracle_notice_its_mutants() {
    let mut unnoticed = Vec::new();
    for (module, mutant) in NOTICED_BY.iter().flat_map(|(module, all)| all.iter().map(move |one| (module, one))) {
        let run = Command::new(env::current_exe().expect("this program"))
            .args(["--test-threads=1", "--include-ignored", "a_mutant_is_planted_first", module])
            .env(MUTANT, mutant.id())
            .output()
            .expect("this program runs");
        let output = String::from_utf8_lossy(&run.stdout);
        let failed: Vec<&str> = output.lines().filter_map(|line| line.strip_suffix(" ... FAILED")).collect();
        println!("{:<5}{:<60}{}", mutant.id(), mutant.text(), failed.join(", "));
        if run.status.success() || failed.is_empty() {
            unnoticed.push(mutant.id());
        }
    }
    assert!(unnoticed.is_empty(), "no test notices {unnoticed:?}");
}

#[test]
fn every_mutant_of_an_oracle_is_noticed_somewhere() {
    let others = include_str!("../tests/blindness.rs");
    for mutant in Mutant::ALL.iter().filter(|mutant| mutant.id().starts_with('O')) {
        let is_here = NOTICED_BY.iter().any(|(_, all)| all.contains(mutant));
        let is_there = others.contains(&format!("(Mutant::{mutant:?}, "));
        assert!(is_here || is_there, "no test is named for {}", mutant.id());
    }
}
