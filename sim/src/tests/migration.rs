//! Simulated migrations from a running etcd.

use crate::Totals;
use crate::migration::Count;
use crate::modes::kinds;
use crate::modes::report::{Recording, Report};

fn run(seed: u64, has_log: bool) -> Report {
    kinds::named("migration").run(seed, Recording { log: has_log, ..Recording::default() })
}

#[test]
fn one_seed_passes() {
    assert_eq!(run(0, false).violation, None);
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_few_seeds_pass_and_reach_every_important_situation() {
    let mut missed = Count::ALL.to_vec();
    missed.retain(|it| *it != Count::Stalemates);
    for seed in 0..600 {
        let report = run(seed, false);
        assert_eq!(report.violation, None, "seed {seed}");
        missed.retain(|it| report.migration.unwrap().get(*it) == 0);
        if seed >= 50 && missed.is_empty() {
            return;
        }
    }
    panic!("{missed:?} were never reached");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn rare_situations_pass() {
    for (seed, situation) in [
        (29, "root's locks on an etcd that skips the ranges of txns"),
        (227, "a conversion on a backend that has been failing"),
        (648, "a configuration that is adopted from etcd between two steps"),
        (32_300_000_569, "a proxy that awaits a silent member at the end"),
        (32_300_001_101, "an etcd learner whose leader has gone"),
    ] {
        assert_eq!(run(seed, false).violation, None, "seed {seed}, with {situation}");
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_seed_gives_the_same_run_with_and_without_a_log() {
    for seed in 0..3 {
        let (plain, logged) = (run(seed, false), run(seed, true));
        assert_eq!((plain.hash, plain.migration), (logged.hash, logged.migration), "seed {seed}");
        assert_ne!(plain.hash, run(seed + 1, false).hash);
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn migrations_have_the_workloads_of_other_runs() {
    let mut totals = Totals::default();
    let has_all = (0..200).any(|seed| {
        totals.add(&run(seed, false).totals);
        let Totals { watch_events, renewals, commands_compared, audit, locks, caches, proxy, .. } = totals;
        let optional = [audit.requests_denied, locks.handovers, caches.caches_compared, proxy.watchers_created];
        ![watch_events, renewals, commands_compared].contains(&0) && !optional.contains(&0)
    });
    assert!(has_all, "{totals}");
}
