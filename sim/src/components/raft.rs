//! The Raft trials: play the peers of one member, and predict its reaction to each message.

use quorate_core::rng::Rng;

use crate::components::Body::Plain;
use crate::components::{Outcome, Test};

mod elections;
mod follower;
mod leader;
mod limits;
mod members;
mod solo;
mod strangers;

pub(super) const TESTS: &[Test] = tests! {
    /// Successive leaders send arbitrary parts of their logs, and snapshots, to a follower whose applier lags.
    "raft/follower" => Plain(|rng| repeat(3, follower::follow, rng)),
    /// A follower with a hung disk merges the acknowledgements that wait for one write, and holds at most 4,096
    /// replies.
    "raft/held-replies" => Plain(follower::hold),
    /// The text of a message, which logs and traces show, has the message's kind and all its numbers.
    "raft/text" => Plain(follower::text),
    /// A member campaigns in a random configuration, which may be joint or uncommitted, or name another of its disks.
    "raft/campaign" => Plain(|rng| repeat(20, elections::campaign, rng)),
    /// A sole voter leads at once.
    "raft/backoff" => Plain(elections::back_off),
    /// A voter waits for its leader, and helps no candidate that lacks entries that it has or had.
    "raft/vote" => Plain(|rng| repeat(20, elections::vote, rng)),
    /// A member that follows etcd accepts any etcd of its cluster as its leader.
    "raft/switch" => Plain(|rng| repeat(8, elections::switch, rng)),
    /// The leader keeps its window full, and resends an entry only if a reply shows that it was lost.
    "raft/window" => Plain(|rng| repeat(3, leader::window, rng)),
    /// Transfers fail or become outdated until one succeeds.
    "raft/snapshot" => Plain(|rng| repeat(6, leader::snapshot, rng)),
    /// The first reply that can prove a rollback restarts the follower's replication.
    "raft/rollback" => Plain(|rng| repeat(6, leader::rollback, rng)),
    /// Several disks of one member reply in any order.
    "raft/incarnations" => Plain(|rng| repeat(4, members::incarnations, rng)),
    /// Members answer few heartbeats.
    "raft/activity" => Plain(|rng| repeat(3, members::activity, rng)),
    /// A learner is promoted if it has 90% of the entries, unless there is any other obstacle.
    "raft/promotion" => Plain(|rng| repeat(10, members::promote, rng)),
    /// A removal waits for a quorum of the remaining voters.
    "raft/removal" => Plain(|rng| repeat(2, members::remove, rng)),
    /// The applied entries exceed a limit by a tenth, and are then cut back to it, as far as their effects are durable.
    "raft/compaction" => Plain(|rng| repeat(4, limits::compact, rng)),
    /// While 16 KiB of entries delay a heartbeat, replies to reads and every other heartbeat take the bulk stream.
    "raft/congestion" => Plain(limits::congest),
    /// A leader accepts writes until its uncommitted entries exceed 64 windows.
    "raft/full-log" => Plain(limits::fill),
    /// A member asks a leader with an unknown disk for its own name, and then follows it, ignores it or stops.
    "raft/unknown-leader" => Plain(|rng| repeat(40, strangers::unknown_leader, rng)),
    /// A candidate counts and names a restored member that starts late, once that member has shown that it belongs.
    "raft/late-member" => Plain(|rng| repeat(15, strangers::late_member, rng)),
    /// An empty member asks again if a peer's disk changes.
    "raft/new-cluster" => Plain(|rng| repeat(3, strangers::new_cluster, rng)),
    /// A restored member hears from one that has already started, while it waits for the last initial member.
    "raft/restored-cluster" => Plain(|rng| repeat(4, strangers::restored_cluster, rng)),
};

fn repeat(times: u32, trial: fn(&mut Rng) -> Outcome, rng: &mut Rng) -> Outcome {
    (0..times).try_for_each(|_| trial(rng))
}
