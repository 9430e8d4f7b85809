//! Lets a follower with a priority offer to lead. Elections ignore priorities, and `handover.rs` decides on the offers.
//!
//! A fit follower *volunteers* once per election timeout. Its message covers the whole time since it became fit, and the leader
//! adds its own observations (`volunteers.rs`). A single lapse in either restarts the member's *probation*.

mod volunteers;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

pub(super) use self::volunteers::{Offer, Volunteers};
use super::io::Output;
use super::{PeerMessage, Replica};
use crate::{Instant, NodeId};

/// A message about priorities.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PriorityMessage {
    /// Tells the leader that the sender is fit to lead.
    Volunteer(Volunteer),
    /// Tells the voters that the leader hands over without having failed.
    Yielding {
        /// The successor.
        to: NodeId,
        /// The number of recent handovers to that member for its priority, including this one.
        count: u32,
    },
}

/// A follower's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Volunteer {
    priority: u64,
    fit_for: Duration,
    /// The members to which it has had a working link since its previous message.
    linked: BTreeSet<NodeId>,
}

/// Returns for how long a volunteer's message is valid. A new leader listens for as long.
pub(super) fn validity(election_timeout: Duration) -> Duration {
    election_timeout.saturating_mul(2)
}

/// This member's priority, and its record as a follower.
#[derive(Clone, Debug)]
pub(super) struct Candidacy {
    priority: u64,
    /// The first and the latest of the consecutive checks that have found this follower fit.
    fit: Option<(Instant, Instant)>,
    /// The peers that were linked at all checks since the previous message.
    linked: Option<BTreeSet<NodeId>>,
    next_message: Instant,
}

impl Candidacy {
    pub(super) fn new(priority: u64) -> Self {
        Self { priority, fit: None, linked: None, next_message: Instant(0) }
    }

    pub(super) fn priority(&self) -> u64 {
        self.priority
    }

    /// Records a check that has found this follower fit and `linked` to these peers. Returns a message if one is due.
    fn pass(&mut self, now: Instant, mut linked: BTreeSet<NodeId>, election_timeout: Duration) -> Option<Volunteer> {
        // No check happens while this member is suspended or without a leader. A failover leaves a gap that is too short to
        // restart the probation.
        let unbroken = self.fit.filter(|(_, latest)| now < *latest + validity(election_timeout));
        let since = unbroken.map_or(now, |(first, _)| first);
        self.fit = Some((since, now));
        if let Some(earlier) = self.linked.take() {
            linked.retain(|peer| earlier.contains(peer));
        }
        if now < self.next_message {
            self.linked = Some(linked);
            return None;
        }
        self.next_message = now + election_timeout;
        Some(Volunteer { priority: self.priority, fit_for: now.since(since), linked })
    }
}

impl Replica {
    /// Replaces [`super::Config::leader_priority`] while the member runs. A stopping member sets it to 0, so that the
    /// leadership does not come back.
    pub fn set_leader_priority(&mut self, priority: u64) {
        self.candidacy.priority = priority;
    }

    /// Checks this member's fitness, and offers to lead if it has a priority. Call it about once per heartbeat.
    pub(super) fn volunteer(&mut self, out: &mut Vec<Output>) {
        if self.candidacy.priority == 0 {
            return;
        }
        let linked = self.raft.linked_peers();
        // A transfer has no pre-vote, so a target without a quorum would depose the leader for nothing.
        let can_win = self.raft.is_settled_voter() && self.raft.is_quorum_with(&linked);
        if self.leads() || !can_win || !self.is_fit_to_lead() {
            (self.candidacy.fit, self.candidacy.linked) = (None, None);
        } else if let Some(to) = self.remote_leader()
            && let Some(volunteer) = self.candidacy.pass(self.now, linked, self.config.raft.election_timeout)
            && self.level.has_baseline()
        {
            out.push(Output::Send { to, message: PeerMessage::Priority(PriorityMessage::Volunteer(volunteer)) });
        }
    }

    /// Returns whether this member knows no reason for which it would hand the leadership over.
    fn is_fit_to_lead(&self) -> bool {
        self.pace.is_prompt(self.now, self.config.raft.election_timeout)
            && !self.is_diverged()
            && !self.exclusion.is_damaged()
            && self.has_ample_room()
    }
}
