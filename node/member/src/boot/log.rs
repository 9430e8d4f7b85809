//! Opening the log of a member that starts, creating one, and discarding one that cannot be used.

use std::io;

use quorate_core::auth::Author;
use quorate_core::command::Envelope;
use quorate_core::entry::{
    Configuration, Entry, HardState, Identity, Payload, RESTORED_LOG_START, Record, Recovered, RecoveryState,
};
use quorate_core::format::codec;
use quorate_core::format::wal::Damage;
use quorate_core::{ClusterId, Generation, Incarnation, LogIndex, NodeId, Term};

use super::BootError;
use super::conflict::{Conflict, Inventory, last_index};
use super::restorable::{can_discard_damaged, can_restore};
use crate::disk::Disk;
use crate::wal::{self, Inspected, Wal, WalError};

/// Who a member is told to be. Of a member that has a log, that says itself who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootOptions {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// Its own ID.
    pub member: NodeId,
    /// The initial voters, or those that a running cluster names; itself among them unless it is a learner.
    pub voters: Vec<NodeId>,
    /// Drawn at random at every start: the incarnation of a new log.
    pub incarnation: Incarnation,
    /// Without a log, it joins a running cluster instead of bootstrapping a new one.
    pub joins: bool,
    /// The voters of each active configuration, as one of the other members says; `None` if nobody was asked.
    pub active_configs: Option<Vec<Vec<NodeId>>>,
}

impl BootOptions {
    /// The same for the member that a log names.
    #[must_use]
    pub fn with_identity(&self, identity: &Identity) -> Self {
        Self { cluster: identity.cluster, member: identity.member, ..self.clone() }
    }

    /// Where the applied state of a new log belongs.
    #[must_use]
    pub fn generation(&self) -> Generation {
        Generation::first(self.incarnation)
    }

    /// Whether the others can restore `member`, by what one of them says; `None` if nobody was asked.
    pub(super) fn is_restorable(&self, member: NodeId) -> Option<bool> {
        let configs = self.active_configs.as_ref()?;
        Some(!configs.is_empty() && configs.iter().all(|voters| can_restore(voters.iter(), member)))
    }
}

/// What became of the log on a member's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootResult {
    /// There was none, and one was created: the member is new, or its disk was lost.
    Created,
    /// It is sound and open.
    Opened,
    /// An earlier process was interrupted while it discarded the log. That is finished now.
    DiscardFinished {
        /// The rest of the old files now ends in `.damaged-<aside>`.
        aside: u64,
    },
    /// It cannot be used, and was replaced by a new one.
    Discarded {
        /// Why.
        damage: Damage,
        /// The old files now end in `.damaged-<aside>`.
        aside: u64,
    },
}

/// A log, open for appending, and what it says.
#[derive(Debug)]
pub struct OpenedLog<D> {
    /// The log.
    pub wal: Wal<D>,
    /// What it says.
    pub recovered: Recovered,
    /// What became of the log that the disk held.
    pub result: BootResult,
}

/// Opens the log on the disk that `open` gives, or creates one. If there is a log, even a damaged one, it says who the
/// member is, and `boot` does not matter for that. (etcd)
///
/// A damaged log is discarded if the others can restore the member: so say the readable part of that log, and whoever
/// was asked. The command line may be outdated.
///
/// # Errors
/// [`BootError::Damage`], and nothing was changed; or [`BootError::Io`].
pub fn open_log<D: Disk>(
    open: impl FnMut() -> io::Result<D>,
    options: wal::Options,
    boot: &BootOptions,
) -> Result<OpenedLog<D>, BootError> {
    open_checked_log(open, options, boot, &Inventory::default())
}

/// Opens or creates the log as [`open_log`] does, after checking it against the other contents of the storage.
///
/// A missing or outdated log is replaced only if another member has confirmed that the cluster can restore this member.
/// Neither the command line nor an outdated log shows how many voters there are now.
pub(super) fn open_checked_log<D: Disk>(
    mut open: impl FnMut() -> io::Result<D>,
    options: wal::Options,
    boot: &BootOptions,
    inventory: &Inventory,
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
    match Inspected::read(&mut disk) {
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

/// Puts the log aside and creates one of a new incarnation, which is recovering. If a crash interrupts this, the next
/// [`open_log`] finds either the old log, whole, or a recovering member's: never nothing, and never a part.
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

/// Creates the log of a member whose applied state was made from a snapshot file, up to [`RESTORED_LOG_START`], in
/// generation [`BootOptions::generation`]. Like any new member it is bootstrapping, but a majority is enough to begin.
/// Durable on return.
///
/// `awaited` names the other members until they join. It must be the same for all members that are given this state, and
/// another one for other states: so members that are late learn whether the cluster that runs is theirs. The incarnation of
/// no disk may equal it.
///
/// # Errors
/// The file system failed; or there is a log already.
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

/// Creates a log that says what `recovered` does. Durable on return. The log of an earlier attempt is put aside, unless a
/// member has run on it and stored writes that `recovered` lacks.
///
/// # Errors
/// The file system failed; or there is another log already (`AlreadyExists`).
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
            !codec::decode::<Envelope>(bytes.0.clone()).is_ok_and(|envelope| envelope.author == Author::Member)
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

/// What the log of a new incarnation says before its first entry.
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
