//! Slows the keep-alives between two followers down.
//!
//! At one per [tick](super::stall) and stream, they take about 30 kbit/s per peer, which a slow link needs for entries.

use quorate_core::NodeId;

/// Followers send each other a keep-alive once in this many ticks, which is too few for a stall or a redial.
const QUIET_TICKS: u32 = 8;
/// A peer may learn of a new leader this many ticks later than this member.
const GRACE_TICKS: u32 = 3;

/// The pace of the keep-alives on the link to one peer. The default is one per tick, in both directions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    skipped_ticks: u32,
    /// For this many more ticks, the peer may be sending slowly.
    lenient_ticks: u32,
}

impl Pace {
    /// Advances by a tick of the link between `ends`. `leader` is the one that this member knows.
    pub fn tick(&mut self, ends: [NodeId; 2], leader: Option<NodeId>) {
        let has_leader = leader.is_some_and(|leader| ends.contains(&leader));
        self.skipped_ticks = if has_leader || leader.is_none() { 0 } else { (self.skipped_ticks + 1) % QUIET_TICKS };
        self.lenient_ticks = if has_leader { self.lenient_ticks.saturating_sub(1) } else { GRACE_TICKS };
    }

    /// Whether to send keep-alives in this tick.
    #[must_use]
    pub fn is_due(self) -> bool {
        self.skipped_ticks == 0
    }

    /// Returns the number of ticks that the peer may skip between its keep-alives.
    #[must_use]
    pub fn peer_skips(self) -> u32 {
        if self.lenient_ticks > 0 { QUIET_TICKS - 1 } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_followers_of_a_known_leader_skip_ticks() {
        let mut pace = Pace::default();
        for (leader, ticks, expected) in
            [(Some(3), 16, (2, 7)), (None, 5, (5, 7)), (Some(2), 2, (2, 7)), (Some(1), 4, (4, 0))]
        {
            let due = (0..ticks).filter(|_| {
                pace.tick([NodeId(1), NodeId(2)], leader.map(NodeId));
                pace.is_due()
            });
            assert_eq!((due.count(), pace.peer_skips()), expected, "{leader:?}");
        }
    }
}
