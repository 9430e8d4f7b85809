//! Membership changes, from the client's request to the new Raft configuration.
//!
//! A membership change is an ordinary command. The store validates changes in log order and keeps a record for every
//! member. The records do not show which members are reachable or which learners are in sync. Only the leader knows
//! this, so a member asks the leader before it proposes a promotion or a strict change.
//!
//! After the records change, the leader makes Raft change its configuration to match (see `raft::membership`). The
//! client receives its response once the configuration change is complete.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::io::{Output, Response};
use super::leader_request::Requester;
use super::{LeaderRequest, MembersReport, PeerMessage, Replica, raft};
use crate::auth::Author;
use crate::command::{Command, Outcome};
use crate::error::Error;
use crate::operation::OperationResult;
use crate::request::{Member, MemberChange};
use crate::store::Members;
use crate::{Instant, NodeId, RequestId, Term};

/// The time after its start during which a member treats all other members as unreachable in health checks. Until then,
/// it rejects a strict change that needs them to be reachable. (etcd: HealthInterval)
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// The member records, and the membership changes that are in progress.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    /// The time at which this member started.
    started: Instant,
    /// The member records in the applied state.
    pub(super) records: Arc<Members>,
    /// The changes that this member's clients are waiting for.
    requested: BTreeMap<RequestId, (Author, MemberChange)>,
    /// The leader's reports for changes in `requested`. Each is held until this member has applied the report's index.
    reports: Vec<(RequestId, MembersReport)>,
    /// The changes in `requested` that the store has applied, each with the member list to return once the Raft
    /// configuration matches.
    applied: Vec<(RequestId, Vec<Member>)>,
    /// The term in which this leader gave Raft the current target membership, or `None` if the target must be set
    /// again.
    target_term: Option<Term>,
    /// The term in which this leader last proposed records for the initial members.
    initial_members_term: Option<Term>,
    /// The term of the last applied entry, or 0 if no entry has been applied since the start.
    applied_term: Term,
    /// The removed members that are no longer in any Raft configuration.
    removed: BTreeSet<NodeId>,
    /// When [`Output::Removed`] was emitted.
    removed_at: Option<Instant>,
}

crate::at_rest! {
    Membership {
        temporary: requested, reports, applied;
        lasting: started, records, target_term, initial_members_term, applied_term, removed, removed_at;
    }
}

impl Membership {
    pub(super) fn new(records: Arc<Members>, now: Instant) -> Self {
        Self {
            started: now,
            records,
            requested: BTreeMap::new(),
            reports: Vec::new(),
            applied: Vec::new(),
            target_term: None,
            initial_members_term: None,
            applied_term: Term(0),
            removed: BTreeSet::new(),
            removed_at: None,
        }
    }

    pub(super) fn forget(&mut self, id: RequestId) {
        self.requested.remove(&id);
    }

    pub(super) fn entry_applied(&mut self, term: Term) {
        self.applied_term = term;
    }

    /// Records that the store has applied a client's change. The client receives `members` once the Raft configuration
    /// matches.
    pub(super) fn change_applied(&mut self, id: RequestId, members: Vec<Member>) {
        self.applied.push((id, members));
    }
}

impl Replica {
    /// Handles a client's membership change. A promotion or a strict change first needs a report from the leader. Any
    /// other change is proposed immediately.
    pub(super) fn change_members(
        &mut self,
        id: RequestId,
        author: Author,
        change: MemberChange,
        out: &mut Vec<Output>,
    ) {
        let is_promotion = matches!(change, MemberChange::Promote { .. });
        if change.is_strict()
            && !is_promotion
            && let Err(error) = self.membership.records.check_started(&change)
        {
            return self.respond(id, Err(error), out);
        }
        self.membership.requested.insert(id, (author.clone(), change.clone()));
        if is_promotion || change.is_strict() {
            return self.on_leader_request(Requester::Client(id), LeaderRequest::Members, out);
        }
        self.propose(id, author, Command::Members(change).into(), out);
    }

    /// Returns this leader's report of which members can take entries and which learners are in sync.
    pub(super) fn report_members(&self) -> MembersReport {
        let counts = |id: &NodeId| {
            if *id == self.member { !self.must_yield_for_space() } else { self.raft.can_take_entries(*id) }
        };
        let learners = self.status.config.learners.keys().copied().filter(counts);
        MembersReport {
            heard: self.raft.recently_active_members().into_iter().filter(counts).collect(),
            in_sync: learners.filter(|id| self.raft.is_in_sync(*id)).collect(),
            index: self.applied,
        }
    }

    /// Stores the leader's report for a client's change until [`Replica::check_changes`] uses it.
    pub(super) fn members_reported(&mut self, id: RequestId, report: MembersReport) {
        self.membership.reports.push((id, report));
    }

    /// Proposes or rejects each change for which the leader's report has arrived.
    ///
    /// A change waits until this member has applied the report's index. Otherwise a member that lags or has just joined
    /// might have no record of a learner yet, and would not check that the learner is in sync.
    fn check_changes(&mut self, out: &mut Vec<Output>) {
        for (id, report) in core::mem::take(&mut self.membership.reports) {
            let Some((author, change)) = self.membership.requested.get(&id).cloned() else { continue };
            if report.index > self.applied {
                self.membership.reports.push((id, report));
                continue;
            }
            let has_settled = self.now >= self.membership.started + HEALTH_INTERVAL;
            match check_health(&self.membership.records, &change, &report, has_settled) {
                Err(error) => self.respond(id, Err(error), out),
                Ok(()) => self.propose(id, author, Command::Members(change).into(), out),
            }
        }
    }

    /// Adopts new member records and reports them to the driver.
    pub(super) fn members_changed(&mut self, members: Arc<Members>, out: &mut Vec<Output>) {
        self.publication.compare(self.member, &self.config, &members);
        self.membership.records = Arc::clone(&members);
        self.membership.target_term = None;
        out.push(Output::Members(members));
    }

    /// Updates Raft's target membership, advances the clients' changes, and reports members whose removal is complete.
    pub(super) fn run_membership(&mut self, out: &mut Vec<Output>) {
        self.set_target(out);
        if !self.membership.reports.is_empty() {
            self.check_changes(out);
        }
        if !self.membership.applied.is_empty() {
            for (id, members) in core::mem::take(&mut self.membership.applied) {
                let Some((_, change)) = self.membership.requested.get(&id) else { continue };
                if self.is_complete(change) {
                    self.respond(id, Ok(Response::Outcome(OperationResult::V3(Outcome::Members(members)))), out);
                } else {
                    self.membership.applied.push((id, members));
                }
            }
        }
        self.note_removed_members(out);
        if self.now >= self.removal_deadline() {
            self.refuse_waiting(out);
            self.proposals.drop_timed_out();
        }
    }

    /// Returns the other members that were removed, and are no longer in any Raft configuration.
    pub fn removed_peers(&self) -> impl Iterator<Item = NodeId> {
        self.membership.records.removed().filter(|id| *id != self.member && self.is_gone(*id))
    }

    /// Reports the removed members that are no longer in any Raft configuration, so that the driver stops sending to
    /// them.
    fn note_removed_members(&mut self, out: &mut Vec<Output>) {
        let Membership { records, removed, .. } = &self.membership;
        if records.removed().len() == removed.len() {
            return;
        }
        let gone: Vec<NodeId> = records.removed().filter(|id| !removed.contains(id) && self.is_gone(*id)).collect();
        for id in gone {
            self.membership.removed.insert(id);
            out.push(Output::MemberRemoved(id));
            if id == self.member {
                self.on_removed(out);
            }
        }
    }

    /// Recomputes the target membership after the set of excluded incarnations changed. A leader passes it to Raft
    /// immediately, before Raft takes another step.
    pub(super) fn update_target(&mut self, out: &mut Vec<Output>) {
        self.membership.target_term = None;
        self.set_target(out);
    }

    /// Returns whether this member is the leader and has applied an entry of its own term. If so, it has applied every
    /// entry that was in its log when it was elected.
    pub(super) fn has_applied_own_term(&self) -> bool {
        self.leads() && self.membership.applied_term == self.status.term
    }

    /// Gives Raft the target membership from the member records, unless it already has the current target. First
    /// proposes records for initial members that have none. Does nothing until this member has applied an entry of its
    /// own term as leader.
    fn set_target(&mut self, out: &mut Vec<Output>) {
        let term = self.status.term;
        if self.membership.target_term == Some(term) || !self.has_applied_own_term() {
            return;
        }
        let initial_members = self.initial_members_without_record();
        if !initial_members.is_empty() && self.membership.initial_members_term != Some(term) {
            if !self.propose_here(Command::Members(MemberChange::Bootstrap(initial_members)), out) {
                return; // Leadership is being transferred.
            }
            self.membership.initial_members_term = Some(term);
        }
        self.membership.target_term = Some(term);
        let excluded = self.excluded_incarnations();
        let target = raft::TargetMembership { excluded, ..self.membership.records.target() };
        self.consensus(raft::Input::SetMembership(target), out);
    }

    fn initial_members_without_record(&self) -> Vec<Member> {
        let (config, records) = (&self.status.config, &self.membership.records);
        let is_new =
            |id: NodeId| records.get(id).is_none() && !records.is_removed(id) && config.voters.contains_key(&id);
        self.config.initial_members.iter().filter(|member| is_new(member.id)).cloned().collect()
    }

    /// Returns whether the Raft configuration is settled and reflects `change`.
    fn is_complete(&self, change: &MemberChange) -> bool {
        let config = &self.status.config;
        self.raft.is_config_settled()
            && match change {
                MemberChange::Bootstrap(_) | MemberChange::Update { .. } => true,
                MemberChange::Add { member, .. } => {
                    config.voters.contains_key(&member.id) || config.learners.contains_key(&member.id)
                }
                MemberChange::Promote { id, .. } => config.voters.contains_key(id),
                MemberChange::Remove { id, .. } => self.is_gone(*id),
            }
    }

    /// Returns whether, according to this member's log, the Raft configuration is settled and does not contain `id`.
    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        self.raft.is_config_settled() && self.status.config.members().all(|(member, _)| member != id)
    }

    /// Returns whether `from` has been removed, in which case the caller must ignore its message. Replies to a removed
    /// member with [`PeerMessage::Removed`].
    pub(super) fn reject_removed(&mut self, from: NodeId, out: &mut Vec<Output>) -> bool {
        let is_removed = self.membership.removed.contains(&from);
        if is_removed {
            out.push(Output::Send { to: from, message: PeerMessage::Removed });
        }
        is_removed
    }

    /// Emits [`Output::Removed`], at most once. This member learns of its removal from [`PeerMessage::Removed`] or from
    /// its own log.
    pub(super) fn on_removed(&mut self, out: &mut Vec<Output>) {
        if !self.is_removed() {
            self.membership.removed_at = Some(self.now);
            out.push(Output::Removed);
        }
    }

    /// Returns whether this member knows that it was removed from the cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.membership.removed_at.is_some()
    }

    /// Returns when a removed member fails the requests that still wait, because its peers no longer answer them. It first
    /// has some time to apply the last entries, and it answers a membership change, which may be the removal itself.
    pub(super) fn removal_deadline(&self) -> Instant {
        let is_due = |_: &Instant| self.waiting.len() > 0 && self.membership.requested.is_empty();
        self.membership.removed_at.filter(is_due).map_or(Instant::FAR, |at| at + self.config.raft.election_timeout / 4)
    }
}

/// Checks that enough voters are reachable for `change`, and that a learner is in sync before its promotion. (etcd:
/// --strict-reconfig-check, MemberPromote)
///
/// `has_settled` is whether this member has been running for [`HEALTH_INTERVAL`].
///
/// Differs from etcd: a voter counts as reachable if the leader has heard from it within the last election timeout. In
/// etcd, the member that received the request must have been connected to the voter for five seconds.
fn check_health(
    records: &Members,
    change: &MemberChange,
    report: &MembersReport,
    has_settled: bool,
) -> Result<(), Error> {
    let MembersReport { heard, in_sync, .. } = report;
    let voters: BTreeSet<NodeId> = records.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
    let connected = if has_settled { voters.iter().filter(|id| heard.contains(id)).count() } else { 1 };
    let is_learner = |id: &NodeId| records.get(*id).is_some_and(|member| member.is_learner);
    match change {
        MemberChange::Add { strict: true, .. } if voters.len() > 1 && connected <= voters.len().div_ceil(2) => {
            Err(Error::Unhealthy)
        }
        // Removing an unreachable voter cannot break the quorum, so only a reachable voter needs this check.
        MemberChange::Remove { id, strict: true } if voters.contains(id) && heard.contains(id) => {
            let left = voters.len() - 1;
            if connected - 1 > left / 2 { Ok(()) } else { Err(Error::Unhealthy) }
        }
        // Reject an unknown member now. It could be added before the promotion is applied, and would then be promoted
        // without a check that it is in sync.
        MemberChange::Promote { id, .. } if records.get(*id).is_none() => Err(Error::MemberNotFound),
        MemberChange::Promote { id, .. } if is_learner(id) && !in_sync.contains(id) => Err(Error::LearnerNotReady),
        MemberChange::Promote { strict: true, .. } => records.check_started(change),
        _ => Ok(()),
    }
}
