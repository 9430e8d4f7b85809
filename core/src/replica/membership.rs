//! Changes of the membership, from a client's request to the configuration of consensus.
//!
//! A change is a command like any other: the store decides on it, in order, and keeps a record of every member. Two
//! things are in no record: which members can be reached, and which learners are in sync. Only the leader knows them,
//! so it is asked before the command is proposed. Once the records have changed, the leader has consensus change its
//! configuration accordingly (`raft::membership`), and the client is answered when that is done.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::leader_request::Requester;
use super::{LeaderRequest, MembersReport, Output, PeerMessage, Replica, Response, raft};
use crate::auth::Author;
use crate::command::{Command, Outcome};
use crate::error::Error;
use crate::request::{Member, MemberChange};
use crate::store::Members;
use crate::{Instant, NodeId, RequestId, Term};

/// A member that has just started does not vouch for the others: until then a strict change through it is refused.
/// (etcd: HealthInterval)
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Membership {
    /// When this member started.
    started: Instant,
    /// The members' records, as applied.
    pub(super) records: Arc<Members>,
    /// Changes that clients of this member wait for.
    requested: BTreeMap<RequestId, (Author, MemberChange)>,
    /// The leader's reports about some of `requested`, which wait until the records here are as new.
    reports: Vec<(RequestId, MembersReport)>,
    /// Those of `requested` that are applied, with what to answer once consensus has followed.
    applied: Vec<(RequestId, Vec<Member>)>,
    /// The term in which this leader gave consensus the target that the records say now.
    target_term: Option<Term>,
    /// The term in which this leader last proposed records for the initial members.
    initial_members_term: Option<Term>,
    /// The term of the last entry applied here; 0 if none was since the start.
    applied_term: Term,
    /// Removed members that are in no configuration any more.
    removed: BTreeSet<NodeId>,
    /// The driver was told that this member itself is removed.
    is_removal_reported: bool,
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
            is_removal_reported: false,
        }
    }

    pub(super) fn forget(&mut self, id: RequestId) {
        self.requested.remove(&id);
    }

    pub(super) fn entry_applied(&mut self, term: Term) {
        self.applied_term = term;
    }

    /// A client's change is applied; the client is answered with `members` once consensus has followed.
    pub(super) fn change_applied(&mut self, id: RequestId, members: Vec<Member>) {
        self.applied.push((id, members));
    }
}

impl Replica {
    /// A client wants to change the membership.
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
        self.propose(id, author, Command::Members(change), out);
    }

    /// What this leader knows of the members that is in no record.
    pub(super) fn report_members(&self) -> MembersReport {
        let learners = self.status.config.learners.keys().copied();
        MembersReport {
            heard: self.raft.recently_active_members().into_iter().collect(),
            in_sync: learners.filter(|id| self.raft.is_in_sync(*id)).collect(),
            index: self.applied,
        }
    }

    /// The leader's report for a client's change has come; see [`Replica::check_changes`].
    pub(super) fn members_reported(&mut self, id: RequestId, report: MembersReport) {
        self.membership.reports.push((id, report));
    }

    /// Proposes or refuses the changes for which the leader's report has come, once the records here are as new as
    /// that. A member that lags, or has just joined, may have no record of a learner yet, and would not check that it
    /// is in sync.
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
                Ok(()) => self.propose(id, author, Command::Members(change), out),
            }
        }
    }

    /// The members' records changed.
    pub(super) fn members_changed(&mut self, members: Arc<Members>, out: &mut Vec<Output>) {
        self.publication.compare(self.member, &self.config, &members);
        self.membership.records = Arc::clone(&members);
        self.membership.target_term = None;
        out.push(Output::Members(members));
    }

    /// Has consensus follow the records, answers clients whose change is complete, and notices members that are gone.
    pub(super) fn run_membership(&mut self, out: &mut Vec<Output>) {
        self.set_target(out);
        if !self.membership.reports.is_empty() {
            self.check_changes(out);
        }
        if !self.membership.applied.is_empty() {
            for (id, members) in core::mem::take(&mut self.membership.applied) {
                let Some((_, change)) = self.membership.requested.get(&id) else { continue };
                if self.is_complete(change) {
                    self.respond(id, Ok(Response::Outcome(Outcome::Members(members))), out);
                } else {
                    self.membership.applied.push((id, members));
                }
            }
        }
        self.note_removed_members(out);
    }

    /// Notes which removed members are in no configuration any more: nothing is sent there from now on.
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

    /// The excluded incarnations changed. The leader's consensus is told at once, before it takes another step.
    pub(super) fn update_target(&mut self, out: &mut Vec<Output>) {
        self.membership.target_term = None;
        self.set_target(out);
    }

    /// Whether this member leads and has applied an entry of its own term, and so everything that was in its log when
    /// it was elected.
    pub(super) fn has_applied_own_term(&self) -> bool {
        self.leads() && self.membership.applied_term == self.status.term
    }

    /// Has consensus bring the configuration to what the records say, if this member leads and has not done so yet.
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

    /// Whether the configuration of consensus is as `change` demands.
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

    /// Whether `id` is in no configuration any more, by this member's log.
    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        self.raft.is_config_settled() && self.status.config.members().all(|(member, _)| member != id)
    }

    /// Whether `from` is no member any more: then it is told so, and its message is ignored.
    pub(super) fn reject_removed(&mut self, from: NodeId, out: &mut Vec<Output>) -> bool {
        let is_removed = self.membership.removed.contains(&from);
        if is_removed {
            out.push(Output::Send { to: from, message: PeerMessage::Removed });
        }
        is_removed
    }

    /// [`PeerMessage::Removed`], or this member's own log says that it was removed.
    pub(super) fn on_removed(&mut self, out: &mut Vec<Output>) {
        if !core::mem::replace(&mut self.membership.is_removal_reported, true) {
            out.push(Output::Removed);
        }
    }
}

/// Checks what is in no record: whether enough voters are reachable for `change`, and whether a learner is in sync.
/// (etcd: --strict-reconfig-check, MemberPromote)
///
/// Differs from etcd: the leader's connections of the last election timeout count, not those that the member that was
/// asked has had for five seconds. `has_settled`: it has run for so long.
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
        // Removing a member that is down costs no quorum.
        MemberChange::Remove { id, strict: true } if voters.contains(id) && heard.contains(id) => {
            let left = voters.len() - 1;
            if connected - 1 > left / 2 { Ok(()) } else { Err(Error::Unhealthy) }
        }
        // It may be added before the promotion is applied, and then nobody would have checked whether it is in sync.
        MemberChange::Promote { id, .. } if records.get(*id).is_none() => Err(Error::MemberNotFound),
        MemberChange::Promote { id, .. } if is_learner(id) && !in_sync.contains(id) => Err(Error::LearnerNotReady),
        MemberChange::Promote { strict: true, .. } => records.check_started(change),
        _ => Ok(()),
    }
}
