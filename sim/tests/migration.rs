//! Simulated migrations from a running etcd.

use quorate_sim::migration::{Count, Counts, run};

#[test]
fn one_seed_passes() {
    assert_eq!(run(0, false).violation, None);
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_few_seeds_pass_and_reach_every_important_situation() {
    let mut counts = Counts::default();
    let mut missed = Count::ALL.to_vec();
    missed.retain(|it| ![Count::Stalemates, Count::Undecided].contains(it));
    for seed in 0..200 {
        let report = run(seed, false);
        assert_eq!(report.violation, None, "seed {seed}");
        counts.merge(&report.counts);
        missed.retain(|it| counts.get(*it) == 0);
        if seed >= 50 && missed.is_empty() {
            return;
        }
    }
    panic!("{missed:?} were never reached:\n{counts}");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_seed_gives_the_same_run_with_and_without_a_log() {
    for seed in 0..3 {
        let (plain, logged) = (run(seed, false), run(seed, true));
        assert_eq!((plain.hash, plain.counts), (logged.hash, logged.counts), "seed {seed}");
        assert_ne!(plain.hash, run(seed + 1, false).hash);
    }
}
