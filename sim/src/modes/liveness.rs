//! The liveness mode: faults stay, and the cluster must work in spite of them, with the server's own timeouts and
//! message sizes.
//!
//! A run drives the main simulation from the outside, so all of its oracles apply too.
//!
//! | File | Contents |
//! |---|---|
//! | `bench.rs` | the cluster, and calls and waits with a deadline |
//! | `flood.rs` | puts at a fixed rate |
//! | `services.rs` | one use of each service |
//! | `lasting_faults.rs` | a faulty minority, and members that are all equally slow |
//! | `black_hole.rs` | a leader whose links drop large packets |
//! | `dead_connections.rs` | a firewall that forgets connections |
//! | `slow_links.rs` | transfers over links with little bandwidth |
//! | `placement.rs` | slow uplinks, and a member with a priority |
//! | `experiments.rs` | unequal links, with and without handovers |
//! | `failing_calls.rs` | slow uplinks that make a follower's calls fail, or that no handover avoids |
//! | `small_disk.rs` | a member without room for a second copy of the store |
//! | `small_memory.rs` | a member whose index outgrows its memory |
//!
//! The lasting faults, each with its requirement:
//!
//! - A minority has slow or hung disks and appliers, and one-way or slow links. Writes, reads, watches, leases,
//!   compactions and membership changes each finish within 45 s.
//! - The leader's uplink carries only a part of the writes. It hands over within 30 s, and puts then succeed. A slow
//!   follower causes no election.
//! - All uplinks carry only a part of the writes. There is one experiment with at most two elections, the link stays
//!   busy, no delete is dropped, and a transfer takes under 5 s.
//! - Uplinks, distances and loads are unequal. Compared with the same run without handovers, at most a quarter more
//!   puts fail, plus those of one experiment. A leader that fails no put stays, and the last leader is not slower than
//!   the first.
//! - A member with a priority has a thin uplink, and all clients use one follower. It leaves within 20 s, and does not
//!   return under that load.
//! - All uplinks are slow, and an operator undoes the experiment. The leader does not repeat it.
//! - A member with a priority is cut off or slow for a while. It leads within 55 s of its repair, and that handover
//!   fails no put.
//! - The leader's links drop large packets. All other members accept large writes within 30 s. The former leader renews
//!   a lease within 3 s.
//! - A firewall forgets the connections from the leader, to the leader, and then all of them. The first two faults
//!   cause no election, and delay writes by at most 2 s. The third delays them by at most 4.5 s.
//! - One member has no room for a second copy, and any member loses power. The full member is rebuilt, and all members
//!   serve again.
//! - One member's index outgrows its memory. The others take writes. The member stays near its limit, and returns after
//!   a compaction.
//! - All disks or appliers are equally slow, or hang. There is no election.
//! - A catch-up or large writes use links of 256 kbit/s to 4 Mbit/s. Little data is resent, and there is no election.

mod bench;
mod black_hole;
mod dead_connections;
mod experiments;
mod failing_calls;
mod flood;
mod lasting_faults;
mod placement;
mod services;
mod slow_links;
mod small_disk;
mod small_memory;

use self::bench::Bench;
use crate::modes::report::{Recording, Report};
use crate::oracles::Verdict;
use crate::oracles::panics::{catch_panic, on_own_thread};

/// Seeds that differ by a multiple of this number have the same scenario.
pub(super) const SCENARIO_PERIOD: u64 = 16 * placement::ALL.len() as u64;

/// The first seed of each scenario.
pub(super) const SCENARIO_SEEDS: [u64; 13] = [0, 1, 2, 3, 4, 5, 6, 7, 11, 15, 23, 31, 39];

/// Runs the scenario of `seed`.
pub(super) fn run(seed: u64, recording: Recording) -> Report {
    let (scenario, sizes) = scenario_of(seed);
    on_own_thread(move || {
        let mut bench = Bench::new(seed, sizes, recording);
        let verdict = catch_panic(|| {
            let verdict = bench.start().and_then(|()| scenario(&mut bench));
            bench.finish(verdict)
        });
        Report { lasting_faults: bench.faults, ..super::run::report(bench.world, verdict) }
    })
}

/// Returns the scenario of `seed` and the sizes of its clusters. Consecutive seeds take turns, so that every short range has
/// all scenarios.
fn scenario_of(seed: u64) -> (fn(&mut Bench) -> Verdict, &'static [usize]) {
    match seed % 8 {
        0 => (lasting_faults::equally_slow, &[1, 2, 3, 3, 5]),
        1 => (slow_links::catch_up, &[3]),
        2 => (slow_links::large_writes, &[2, 3]),
        3 if seed % 16 == 11 => (dead_connections::behind_firewall, &[3, 5, 7]),
        3 => (black_hole::around_leader, &[3, 3, 5]),
        4 => (small_memory::outgrown, &[3, 3, 5]),
        5 => (small_disk::rebuilt, &[3, 3, 5]),
        6 => (lasting_faults::faulty_minority, &[3, 3, 3, 4, 5, 5, 7]),
        _ => (placement::ALL[(seed / 8 % placement::ALL.len() as u64) as usize], &[3, 5, 5, 7]),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    #[ignore = "slow: simulates several runs"]
    fn every_service_makes_progress_while_faults_stay() {
        for seed in 0..24 {
            let report = run(seed, Recording::default());
            assert_eq!(
                (report.violation, report.totals.undecided),
                (None, 0),
                "seed {seed}: {:#?}",
                report.lasting_faults
            );
        }
    }

    #[test]
    fn a_seed_gives_the_same_run_with_and_without_a_log() {
        assert_eq!(run(3, Recording::default()).hash, run(3, Recording { log: true, ..Recording::default() }).hash);
    }

    #[test]
    fn the_listed_seeds_run_each_scenario_once() {
        let address = |seed| scenario_of(seed).0 as usize;
        let all = BTreeSet::from_iter((0..2 * SCENARIO_PERIOD).map(address));
        assert_eq!(BTreeSet::from(SCENARIO_SEEDS.map(address)), all);
        assert_eq!(SCENARIO_SEEDS.len(), all.len());
    }
}
