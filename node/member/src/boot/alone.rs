//! Turns a member into a single-member cluster that keeps everything in its log and state. (etcd:
//! `--force-new-cluster`)
//!
//! The member appends a configuration in which it is the only voter, followed by commands that
//! [raise its counters](super::bump) and remove the other members' records. As the only voter, it then commits these
//! entries and all earlier ones.
//!
//! The flag acts once, because it is easily left in a unit file. A start with the flag *spends* it, and only a start
//! without it makes it usable again. While it is spent, a member that has other members refuses to start with it.

use std::collections::BTreeSet;
use std::io;

use quorate_core::auth::Author;
use quorate_core::bump::{self, Bump};
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Configuration, Entry, HardState, Identity, Payload, Record, Recovered, RecoveryState};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::reach;
use quorate_core::request::{Member, MemberChange};
use quorate_core::store::{Members, View};
use quorate_core::{BootId, LogIndex, NodeId, archive};

use super::conflict::members_after;
use super::{BootError, BootOptions, OpenedLog, last_index};
use crate::disk::Disk;

/// The reason for refusing a forced start that would replace a cluster by an empty or incomplete one.
#[derive(Debug, thiserror::Error)]
#[error(
    "--force-new-cluster needs the cluster's data, but this member has none or had not finished copying it. Check \
     --data-dir, choose another member with `quoratectl survivor compare`, or restore a backup. `quoratectl snapshot \
     export --salvage` saves incomplete data, and data that was set aside"
)]
struct NoData;

impl From<NoData> for BootError {
    fn from(reason: NoData) -> Self {
        Self::Io(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}

/// Checks that a member without a log may be forced. As in etcd, the flag has no effect at the first start of a
/// single-member cluster.
pub(super) fn check_may_be_new(boot: &BootOptions) -> Result<(), BootError> {
    if boot.joins || boot.voters != [boot.member] { Err(NoData.into()) } else { Ok(()) }
}

/// Checks that the owner of `log` has its cluster's data, or has never had another member.
pub(super) fn check_has_data(log: &Recovered) -> Result<(), BootError> {
    let has_others = log.config.members().any(|(id, _)| id != log.identity.member);
    let is_empty = has_others && last_index(log) == LogIndex(0);
    if is_empty || log.identity.recovery_state == RecoveryState::Recovering { Err(NoData.into()) } else { Ok(()) }
}

/// Returns whether the cluster has another member at the end of `log`. `members` are the records at index `applied`.
pub(super) fn has_others(log: &Recovered, members: &Members, applied: LogIndex) -> bool {
    let members = members_after(log, members, applied);
    let configured = latest_config(&log.entries).unwrap_or(&log.config).members().map(|(id, _)| id);
    members.iter().map(|member| member.id).chain(configured).any(|id| id != log.identity.member)
}

pub(super) fn latest_config(entries: &[Entry]) -> Option<&Configuration> {
    entries.iter().rev().find_map(|entry| match &entry.payload {
        Payload::Config(config) => Some(config),
        Payload::Empty | Payload::Command(_) => None,
    })
}

/// The parameters of a forced start.
#[derive(Clone, Copy)]
pub(super) struct Forcing<'a> {
    /// This member's record from the command line, which supplies its peer URLs.
    pub(super) own: &'a Member,
    /// Identifies the commands. It must not have been used before.
    pub(super) boot_id: BootId,
    /// The member could be a copy that would continue and prune the timeline of the original.
    pub(super) leaves_timeline: bool,
    /// How the store's counters rise, if they do.
    pub(super) bump: Option<Bump>,
}

/// Makes the owner of `opened` the only member, and returns the IDs of the other members. Does nothing if it is already
/// the only member, its peer URLs are unchanged, and it needs neither a new timeline nor a bump.
///
/// `view` is the state at index `applied`.
///
/// # Errors
/// The log cannot be written.
pub(super) fn go_on_alone<D: Disk>(
    opened: &mut OpenedLog<D>,
    view: &View,
    applied: LogIndex,
    Forcing { own, boot_id, leaves_timeline, bump }: Forcing<'_>,
) -> Result<Vec<NodeId>, BootError> {
    let Recovered { identity, hard_state, start_index, start_term, config, entries, .. } = &mut opened.recovered;
    let (id, members) = (identity.member, view.members());
    let unapplied = entries.iter().filter(|entry| entry.index > applied);
    let added = unapplied.clone().flat_map(|entry| added_members(&entry.payload)).collect::<Vec<_>>();
    // Either shows that the cluster has the feature level for the archive's commands.
    let may_have_timeline =
        view.archive().timeline.is_some() || unapplied.clone().any(|it| is_about_archive(&it.payload));
    reach!(ForcedWithUnappliedMember if added.iter().any(|member| members.get(member.id).is_none()));
    let latest = latest_config(entries).unwrap_or(config);
    let known = members.iter().chain(&added).map(|member| member.id).chain(latest.members().map(|(id, _)| id));
    let others: BTreeSet<NodeId> = known.filter(|other| *other != id && !members.is_removed(*other)).collect();
    let alone = Configuration { voters: [(id, identity.incarnation)].into(), ..Configuration::default() };
    let has_moved = members.get(id).is_none_or(|record| record.peer_urls != own.peer_urls);
    // The stored state can lag far behind the log, so it may not show the previous forced start yet.
    let update = MemberChange::Update { id, peer_urls: own.peer_urls.clone() };
    let last_change = unapplied.rev().find_map(|entry| member_change(&entry.payload));
    let is_repeated = last_change.is_some_and(|(provenance, change)| is_forced(provenance) && change == update);
    let is_alone = *latest == alone && identity.recovery_state == RecoveryState::Normal;
    if is_alone && (is_repeated || (others.is_empty() && !has_moved)) && !leaves_timeline && bump.is_none() {
        return Ok(Vec::new());
    }

    let removals = others.iter().map(|id| MemberChange::Remove { id: *id, strict: false });
    // An unapplied addition may be rejected. Its member needs a record anyway, so that the removal retires its ID. Otherwise a
    // later member could get that ID, and this process would refuse it.
    let unrecorded = added.into_iter().filter(|member| member.id != id && members.get(member.id).is_none());
    let records = [own.clone()].into_iter().chain(unrecorded).collect();
    // The member may already be a voter and have a record. Changes that do not apply are rejected without effect.
    let changes = [MemberChange::Bootstrap(records), MemberChange::Promote { id, strict: false }]
        .into_iter()
        .chain(removals)
        .chain([update]);
    let (last, last_term) = entries.last().map_or((*start_index, *start_term), |entry| (entry.index, entry.term));
    // Use a new term, because this log lacks any entries that the other members have written since.
    let term = hard_state.term.max(last_term).next();
    let departure = may_have_timeline.then(|| archive::Command::SetTimeline(term, None).into());
    // No other member is left that could run an older build.
    let bumps = bump.into_iter().flat_map(|bump| {
        [Operation::V3(Command::RaiseFeatureLevel(bump::LEVEL)), bump::Command { bump, only_at: None }.into()]
    });
    let operations = bumps.chain(changes.map(|change| Operation::V3(Command::Members(change)))).chain(departure);
    let commands = (1..).zip(operations).map(|(sequence, operation)| {
        let origin = Origin { member: id, boot_id, sequence };
        Payload::Command(codec::encode(&Proposal::new(Provenance::Quorate(origin), operation, Author::Member)))
    });
    *hard_state = HardState { term, vote: Some(id), commit: hard_state.commit };
    *identity = Identity { recovery_state: RecoveryState::Normal, ..identity.clone() };
    let mut records = vec![Record::HardState(*hard_state), Record::Identity(identity.clone())];
    for (index, payload) in (last.0 + 1..).map(LogIndex).zip([Payload::Config(alone)].into_iter().chain(commands)) {
        let entry = Entry { term, index, payload };
        records.push(Record::Entry(entry.clone()));
        entries.push(entry);
    }
    opened.wal.append(&records)?;
    opened.wal.sync()?;
    Ok(others.into_iter().collect())
}

/// Returns the members that forced starts have removed in the entries of `log` after `applied`.
pub(super) fn expelled(log: &Recovered, applied: LogIndex) -> Vec<NodeId> {
    let unapplied = log.entries.iter().filter(|entry| entry.index > applied);
    let removal = |(provenance, change)| match change {
        MemberChange::Remove { id, .. } if is_forced(provenance) => Some(id),
        _ => None,
    };
    unapplied.filter_map(|entry| member_change(&entry.payload)).filter_map(removal).collect()
}

fn is_forced(provenance: Provenance) -> bool {
    let Provenance::Quorate(origin) = provenance else { return false };
    crate::archive::forced_boot(origin.boot_id) == origin.boot_id
}

fn member_change(payload: &Payload) -> Option<(Provenance, MemberChange)> {
    let Payload::Command(bytes) = payload else { return None };
    match codec::decode(bytes.0.clone()) {
        Ok(Proposal { operation: Operation::V3(Command::Members(change)), provenance, .. }) => {
            Some((provenance, change))
        }
        _ => None,
    }
}

fn is_about_archive(payload: &Payload) -> bool {
    let Payload::Command(bytes) = payload else { return false };
    matches!(codec::decode(bytes.0.clone()), Ok(Proposal { operation: Operation::Archive(_), .. }))
}

/// The members that an entry may add.
fn added_members(payload: &Payload) -> Vec<Member> {
    match member_change(payload) {
        Some((_, MemberChange::Add { member, .. })) => vec![member],
        Some((_, MemberChange::Bootstrap(members))) => members,
        _ => Vec::new(),
    }
}
