//! Starts a member: turns the contents of its disk into a log, an applied state and a replica that are ready to run.
//! The server and the simulator both call [`start`].
//!
//! # A member with an empty disk
//!
//! The member is either new or has lost its disk, and the disk does not show which. It creates a log with a new
//! incarnation, which is a random number that identifies the log.
//!
//! - If it is configured to join a running cluster (etcd: `--initial-cluster-state existing`), or has found one that
//!   lists it (`peer/applicant.rs`), it is *recovering*. It receives the log and the state from the leader, but its
//!   votes and acknowledgements do not count until the other members readmit it.
//! - Otherwise it is *bootstrapping*. It asks the other members whether the cluster is also new. If it is not, the disk
//!   was lost, and the member is recovering.
//!
//! Both are consensus states ([`quorate_core::entry::RecoveryState`]). `recovery.rs` in `quorate_core::raft` describes
//! how they end.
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
//! | intact | intact | continues where it stopped |
//! | intact, never compacted | damaged | moves the state aside and applies the log again |
//! | intact, compacted | lost or damaged | keeps the log (see below) |
//! | damaged, outdated, or missing entries that were applied | any | starts over |
//! | intact | from another incarnation | does not start (`conflict.rs`) |
//! | intact, but the cluster has excluded this incarnation | any | starts over |
//!
//! A member that has lost only its state keeps its log, because other members may rely on its acknowledgements. It
//! votes and stores entries without a state until the cluster has excluded this incarnation. If its log does not count
//! yet, it starts over instead.
//!
//! A member *starts over* by moving its log aside and recovering with a new incarnation, as if it had lost its disk.
//!
//! A member gives up only data that the other members can restore (`restorable.rs`). Its own log cannot prove that,
//! because the others may be lost too. So it gives up its log only after a quorum of them has answered. Otherwise the
//! member does not start and its data stays unchanged. Logs and states are moved aside. They are deleted only
//! if the member has asked for a rebuild in order to make room.

use std::io;

use quorate_core::bump::Bump;
use quorate_core::entry::Recovered;
use quorate_core::format::wal::Damage;
use quorate_core::raft::eviction::{EvictedPrefix, StoredLog};
use quorate_core::replica::{self, Replica, RevisionAges};
use quorate_core::store::{Members, TooNew};
use quorate_core::{BootId, Generation, Instant, LogIndex, NodeId, Revision};

use crate::applier::{self, Applier, OpenError};
use crate::backend::{BackendError, Backends};
use crate::disk::Disk;
use crate::wal::{self, Wal};

mod alone;
mod bump;
mod conflict;
mod log;
mod restorable;
#[cfg(test)]
mod tests;

use alone::{Forcing, check_has_data, check_may_be_new, expelled, go_on_alone, has_others};
pub use bump::BumpOptions;
pub use conflict::{Conflict, Inventory, Stamp};
use conflict::{check_owner, last_index, members_after};
pub use log::{BootOptions, BootResult, OpenedLog, create_log_of, create_restored_log, discard_log, open_log};
use log::{open_checked_log, read_prefix};
pub use restorable::is_sound_quorum;
use restorable::{RecoveryPlan, is_removed, plan};

/// Where a member keeps its log and its applied state.
pub trait Storage {
    /// The directory of the log.
    type Disk: Disk;
    /// The generations of applied state.
    type Backends: Backends;

    /// Opens the directory of the log, which is created if it does not exist.
    ///
    /// # Errors
    /// The file system failed.
    fn log(&mut self) -> io::Result<Self::Disk>;

    /// Opens the directory of the applied state of `member`, whose log continues `generation`. Any state from an
    /// earlier incarnation is moved aside.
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

    /// Returns the [ages](crate::driver::io::Effects::ages) that the member has saved last, unless they are lost.
    fn ages(&mut self) -> Option<RevisionAges> {
        None
    }

    /// Returns whether `--force-new-cluster` is *spent*, so that it must not remove members.
    ///
    /// # Errors
    /// The file system failed.
    fn is_force_spent(&mut self) -> io::Result<bool>;

    /// Durably sets the result of [`Storage::is_force_spent`].
    ///
    /// # Errors
    /// The file system failed.
    fn set_force_spent(&mut self, is_spent: bool) -> io::Result<()>;
}

/// The options of [`start`].
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The member's configured identity. An existing log overrides it.
    pub boot: BootOptions,
    /// The cluster has excluded the incarnation that the disk holds.
    pub is_excluded: bool,
    /// A majority of the initial members is enough to begin a new cluster.
    pub begins_with_majority: bool,
    /// Whether the member forms a single-member cluster from the data on its disk. (etcd: --force-new-cluster)
    pub forces_new_cluster: bool,
    /// Whether a forced start begins a new timeline in the archive, even if it changes nothing else.
    pub leaves_timeline: bool,
    /// Decides whether the store's counters rise before the member serves.
    pub bump: BumpOptions,
    /// The settings of the log's segment files.
    pub wal: wal::Options,
    /// The [memory limit](quorate_core::raft::eviction) of the log. The caller must carry out the driver's
    /// [reads of the log](crate::driver::io::Effects::log_reads).
    pub log_memory_bytes: u64,
    /// The applier's settings. `member` and `sessions_since` are taken from the log.
    pub applier: applier::Config,
    /// The consensus settings. The published member ID is taken from the log.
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
    /// The consensus state machine, which also holds the member's identity.
    pub replica: Replica,
    /// What happened to the log on the disk.
    pub result: BootResult,
    /// The former members, which it must never dial, although its flags or the entries that it replays may name them.
    ///
    /// If this member is a forced copy, they may still run as the original cluster. A hello would give them the copy's
    /// address. They would dial it, be told that they were removed, and exit.
    pub removed_peers: Vec<NodeId>,
    /// The member records at the end of the log, which may not be committed yet.
    pub logged_members: Members,
}

/// A step that [`start`] reports for logging.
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
    /// The member now forms a cluster by itself. These other members were removed.
    Forced(Vec<NodeId>),
    /// The store's counters will rise before the member serves, and its history will be compacted.
    Bumping(Bump),
}

/// Why a member does not start. Its log and its applied state are unchanged. After [`BootError::Io`] or
/// [`BootError::Backend`], the next start may have to finish work that this start began.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The log cannot be used, and the others cannot restore it, or it was written by a newer version.
    #[error("the write-ahead log cannot be used: {0}")]
    Damage(Damage),
    /// The file system failed while accessing the log, or the member's files conflict. See [`BootError::conflict`].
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
    /// The log shows that this member was removed from its cluster.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The start has `--force-new-cluster`, but the flag is [spent](Storage::is_force_spent) and there are other members.
    #[error(
        "--force-new-cluster is left over from an earlier recovery. It would remove the other members, and lose the \
         writes that only they have"
    )]
    ForceSpent,
    /// The log alone does not show that the other members can restore this member. Ask them for their active
    /// configurations, and call [`start`] again with the result.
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
            Self::Backend(_) | Self::TooNew(_) | Self::Removed | Self::ForceSpent => false,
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
            BackendError::Failed(_) | BackendError::OutOfSpace(_) => Self::Backend(error.to_string()),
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

/// Starts a member from the contents of `storage`, as the [module documentation](self) describes. `report` is called as
/// each step happens.
///
/// # Errors
/// See [`BootError`]. After [`BootError::AskOthers`], the caller makes a second attempt.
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
    mut options: StartOptions,
    report: &mut dyn FnMut(StartEvent),
) -> Result<Started<S::Disk, S::Backends>, BootError> {
    let StartOptions { log_memory_bytes, leaves_timeline, .. } = options;
    if options.forces_new_cluster {
        // No other member can restore this member, so unusable data must stay in place.
        options.boot.active_configs = Some(vec![vec![options.boot.member]]);
    }
    // Until the others have been asked, none of them is known to exist.
    options.boot.active_configs.get_or_insert_default();
    let inventory = storage.inventory()?;
    let implies_log = inventory.as_ref().is_some_and(|inventory| inventory.implies_log(options.boot.joins));
    if options.forces_new_cluster && !implies_log && !wal::exists(&mut storage.log()?)? {
        check_may_be_new(&options.boot)?;
    }
    let known = inventory.clone().unwrap_or_default();
    let mut opened = open_checked_log(|| storage.log(), options.wal, &options.boot, &known, log_memory_bytes)?;
    // The identity in the log overrides the configured identity.
    let boot = options.boot.with_identity(&opened.recovered.identity);
    if options.is_excluded {
        drop(opened);
        opened = discard_log(storage.log()?, options.wal, &boot, Damage::Excluded)?;
    } else if options.forces_new_cluster {
        check_has_data(&opened.recovered)?;
    }
    report(StartEvent::LogOpened(opened.result.clone()));
    let is_alone = options.forces_new_cluster;
    let plan = |log: &Recovered, applied| match plan(&boot, log, applied) {
        Ok(RecoveryPlan::KeepLog(missing) | RecoveryPlan::StartOver(missing)) if is_alone => {
            Err(gap(log, applied, missing))
        }
        plan => plan.map_err(|missing| gap(log, applied, missing)),
    };
    // Refuse before an empty state is created, which would be in the way of the operator who puts the real one back.
    if inventory.is_some_and(|inventory| !inventory.generations.contains(&opened.recovered.generation)) {
        plan(&opened.recovered, LogIndex(0))?;
    }

    let mut applier = match open_state(storage, &options.applier, &opened, report) {
        Err(BootError::State(reason)) if plan(&opened.recovered, LogIndex(0)).is_ok() => {
            storage.put_state_aside()?;
            report(StartEvent::StatePutAside(reason));
            open_state(storage, &options.applier, &opened, report)?
        }
        applier => applier?,
    };
    let mut prefix = read_prefix(&mut opened, applier.applied(), log_memory_bytes)?;
    if let Some(configured) = options.replica.publish.as_ref().filter(|_| !options.forces_new_cluster) {
        check_owner(&opened.recovered, &applier.members(), applier.applied(), configured)?;
    }
    match plan(&opened.recovered, applier.applied())? {
        RecoveryPlan::Continue => {}
        RecoveryPlan::KeepLog(missing) => {
            applier = applier.without_state();
            report(StartEvent::StateLost(missing));
        }
        RecoveryPlan::StartOver(missing) => {
            drop((opened, applier));
            opened = discard_log(storage.log()?, options.wal, &boot, missing)?;
            prefix = EvictedPrefix::new(&opened.recovered, log_memory_bytes);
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
        let is_spent = storage.is_force_spent()?;
        if is_spent && has_others(&opened.recovered, &applier.members(), applier.applied()) {
            return Err(BootError::ForceSpent);
        }
        let own = config.publish.as_ref().expect("a member that is forced to go on alone says who it is");
        // These commands need their own boot ID, because the replica also numbers its proposals from 1. The spare
        // incarnation is random at every start, and unused because the log already exists.
        let boot_id = crate::archive::forced_boot(BootId(boot.incarnation.0));
        let bump = options.bump.of_forced_start(&opened.recovered, &applier.members(), applier.applied(), is_spent);
        let forcing = Forcing { own, boot_id, leaves_timeline, bump };
        let others = go_on_alone(&mut opened, &applier.published().view, applier.applied(), forcing)?;
        report(StartEvent::Forced(others));
        if let Some(bump) = bump {
            report(StartEvent::Bumping(bump));
        }
    }
    // After a crash before this line, the flag acts again. That loses nothing, because the member has not served yet.
    storage.set_force_spent(options.forces_new_cluster)?;
    let OpenedLog { wal, recovered, result } = opened;
    let commit = recovered.hard_state.commit.min(wal.last_index());
    storage.stamp(Stamp { incarnation: recovered.identity.incarnation, segment: wal.segment(), commit });
    let is_state_lost = applier.is_state_lost();
    let applied = if is_state_lost { recovered.start_index } else { applier.applied() };
    let applier = applier.answering_only(config.boot_id);
    let view = &applier.published().view;
    let (leases, members) = (applier.leases(), applier.members());
    let mut removed_peers = expelled(&recovered, applied);
    let logged_members = members_after(&recovered, &members, applied);
    let log = StoredLog { prefix, recovered };
    let replica = Replica::new(config, log, applied, &leases, members, options.now).with_state(
        view.revision(),
        view.alarms().collect(),
        view.feature_level(),
        view.restore_summary(),
    );
    let to_clock = Bump::ToClock(options.bump.clock);
    let replica = match options.bump.provisional {
        Some(provisional) => replica.bumping(provisional, to_clock),
        None => replica,
    };
    if replica.is_about_to_bump() {
        report(StartEvent::Bumping(to_clock));
    }
    let mut ages = storage.ages();
    if let Some(ages) = ages.as_mut().filter(|_| options.forces_new_cluster) {
        // The later revisions may be lost, and without a bump new writes get their numbers.
        ages.samples.retain(|(revision, _)| *revision <= view.revision());
    }
    let replica = replica.with_ages(ages).with_footprint(view.footprint());
    let replica = if is_state_lost { replica.without_state() } else { replica };
    let replica = if options.begins_with_majority { replica.beginning_with_majority() } else { replica };
    removed_peers.extend(replica.removed_peers());
    Ok(Started { wal, applier, replica, result, removed_peers, logged_members })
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
