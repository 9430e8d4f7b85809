//! Simulated migrations from a running etcd.

use quorate_sim::migration::{Count, Counts, run};

#[test]
fn a_few_seeds_pass_and_reach_every_important_situation() {
    let mut counts = Counts::default();
    for seed in 0..50 {
        let report = run(seed, false);
        assert_eq!(report.violation, None, "seed {seed}");
        counts.merge(&report.counts);
    }
    let rare = [Count::Stalemates, Count::Undecided];
    let missed: Vec<_> = Count::ALL.iter().filter(|it| counts.get(**it) == 0 && !rare.contains(it)).collect();
    assert!(missed.is_empty(), "{missed:?} were never reached:\n{counts}");
}

#[test]
fn a_seed_gives_the_same_run_with_and_without_a_log() {
    for seed in 0..3 {
        let (plain, logged) = (run(seed, false), run(seed, true));
        assert_eq!((plain.hash, plain.counts), (logged.hash, logged.counts), "seed {seed}");
        assert_ne!(plain.hash, run(seed + 1, false).hash);
    }
}
