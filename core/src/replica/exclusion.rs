//! Excluding a member whose applied state is wrong, damaged or lost, so that it is rebuilt from the others.
//!
//! 1. Members compare their state hashes (see `state_hash.rs`). One whose state is not the majority's has *diverged*:
//!    it serves no client and gives leadership away. It goes on acknowledging entries, since nothing says that its log
//!    is wrong.
//! 2. The leader, if its own state is the majority's, raises [`AlarmKind::Excluded`], which names the incarnation of
//!    the diverged member. Only one such alarm may be on at a time, and only while the others are a quorum. That they
//!    were heard a moment ago is not enough: one of them may have lost its disk just before the divergence was found.
//!    So they have to answer a heartbeat that was sent after that.
//! 3. A member that applies the alarm which names it is *excluded*: it does nothing any more. Whoever runs it restarts
//!    it with a new incarnation and without data, as a recovering member. It gets a snapshot from the leader and is
//!    readmitted; see `raft::recovery`.
//! 4. When its recovery state is Normal again, it clears the alarm that names its former incarnation. If it was removed
//!    meanwhile, the leader does. If its state diverges again before it has cleared the alarm, the next one may be
//!    raised all the same: both are about the same member.
//!
//! From before the alarm is in the log until it is cleared, no configuration is entered that needs the incarnation it
//! names ([`raft::TargetMembership::excluded`]). A leader knows all such alarms: it sets a target membership, and
//! raises an alarm, only once it has applied what was in its log when it was elected.
//!
//! A member whose state is *damaged* on disk has not diverged: it can still read, and serves what it has in memory. It
//! reports the damage with every answer to a heartbeat ([`raft::Body::Damaged`]). For as long as it does, the leader
//! may exclude it, in the same way and under the same conditions. A leader that is damaged itself excludes the others
//! first, then gives leadership away. If the others are too few for a quorum even when all of them are reachable, the
//! damaged member raises CORRUPT in its own name.
//!
//! A diverged member whose hash never reached the leader may fall behind the log and get a snapshot: that repairs it.
//!
//! A member that starts with its log and without its applied state ([`Replica::without_state`]) counts as both diverged
//! and damaged. It applies nothing, so it never sees the alarm itself: whoever runs it has to ask the others.
//!
//! Without a majority nobody knows whose state is right: the leader raises CORRUPT for no member in particular, and no
//! write is accepted any more.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::state_hash::{Divergence, Hashes};
use super::{Output, PeerMessage, Replica, raft, refusal};
use crate::command::Command;
use crate::entry::RecoveryState;
use crate::error::Error;
use crate::request::{Alarm, AlarmKind};
use crate::{Incarnation, Instant, LogIndex, NodeId};

/// A leader that has applied something new has the hashes compared this often.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// It asks for them at the same index again this often, until all voters have sent theirs.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Exclusion {
    /// The alarms that are on, as applied here.
    alarms: Vec<Alarm>,
    /// The exclusion that this leader has proposed, until its log is applied up to here.
    proposed: Option<(LogIndex, Alarm)>,
    /// What the state hashes show.
    divergence: Option<Divergence>,
    /// This member's state differs from the majority's, or is lost.
    is_diverged: bool,
    /// This member's state is damaged on disk, or lost.
    is_damaged: bool,
    /// CORRUPT was raised for the damage. If an administrator clears it, it is not raised again.
    is_corrupt_raised: bool,
    /// How often this member gave leadership away.
    transfers: usize,
    /// Incarnations that should be excluded. For each the first heartbeat round that began after the reason was known:
    /// only answers to that and later ones show which other members are still there.
    pending: BTreeMap<(NodeId, Incarnation), u64>,
    /// The index at which this leader last had the hashes compared.
    compared: LogIndex,
    /// All voters have sent their hash there.
    is_complete: bool,
    /// When the hashes at a newer index may be compared.
    next_comparison: Instant,
    /// When this leader may ask for the missing hashes at `compared`.
    next_ask: Instant,
    /// Nothing is proposed, and leadership is not given away, before this.
    next_action: Instant,
}

impl Exclusion {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            alarms: Vec::new(),
            proposed: None,
            divergence: None,
            is_diverged: false,
            is_damaged: false,
            is_corrupt_raised: false,
            transfers: 0,
            pending: BTreeMap::new(),
            compared: LogIndex(0),
            is_complete: true,
            next_comparison: now,
            next_ask: now,
            next_action: now,
        }
    }

    /// Whether this member's state differs from the majority's, or is lost.
    pub(super) fn is_diverged(&self) -> bool {
        self.is_diverged
    }

    /// Whether this member has its log, and not its state.
    fn is_state_lost(&self) -> bool {
        self.is_diverged && self.is_damaged
    }

    /// This member has its log, and not its state.
    pub(super) fn state_lost(&mut self) {
        (self.is_diverged, self.is_damaged) = (true, true);
    }
}

/// What a member has to do about alarms and diverged or damaged members.
enum Action {
    /// This incarnation is excluded: do nothing any more.
    Stop,
    /// Give leadership away.
    StepDown,
    /// Raise the alarm that excludes an incarnation.
    Exclude(Alarm),
    /// Raise or clear another alarm.
    Propose(Command),
}

impl Replica {
    /// The alarms that are on from now on.
    pub(super) fn alarms_changed(&mut self, alarms: Vec<Alarm>) {
        for (member, _) in self.exclusion.alarms.iter().chain(&alarms).filter_map(|alarm| alarm.excluded()) {
            self.hashes.discard(member);
        }
        self.exclusion.alarms = alarms;
        self.note_corrupt();
        self.exclusion.divergence = self.hashes.divergence(self.member, &self.status.config);
    }

    /// Everything up to `index` is applied. If that changed the alarms, these are on now.
    pub(super) fn alarms_applied(&mut self, index: LogIndex, alarms: Option<Vec<Alarm>>, out: &mut Vec<Output>) {
        let is_decided = self.exclusion.proposed.take_if(|(last, _)| *last <= index).is_some();
        if is_decided || alarms.is_some() {
            alarms.into_iter().for_each(|alarms| self.alarms_changed(alarms));
            self.update_target(out);
        }
    }

    /// This member leads no more.
    pub(super) fn stop_excluding(&mut self) {
        self.exclusion.proposed = None;
        self.exclusion.pending.clear();
    }

    /// Incarnations that are excluded, or will be once what this leader has in its log is applied.
    pub(super) fn excluded_incarnations(&self) -> BTreeSet<(NodeId, Incarnation)> {
        let proposed = self.exclusion.proposed.map(|(_, alarm)| alarm);
        self.exclusion.alarms.iter().copied().chain(proposed).filter_map(Alarm::excluded).collect()
    }

    /// Raises the alarm that excludes an incarnation. Consensus is told before, since the step that appends the alarm
    /// may append a configuration, too.
    fn exclude(&mut self, alarm: Alarm, out: &mut Vec<Output>) {
        self.exclusion.proposed = Some((LogIndex(u64::MAX), alarm));
        self.update_target(out);
        let is_proposed = self.leads() && self.propose_here(Command::RaiseAlarm(alarm), out);
        self.exclusion.proposed = is_proposed.then(|| (self.raft.status().last, alarm));
        self.update_target(out);
    }

    /// A snapshot has replaced the applied state, and these alarms are on in it. The new state is neither diverged nor
    /// damaged.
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

    /// Sends this member's hashes to all others.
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

    /// Looks at what the hashes show now.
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

    /// [`super::Input::Damaged`]
    pub(super) fn damage_found(&mut self) {
        self.exclusion.is_damaged = true;
        self.raft.set_state_damaged(true);
        self.note_corrupt();
    }

    fn note_corrupt(&mut self) {
        let own = Alarm { kind: AlarmKind::Corrupt, member: self.member };
        self.exclusion.is_corrupt_raised |= self.exclusion.is_damaged && self.exclusion.alarms.contains(&own);
    }

    /// Notes which incarnations should be excluded now, and since when that is known.
    fn note_pending(&mut self) {
        if !self.leads() {
            return;
        }
        let damaged = self.raft.members_with_damaged_state().map(|(member, incarnation, _)| (member, incarnation));
        let (before, next) = (core::mem::take(&mut self.exclusion.pending), self.raft.next_heartbeat_round());
        let since = |it| (it, before.get(&it).copied().unwrap_or(next));
        self.exclusion.pending = self.diverged_member().into_iter().chain(damaged).map(since).collect();
    }

    /// The other member that has diverged, if this one has the majority's state.
    fn diverged_member(&self) -> Option<(NodeId, Incarnation)> {
        match self.exclusion.divergence {
            Some(Divergence::Other { member, incarnation }) => Some((member, incarnation)),
            _ => None,
        }
    }

    /// The cluster goes on without this incarnation.
    pub(super) fn end_incarnation(&mut self, out: &mut Vec<Output>) {
        self.is_excluded = true;
        self.refuse_waiting(out);
        out.push(Output::Excluded);
    }

    /// [`raft::Output::OtherCluster`]
    pub(super) fn leave_other_cluster(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        self.is_excluded = true;
        self.refuse_waiting(out);
        out.push(Output::OtherCluster { leader });
    }

    /// This member stops serving.
    fn refuse_waiting(&mut self, out: &mut Vec<Output>) {
        for id in self.waiting.remove_all() {
            self.forget(id);
            out.push(refusal(id, Error::Stopped));
        }
    }

    /// When this leader should have the hashes compared.
    fn comparison_deadline(&self) -> Instant {
        if self.leads() && self.applied > self.exclusion.compared {
            self.exclusion.next_comparison
        } else if self.leads() && !self.exclusion.is_complete {
            self.exclusion.next_ask
        } else {
            Instant::FAR
        }
    }

    /// When [`Replica::run_exclusion`] has something to do.
    pub(super) fn exclusion_deadline(&self) -> Instant {
        match self.next_action() {
            Some(Action::Stop) => self.now,
            Some(_) => self.comparison_deadline().min(self.exclusion.next_action),
            None => self.comparison_deadline(),
        }
    }

    pub(super) fn run_exclusion(&mut self, out: &mut Vec<Output>) {
        if self.now >= self.comparison_deadline() {
            self.exclusion.next_comparison = self.now + COMPARE_INTERVAL;
            self.exclusion.next_ask = self.now + ASK_INTERVAL;
            self.exclusion.compared = self.applied;
            self.exclusion.is_complete = false;
            // Everyone is asked to reply: what was sent before may be lost, and a member that has just joined never got
            // it.
            let hash = self.hashes.pick_last();
            self.send_hashes(hash.into_iter().collect(), true, out);
        }
        self.note_pending();
        let Some(action) = self.next_action() else { return };
        match action {
            Action::Stop => return self.end_incarnation(out),
            _ if self.now < self.exclusion.next_action => return,
            Action::Exclude(alarm) => self.exclude(alarm, out),
            Action::Propose(command) if self.leads() => _ = self.propose_here(command, out),
            Action::Propose(command) => self.proposals.propose_via_leader(command),
            Action::StepDown => {
                let to = self.transfer_target();
                self.exclusion.transfers = self.exclusion.transfers.wrapping_add(1);
                reach!(LeaderWithoutState if self.exclusion.is_state_lost());
                reach!(TransferTargetNamed if to.is_some());
                self.consensus(raft::Input::Transfer { to }, out);
            }
        }
        self.exclusion.next_action = self.now + self.config.raft.election_timeout;
    }

    /// What is to be done, as soon as it may.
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
        // The leader clears the alarm of a member that was removed: nobody else would, and no other exclusion could
        // follow. As long as the member is in a configuration the alarm must be on.
        let is_gone = |member| self.membership.records.is_removed(member) && self.is_gone(member);
        if let Some(&orphan) = exclusions.clone().find(|alarm| is_gone(alarm.member)).filter(|_| self.leads()) {
            return Some(Action::Propose(Command::ClearAlarm(orphan)));
        }
        let corrupt = |member| Alarm { kind: AlarmKind::Corrupt, member };
        let is_needed = || self.raft.is_config_settled() && !self.raft.is_quorum_possible_without(self.member);
        if self.exclusion.is_damaged && !self.exclusion.is_corrupt_raised && is_needed() {
            return Some(Action::Propose(Command::RaiseAlarm(corrupt(self.member))));
        }
        if !self.leads() {
            return None;
        }
        match self.exclusion.divergence {
            Some(Divergence::NoMajority) if self.exclusion.alarms.iter().all(|it| it.kind != AlarmKind::Corrupt) => {
                return Some(Action::Propose(Command::RaiseAlarm(corrupt(NodeId(0)))));
            }
            Some(Divergence::Own { .. } | Divergence::NoMajority) => return None,
            Some(Divergence::Other { .. }) | None => {}
        }
        let pending =
            self.exclusion.pending.iter().map(|(&(member, it), &since)| (Alarm::excluding(member, it), since));
        let mut possible = pending.filter(|(alarm, _)| self.may_exclude(*alarm, 0)).peekable();
        if possible.peek().is_some() {
            let (alarm, _) = possible.find(|(alarm, since)| self.is_exclusion_confirmed(*alarm, *since))?;
            return Some(Action::Exclude(alarm));
        }
        let own = Alarm::excluding(self.member, incarnation);
        (self.exclusion.is_damaged && self.may_exclude(own, 0)).then_some(Action::StepDown)
    }

    /// Whether answers to heartbeat round `since` and later ones show that the incarnation `alarm` names still has to
    /// be excluded, and may be.
    fn is_exclusion_confirmed(&self, alarm: Alarm, since: u64) -> bool {
        let is_diverged = self.diverged_member() == alarm.excluded();
        let mut damaged = self.raft.members_with_damaged_state().filter(|(.., round)| *round >= since);
        let is_damaged = damaged.any(|(member, incarnation, _)| alarm.excluded() == Some((member, incarnation)));
        (is_diverged || is_damaged) && self.may_exclude(alarm, since)
    }

    /// Who is to lead instead of this member. `None`, the voter with the most up-to-date log, has the first turn if no
    /// voter is known to be damaged.
    ///
    /// After that all others have their turn, one after the other: some may not be able to lead, and two members whose
    /// states are wrong or damaged would transfer leadership to each other for ever.
    fn transfer_target(&self) -> Option<NodeId> {
        let damaged: BTreeSet<NodeId> = self.raft.members_with_damaged_state().map(|(id, ..)| id).collect();
        let voters = self.status.config.voters.keys().copied().filter(|id| *id != self.member);
        let (damaged, intact): (Vec<NodeId>, Vec<NodeId>) = voters.partition(|id| damaged.contains(id));
        let targets: Vec<Option<NodeId>> =
            damaged.is_empty().then_some(None).into_iter().chain(intact.into_iter().map(Some)).collect();
        targets.get(self.exclusion.transfers % targets.len().max(1)).copied().flatten()
    }

    /// Whether the incarnation that `alarm` names may be excluded: no other one is, and the others are a quorum, as
    /// answers to heartbeat round `since` and later ones show.
    fn may_exclude(&self, alarm: Alarm, since: u64) -> bool {
        let is_in_the_way = |on: &Alarm| on.excluded().is_some() && (on.member != alarm.member || *on == alarm);
        let is_only_one = self.exclusion.proposed.is_none() && !self.exclusion.alarms.iter().any(is_in_the_way);
        is_only_one && self.has_applied_own_term() && self.raft.has_quorum_without(alarm.member, since)
    }
}
