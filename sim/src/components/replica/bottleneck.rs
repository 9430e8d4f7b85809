//! A leader that defers writes, because its links are slow.

use std::collections::VecDeque;

use quorate_core::command::Command;
use quorate_core::replica::io::Output;
use quorate_core::request::Lease;
use quorate_core::rng::Rng;
use quorate_core::{LeaseId, Ttl};

use super::steps::{ONE, put};
use crate::components::in_memory::fixtures::{SECOND, command};
use crate::components::in_memory::replica::Cluster;
use crate::components::{Outcome, below};

/// Twice as many proposals as the store's deduplication window holds, because some commit before the lease expires.
const PUTS_MIN: usize = 2_048;
/// The leader's messages take this many heartbeat intervals.
const DELAY_HEARTBEATS: usize = 3;
/// Each stage of the test ends after this many heartbeat intervals.
const STAGE_HEARTBEATS: usize = 15;

/// Every deferred put takes effect once, even if a lease expires while more than a thousand of them wait.
pub(super) fn overtaken(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.request_timeout = 60 * SECOND);
    let lease = LeaseId(1);
    cluster.submit(ONE, Command::LeaseGrant(Lease { id: lease, ttl: Ttl(4) }));
    let revision = cluster[ONE].store.view().revision();
    cluster[ONE].holds = |it| matches!(it, Output::Send { .. });
    let mut in_flight = VecDeque::from(vec![Vec::new(); DELAY_HEARTBEATS]);
    let mut puts = Vec::new();
    for _ in 0..STAGE_HEARTBEATS {
        puts.extend((0..2).map(|_| cluster.ask(ONE, command(put(20_000)))));
        deliver_late(&mut cluster, &mut in_flight);
    }
    suspect_unless!(
        cluster[ONE].store.view().lease(lease).is_some(),
        "the lease expires before the leader defers writes"
    );
    let count = PUTS_MIN + below(rng, 100);
    puts.extend(cluster.ask_all(ONE, (0..count).map(|_| command(put(1_000))).collect()));
    suspect_unless!(cluster[ONE].replica.defers_own_writes(), "a leader with slow links defers no write");
    suspect_unless!(
        !cluster[ONE].replica.is_choked(),
        "a leader reports that it is choked before any write has failed"
    );
    for _ in 0..STAGE_HEARTBEATS {
        deliver_late(&mut cluster, &mut in_flight);
    }
    suspect_unless!(
        cluster[ONE].store.view().lease(lease).is_none(),
        "the lease does not expire behind deferred writes"
    );
    cluster.resume(ONE);
    cluster.run(5 * SECOND);
    same!(
        "the puts that have not succeeded",
        puts.iter().filter(|id| cluster.outcome(**id) != Some(Ok(()))).count(),
        0
    );
    same!("the new revisions", cluster[ONE].store.view().revision().0.abs_diff(revision.0), puts.len() as u64);
    Ok(())
}

/// Lets a heartbeat interval pass, and delivers the oldest batch of the leader's messages.
fn deliver_late(cluster: &mut Cluster, in_flight: &mut VecDeque<Vec<Output>>) {
    cluster.run(cluster[ONE].config.raft.heartbeat);
    in_flight.push_back(std::mem::take(&mut cluster[ONE].held));
    cluster[ONE].held = in_flight.pop_front().unwrap_or_default();
    cluster.release(ONE);
}
