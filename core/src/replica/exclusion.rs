//! Exclusion of a member whose applied state is diverged, damaged or lost, so that it can be rebuilt from the other
//! members.
//!
//! An exclusion applies to one *incarnation* of a member, that is, to one lifetime of its disk.
//!
//! # Diverged state
//!
//! 1. Members compare their state hashes (see `state_hash.rs`). A member whose state differs from the majority's has
//!    *diverged*. It rejects client requests and transfers leadership away. It continues to acknowledge entries,
//!    because there is no evidence that its log is wrong.
//! 2. If the leader's own state matches the majority's, the leader raises an [`AlarmKind::Excluded`] alarm that names
//!    the diverged member's incarnation. It excludes one member at a time, and only if the other voters form a quorum.
//!    Recent contact with those voters is not sufficient, because one of them may have lost its disk just before the
//!    divergence was detected. They must therefore reply to a heartbeat that was sent after the detection.
//! 3. A member is *excluded* when it applies the alarm that names its incarnation. Its replica becomes inactive, and
//!    the driver restarts it as a recovering member with a new incarnation and no data. The member then receives a
//!    snapshot from the leader and is readmitted (see `raft::recovery`).
//! 4. When the member's recovery state is `Normal` again, it clears the alarm that names its former incarnation. If the
//!    member was removed in the meantime, the leader clears the alarm. If the member diverges again before it has
//!    cleared the alarm, the leader may raise a second alarm, because both alarms concern the same member.
//!
//! The cluster never enters a configuration whose quorum needs an excluded incarnation
//! ([`raft::TargetMembership::excluded`](crate::raft::TargetMembership::excluded)). This restriction starts before the alarm is appended to the log and lasts
//! until the alarm is cleared. A leader knows about all such alarms, because it sets a target membership or raises an
//! exclusion alarm only after it has applied every entry that was in its log when it was elected.
//!
//! If a diverged member's hash never reaches the leader, the member is not excluded. It may still fall behind the
//! leader's log and receive a snapshot, which also repairs its state.
//!
//! # Damaged state
//!
//! A member whose state is *damaged* on disk has not diverged. It can still read, and it continues to serve the data
//! that it has in memory. It reports the damage in every heartbeat reply ([`raft::Body::Damaged`](crate::raft::Body::Damaged)). While these reports
//! continue, the leader may exclude the member with the same procedure and under the same conditions as a diverged
//! member.
//!
//! A damaged leader first excludes the other members that need it, and then transfers leadership. If the other voters
//! cannot form a quorum even when all of them are reachable, the damaged member raises a CORRUPT alarm with its own ID.
//!
//! # Lost state
//!
//! A member that starts with its log but without its applied state ([`Replica::without_state`]) counts as both diverged
//! and damaged. It cannot apply entries, so it never sees the alarm that excludes it. Its driver must ask the other
//! members whether it has been excluded. That wait has no timeout. The member does not compact its log meanwhile, because
//! it may hold the only copy of some entries.
//!
//! # No room for a second copy
//!
//! A member that [wants a rebuild](Replica::wants_rebuild) sends the same reports as a damaged member, and learns of its
//! exclusion as a member without a state does. Clients do not see its alarm (`space/notices.rs`).
//! It may stop asking, but an exclusion that is already committed still takes effect when it next catches up.
//!
//! # No majority
//!
//! If no majority of voters agrees on a hash, the correct state is unknown. The leader raises a CORRUPT alarm with
//! member ID 0, and the cluster rejects all changes to keys and leases.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::io::Output;
use super::state_hash::{Divergence, Hashes};
use super::{PeerMessage, Replica, refusal};
use crate::command::Command;
use crate::entry::RecoveryState;
use crate::error::Error;
use crate::request::{Alarm, AlarmKind};
use crate::{Incarnation, Instant, LogIndex, NodeId};

/// The minimum interval between two state hash comparisons. The leader starts a comparison only if it has applied new
/// entries.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the leader repeats its request for the hashes at one index, until all voters have replied.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// The active alarms, the health of this member's state, and the comparisons of hashes.
#[derive(Clone, Debug)]
pub(super) struct Exclusion {
    /// The active alarms in this member's applied state.
    alarms: Vec<Alarm>,
    /// The result of the latest state hash comparison.
    divergence: Option<Divergence>,
    /// Whether this member's state differs from the majority's or is lost.
    is_diverged: bool,
    /// Whether this member's state is damaged on disk or is lost.
    is_damaged: bool,
    /// Whether a CORRUPT alarm has been raised for this member's damage. If an administrator clears the alarm, the
    /// member does not raise it again.
    is_corrupt_raised: bool,
    /// The index at which this leader last started a hash comparison.
    compared: LogIndex,
    /// Whether all other voters have sent their hash at `compared`.
    is_complete: bool,
    /// The earliest time at which the leader may compare hashes at a newer index.
    next_comparison: Instant,
    /// The earliest time at which the leader may ask again for the missing hashes at `compared`.
    next_ask: Instant,
    /// The earliest time for the next alarm proposal.
    next_action: Instant,
}

crate::at_rest! {
    Exclusion {
        temporary: is_diverged, is_damaged, is_corrupt_raised;
        lasting: alarms, divergence, compared, is_complete, next_comparison, next_ask, next_action;
    }
}

/// A leader's progress in excluding other members.
#[derive(Clone, Debug, Default)]
pub(super) struct Exclusions {
    /// The exclusion alarm that this leader has proposed, with its log index once it is appended. It is cleared when
    /// that index is applied.
    proposed: Option<(Option<LogIndex>, Alarm)>,
    /// The incarnations that should be excluded, each with the first heartbeat round that began after the problem was
    /// detected. Only replies to that round or a later one prove that the other voters are still available.
    pending: BTreeMap<(NodeId, Incarnation), u64>,
}

crate::at_rest! {
    Exclusions {
        temporary: proposed, pending;
    }
}

impl Exclusion {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            alarms: Vec::new(),
            divergence: None,
            is_diverged: false,
            is_damaged: false,
            is_corrupt_raised: false,
            compared: LogIndex(0),
            is_complete: true,
            next_comparison: now,
            next_ask: now,
            next_action: now,
        }
    }

    /// Returns the active alarms.
    pub(super) fn alarms(&self) -> &[Alarm] {
        &self.alarms
    }

    /// Returns whether this member's state differs from the majority's or is lost.
    pub(super) fn is_diverged(&self) -> bool {
        self.is_diverged
    }

    /// Returns whether this member's state is damaged on disk or is lost.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Returns whether this member has lost its applied state, which is recorded as being both diverged and damaged.
    pub(super) fn is_state_lost(&self) -> bool {
        self.is_diverged && self.is_damaged
    }

    /// Records that this member has its log but has lost its applied state.
    pub(super) fn state_lost(&mut self) {
        (self.is_diverged, self.is_damaged) = (true, true);
    }
}

/// The next action that a member must take because of an alarm, or because of a diverged or damaged state.
enum Action {
    /// Make the replica inactive, because this incarnation is excluded.
    Stop,
    /// Leave the leadership. `handover.rs` does that.
    StepDown,
    /// Raise the alarm that excludes an incarnation.
    Exclude(Alarm),
    /// Raise a CORRUPT alarm, or clear an exclusion alarm.
    Propose(Command),
}

impl Replica {
    /// Replaces the set of active alarms. Discards the hashes of members that are or were excluded, because their state
    /// is being replaced.
    pub(super) fn alarms_changed(&mut self, alarms: Vec<Alarm>) {
        for (member, _) in self.exclusion.alarms.iter().chain(&alarms).filter_map(|alarm| alarm.excluded()) {
            self.hashes.discard(member);
        }
        self.exclusion.alarms = alarms;
        self.note_corrupt();
        self.exclusion.divergence = self.hashes.divergence(self.member, &self.status.config);
    }

    /// Records that all entries up to `index` are applied. `alarms` is the new set of active alarms if the entries
    /// changed it.
    pub(super) fn alarms_applied(&mut self, index: LogIndex, alarms: Option<Vec<Alarm>>, out: &mut Vec<Output>) {
        let is_decided = self.leading.as_mut().is_some_and(|leading| {
            leading.exclusions.proposed.take_if(|(last, _)| last.is_some_and(|last| last <= index)).is_some()
        });
        if is_decided || alarms.is_some() {
            alarms.into_iter().for_each(|alarms| self.alarms_changed(alarms));
            self.update_target(out);
        }
    }

    /// Returns the exclusion alarm that this leader has proposed, until it is applied.
    fn proposed_exclusion(&self) -> Option<Alarm> {
        Some(self.leading.as_ref()?.exclusions.proposed?.1)
    }

    /// Records the exclusion that this leader proposes, and passes the change on to Raft.
    fn set_proposed_exclusion(&mut self, proposed: Option<(Option<LogIndex>, Alarm)>, out: &mut Vec<Output>) {
        if let Some(leading) = &mut self.leading {
            leading.exclusions.proposed = proposed;
        }
        self.update_target(out);
    }

    /// Returns whether this member leads, but its state calls for another leader.
    pub(super) fn needs_other_leader(&self) -> bool {
        matches!(self.next_action(), Some(Action::StepDown))
    }

    /// Returns the incarnations that are excluded, or that will be excluded once this leader's log is applied.
    pub(super) fn excluded_incarnations(&self) -> BTreeSet<(NodeId, Incarnation)> {
        self.exclusion.alarms.iter().copied().chain(self.proposed_exclusion()).filter_map(Alarm::excluded).collect()
    }

    /// Lets Raft ask for this member's exclusion in its heartbeat replies, for as long as there is a reason.
    pub(super) fn update_exclusion_request(&mut self) {
        self.raft.set_state_damaged(self.exclusion.is_damaged || self.wants_rebuild());
    }

    /// Proposes the alarm that excludes an incarnation. Raft learns of the exclusion first, because the step that
    /// appends the alarm can also append a configuration.
    fn exclude(&mut self, alarm: Alarm, out: &mut Vec<Output>) {
        self.set_proposed_exclusion(Some((None, alarm)), out);
        let is_proposed = self.leads() && self.propose_here(Command::RaiseAlarm(alarm), out);
        self.set_proposed_exclusion(is_proposed.then(|| (Some(self.raft.status().last), alarm)), out);
    }

    /// Records that a snapshot has replaced the applied state, which is therefore no longer diverged or damaged.
    /// `alarms` are the snapshot's active alarms.
    pub(super) fn state_replaced(&mut self, alarms: Vec<Alarm>, out: &mut Vec<Output>) {
        self.hashes.discard_own();
        reach!(StateRebuilt if self.exclusion.is_state_lost());
        self.exclusion.is_damaged = false;
        self.raft.set_state_damaged(false);
        self.alarms_changed(alarms);
        if core::mem::take(&mut self.exclusion.is_diverged) {
            out.push(Output::Repaired);
        }
    }

    /// Sends `hashes` to all other members, and then compares the known hashes. Does nothing if `hashes` is empty.
    pub(super) fn send_hashes(&mut self, hashes: Hashes, wants_reply: bool, out: &mut Vec<Output>) {
        if hashes.is_empty() {
            return;
        }
        let incarnation = self.raft.identity().incarnation;
        for to in self.peers() {
            let message = PeerMessage::Hashes { incarnation, hashes: hashes.clone(), wants_reply };
            out.push(Output::Send { to, message });
        }
        self.compare_hashes(out);
    }

    /// Compares the known state hashes. If this member has diverged, fails all waiting requests and emits
    /// [`Output::Diverged`].
    pub(super) fn compare_hashes(&mut self, out: &mut Vec<Output>) {
        let config = &self.status.config;
        self.exclusion.is_complete = self.hashes.is_complete(self.member, config, self.exclusion.compared);
        if self.status.recovery_state != RecoveryState::Normal {
            return;
        }
        self.exclusion.divergence = self.hashes.divergence(self.member, config);
        if let Some(Divergence::Own { index, ours, theirs }) = self.exclusion.divergence
            && !self.exclusion.is_diverged
        {
            self.exclusion.is_diverged = true;
            self.refuse_waiting(out);
            out.push(Output::Diverged { index, ours, theirs });
        }
    }

    /// Handles [`super::io::Input::Damaged`]. From now on, Raft reports the damage in its heartbeat replies.
    pub(super) fn damage_found(&mut self) {
        self.exclusion.is_damaged = true;
        self.raft.set_state_damaged(true);
        self.note_corrupt();
    }

    /// Records whether a CORRUPT alarm is active for this member's damage, so that it is raised only once.
    fn note_corrupt(&mut self) {
        let own = Alarm { kind: AlarmKind::Corrupt, member: self.member };
        self.exclusion.is_corrupt_raised |= self.exclusion.is_damaged && self.exclusion.alarms.contains(&own);
    }

    /// Updates the incarnations that this leader should exclude. A newly found incarnation is recorded with the next
    /// heartbeat round.
    fn note_pending(&mut self) {
        let diverged = self.diverged_member();
        let Some(leading) = &mut self.leading else { return };
        let damaged = self.raft.members_with_damaged_state().map(|(member, incarnation, _)| (member, incarnation));
        let (before, next) = (core::mem::take(&mut leading.exclusions.pending), self.raft.next_heartbeat_round());
        let since = |it| (it, before.get(&it).copied().unwrap_or(next));
        leading.exclusions.pending = diverged.into_iter().chain(damaged).map(since).collect();
    }

    /// Returns another member that has diverged, provided that this member's state matches the majority's.
    fn diverged_member(&self) -> Option<(NodeId, Incarnation)> {
        match self.exclusion.divergence {
            Some(Divergence::Other { member, incarnation }) => Some((member, incarnation)),
            _ => None,
        }
    }

    /// Makes the replica inactive and emits [`Output::Excluded`], because the cluster continues without this
    /// incarnation.
    pub(super) fn end_incarnation(&mut self, out: &mut Vec<Output>) {
        self.is_excluded = true;
        self.refuse_waiting(out);
        out.push(Output::Excluded);
    }

    /// Handles [`OtherCluster`](crate::raft::Output::OtherCluster) by making the replica inactive.
    pub(super) fn leave_other_cluster(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        self.is_excluded = true;
        self.refuse_waiting(out);
        out.push(Output::OtherCluster { leader });
    }

    /// Fails all waiting client requests with [`Error::Stopped`].
    pub(super) fn refuse_waiting(&mut self, out: &mut Vec<Output>) {
        for id in self.waiting.remove_all() {
            self.handovers.forget(id);
            self.forget(id);
            out.push(refusal(id, Error::Stopped));
        }
    }

    /// Returns the time at which this leader should next request state hashes from the other members.
    fn comparison_deadline(&self) -> Instant {
        if self.leads() && self.applied > self.exclusion.compared {
            self.exclusion.next_comparison
        } else if self.leads() && !self.exclusion.is_complete {
            self.exclusion.next_ask
        } else {
            Instant::FAR
        }
    }

    /// Returns the time at which [`Replica::run_exclusion`] next has work to do.
    pub(super) fn exclusion_deadline(&self) -> Instant {
        match self.next_action() {
            Some(Action::Stop) => self.now,
            Some(Action::StepDown) | None => self.comparison_deadline(),
            Some(_) => self.comparison_deadline().min(self.exclusion.next_action),
        }
    }

    /// Starts a hash comparison if one is due, and takes the next [`Action`]. Alarm proposals are limited to one per
    /// election timeout.
    pub(super) fn run_exclusion(&mut self, out: &mut Vec<Output>) {
        if self.now >= self.comparison_deadline() {
            self.exclusion.next_comparison = self.now + COMPARE_INTERVAL;
            self.exclusion.next_ask = self.now + ASK_INTERVAL;
            self.exclusion.compared = self.applied;
            self.exclusion.is_complete = false;
            // Ask every member to reply, even if it has already sent this hash. The earlier message may have been lost,
            // and a member that has just joined never received it.
            let hash = self.hashes.pick_last();
            self.send_hashes(hash.into_iter().collect(), true, out);
        }
        self.note_pending();
        let Some(action) = self.next_action() else { return };
        match action {
            Action::Stop => return self.end_incarnation(out),
            Action::StepDown => return,
            _ if self.now < self.exclusion.next_action => return,
            Action::Exclude(alarm) => self.exclude(alarm, out),
            Action::Propose(command) if self.leads() => _ = self.propose_here(command, out),
            Action::Propose(command) => self.proposals.propose_via_leader(command),
        }
        self.exclusion.next_action = self.now + self.config.raft.election_timeout;
    }

    /// Returns the action to take next, ignoring the rate limit in [`Exclusion::next_action`].
    fn next_action(&self) -> Option<Action> {
        let incarnation = self.raft.identity().incarnation;
        let exclusions = self.exclusion.alarms.iter().filter(|alarm| alarm.excluded().is_some());
        let mut own = exclusions.clone().filter(|alarm| alarm.member == self.member);
        if own.clone().any(|alarm| *alarm == Alarm::excluding(self.member, incarnation)) {
            return Some(Action::Stop);
        }
        if self.status.recovery_state != RecoveryState::Normal || self.status.leader.is_none() {
            return None;
        }
        if self.exclusion.is_diverged {
            return self.leads().then_some(Action::StepDown);
        }
        if let Some(&former) = own.next() {
            return Some(Action::Propose(Command::ClearAlarm(former)));
        }
        // The leader clears the alarm of a removed member, because no other member would, and the alarm would block all
        // further exclusions. The alarm must stay active while the member is still in a configuration.
        let is_gone = |member| self.membership.records.is_removed(member) && self.is_gone(member);
        if let Some(&orphan) = exclusions.clone().find(|alarm| is_gone(alarm.member)).filter(|_| self.leads()) {
            return Some(Action::Propose(Command::ClearAlarm(orphan)));
        }
        let corrupt = |member| Alarm { kind: AlarmKind::Corrupt, member };
        let is_needed = || self.raft.is_config_settled() && !self.raft.is_quorum_possible_without(self.member);
        if self.exclusion.is_damaged && !self.exclusion.is_corrupt_raised && is_needed() {
            return Some(Action::Propose(Command::RaiseAlarm(corrupt(self.member))));
        }
        let pending = &self.leading.as_ref()?.exclusions.pending;
        match self.exclusion.divergence {
            Some(Divergence::NoMajority) if self.exclusion.alarms.iter().all(|it| it.kind != AlarmKind::Corrupt) => {
                return Some(Action::Propose(Command::RaiseAlarm(corrupt(NodeId(0)))));
            }
            Some(Divergence::Own { .. } | Divergence::NoMajority) => return None,
            Some(Divergence::Other { .. }) | None => {}
        }
        let pending = pending.iter().map(|(&(member, it), &since)| (Alarm::excluding(member, it), since));
        let mut possible = pending.filter(|(alarm, _)| self.may_exclude(*alarm, 0)).peekable();
        if possible.peek().is_some() {
            let (alarm, _) = possible.find(|(alarm, since)| self.is_exclusion_confirmed(*alarm, *since))?;
            return Some(Action::Exclude(alarm));
        }
        let own = Alarm::excluding(self.member, incarnation);
        (self.exclusion.is_damaged && self.may_exclude(own, 0)).then_some(Action::StepDown)
    }

    /// Returns whether the incarnation in `alarm` still needs to be excluded and can be excluded safely. Only replies
    /// to heartbeat round `since` or later count as evidence.
    fn is_exclusion_confirmed(&self, alarm: Alarm, since: u64) -> bool {
        let is_diverged = self.diverged_member() == alarm.excluded();
        let mut damaged = self.raft.members_with_damaged_state().filter(|(.., round)| *round >= since);
        let is_damaged = damaged.any(|(member, incarnation, _)| alarm.excluded() == Some((member, incarnation)));
        (is_diverged || is_damaged) && self.may_exclude(alarm, since)
    }

    /// Returns whether the incarnation in `alarm` can be excluded safely. All of these conditions must hold:
    ///
    /// - No other member is excluded, no exclusion is proposed, and `alarm` is not already active.
    /// - This member is the leader and has applied an entry of its own term.
    /// - The other voters form a quorum, counting only those that replied to heartbeat round `since` or later.
    fn may_exclude(&self, alarm: Alarm, since: u64) -> bool {
        let is_in_the_way = |on: &Alarm| on.excluded().is_some() && (on.member != alarm.member || *on == alarm);
        let is_only_one = self.proposed_exclusion().is_none() && !self.exclusion.alarms.iter().any(is_in_the_way);
        is_only_one && self.has_applied_own_term() && self.raft.has_quorum_without(alarm.member, since)
    }
}
