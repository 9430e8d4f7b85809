//! Lets one member at a time convert its tables, so that a quorum keeps its full speed.
//!
//! A member requests the *turn* with each measurement of its disk, for as long as it needs it. The leader grants the
//! requests of one member until they stop. A grant expires, so a member that is cut off pauses, and a dead member delays
//! nobody. Nothing is stored or replicated. An overlap during a network partition costs only speed.

use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use super::io::Output;
use super::{PeerMessage, Replica};
use crate::{Instant, NodeId};

/// A grant lasts for an election timeout, but at least this long, so that it spans several measurements.
const GRANT_TIME_MIN: Duration = Duration::from_millis(500);

/// A message about the turn. It carries the time of the request, in nanoseconds on the clock of the requesting member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TurnMessage {
    /// The sender wants to get or keep the turn.
    Request(u64),
    /// The receiver has the turn.
    Grant(u64),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Turn {
    /// The end of this member's own turn.
    until: Instant,
    /// On the leader, the member that was last granted the turn, and the time of that grant.
    granted: Option<(NodeId, Instant)>,
}

impl Replica {
    /// Returns whether this member may convert its tables at `now`.
    #[must_use]
    pub fn has_turn(&self, now: Instant) -> bool {
        now < self.turn.until
    }

    fn grant_time(&self) -> Duration {
        self.config.raft.election_timeout.max(GRANT_TIME_MIN)
    }

    pub(super) fn request_turn(&mut self, out: &mut Vec<Output>) {
        if let Some(to) = self.remote_leader() {
            out.push(Output::Send { to, message: PeerMessage::Turn(TurnMessage::Request(self.now.0)) });
        } else if self.grant_turn(self.member) {
            self.turn.until = self.now + self.grant_time();
        }
    }

    /// Handles [`PeerMessage::Turn`].
    pub(super) fn on_turn_message(&mut self, from: NodeId, message: TurnMessage, out: &mut Vec<Output>) {
        match message {
            TurnMessage::Request(at) if self.raft.match_index(from).is_some() && self.grant_turn(from) => {
                out.push(Output::Send { to: from, message: PeerMessage::Turn(TurnMessage::Grant(at)) });
            }
            // A time in the future belongs to an earlier process of this member.
            TurnMessage::Grant(at) if Instant(at) <= self.now => {
                self.turn.until = self.turn.until.max(Instant(at) + self.grant_time());
            }
            TurnMessage::Request(_) | TurnMessage::Grant(_) => {}
        }
    }

    /// Gives the turn to `member`, unless a grant of this leader or of its predecessor may still be in use.
    fn grant_turn(&mut self, member: NodeId) -> bool {
        let has_expired = |at: Instant| self.now >= at + self.grant_time().saturating_mul(2);
        let is_free = self.turn.granted.is_none_or(|(holder, at)| holder == member || has_expired(at));
        let is_granted = self.leads() && has_expired(self.leader_since) && is_free;
        reach!(TurnRefused if self.leads() && !is_free);
        if is_granted {
            self.turn.granted = Some((member, self.now));
        }
        is_granted
    }
}
