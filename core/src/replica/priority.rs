//! Moves the leadership to the fit voter with the highest priority. Nothing here affects safety, because it only starts
//! transfers. Elections ignore priorities.
//!
//! A fit follower with a priority *volunteers* once per election timeout. The leader hands over once that member has been
//! fit for its *probation*. Each handover doubles the member's next probation, until it has led for ten minutes. All voters
//! remember these handovers, because a member that crashes forgets them, and any voter may lead next.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use super::io::Output;
use super::{ExtensionMessage, HandoverReason, Replica};
use crate::{Instant, NodeId};

const PROBATION_MIN: Duration = Duration::from_secs(20);
const PROBATION_MAX: Duration = Duration::from_secs(3_600);
/// A member that has led for this long has the shortest probation again.
const REIGN_MIN: Duration = Duration::from_secs(600);
/// A handover stops affecting the probation after this time.
const MEMORY: Duration = PROBATION_MAX.saturating_mul(2);
/// The leader waits for a better volunteer whose probation ends within this time, so that one handover is enough.
const FORESIGHT: Duration = Duration::from_secs(5);
/// A volunteer's message is valid for this many election timeouts. A new leader listens for as long.
const VALID_TIMEOUTS: u32 = 2;

/// A message about priorities.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum PriorityMessage {
    /// Tells the leader that the sender is fit to lead.
    Volunteer(Volunteer),
    /// Tells the voters that the leader hands over to a higher priority.
    Yielding {
        /// The volunteer.
        to: NodeId,
        /// The number of recent handovers to that member, including this one.
        count: u32,
    },
}

/// A follower's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Volunteer {
    priority: u64,
    fit_for: Duration,
    /// The members to which it has a working link.
    linked: BTreeSet<NodeId>,
}

/// This member's priority, and its knowledge of the others'.
#[derive(Clone, Debug, Default)]
pub(super) struct Priorities {
    own: u64,
    next_check: Instant,
    /// The first and the latest of the consecutive checks that have found this follower fit.
    fit: Option<(Instant, Instant)>,
    next_message: Instant,
    /// When the leader last changed.
    led_since: Instant,
    /// On a leader, the valid message of each volunteer, and when it arrived.
    volunteers: BTreeMap<NodeId, (Volunteer, Instant)>,
    /// The number of recent handovers to each member, and the time of the last one.
    handovers: BTreeMap<NodeId, (u32, Instant)>,
}

impl Priorities {
    /// Records a change of the leader. A member that loses the leadership begins a new probation.
    pub(super) fn leader_changed(&mut self, has_led: bool, now: Instant) {
        self.fit.take_if(|_| has_led);
        self.led_since = now;
        self.volunteers.clear();
    }

    /// Records a handover. The member that yields has not failed.
    fn note_handover(&mut self, from: NodeId, to: NodeId, count: u32, now: Instant) {
        self.handovers.remove(&from);
        self.handovers.insert(to, (count, now));
    }

    fn remaining_probation(&self, member: NodeId, fit_for: Duration, now: Instant) -> Duration {
        let Some(&(count, at)) = self.handovers.get(&member) else { return PROBATION_MIN.saturating_sub(fit_for) };
        let probation = PROBATION_MIN.saturating_mul(2_u32.saturating_pow(count)).min(PROBATION_MAX);
        probation.saturating_sub(fit_for.min(now.since(at)))
    }
}

impl Replica {
    /// Sets this member's priority as a leader. The default is 0, which is the lowest.
    #[doc(hidden)]
    pub fn set_leader_priority(&mut self, priority: u64) {
        self.priorities.own = priority;
    }

    /// Handles [`ExtensionMessage::Priority`].
    pub(super) fn on_priority_message(&mut self, from: NodeId, message: PriorityMessage, out: &mut Vec<Output>) {
        match message {
            PriorityMessage::Volunteer(volunteer) if self.leads() => {
                self.priorities.volunteers.insert(from, (volunteer, self.now));
                self.consider_volunteer(from, out);
            }
            PriorityMessage::Volunteer(_) => {}
            PriorityMessage::Yielding { to, count } => {
                self.priorities.note_handover(from, to, count, self.now);
                self.capacity.end_streak();
            }
        }
    }

    /// Forgets old messages and handovers, and volunteers. It needs no timer, because heartbeats cause steps on all members.
    pub(super) fn run_priorities(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        if now < self.priorities.next_check {
            return;
        }
        self.priorities.next_check = now + self.config.raft.heartbeat;
        let validity = self.volunteer_validity();
        self.priorities.volunteers.retain(|_, (_, at)| now < *at + validity);
        self.priorities.handovers.retain(|member, (_, at)| {
            let has_reigned = self.status.leader == Some(*member) && now >= self.priorities.led_since + REIGN_MIN;
            !has_reigned && now < *at + MEMORY
        });
        if let Some(leader) = self.remote_leader().filter(|_| self.priorities.own > 0) {
            self.volunteer(leader, out);
        }
    }

    fn volunteer(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        let linked = self.raft.linked_peers();
        // A transfer has no pre-vote, so a target without a quorum would depose the leader for nothing.
        if !self.raft.is_settled_voter() || !self.raft.is_quorum_with(&linked) {
            self.priorities.fit = None;
            return;
        }
        if !self.is_fit_to_lead() {
            return;
        }
        // No check passes while this member is unfit, suspended or without a leader. A failover or one slow sync leaves a gap
        // that is too short to restart the probation.
        let unbroken = self.priorities.fit.filter(|(_, latest)| self.now < *latest + self.volunteer_validity());
        let since = unbroken.map_or(self.now, |(first, _)| first);
        self.priorities.fit = Some((since, self.now));
        if self.now >= self.priorities.next_message && self.level.has_priorities() {
            self.priorities.next_message = self.now + self.config.raft.election_timeout;
            let volunteer = Volunteer { priority: self.priorities.own, fit_for: self.now.since(since), linked };
            send(leader, PriorityMessage::Volunteer(volunteer), out);
        }
    }

    /// Hands over to `member`, which has just volunteered, if it is the best volunteer and outranks this leader.
    fn consider_volunteer(&mut self, member: NodeId, out: &mut Vec<Output>) {
        let priority = self.earned_priority(member, Duration::ZERO);
        let is_best = self.priorities.volunteers.keys().all(|id| self.earned_priority(*id, FORESIGHT) <= priority);
        let is_calm = self.now >= self.priorities.led_since + self.volunteer_validity()
            && self.raft.is_config_settled()
            && self.raft.transfer_target().is_none()
            && !self.is_placed_by_links();
        if priority <= self.priorities.own || !is_best || !is_calm {
            return;
        }
        let count = self.priorities.handovers.get(&member).map_or(1, |(count, _)| count.saturating_add(1));
        self.priorities.note_handover(self.member, member, count, self.now);
        for (to, _) in self.raft.successors() {
            send(to, PriorityMessage::Yielding { to: member, count }, out);
        }
        self.start_handover(member, HandoverReason::Priority, out);
    }

    /// Returns the priority of `member` if its probation ends `within` that time, and it could serve all voters that this
    /// leader serves. Returns 0 otherwise.
    pub(super) fn earned_priority(&self, member: NodeId, within: Duration) -> u64 {
        let Some((volunteer, _)) = self.priorities.volunteers.get(&member) else { return 0 };
        let is_earned = self.priorities.remaining_probation(member, volunteer.fit_for, self.now) <= within
            && self.raft.successors().any(|(id, _)| id == member)
            && self.raft.is_keeping_up(member)
            && self.raft.successors().all(|(id, _)| id == member || volunteer.linked.contains(&id));
        if is_earned { volunteer.priority } else { 0 }
    }

    fn volunteer_validity(&self) -> Duration {
        self.config.raft.election_timeout.saturating_mul(VALID_TIMEOUTS)
    }
}

fn send(to: NodeId, message: PriorityMessage, out: &mut Vec<Output>) {
    out.push(Output::SendExtension { to, message: ExtensionMessage::Priority(message) });
}
