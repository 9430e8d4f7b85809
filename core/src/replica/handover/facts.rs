//! The inputs and the outputs of the [policy](super::policy).

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::reason::HandoverReason;
use crate::replica::priority::Offer;
use crate::{Instant, LogIndex, NodeId, Term};

/// A leader's knowledge of itself and of its possible successors.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) now: Instant,
    pub(super) term: Term,
    pub(super) commit: LogIndex,
    pub(super) priority: u64,
    /// Whether all volunteers have had the time to report, and the membership is not changing.
    pub(super) is_settled: bool,
    pub(super) is_transferring: bool,
    pub(super) is_diverged: bool,
    /// Whether the state is damaged, and another leader could exclude this member now.
    pub(super) is_damaged: bool,
    /// Whether this member lacks room although a quorum has it.
    pub(super) lacks_room: bool,
    pub(super) log_lag: Duration,
    pub(super) apply_lag: Duration,
    pub(super) commit_lag: Duration,
    pub(super) is_read_stuck: bool,
    /// Whether writes wait for the links.
    pub(super) is_busy: bool,
    /// The bytes per second that the links can commit, if they have recently been the bottleneck for long enough to tell.
    pub(super) throughput: Option<u64>,
    /// An upper bound for the throughput, if too little commits to measure it.
    pub(super) throughput_max: Option<u64>,
    /// The bytes per second that this leader has recently committed, whether or not its links were the bottleneck.
    pub(super) workload: u64,
    /// Whether calls fail, or are about to, because of the links.
    pub(super) is_choked: bool,
    pub(super) candidates: Vec<Candidate>,
}

/// A voter that the leader reaches, and that can take entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) id: NodeId,
    pub(super) is_damaged: bool,
    pub(super) lacks_room: bool,
    /// Whether the leader's link to it is overloaded.
    pub(super) is_overloaded: bool,
    pub(super) offer: Option<Offer>,
    pub(super) applied: LogIndex,
    /// Its rank in a failover, which follows from its election timeout.
    pub(super) succession: Reverse<Duration>,
    pub(super) matched: LogIndex,
}

/// A fact that a leader tells the voters when it leaves. They all remember it, because any of them may lead next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum News {
    /// The sender has not failed. `to` has now had `count` recent handovers for its priority.
    Yielded { to: NodeId, count: u32 },
    /// The sender is the last of this many choked leaders in a row.
    Choked { streak: u32 },
    /// The sender's links can commit this many bytes per second.
    Throughput(u64),
}

/// The decision to start a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) to: NodeId,
    pub(super) reason: HandoverReason,
    pub(super) news: Vec<News>,
}
