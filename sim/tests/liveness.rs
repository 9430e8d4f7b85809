//! The liveness mode, in which faults stay.

use quorate_sim::liveness::run;

#[test]
#[ignore = "slow: simulates several runs"]
fn every_service_makes_progress_while_faults_stay() {
    for seed in 0..24 {
        let report = run(seed, false);
        assert_eq!((report.violation, report.is_undecided), (None, false), "seed {seed}: {:#?}", report.faults);
    }
}

#[test]
fn a_seed_gives_the_same_run_with_and_without_a_log() {
    assert_eq!(run(3, false).hash, run(3, true).hash);
}
