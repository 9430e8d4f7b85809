//! The tests of Raft's bootstrap and of unknown peers. Each one plays the peers of one member, and predicts its reactions.

use quorate_core::rng::Rng;

use crate::components::Body::Plain;
use crate::components::{Outcome, Test};

mod bootstrap;
mod listening;
mod solo;
mod strangers;

pub(super) const TESTS: &[Test] = tests! {
    /// A member asks a leader with an unknown disk for its own name, and then follows it, ignores it or stops.
    "raft/unknown-leader" => Plain(|rng| repeat(40, strangers::unknown_leader, rng)),
    /// A member does not answer the query of a Normal member that it has removed, even before the removal is committed.
    "raft/removed-member" => Plain(|rng| repeat(10, strangers::removed_member, rng)),
    /// A member that a leader does not list follows it if its log is empty, and starts over if no commit has counted on it.
    "raft/unlisted-member" => Plain(|rng| repeat(20, strangers::unlisted_member, rng)),
    /// A candidate counts and names a restored member that starts late, once that member has shown that it belongs.
    "raft/late-member" => Plain(|rng| repeat(15, strangers::late_member, rng)),
    /// An empty member asks again if a peer's disk changes.
    "raft/new-cluster" => Plain(|rng| repeat(3, strangers::new_cluster, rng)),
    /// An empty member that hears a leader, but gets no answers, gives up its bootstrap.
    "raft/left-behind": policy => Plain(strangers::left_behind),
    /// A member that has started with a majority answers the missing member only after an election.
    "raft/missing-member" => Plain(strangers::missing_member),
    /// The only initial member listens for peers again if its process was suspended.
    "raft/lone-member" => Plain(listening::suspended),
    /// An empty or restored member starts, waits or recovers as a model predicts.
    "protocol/bootstrap" => Plain(|rng| repeat(20, bootstrap::decide, rng)),
};

fn repeat(times: u32, trial: fn(&mut Rng) -> Outcome, rng: &mut Rng) -> Outcome {
    (0..times).try_for_each(|_| trial(rng))
}
