//! Runs a few seeds and checks all invariants. `quorate-sim --seeds` runs many more.

use crate::Scheduler::Queue;
use crate::devices::time::SECOND;
use crate::modes::report::Totals;
use crate::plan::swarm::{Classes, Setup};
use crate::plan::workload::corrupt_alarm::CorruptAlarms;
use crate::plan::workload::extremes::Extremes;

fn run_without_violation(setup: Setup) -> Totals {
    let seed = setup.seed;
    let report = Queue.run(setup, false);
    if let Some((violation, at)) = report.violation {
        panic!("seed {seed} broke a promise after {at} ns: {violation}");
    }
    report.totals
}

/// Returns the runs of all seeds, with a duration of this many seconds.
fn setups(seconds: u64) -> impl Iterator<Item = Setup> {
    (0..).map(move |seed| Setup::draw(seed, Some(seconds * SECOND)))
}

/// Runs `count` setups, and up to four times as many until their totals are enough. Any change to the simulated code can
/// move a rare event to another seed.
fn run_until(setups: impl Iterator<Item = Setup>, count: usize, is_enough: impl Fn(&Totals) -> bool) {
    let mut totals = Totals::default();
    for (done, setup) in (1..=4 * count).zip(setups) {
        totals.add(&run_without_violation(setup));
        if done >= count && is_enough(&totals) {
            return;
        }
    }
    panic!("these seeds test too little:\n{totals}");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_few_seeds_keep_every_promise() {
    run_until(setups(20), 12, |totals| totals.rare().into_iter().all(|(_, count)| count > 0));
}

#[test]
#[ignore = "slow: simulates a long run"]
fn without_faults_most_requests_succeed_and_the_leader_stays() {
    let mut setup = Setup::draw(1, Some(20 * SECOND));
    (setup.members, setup.classes, setup.schedule) = (3, Classes::default(), Vec::new());
    (setup.clocks, setup.wall_clocks, setup.degraded_links) = (vec![(0, 0); 3], vec![0; 3], Vec::new());
    let totals = run_without_violation(setup);
    // Some clients give up after milliseconds.
    assert!(totals.answered * 10 > totals.operations * 7, "{totals}");
    assert!(totals.leader_changes <= 1, "{totals}");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_control_plane_lists_watches_and_writes_conditionally() {
    run_until(setups(20).filter(|it| it.controllers() > 0), 4, |Totals { caches, .. }| {
        let has_listed = caches.lists > 0 && caches.pages > caches.lists;
        has_listed && caches.writes_won > 100 && caches.writes_lost > 0 && caches.caches_compared > 1_000
    });
}

/// The first seed that `is_wanted`, for a run of this many seconds.
fn first(seconds: u64, is_wanted: impl Fn(&Setup) -> bool) -> Setup {
    setups(seconds).find(is_wanted).expect("one in many")
}

/// The leader sends one entry at a time, so it must keep the others until the follower has them.
#[test]
#[ignore = "slow: simulates a long run"]
fn a_follower_catches_up_through_a_snapshot_while_a_client_writes() {
    let mut setup =
        first(10, |it| it.has_drills && it.members == 3 && it.churn.is_none() && !it.policies.has_operator());
    let knobs = &mut setup.knobs;
    (knobs.catchup_entries, knobs.flush_batches, knobs.slices.chunk_bytes) = (1, 1, 500);
    (knobs.inflight_messages_max, knobs.append_bytes_max) = (1, 1);
    let totals = run_without_violation(setup);
    assert_eq!(totals.snapshots_under_load, 1, "{totals}");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn every_kind_of_call_succeeds_on_a_healed_cluster() {
    for setup in
        [first(10, |it| it.has_drills && it.churn.is_some()), first(10, |it| it.has_drills && it.policies.auth)]
    {
        let totals = run_without_violation(setup);
        assert!(totals.required_calls > 50, "{totals}");
    }
}

#[test]
#[ignore = "slow: simulates a long run"]
fn the_corrupt_alarm_of_an_operator_stops_writes() {
    let alarmed = setups(30).filter(|it| CorruptAlarms::draw(it).until > 0 && !it.policies.auth);
    run_until(alarmed.map(|it| Setup { schedule: Vec::new(), ..it }), 1, |totals| totals.corrupt_refusals > 0);
}

#[test]
#[ignore = "slow: simulates several runs"]
fn clients_send_long_keys_and_large_values() {
    let extreme = setups(10).filter(|it| Extremes::draw(it).has_large_requests && !it.policies.restricts_clients());
    run_until(extreme, 1, |totals| totals.extreme_requests > 0);
}

/// These seeds restore or roll back a cluster so that no voter has the keys of its encrypted timeline.
#[test]
#[ignore = "slow: simulates several runs"]
fn a_cluster_without_keys_archives_again_once_it_has_them() {
    for seed in [2_027_036_366, 2_027_036_593] {
        run_without_violation(Setup::draw(seed, None));
    }
}
