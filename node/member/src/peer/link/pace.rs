//! Decides how far apart the keep-alives are.
//!
//! At one per tick and stream, they take about 30 kbit/s per peer, which a slow link needs for entries.

use quorate_core::NodeId;

use super::Kind;

/// Followers send each other a keep-alive once in this many ticks, which is too few for a stall or a redial.
const QUIET_TICKS: u32 = 8;
/// The period of keep-alives on an urgent stream that the sender does not use. They show the other member that its
/// heartbeats or replies arrive, so a longer period would delay a detour until after an election.
const SPARE_URGENT_TICKS: u32 = 2;
/// The period of keep-alives on a bulk stream.
const BULK_TICKS: u32 = 4;
/// A peer may learn of a new leader this many ticks later than this member.
const GRACE_TICKS: u32 = 3;

/// The pace of the keep-alives on the link to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// Whether this member knows that a third member leads.
    pub(super) is_quiet: bool,
    /// For this many more ticks, the peer may be sending at the pace of two followers.
    lenient_ticks: u32,
}

impl Pace {
    /// Returns the pace for the next tick of the link between `ends`. `leader` is the one that this member knows.
    pub(super) fn next(self, ends: [NodeId; 2], leader: Option<NodeId>) -> Self {
        let has_leader = leader.is_some_and(|leader| ends.contains(&leader));
        Self {
            is_quiet: leader.is_some() && !has_leader,
            lenient_ticks: if has_leader { self.lenient_ticks.saturating_sub(1) } else { GRACE_TICKS },
        }
    }

    /// Returns the ticks between this member's keep-alives on a stream that its frames do or do not take.
    pub(super) fn period_ticks(self, kind: Kind, is_used: bool) -> u32 {
        match kind {
            _ if self.is_quiet => QUIET_TICKS,
            Kind::Urgent if is_used => 1,
            _ => 1 + Self::leader_skips(kind),
        }
    }

    /// Returns the number of ticks that the peer may skip between its keep-alives.
    pub(super) fn peer_skips(self, kind: Kind) -> u32 {
        if self.lenient_ticks > 0 { QUIET_TICKS - 1 } else { Self::leader_skips(kind) }
    }

    /// Returns the number of ticks that a leader and its follower may skip between their keep-alives.
    pub(super) fn leader_skips(kind: Kind) -> u32 {
        match kind {
            Kind::Urgent => SPARE_URGENT_TICKS - 1,
            Kind::Bulk => BULK_TICKS - 1,
        }
    }
}
