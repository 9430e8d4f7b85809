//! Runs each trial and exercise, without the main run that it normally follows.

use quorate_sim::trials::{names, run_alone};

#[test]
fn each_trial_passes_alone() {
    for name in names() {
        (0..3).for_each(|seed| assert_eq!(run_alone(name, seed), Ok(()), "{name}, seed {seed}"));
    }
}

#[test]
fn damaged_and_interrupted_members_serve_correct_data_or_refuse() {
    for name in ["log", "disaster"] {
        (3..60).for_each(|seed| assert_eq!(run_alone(name, seed), Ok(()), "{name}, seed {seed}"));
    }
}
