//! The tests of Raft. Each one plays the peers of one member, and predicts its reaction to each message.

use quorate_core::rng::Rng;

use crate::components::Body::{CoveredBy, Plain};
use crate::components::{Outcome, Test};

mod bootstrap;
mod elections;
mod follower;
mod leader;
mod log;
mod members;
mod solo;
mod strangers;

pub(super) const TESTS: &[Test] = tests! {
    /// Successive leaders send arbitrary parts of their logs, and snapshots, to a follower whose applier lags.
    "raft/follower" => Plain(|rng| repeat(3, follower::follow, rng)),
    /// A member campaigns in a random configuration, which may be joint or uncommitted, or name another of its disks.
    "raft/campaign" => Plain(|rng| repeat(20, elections::campaign, rng)),
    /// A voter waits for its leader, and helps no candidate that lacks entries that it has or had.
    "raft/vote" => Plain(|rng| repeat(20, elections::vote, rng)),
    /// The leader keeps its window full, and resends an entry only if a reply shows that it was lost.
    "raft/window" => Plain(|rng| repeat(3, leader::window, rng)),
    /// One snapshot transfer runs at a time, and the leader keeps entries only while the receiver needs them.
    "raft/snapshot" => Plain(|rng| repeat(6, leader::snapshot, rng)),
    /// The first reply that can prove a rollback restarts the follower's replication.
    "raft/rollback" => Plain(|rng| repeat(6, leader::rollback, rng)),
    /// Several disks of one member reply in any order, and the leader ignores those that are proven to be older.
    "raft/incarnations" => Plain(|rng| repeat(4, members::incarnations, rng)),
    /// A member counts as active for exactly one election timeout after its answer to a heartbeat.
    "raft/activity" => Plain(|rng| repeat(3, members::activity, rng)),
    /// A learner is promoted if it has 90% of the entries, unless there is any other obstacle.
    "raft/promotion" => Plain(|rng| repeat(10, members::promote, rng)),
    /// A removal waits for a quorum of the remaining voters.
    "raft/removal" => Plain(|rng| repeat(2, members::remove, rng)),
    /// The log keeps the configured entries, and all entries whose effects are not durable.
    "raft/compaction" => Plain(|rng| repeat(4, log::compact, rng)),
    /// A member asks a leader with an unknown disk for its own name, and then follows it, ignores it or stops.
    "raft/unknown-leader" => Plain(|rng| repeat(40, strangers::unknown_leader, rng)),
    /// A candidate counts and names a restored member that starts late, once that member has shown that it belongs.
    "raft/late-member" => Plain(|rng| repeat(15, strangers::late_member, rng)),
    /// An empty member asks again if a peer's disk changes.
    "raft/new-cluster" => Plain(|rng| repeat(3, strangers::new_cluster, rng)),
    /// An empty or restored member starts, waits or recovers as a model predicts.
    "protocol/bootstrap" => Plain(|rng| repeat(20, bootstrap::decide, rng)),
    "raft/held-replies" => CoveredBy("core/tests/replica_lag.rs"),
    "raft/text" => CoveredBy("core/tests/raft_scenarios.rs"),
    "raft/backoff" => CoveredBy("core/tests/replica_lag.rs"),
    "raft/full-log" => CoveredBy("core/tests/replica_lag.rs"),
    "raft/restored-cluster" => CoveredBy("core/tests/raft_bootstrap/restores.rs"),
};

fn repeat(times: u32, trial: fn(&mut Rng) -> Outcome, rng: &mut Rng) -> Outcome {
    (0..times).try_for_each(|_| trial(rng))
}
