//! Each mutant in a checker must make at least one of the checkers' tests fail.
//!
//! This binary also contains the tests of the other files. It runs itself once per mutant, and passes the mutant's name
//! in an environment variable. The tests then run in name order, and the first test enables the mutant.

mod auth;
mod recorded;
mod store;
mod support;
mod watch;
mod witness;

use std::env;
use std::process::Command;

use quorate_mutant_switch::{Mutant, plant};

const VARIABLE: &str = "QUORATE_MUTANT";

/// Which tests must notice which mutants.
const TESTS: [(&str, &[Mutant]); 5] = [
    (
        "witness::",
        &[
            Mutant::AcceptStaleAnswers,
            Mutant::IgnoreRangeAnswers,
            Mutant::AcceptAnyRefusal,
            Mutant::AcceptCompactedReads,
            Mutant::AcceptDeadLeaseAttachment,
            Mutant::AcceptMissingLiveLease,
        ],
    ),
    ("watch::", &[Mutant::AcceptMissingWatchEvents, Mutant::AcceptExtraWatchEvents, Mutant::IgnoreWatchPrevKv]),
    ("auth::", &[Mutant::MonitorFirstKeyOnly, Mutant::MonitorAllowsNestedTxns, Mutant::MonitorKeepsDeletedRole]),
    ("store::", &[Mutant::ModelKeepsDeletedKeysLeased, Mutant::ModelAttachesToMissingLease]),
    ("recorded::", &[Mutant::TakeWrongForUnchanged, Mutant::MergeStatesOfDifferentCalls]),
];

#[test]
fn a_mutant_is_planted_first() {
    if let Ok(name) = env::var(VARIABLE) {
        let mutant = Mutant::ALL.iter().find(|mutant| mutant.id() == name);
        plant(Some(*mutant.expect("a mutant's ID")));
    }
}

#[test]
fn every_mutant_in_a_checker_is_noticed() {
    if env::var(VARIABLE).is_ok() {
        return;
    }
    let mut unnoticed = Vec::new();
    for mutant in Mutant::ALL.iter().filter(|mutant| mutant.id().starts_with('J')) {
        let tests = TESTS.iter().find(|(_, mutants)| mutants.contains(mutant)).expect("every mutant has its tests").0;
        let run = Command::new(env::current_exe().expect("this program"))
            .args(["--test-threads=1", "--include-ignored", "a_mutant", tests])
            .env(VARIABLE, mutant.id())
            .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
            .output()
            .expect("this program runs");
        let stdout = String::from_utf8_lossy(&run.stdout);
        let failed: Vec<&str> = stdout.lines().filter_map(|line| line.strip_suffix(" ... FAILED")).collect();
        println!("{:<5}{:<70}{}", mutant.id(), mutant.text(), failed.join(", "));
        if run.status.success() || failed.is_empty() {
            unnoticed.push(mutant.id());
        }
    }
    assert!(unnoticed.is_empty(), "no test notices {unnoticed:?}");
}
