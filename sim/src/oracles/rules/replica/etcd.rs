//! The rules for a member that follows etcd. (`docs/internals/migration.md`)

use quorate_core::LogIndex;
use quorate_core::command::Command;
use quorate_core::entry::Payload;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::raft::{self, Role};
use quorate_core::replica::{PeerMessage, Replica};

use super::{RaftStep, Step};
use crate::oracles::rules::{Check, require};

/// Returns the indexes of etcd's changes of members that are in the log and not applied, the latest first.
fn unapplied_changes(replica: &Replica) -> impl Iterator<Item = LogIndex> {
    let (raft, applied) = (replica.raft(), replica.applied_index());
    let is_change =
        |it: Proposal| it.provenance.is_in_etcd() && matches!(it.operation, Operation::V3(Command::Members(_)));
    let entries = raft.entries_after(applied).rev();
    entries.filter_map(move |entry| match &entry.payload {
        Payload::Command(bytes) => codec::decode(bytes.0.clone()).is_ok_and(is_change).then_some(entry.index),
        _ => None,
    })
}

/// Returns an index that a starting member knows to be committed, because etcd has appended another change after it.
pub(in crate::oracles::rules) fn implied_commit(replica: &Replica) -> LogIndex {
    replica.follows_etcd().then(|| unapplied_changes(replica).nth(1)).flatten().unwrap_or_default()
}

pub(super) fn check_raft(replica: &Replica, step: &RaftStep<'_>) -> Check {
    if step.context.is_campaign_requested {
        require(
            step.before.has_etcds_config && *step.input == raft::Input::Wake,
            "only a member with etcd's configuration steps Raft between its own steps, to campaign",
        )?;
        let is_recent = |(later, index)| later == 0 && index > step.before.commit;
        require(
            step.after.role == Role::Follower || unapplied_changes(replica).enumerate().all(is_recent),
            "a candidate has applied all of etcd's changes of members, except an uncommitted last one",
        )?;
    }
    require(
        !replica.follows_etcd() || !matches!(step.input, raft::Input::Propose { .. }),
        "a leader proposes nothing until it has applied the switch",
    )
}

pub(super) fn check(step: &Step<'_>) -> Check {
    let Step { replica, .. } = step;
    if !replica.follows_etcd() {
        return Ok(());
    }
    require(
        !step.sent().any(|(_, message)| matches!(message, PeerMessage::Forward { .. })),
        "until the switch, only the adapter forwards proposals",
    )?;
    let (raft, records) = (replica.raft(), replica.members());
    let recorded = |is_learner| records.iter().filter(move |it| it.is_learner == is_learner).map(|it| it.id);
    let has_records = recorded(false).next().is_some() && !replica.is_state_lost();
    if !raft.has_etcds_config() || !has_records || replica.applied_index() < raft.log_start() {
        return Ok(());
    }
    let is_recorded = raft.config_at(raft.log_start()).is_some_and(|config| {
        config.voters.into_keys().eq(recorded(false)) && config.learners.into_keys().eq(recorded(true))
    });
    require(is_recorded, "until the switch, the configuration is that of the applied member records")
}
