//! The online restores that follow from the log.
//!
//! The model ignores the contents of chunks. A commit installs the state that the reference itself had when the backup was
//! saved, so the file, its chunks and the stage are all checked against an independent source.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::request::{AlarmKind, Lease};
use quorate_core::restore::{Command, Failure, Status, restored_lease};
use quorate_core::{LogIndex, Revision};
use quorate_jepsen::history::Backup;

use super::{Oracle, Reference, Result, Sequence, State, Violation};
use crate::devices::time::Nanos;
use crate::oracles::restored::Restored;
use crate::plan::workload::operator::everything;

/// The cluster remembers the outcomes of this many restores.
const OUTCOMES_KEPT: usize = 8;
/// A restore that is given a revision skips this many changes of users, because a lost cluster may have made them.
const LOST_AUTH_CHANGES: u64 = 1_000_000;

/// The data that a backup must hold.
#[derive(Debug)]
pub(crate) struct Contents {
    backup: Arc<Backup>,
    state: State,
}

/// The end of a restore.
#[derive(Debug)]
pub(crate) enum Ending {
    Restored(Restored),
    /// `paused` is when the pause began, if it has.
    Failed {
        began: Nanos,
        paused: Option<Nanos>,
        failure: Failure,
    },
}

/// The restore in progress.
#[derive(Debug)]
struct Stage {
    id: u64,
    /// When its first command was committed, and when the latest one of its client.
    began: Nanos,
    touched: Nanos,
    is_approved: bool,
    /// When its pause was committed.
    paused: Option<Nanos>,
    chunks: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Restores {
    /// Whether the cluster replaces a lost one, and has not been restored yet.
    is_needed: bool,
    /// Whether the log has put the cluster into the state in which it refuses data.
    pub(super) is_awaited: bool,
    /// The entry of the first restore, if the cluster has needed one.
    first: Option<LogIndex>,
    /// Whether a command is running, or has calls in flight.
    pub(crate) is_commanded: bool,
    /// The backup of each command, and the longest TTL that its pause must outlast.
    contents: BTreeMap<u64, (Arc<Contents>, Nanos)>,
    /// The entries after which the cluster is paused. The last range is open while it is.
    pauses: Vec<Range<LogIndex>>,
    stage: Option<Stage>,
    /// The IDs and the outcomes of all restores, oldest first.
    outcomes: Vec<(u64, Status)>,
    endings: Vec<Ending>,
}

impl Restores {
    /// Records the backup that the command with this `id` sends, and the `pause` that it was given.
    pub(crate) fn observe_command(&mut self, id: u64, contents: Arc<Contents>, pause: Nanos) {
        self.contents.insert(id, (contents, pause));
    }

    /// Returns when the present pause was committed, if the cluster is paused.
    pub(crate) fn paused_since(&self) -> Option<Nanos> {
        self.stage.as_ref()?.paused
    }

    /// Whether the state after any of these entries is paused.
    pub(crate) fn is_paused_within(&self, first: LogIndex, last: LogIndex) -> bool {
        self.pauses.iter().any(|pause| pause.start <= last && first < pause.end)
    }

    /// Whether one pause covers the states after all of these entries.
    pub(crate) fn is_paused_throughout(&self, first: LogIndex, last: LogIndex) -> bool {
        self.pauses.iter().any(|pause| pause.contains(&first) && pause.contains(&last))
    }

    /// Returns the error of the commands that would change data now, if they are refused.
    pub(super) fn refusal(&self) -> Option<Error> {
        if self.is_awaited { Some(Error::AwaitsRestore) } else { self.paused_since().map(|_| Error::PausedForRestore) }
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Whether the state after entry `at` may serve data.
    pub(crate) fn has_data(&self, at: LogIndex) -> bool {
        !self.is_needed && self.first <= Some(at)
    }

    /// Returns when the client of the restore in progress was last heard, if there is such a restore.
    pub(crate) fn touched(&self) -> Option<Nanos> {
        self.stage.as_ref().map(|stage| stage.touched)
    }

    /// Returns the number of the bank of rows that the restore in progress fills. Each restore has a new one.
    pub(super) fn staged_bank(&self) -> Option<u32> {
        self.stage.as_ref().map(|_| u32::try_from(self.outcomes.len() + 1).expect("few restores"))
    }

    /// Returns the status that the cluster reports for `id`.
    pub(crate) fn status(&self, id: u64) -> Status {
        match self.stage.as_ref().filter(|stage| stage.id == id) {
            Some(stage) if stage.paused.is_some() => Status::Paused,
            Some(stage) if stage.is_approved => {
                Status::Staging { next: (0..).find(|it| !stage.chunks.contains(it)).expect("few chunks") }
            }
            Some(_) => Status::Checking,
            None => {
                let mut kept = self.outcomes.iter().rev().take(OUTCOMES_KEPT);
                kept.find(|(other, _)| *other == id).map_or(Status::Unknown, |(_, status)| status.clone())
            }
        }
    }

    /// Returns the latest status of each restore with this `id`, oldest first. There are several if a late `Begin` has
    /// arrived after the cluster had forgotten the ID.
    pub(crate) fn attempts(&self, id: u64) -> Vec<Status> {
        let ended = self.outcomes.iter().filter(|(other, _)| *other == id).map(|(_, status)| status.clone());
        ended.chain(self.stage.as_ref().filter(|stage| stage.id == id).map(|_| self.status(id))).collect()
    }

    /// Returns the restores that have ended since the last call.
    pub(crate) fn take_endings(&mut self) -> Vec<Ending> {
        std::mem::take(&mut self.endings)
    }

    fn fail(&mut self, failure: Failure, at: LogIndex) {
        let Some(Stage { id, began, paused, .. }) = self.end_stage(at) else { return };
        self.outcomes.push((id, Status::Failed(failure.clone())));
        self.endings.push(Ending::Failed { began, paused, failure });
    }

    fn end_stage(&mut self, at: LogIndex) -> Option<Stage> {
        if let Some(pause) = self.pauses.last_mut() {
            pause.end = pause.end.min(at);
        }
        self.stage.take()
    }
}

impl Reference {
    /// Makes the reference expect a restore before any data.
    #[must_use]
    pub(crate) fn replacing_lost_cluster(self, is_needed: bool) -> Self {
        Self { restores: Restores { is_needed, ..Restores::default() }, ..self }
    }

    /// Returns the data that a backup of the state after entry `at` must hold. Its revision must not be compacted.
    pub(crate) fn contents(&self, at: LogIndex) -> Contents {
        let (state, mut keys) = (self.state(at).clone(), Vec::new());
        self.model.kv().visit(&everything(), state.revision, |kv| keys.push(kv.clone()));
        let leases = state.ttls.iter().map(|(&id, &ttl)| Lease { id, ttl }).collect();
        Contents { backup: Arc::new(Backup { keys, leases }), state }
    }

    /// Executes an authorized command of a restore.
    pub(super) fn execute_restore(
        &mut self,
        now: Nanos,
        command: Command,
        at: LogIndex,
    ) -> std::result::Result<Result<OperationResult>, Violation> {
        let is_of_client = matches!(
            command,
            Command::Begin { .. }
                | Command::Check { .. }
                | Command::Stage { .. }
                | Command::Pause { .. }
                | Command::Commit { .. }
        );
        if is_of_client && self.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            return Ok(Err(Error::Corrupt));
        }
        let restores = &mut self.restores;
        let id = match command {
            // Once the cluster has been restored, the flag must be harmless.
            Command::Await => {
                restores.is_awaited = restores.is_needed;
                return Ok(Ok(OperationResult::Restore(Status::Unknown.into())));
            }
            Command::Check { id, .. } if restores.stage.is_some() => id,
            Command::Begin { id, .. } | Command::Check { id, .. } if restores.status(id) == Status::Unknown => {
                restores.fail(Failure::Superseded, at);
                restores.stage = Some(Stage {
                    id,
                    began: now,
                    touched: now,
                    is_approved: false,
                    paused: None,
                    chunks: BTreeSet::new(),
                });
                id
            }
            Command::Begin { id, .. }
            | Command::Check { id, .. }
            | Command::Pause { id }
            | Command::Watched { id }
            | Command::Stage { id, .. }
            | Command::Commit { id, .. }
            | Command::End { id, .. }
            | Command::Accept { id, .. }
            | Command::Approve { id } => id,
        };
        if let Some(stage) = restores.stage.as_mut().filter(|stage| stage.id == id) {
            stage.touched = if is_of_client { now } else { stage.touched };
            match command {
                Command::Approve { .. } => stage.is_approved = true,
                Command::End { reason, .. } => restores.fail(reason, at),
                _ if !stage.is_approved => {}
                Command::Stage { sequence, .. } => _ = stage.chunks.insert(sequence),
                Command::Pause { .. } if stage.paused.is_none() => {
                    stage.paused = Some(now);
                    restores.pauses.push(at..LogIndex(u64::MAX));
                }
                Command::Commit { .. } if stage.paused.is_none() => restores.fail(Failure::NotPaused, at),
                Command::Commit { chunks, .. } if !stage.chunks.iter().copied().eq(0..chunks) => {
                    restores.fail(Failure::Invalid(String::new()), at);
                }
                Command::Commit { revision, replaces_users, .. } => {
                    self.commit(now, id, (revision, replaces_users), at)?
                }
                _ => {}
            }
        }
        Ok(Ok(OperationResult::Restore(self.restores.status(id).into())))
    }

    /// Replaces the data with the backup of command `id`, at revision `lowest` or above.
    fn commit(
        &mut self,
        now: Nanos,
        id: u64,
        (lowest, replaces_users): (Revision, bool),
        at: LogIndex,
    ) -> std::result::Result<(), Violation> {
        let Some((contents, pause)) = self.restores.contents.remove(&id) else {
            return Err(Oracle::Restore.violation(format!("entry {at} commits restore {id:x} again")));
        };
        let (Contents { backup, state }, before) = (&*contents, self.model.revision());
        let backup = Arc::new(backup.with_leases(|lease| restored_lease(id, lease)));
        if std::mem::take(&mut self.restores.is_needed) {
            if before != Revision(1) || !self.leases.is_empty() || self.monitor.changes > 0 {
                return Err(Oracle::Restore.violation("a cluster has stored data while it awaited a restore"));
            }
            (self.restores.first, self.restores.is_awaited) = (Some(at), false);
        }
        let newest = backup.keys.iter().map(|kv| kv.mod_revision).max().unwrap_or(Revision(1));
        let revision = lowest.max(Revision(before.0 + 2)).max(newest.next());
        self.model.restore(&backup, revision);
        self.committed_at = Sequence::new(revision.0.unsigned_abs());
        self.record_restored_usage();

        self.leases = Arc::new(backup.leases.iter().map(|lease| lease.id).collect());
        let ttls = Arc::new(backup.leases.iter().map(|lease| (lease.id, lease.ttl)).collect());
        let old_leases = std::mem::replace(&mut self.ttls, ttls);
        self.lifetimes.restart(now, &backup.leases);
        self.limits = Arc::clone(&state.limits);
        self.v2.restore(&state.v2, lowest.0.unsigned_abs(), newest.0.unsigned_abs());
        Arc::make_mut(&mut self.alarms).retain(|alarm| alarm.kind != AlarmKind::NoSpace);
        let replaced_users = replaces_users || !self.monitor.enabled;
        if replaced_users {
            let changes =
                self.monitor.changes.max(state.monitor.changes) + 1 + if lowest.0 > 0 { LOST_AUTH_CHANGES } else { 0 };
            self.monitor = quorate_jepsen::auth::Monitor { changes, ..(*state.monitor).clone() };
            self.passwords = Arc::clone(&state.passwords);
            self.close(at, |_| true);
        }

        let restores = &mut self.restores;
        restores.end_stage(at);
        restores.outcomes.push((id, Status::Done { revision, replaced_users }));
        restores.endings.push(Ending::Restored(Restored { index: at, before, revision, backup, old_leases, pause }));
        Ok(())
    }
}

/// Whether two results of a command are equal. The model does not know why a backup is invalid.
pub(super) fn is_same_status(given: &Status, expected: &Status) -> bool {
    matches!((given, expected), (Status::Failed(Failure::Invalid(_)), Status::Failed(Failure::Invalid(_))))
        || given == expected
}
