//! The Raft trials: play the peers of one member, and predict its reaction to each message.

use quorate_core::rng::Rng;

use crate::trials::Body::Plain;
use crate::trials::{Outcome, Trial};

mod elections;
mod follower;
mod leader;
mod limits;
mod members;
mod solo;
mod strangers;

pub(in crate::trials) const TRIALS: &[Trial] = &[
    ("raft/follower", 3, Plain(|rng| repeat(3, follower::follow, rng))),
    ("raft/held-replies", 8, Plain(follower::hold)),
    ("raft/text", 4, Plain(follower::text)),
    ("raft/campaign", 3, Plain(|rng| repeat(20, elections::campaign, rng))),
    ("raft/backoff", 3, Plain(elections::back_off)),
    ("raft/vote", 3, Plain(|rng| repeat(20, elections::vote, rng))),
    ("raft/switch", 3, Plain(|rng| repeat(8, elections::switch, rng))),
    ("raft/window", 3, Plain(|rng| repeat(3, leader::window, rng))),
    ("raft/snapshot", 3, Plain(|rng| repeat(6, leader::snapshot, rng))),
    ("raft/rollback", 3, Plain(|rng| repeat(6, leader::rollback, rng))),
    ("raft/incarnations", 3, Plain(|rng| repeat(4, members::incarnations, rng))),
    ("raft/activity", 3, Plain(|rng| repeat(3, members::activity, rng))),
    ("raft/promotion", 3, Plain(|rng| repeat(10, members::promote, rng))),
    ("raft/removal", 3, Plain(|rng| repeat(2, members::remove, rng))),
    ("raft/compaction", 3, Plain(|rng| repeat(4, limits::compact, rng))),
    ("raft/congestion", 4, Plain(limits::congest)),
    ("raft/full-log", 4, Plain(limits::fill)),
    ("raft/unknown-leader", 3, Plain(|rng| repeat(40, strangers::unknown_leader, rng))),
    ("raft/late-member", 3, Plain(|rng| repeat(15, strangers::late_member, rng))),
    ("raft/new-cluster", 3, Plain(|rng| repeat(3, strangers::new_cluster, rng))),
    ("raft/restored-cluster", 3, Plain(|rng| repeat(4, strangers::restored_cluster, rng))),
];

fn repeat(times: u32, trial: fn(&mut Rng) -> Outcome, rng: &mut Rng) -> Outcome {
    (0..times).try_for_each(|_| trial(rng))
}
