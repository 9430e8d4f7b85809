//! Opens, creates or discards the log of a starting member.

use std::io;

use quorate_core::auth::Author;
use quorate_core::entry::{
    Configuration, Entry, HardState, Identity, Payload, RESTORED_LOG_START, Record, Recovered, RecoveryState,
};
use quorate_core::format::codec;
use quorate_core::format::wal::Damage;
use quorate_core::operation::Proposal;
use quorate_core::raft::eviction::EvictedPrefix;
use quorate_core::{ClusterId, Generation, Incarnation, LogIndex, NodeId, Term};

use super::BootError;
use super::conflict::{Conflict, Inventory, last_index};
use super::restorable::{can_discard_damaged, can_restore};
use crate::disk::Disk;
use crate::wal::{self, Inspected, Wal, WalError};

/// A member's configured identity. If the member has a log, the identity in the log takes precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootOptions {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The member's ID.
    pub member: NodeId,
    /// The initial voters, or the voters that a running cluster reports. They include this member unless it is a
    /// learner.
    pub voters: Vec<NodeId>,
    /// The incarnation for a new log. It is chosen at random at every start.
    pub incarnation: Incarnation,
    /// Without a log, it joins a running cluster instead of bootstrapping a new one.
    pub joins: bool,
    /// The voters of each active configuration according to another member, or `None` if no member was asked.
    pub active_configs: Option<Vec<Vec<NodeId>>>,
}

impl BootOptions {
    /// Returns these options with the cluster and member IDs of `identity`.
    #[must_use]
    pub(crate) fn with_identity(&self, identity: &Identity) -> Self {
        Self { cluster: identity.cluster, member: identity.member, ..self.clone() }
    }

    /// The generation for the applied state of a new log.
    #[must_use]
    pub fn generation(&self) -> Generation {
        Generation::first(self.incarnation)
    }

    /// Whether the other members can restore `member` according to `active_configs`, or `None` if no member was asked.
    #[must_use]
    pub fn is_restorable(&self, member: NodeId) -> Option<bool> {
        let configs = self.active_configs.as_ref()?;
        Some(!configs.is_empty() && configs.iter().all(|voters| can_restore(voters.iter(), member)))
    }
}

/// What happened to the log on a member's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootResult {
    /// No log existed, so one was created. The member is new or has lost its disk.
    Created,
    /// The log is intact and was opened.
    Opened,
    /// An earlier process was interrupted while it discarded the log. That is finished now.
    DiscardFinished {
        /// The rest of the old files now ends in `.damaged-<aside>`.
        aside: u64,
    },
    /// The log was unusable and was replaced by a new one.
    Discarded {
        /// The reason why the log was unusable.
        damage: Damage,
        /// The old files now end in `.damaged-<aside>`.
        aside: u64,
    },
}

/// A log that is open for appending, and its contents.
#[derive(Debug)]
pub struct OpenedLog<D> {
    /// The log.
    pub wal: Wal<D>,
    /// The contents of the log.
    pub recovered: Recovered,
    /// What happened to the log that was on the disk.
    pub result: BootResult,
}

/// Opens the log on the disk that `open` returns, or creates one. As in etcd, an existing log determines the member's
/// identity, even if it is damaged, and the identity in `boot` is ignored.
///
/// A damaged log is discarded if the other members can restore this member, according to both the readable part of the
/// log and any member that was asked. The command line is not used for this, because it may be outdated.
///
/// # Errors
/// [`BootError::Damage`], in which case nothing was changed, or [`BootError::Io`].
pub fn open_log<D: Disk>(
    open: impl FnMut() -> io::Result<D>,
    options: wal::Options,
    boot: &BootOptions,
) -> Result<OpenedLog<D>, BootError> {
    open_checked_log(open, options, boot, &Inventory::default(), u64::MAX)
}

/// Opens or creates the log as [`open_log`] does, after checking it against the other contents of the storage.
///
/// A missing or outdated log is replaced only if another member has confirmed that the cluster can restore this member.
/// Neither the command line nor an outdated log shows how many voters there are now.
///
/// The entries are [abridged](quorate_core::format::wal::Recovery::abridged) to `memory_bytes`.
pub(super) fn open_checked_log<D: Disk>(
    mut open: impl FnMut() -> io::Result<D>,
    options: wal::Options,
    boot: &BootOptions,
    inventory: &Inventory,
    memory_bytes: u64,
) -> Result<OpenedLog<D>, BootError> {
    inventory.check_generations()?;
    let mut disk = open()?;
    let interrupted = wal::finish_replacing(&mut disk)?;
    if !wal::exists(&mut disk)? {
        let is_lost = inventory.implies_log(boot.joins);
        if is_lost && boot.is_restorable(boot.member) != Some(true) {
            return Err(Conflict::LogMissing.into());
        }
        let state = if boot.joins || is_lost { RecoveryState::Recovering } else { RecoveryState::Bootstrapping };
        return create_log(disk, options, boot, state);
    }
    match Inspected::read_abridged(&mut disk, memory_bytes) {
        Ok(inspected) => {
            // Check before opening. Opening adds a segment, so refused starts would let the log catch up with the stamp.
            let log = &inspected.contents.recovered;
            match inventory.check_log(log, inspected.contents.sequence) {
                Ok(()) => {}
                Err(Conflict::LogOutdated { last }) if boot.is_restorable(log.identity.member) == Some(true) => {
                    let known = inventory.stamp.map_or(last, |stamp| stamp.commit);
                    let damage = Damage::Missing { first: last.next(), last: known.max(last.next()) };
                    return discard_log(disk, options, &boot.with_identity(&log.identity), damage);
                }
                Err(conflict) => return Err(conflict.into()),
            }
            let (wal, recovered) = Wal::open_inspected(disk, options, inspected)?;
            let result = interrupted.map_or(BootResult::Opened, |aside| BootResult::DiscardFinished { aside });
            Ok(OpenedLog { wal, recovered, result })
        }
        Err(WalError::Io(error)) => Err(error.into()),
        Err(WalError::Damage(newer @ Damage::Newer { .. })) => Err(BootError::Damage(newer)),
        Err(WalError::Damage(damage)) => {
            let salvaged = wal::salvage(&mut disk)?;
            if !can_discard_damaged(boot, salvaged.as_ref()) {
                return Err(BootError::Damage(damage));
            }
            let boot = salvaged.map_or_else(|| boot.clone(), |log| boot.with_identity(&log.identity));
            discard_log(disk, options, &boot, damage)
        }
    }
}

/// Reads the entries that an abridged log omits, now that the index of the applied state is known. The unapplied ones that
/// concern members or leases are added to `opened`.
pub(super) fn read_prefix<D: Disk>(
    opened: &mut OpenedLog<D>,
    applied: LogIndex,
    memory_bytes: u64,
) -> io::Result<EvictedPrefix> {
    let OpenedLog { wal, recovered, .. } = opened;
    let mut prefix = EvictedPrefix::new(recovered, memory_bytes);
    let gapless = recovered.entries.chunk_by(|a, b| a.index.next() == b.index).next_back().map_or(0, <[Entry]>::len);
    let last_omitted = LogIndex(last_index(recovered).0 - gapless as u64);
    if last_omitted > recovered.start_index {
        wal.read_entries(recovered.start_index.next(), last_omitted, |entry| prefix.push(entry, applied))?;
        recovered.entries.extend(prefix.pinned().filter(|it| matches!(it.payload, Payload::Command(_))).cloned());
        recovered.entries.sort_by_key(|entry| entry.index);
    }
    Ok(prefix)
}

/// Moves the log aside and creates a recovering log with a new incarnation. If a crash interrupts this, the next
/// [`open_log`] finds either the complete old log or the new log. It never finds a partial or missing log.
///
/// # Errors
/// The file system failed.
pub fn discard_log<D: Disk>(
    disk: D,
    options: wal::Options,
    boot: &BootOptions,
    damage: Damage,
) -> Result<OpenedLog<D>, BootError> {
    let recovered = empty_log(boot, RecoveryState::Recovering);
    let Recovered { identity, hard_state, config, .. } = &recovered;
    let (wal, aside) = Wal::replace(disk, options, identity, hard_state, config)?;
    Ok(OpenedLog { wal, recovered, result: BootResult::Discarded { damage, aside } })
}

/// Creates the log of a member that was restored from a snapshot file. Its state ends at [`RESTORED_LOG_START`] and is
/// in generation [`BootOptions::generation`]. Like any new member it is bootstrapping, but a majority is enough to
/// start the cluster. The log is durable on return.
///
/// `awaited` is the placeholder incarnation of the other members until they join. It must be the same for all members
/// restored from this state and different for other states, so that a late member can tell whether the running cluster
/// is its own. It must not equal the incarnation of any disk.
///
/// # Errors
/// The file system failed, or a log already exists.
pub fn create_restored_log<D: Disk>(
    disk: D,
    options: wal::Options,
    boot: &BootOptions,
    awaited: Incarnation,
) -> Result<(), BootError> {
    let OpenedLog { mut wal, recovered, .. } = create_log(disk, options, boot, RecoveryState::Bootstrapping)?;
    let Recovered { mut config, generation, .. } = recovered;
    config.voters.iter_mut().filter(|(id, _)| **id != boot.member).for_each(|(_, named)| *named = awaited);
    let (index, term) = RESTORED_LOG_START;
    wal.append(&[Record::Snapshot { index, term, config, generation }])?;
    wal.sync()?;
    Ok(())
}

/// Creates a log with the contents of `recovered`. The log is durable on return. A log from an earlier attempt is moved
/// aside, unless a member has run on it and stored writes that `recovered` lacks.
///
/// # Errors
/// The file system failed, or another log already exists (`AlreadyExists`).
pub fn create_log_of<D: Disk>(mut disk: D, options: wal::Options, recovered: &Recovered) -> Result<(), WalError> {
    let Recovered { identity, hard_state, start_index, start_term, config, entries, generation } = recovered;
    // A bootstrapping member has promised nothing.
    let is_unused = |other: &Identity| {
        (other.cluster, other.member, other.recovery_state)
            == (identity.cluster, identity.member, RecoveryState::Bootstrapping)
    };
    let mut wal = match wal::salvage(&mut disk)? {
        Some(log) if is_unused(&log.identity) || (log.identity == *identity && !is_ahead(&mut disk, recovered)?) => {
            Wal::replace(disk, options, identity, hard_state, config)?.0
        }
        _ => Wal::create(disk, options, identity, hard_state, config)?,
    };
    if *start_index > LogIndex(0) {
        let (index, term, config, generation) = (*start_index, *start_term, config.clone(), *generation);
        wal.append(&[Record::Snapshot { index, term, config, generation }])?;
    }
    for entry in entries {
        wal.append(&[Record::Entry(entry.clone())])?; // Alone: it may be large.
    }
    wal.sync()?;
    wal.mark()?;
    Ok(wal.sync()?)
}

/// Whether the log on `disk` may hold writes of clients after the end of `other`.
fn is_ahead<D: Disk>(disk: &mut D, other: &Recovered) -> io::Result<bool> {
    let log = match wal::read(disk) {
        Ok(log) => log,
        Err(WalError::Damage(_)) => return Ok(true),
        Err(WalError::Io(error)) => return Err(error),
    };
    let is_of_client = |entry: &Entry| match &entry.payload {
        Payload::Command(bytes) => {
            !codec::decode::<Proposal>(bytes.0.clone()).is_ok_and(|proposal| proposal.author == Author::Member)
        }
        Payload::Empty | Payload::Config(_) => false,
    };
    let end = last_index(other);
    Ok(log.start_index > end || log.entries.iter().filter(|entry| entry.index > end).any(is_of_client))
}

fn create_log<D: Disk>(
    disk: D,
    options: wal::Options,
    boot: &BootOptions,
    state: RecoveryState,
) -> Result<OpenedLog<D>, BootError> {
    let recovered = empty_log(boot, state);
    let Recovered { identity, hard_state, config, .. } = &recovered;
    let wal = match Wal::create(disk, options, identity, hard_state, config) {
        Ok(wal) => wal,
        Err(WalError::Io(error)) => return Err(error.into()),
        Err(WalError::Damage(damage)) => return Err(BootError::Damage(damage)),
    };
    Ok(OpenedLog { wal, recovered, result: BootResult::Created })
}

/// The contents of a new incarnation's log before its first entry.
fn empty_log(boot: &BootOptions, recovery_state: RecoveryState) -> Recovered {
    let BootOptions { cluster, member, incarnation, .. } = *boot;
    // Nobody knows the others' incarnations yet. No disk has incarnation 0, so no message can carry it.
    let mut voters =
        boot.voters.iter().map(|&voter| (voter, Incarnation(0))).collect::<std::collections::BTreeMap<_, _>>();
    if recovery_state == RecoveryState::Bootstrapping {
        voters.insert(member, incarnation);
    }
    Recovered {
        generation: boot.generation(),
        identity: Identity { cluster, member, incarnation, recovery_state },
        hard_state: HardState::default(),
        start_index: LogIndex(0),
        start_term: Term(0),
        config: Configuration { voters, ..Configuration::default() },
        entries: Vec::new(),
    }
}
