//! `copies`: the parts of a member keep copies of its state, and each copy equals its source.
//!
//! A stale copy is usually replaced by the next entry, so clients rarely see its effect. `rules/replica/claims.rs` checks
//! the copies that a member sends to its peers.

use std::fmt::Debug;

use quorate_api::etcdserverpb as pb;
use quorate_api::quorate::upgrade::v1::LevelsRequest;
use quorate_core::raft::{Role, Status};
use quorate_core::replica::observer::Copies as ReplicaCopies;
use quorate_core::{LogIndex, NodeId, Term};
use quorate_member::service::Method as _;

use super::restart::is_listed;
use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::env::member::Process;

/// A larger table of leases is compared only in the thorough checks.
const FEW_LEASES: u64 = 16;
/// The smallest size that a status reports.
const PAGE_BYTES: u64 = 4_096;

/// The name of a copy that differs from its source, with both values.
type Comparison = Result<(), String>;

fn compare<T: PartialEq + Debug>(what: &str, copy: T, source: T) -> Comparison {
    if copy == source { Ok(()) } else { Err(format!("has {copy:?} as {what}, but the source has {source:?}")) }
}

fn verdict(member: usize, comparison: Comparison) -> Verdict {
    comparison.map_err(|text| Oracle::Copies.violation(format!("{} {text}", Name(member))))
}

/// The part of a status that changes with an election.
type Standing = (Term, Role, Option<NodeId>);

fn standing(status: &Status) -> Standing {
    (status.term, status.role, status.leader)
}

/// The state of each process at its latest comparison.
#[derive(Debug)]
pub(crate) struct Copies {
    compared: Vec<Option<(LogIndex, Standing)>>,
}

impl Copies {
    pub(crate) fn new(machines: usize) -> Self {
        Self { compared: vec![None; machines] }
    }

    pub(crate) fn observe_start(&mut self, member: usize) {
        self.compared[member] = None;
    }

    /// Checks a process after a turn of its driver, if its state has changed. The check is thorough after a start or an
    /// election, and if it `is_deep`.
    pub(crate) fn check_turn(&mut self, member: usize, process: &Process, is_deep: bool) -> Verdict {
        let (replica, published) = (process.replica(), process.published());
        let current = standing(replica.raft().status());
        verdict(member, compare("the replica's status", standing(replica.status()), current))?;
        if process.is_state_lost() || published.view.is_unloaded() || process.has_input() {
            return Ok(());
        }
        let before = self.compared[member].replace((published.applied, current));
        let is_thorough = is_deep || before.is_none_or(|(_, earlier)| earlier != current);
        if is_thorough || before != self.compared[member] {
            verdict(member, compare_replica(process, is_thorough))?;
        }
        if is_thorough {
            verdict(member, compare_status(process).and_then(|()| compare_peers(process)))
        } else {
            Ok(())
        }
    }
}

/// Checks a process after a turn of its applier.
pub(crate) fn check_applier(member: usize, process: &Process) -> Verdict {
    let (published, store) = (process.published(), process.store());
    if published.view.is_unloaded() {
        return Ok(());
    }
    let revisions = (published.view.revision(), published.view.compacted());
    if let Some(hub) = process.hub() {
        verdict(member, compare("the revisions of its watchers", hub.revisions(), revisions))?;
        let wake = process.applier_deadline();
        verdict(member, compare("the deadline of its applier", wake, wake.min(hub.deadline())))?;
    }
    let position = (published.applied, published.view.term());
    verdict(member, compare("the published state", (position, published.hash), (store.applied(), store.hash())))?;
    // A snapshot may have replaced the log since.
    let logged = process.replica().raft().term_at(published.applied).unwrap_or(position.1);
    verdict(member, compare("the term of its applied entry", position.1, logged))
}

fn compare_replica(process: &Process, is_thorough: bool) -> Comparison {
    let (replica, published) = (process.replica(), process.published());
    let (view, own) = (&published.view, process.own_record());
    compare("the replica's applied index", replica.applied_index(), published.applied)?;
    let alarms = Vec::from_iter(view.alarms());
    let source = ReplicaCopies {
        revision: view.revision(),
        level: view.feature_level(),
        alarms: &alarms,
        members: view.members(),
    };
    compare("the replica's state", replica.copies(), source)?;
    compare("the replica's overrides", replica.footprint().overrides, view.overrides())?;
    compare("the publication of its URLs", replica.is_published(), is_listed(own, view.members().get(own.id)))?;
    compare("the number of lease timers", replica.lease_records().len() as u64, view.lease_count())?;
    if is_thorough || view.lease_count() <= FEW_LEASES {
        let mut pairs = replica.lease_records().zip(view.all_leases());
        pairs.try_for_each(|(copy, source)| compare("the lease of a timer", copy, source))?;
    }
    Ok(())
}

/// Compares the replies from which operators learn how far a member is.
fn compare_status(process: &Process) -> Comparison {
    let (state, published, raft) = (process.server_state(), process.published(), process.replica().raft().status());
    let (view, applied) = (&published.view, published.applied.0);
    let failed = |status| format!("cannot report its status: {status:?}");
    let status = pb::StatusRequest::finish((), None, &state).map_err(failed)?;
    compare("the applied index in its status", status.raft_applied_index, applied)?;
    let commit = status.raft_index.clamp(applied, raft.commit.0.max(applied));
    compare("the commit index in its status", status.raft_index, commit)?;
    let leadership = (raft.term.0, raft.leader.map_or(0, |leader| leader.0));
    compare("the term and the leader in its status", (status.raft_term, status.leader), leadership)?;
    let bytes = view.logical_bytes().max(PAGE_BYTES).cast_signed();
    compare("the size in its status", status.db_size_in_use, bytes.min(status.db_size))?;
    let has_problem = raft.leader.is_none() || view.alarms().next().is_some() || process.withholds_data();
    compare("the presence of errors in its status", !status.errors.is_empty(), has_problem)?;
    let levels = LevelsRequest::finish((), None, &state).map_err(failed)?;
    compare("the reported feature level", levels.active, view.feature_level().0)
}

fn compare_peers(process: &Process) -> Comparison {
    let (copy, source) = (process.replica().status(), process.replica().raft().status());
    compare("the configuration", (&copy.config, copy.recovery_state), (&source.config, source.recovery_state))?;
    process.published().view.members().iter().try_for_each(|record| {
        let mut urls = process.urls_of(record.id);
        urls.truncate(record.peer_urls.len());
        compare("the URLs of a peer", &urls, &record.peer_urls)
    })
}
