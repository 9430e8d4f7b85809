//! The time and the messages that reads take with more than three voters. (`docs/internals/polls.md`)

use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Output, Request};
use quorate_core::replica::poll::{PollBody, PollMessage};
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, NodeId};

use super::offers::{DONE, hop};
use super::steps::{ONE, TWO, any_member, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{SECOND, command};
use crate::components::in_memory::replica::{Cluster, Filter, NOTHING};

const POLLS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Poll(_), .. });
const WANTED_BALLOTS: Filter = |it| {
    let Output::Send { message: PeerMessage::Poll(message), .. } = it else { return false };
    matches!(message, PollMessage { body: PollBody::WantBallot, .. })
};

/// A read takes one round trip, also beside puts and while a minority is down.
pub(super) fn round_trip(rng: &mut Rng) -> Outcome {
    let size = 4 + rng.below(4);
    let mut cluster = Cluster::elect(size, SECOND, rng, |_, _| {});
    let running = size - rng.below(size.div_ceil(2));
    cluster.cut_off.extend((running + 1..=size).map(NodeId));
    for _ in 0..20 {
        cluster.ask(any_member(rng, running), command(put(1)));
        (0..rng.below(3)).for_each(|_| hop(&mut cluster));
        let at = any_member(rng, running);
        let read = cluster.ask(at, Request::ReadIndex);
        (0..2).for_each(|_| hop(&mut cluster));
        same!("a read through {at:?} of {size} after one round trip", cluster.outcome(read), DONE);
    }
    Ok(())
}

/// A follower asks only its leader while it reaches no other voter, under a heavy load, and below the baseline.
pub(super) fn fallback(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(5, SECOND, rng, |_, _| {});
    cluster[TWO].loses = WANTED_BALLOTS;
    let first = cluster.request(TWO, Request::ReadIndex);
    same!("a read without ballots", cluster.outcome(first), None);
    cluster.run(cluster[ONE].config.raft.heartbeat);
    same!("that read after a heartbeat interval", cluster.outcome(first), DONE);
    let second = cluster.request(TWO, Request::ReadIndex);
    same!("the next read", cluster.outcome(second), DONE);

    cluster[TWO].loses = NOTHING;
    cluster.run(10 * SECOND);
    cluster[TWO].journal.clear();
    (0..100).for_each(|_| _ = cluster.request(TWO, Request::ReadIndex));
    let polls = cluster[TWO].count(POLLS) / 4;
    suspect_unless!((1..10).contains(&polls), "a burst of 100 reads after the pause has {polls} polls");

    let mut cluster = Cluster::elect(5, SECOND, rng, |_, it| it.raft.feature_level_max = FeatureLevel(8));
    let read = cluster.request(TWO, Request::ReadIndex);
    same!("a read and its polls below the baseline", (cluster.outcome(read), cluster[TWO].count(POLLS)), (DONE, 0));
    Ok(())
}
