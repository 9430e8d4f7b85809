//! Simulated migrations from a running etcd.

use quorate_sim::Totals;
use quorate_sim::migrate::{self, Count, Counts};
use quorate_sim::report::Report;
use quorate_sim::swarm::Setup;

fn run(seed: u64, has_log: bool) -> (Report, Counts) {
    migrate::run(Setup::draw_migration(seed), has_log)
}

#[test]
fn one_seed_passes() {
    assert_eq!(run(0, false).0.violation, None);
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_few_seeds_pass_and_reach_every_important_situation() {
    let mut counts = Counts::default();
    let mut missed = Count::ALL.to_vec();
    missed.retain(|it| ![Count::Stalemates, Count::Undecided].contains(it));
    for seed in 0..600 {
        let (report, own_counts) = run(seed, false);
        assert_eq!(report.violation, None, "seed {seed}");
        counts.merge(&own_counts);
        missed.retain(|it| counts.get(*it) == 0);
        if seed >= 50 && missed.is_empty() {
            return;
        }
    }
    panic!("{missed:?} were never reached:\n{counts}");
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
        assert_eq!(run(seed, false).0.violation, None, "seed {seed}, with {situation}");
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_seed_gives_the_same_run_with_and_without_a_log() {
    for seed in 0..3 {
        let (plain, logged) = (run(seed, false), run(seed, true));
        assert_eq!((plain.0.hash, plain.1), (logged.0.hash, logged.1), "seed {seed}");
        assert_ne!(plain.0.hash, run(seed + 1, false).0.hash);
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn migrations_have_the_workloads_of_other_runs() {
    let mut totals = Totals::default();
    let has_all = (0..200).any(|seed| {
        totals.add(&run(seed, false).0.totals);
        let Totals { watch_events, renewals, commands_compared, audit, locks, caches, proxy, .. } = totals;
        let optional = [audit.requests_denied, locks.handovers, caches.caches_compared, proxy.watchers_created];
        ![watch_events, renewals, commands_compared].contains(&0) && !optional.contains(&0)
    });
    assert!(has_all, "{totals}");
}
