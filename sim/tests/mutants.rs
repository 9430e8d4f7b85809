//! Enables a mutant, checks that it is detected, and disables it. A mutant affects the whole process, so no other test
//! may run at the same time.

use quorate_mutant_switch::{Mutant, is_on};
use quorate_sim::Scheduler;
use quorate_sim::mutants::{Effort, FirstSeeds, Ledger, matrix};

#[test]
fn a_mutant_is_killed_and_removed_again() {
    let effort = Effort { from: 0, tries: 1, cpu_seconds_max: 60.0 };
    let mut out = Vec::new();
    let mut ledger = Ledger::open(Scheduler::Queue, None).unwrap();
    assert!(
        matrix(&[Mutant::ApplyDuplicates], &FirstSeeds::default(), effort, &mut ledger, &mut out).unwrap(),
        "{}",
        String::from_utf8_lossy(&out)
    );
    assert!(!is_on(Mutant::ApplyDuplicates));
}
