//! The failover policy of `quoratectl` and the proxies, under faults that last.

use quorate_sim::Oracle;
use quorate_sim::failover::{Counts, Flaw, run};

#[test]
fn one_seed_passes() {
    run(0, None).unwrap();
}

#[test]
#[ignore = "slow: simulates several runs"]
fn clients_keep_working_while_a_minority_stays_broken() {
    let mut total = Counts::default();
    for seed in 0..16 {
        total += run(seed, None).unwrap_or_else(|failure| panic!("seed {seed}: {failure:?}"));
    }
    assert!(total.abandoned > 0 && total.unknown_writes > 0, "{total:?}");
    assert_eq!(run(0, None), run(0, None));
}

#[test]
#[ignore = "slow: simulates several runs"]
fn the_oracles_detect_flawed_clients() {
    for (flaw, oracle) in [(Flaw::TrustsConnections, Oracle::Watch), (Flaw::RepeatsWrites, Oracle::History)] {
        let is_detected = |seed| run(seed, Some(flaw)).is_err_and(|(violation, _)| violation.oracle == oracle.name());
        assert!((0..100).any(is_detected), "{flaw:?}");
    }
}
