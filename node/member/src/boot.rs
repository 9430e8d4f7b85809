//! How a member starts: from what its disk holds to a log, an applied state and a replica that are ready to run. Server
//! and simulator both call [`start`].
//!
//! # A member with an empty disk
//!
//! It is new, or its disk was lost: the disk does not tell which. It creates a log with a new incarnation.
//!
//! - If it is to join a running cluster (etcd: `--initial-cluster-state existing`), it is *recovering*. It receives log
//!   and state from the leader, but its votes and acknowledgements do not count until the others readmit it.
//! - Otherwise it is *bootstrapping*. It asks the others whether the cluster is new as well. If the cluster is not, the
//!   disk was lost, and the member is recovering.
//!
//! Both are states of consensus ([`quorate_core::entry::RecoveryState`]; recovery.rs in `quorate_core::raft` says how
//! they end).
//!
//! # A member that has lost its log and kept other data
//!
//! It never bootstraps, because it would replace its data by an empty cluster. It is recovering if another member confirms
//! that the cluster can restore it. Otherwise it does not start.
//!
//! # A member with a log
//!
//! | log | applied state | what the member does |
//! |---|---|---|
//! | sound | sound | continues where it stopped |
//! | sound, never compacted | damaged | puts the state aside and applies the log again |
//! | sound, compacted | lost or damaged | keeps the log, since others may rely on its acknowledgements, and votes and stores without a state until the cluster has excluded this incarnation; if its log does not count yet, starts over |
//! | damaged, outdated, or without entries that were applied | any | starts over |
//! | sound | of another incarnation | does not start (conflict.rs) |
//! | sound, but the cluster has excluded this incarnation | any | starts over |
//!
//! To start over means: the log is put aside, and the member is recovering with a new incarnation, as if its disk had
//! been lost.
//!
//! A member gives up only what the others can restore (restorable.rs). If they cannot, or if nobody was asked and the
//! log does not say, it does not start, and its data stays as it is. Logs and states are put aside, never deleted.

use std::io;

use quorate_core::entry::Recovered;
use quorate_core::format::wal::Damage;
use quorate_core::replica::{self, Replica};
use quorate_core::store::TooNew;
use quorate_core::{BootId, Generation, Instant, LogIndex, NodeId, Revision};

use crate::applier::{self, Applier, OpenError};
use crate::backend::{BackendError, Backends};
use crate::disk::Disk;
use crate::wal::{self, Wal};

mod alone;
mod conflict;
mod log;
mod restorable;
#[cfg(test)]
mod tests;

use alone::go_on_alone;
pub use conflict::{Conflict, Inventory, Stamp};
use conflict::{check_owner, last_index};
use log::open_checked_log;
pub use log::{BootOptions, BootResult, OpenedLog, create_log_of, create_restored_log, discard_log, open_log};
use restorable::{RecoveryPlan, can_lose_state, is_removed, plan};

/// Where a member keeps its log and its applied state.
pub trait Storage {
    /// The folder of the log.
    type Disk: Disk;
    /// The generations of applied state.
    type Backends: Backends;

    /// Opens the folder of the log, which is created if it does not exist.
    ///
    /// # Errors
    /// The file system failed.
    fn log(&mut self) -> io::Result<Self::Disk>;

    /// Opens the folder of the applied state of `member`, whose log continues `generation`. What an earlier incarnation
    /// has left there is put aside.
    ///
    /// # Errors
    /// The file system failed.
    fn state(&mut self, member: NodeId, generation: Generation) -> Result<Self::Backends, BackendError>;

    /// Puts all applied state aside.
    ///
    /// # Errors
    /// The file system failed.
    fn put_state_aside(&mut self) -> Result<(), BackendError>;

    /// Lists the contents of the storage, apart from the log. With `None`, the log is not checked against them.
    ///
    /// # Errors
    /// The file system failed.
    fn inventory(&mut self) -> io::Result<Option<Inventory>> {
        Ok(None)
    }

    /// Stores `stamp` outside the log, for [`Inventory::stamp`]. If that fails, the previous stamp remains.
    fn stamp(&mut self, _stamp: Stamp) {}
}

/// What a member is started with.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// Who the member is to be, unless its log names another one.
    pub boot: BootOptions,
    /// The cluster has excluded the incarnation that the disk holds.
    pub is_excluded: bool,
    /// A majority of the initial members is enough to begin a new cluster.
    pub begins_with_majority: bool,
    /// The member goes on alone with what its disk holds. (etcd: --force-new-cluster)
    pub forces_new_cluster: bool,
    /// How the log is cut into files.
    pub wal: wal::Options,
    /// For the applier. Its `member` and `sessions_since` are taken from the log.
    pub applier: applier::Config,
    /// For consensus. The ID that it publishes is taken from the log.
    pub replica: replica::Config,
    /// The member's clock.
    pub now: Instant,
}

/// A member that is ready to run.
pub struct Started<D, B: Backends> {
    /// Its log, open for appending.
    pub wal: Wal<D>,
    /// Its applied state.
    pub applier: Applier<B>,
    /// Consensus, which knows who the member is.
    pub replica: Replica,
    /// What became of the log on its disk.
    pub result: BootResult,
}

/// What [`start`] found or did on the way, for logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartEvent {
    /// The log is open.
    LogOpened(BootResult),
    /// The applied state could not be used, for this reason, and was put aside.
    StatePutAside(String),
    /// The applied state is open.
    StateOpened {
        /// Its revision.
        revision: Revision,
        /// The last applied entry.
        applied: LogIndex,
    },
    /// The log is kept, although the applied state that it continues is lost.
    StateLost(Damage),
    /// The member goes on alone: these were members, too.
    Forced(Vec<NodeId>),
}

/// Why a member does not start. Its log and its applied state stay as they are; after [`BootError::Io`] and
/// [`BootError::Backend`] the next start may have to finish what this one had begun.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The log cannot be used, and the others cannot restore it, or it was written by a newer version.
    #[error("the write-ahead log cannot be used: {0}")]
    Damage(Damage),
    /// The file system failed at the log, or it holds parts that do not fit together: see [`BootError::conflict`].
    #[error("the write-ahead log: {0}")]
    Io(#[from] io::Error),
    /// The applied state cannot be used, and the others cannot restore it.
    #[error("the applied state cannot be used, and according to the log no other member can restore it: {0}")]
    State(String),
    /// The system failed while the applied state was opened.
    #[error("the applied state cannot be opened: {0}")]
    Backend(String),
    /// The cluster was upgraded beyond this build.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// The log says that this member was removed from its cluster.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The log alone does not say that the others can restore the member. Ask them for their active configurations, and
    /// start it again with those.
    #[error("{0}")]
    AskOthers(Box<BootError>),
}

impl BootError {
    /// Whether the member would start, if the others could restore it.
    #[must_use]
    pub fn may_be_restored(&self) -> bool {
        match self {
            Self::Damage(damage) => !matches!(damage, Damage::Newer { .. }),
            Self::State(_) | Self::AskOthers(_) => true,
            Self::Io(_) => self.conflict().is_some_and(Conflict::may_be_restored),
            Self::Backend(_) | Self::TooNew(_) | Self::Removed => false,
        }
    }

    /// The conflict among the member's files, if that is the reason.
    #[must_use]
    pub fn conflict(&self) -> Option<&Conflict> {
        match self {
            Self::Io(error) => error.get_ref()?.downcast_ref(),
            Self::AskOthers(reason) => reason.conflict(),
            _ => None,
        }
    }
}

impl From<Conflict> for BootError {
    fn from(conflict: Conflict) -> Self {
        Self::Io(io::Error::new(io::ErrorKind::InvalidData, conflict))
    }
}

impl From<BackendError> for BootError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Damaged(why) => Self::State(why),
            BackendError::Failed(why) => Self::Backend(why),
        }
    }
}

impl From<OpenError> for BootError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Backend(error) => error.into(),
            OpenError::Load(error) => Self::State(error.to_string()),
            OpenError::TooNew(reason) => Self::TooNew(reason),
        }
    }
}

/// Starts a member on what `storage` holds: see the table above. `report` is told of each step at once.
///
/// # Errors
/// See [`BootError`]. After [`BootError::AskOthers`] a second attempt follows.
pub fn start<S: Storage>(
    storage: &mut S,
    options: StartOptions,
    report: &mut dyn FnMut(StartEvent),
) -> Result<Started<S::Disk, S::Backends>, BootError> {
    let has_asked = options.boot.active_configs.is_some();
    recover(storage, options, report).map_err(|error| match error {
        error if error.may_be_restored() && !has_asked => BootError::AskOthers(Box::new(error)),
        error => error,
    })
}

fn recover<S: Storage>(
    storage: &mut S,
    options: StartOptions,
    report: &mut dyn FnMut(StartEvent),
) -> Result<Started<S::Disk, S::Backends>, BootError> {
    let mut options = options;
    if options.forces_new_cluster {
        // Nobody is there to restore this member: what it cannot use stays where it is.
        options.boot.active_configs = Some(vec![vec![options.boot.member]]);
    }
    let inventory = storage.inventory()?;
    let mut opened =
        open_checked_log(|| storage.log(), options.wal, &options.boot, &inventory.clone().unwrap_or_default())?;
    // Who the member is, its log says, whatever it is told otherwise.
    let boot = options.boot.with_identity(&opened.recovered.identity);
    if options.is_excluded {
        drop(opened);
        opened = discard_log(storage.log()?, options.wal, &boot, Damage::Excluded)?;
    }
    report(StartEvent::LogOpened(opened.result.clone()));
    // Refuse before an empty state is created, which would be in the way of the operator who puts the real one back.
    if inventory.is_some_and(|inventory| !inventory.generations.contains(&opened.recovered.generation)) {
        plan(&boot, &opened.recovered, LogIndex(0)).map_err(|missing| gap(&opened.recovered, LogIndex(0), missing))?;
    }

    let mut applier = match open_state(storage, &options.applier, &opened, report) {
        Err(BootError::State(reason)) if can_lose_state(&boot, &opened.recovered) => {
            storage.put_state_aside()?;
            report(StartEvent::StatePutAside(reason));
            open_state(storage, &options.applier, &opened, report)?
        }
        applier => applier?,
    };
    if let Some(configured) = options.replica.publish.as_ref().filter(|_| !options.forces_new_cluster) {
        check_owner(&opened.recovered, &applier.members(), applier.applied(), configured)?;
    }
    let refusal = |missing| gap(&opened.recovered, applier.applied(), missing);
    match plan(&boot, &opened.recovered, applier.applied()).map_err(refusal)? {
        RecoveryPlan::Continue => {}
        RecoveryPlan::KeepLog(missing) | RecoveryPlan::StartOver(missing) if options.forces_new_cluster => {
            return Err(refusal(missing));
        }
        RecoveryPlan::KeepLog(missing) => {
            applier = applier.without_state();
            report(StartEvent::StateLost(missing));
        }
        RecoveryPlan::StartOver(missing) => {
            drop((opened, applier));
            opened = discard_log(storage.log()?, options.wal, &boot, missing)?;
            report(StartEvent::LogOpened(opened.result.clone()));
            applier = open_state(storage, &options.applier, &opened, report)?;
        }
    }

    if applier.members().is_removed(boot.member) && is_removed(&opened.recovered, applier.applied()) {
        return Err(BootError::Removed);
    }
    let mut config = options.replica;
    config.publish.iter_mut().for_each(|record| record.id = boot.member);
    if options.forces_new_cluster && opened.result == BootResult::Opened {
        let own = config.publish.as_ref().expect("a member that is forced to go on alone says who it is");
        // These commands need their own boot ID, because the replica also numbers its proposals from 1. The spare
        // incarnation is random at every start, and unused because the log already exists.
        let boot_id = BootId(boot.incarnation.0);
        let others = go_on_alone(&mut opened, &applier.members(), applier.applied(), own, boot_id)?;
        report(StartEvent::Forced(others));
    }
    let OpenedLog { wal, recovered, result } = opened;
    let commit = recovered.hard_state.commit.min(wal.last_index());
    storage.stamp(Stamp { incarnation: recovered.identity.incarnation, segment: wal.segment(), commit });
    let is_state_lost = applier.is_state_lost();
    let applied = if is_state_lost { recovered.start_index } else { applier.applied() };
    let applier = applier.answering_only(config.boot_id());
    let view = &applier.published().view;
    let replica = Replica::new(config, recovered, applied, &applier.leases(), applier.members(), options.now)
        .with_state(view.revision(), view.alarms().collect(), view.feature_level());
    let replica = if is_state_lost { replica.without_state() } else { replica };
    let replica = if options.begins_with_majority { replica.beginning_with_majority() } else { replica };
    Ok(Started { wal, applier, replica, result })
}

/// The error for entries that are `missing` between `log` and an applied state that ends at `applied`.
fn gap(log: &Recovered, applied: LogIndex, missing: Damage) -> BootError {
    if applied < log.start_index {
        Conflict::StateOutdated { applied, start: log.start_index }.into()
    } else {
        BootError::Damage(missing)
    }
}

fn open_state<S: Storage>(
    storage: &mut S,
    config: &applier::Config,
    OpenedLog { recovered, .. }: &OpenedLog<S::Disk>,
    report: &mut dyn FnMut(StartEvent),
) -> Result<Applier<S::Backends>, BootError> {
    let member = recovered.identity.member;
    let sessions_since = last_index(recovered);
    let config = applier::Config { member, sessions_since, ..config.clone() };
    let applier = Applier::open(config, storage.state(member, recovered.generation)?, recovered.generation)?;
    let applier = applier.with_log_tail(recovered.entries.iter().filter(|it| it.index > recovered.hard_state.commit));
    let (revision, applied) = (applier.published().view.revision(), applier.applied());
    report(StartEvent::StateOpened { revision, applied });
    Ok(applier)
}
