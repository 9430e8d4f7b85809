//! Applies the commands of an [online restore](crate::restore).
//!
//! A stage writes its keys as ordinary records and values, but into a [`Bank`] of its own. No index refers to them until
//! the commit, after which the caller [reloads](Store::reload) the store.

mod backup;
mod chunk;
mod commit;
pub(super) mod sweep;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

pub use self::backup::Backup;
use super::apply::Builder;
use super::hash::Effect;
use super::rows::{self, Bank};
use super::{LoadError, Store, View, load};
use crate::entry::Entry;
use crate::format::codec;
use crate::parallel::Parallel;
use crate::restore::{Command, Failure, PAUSE_LEVEL, Pause, SESSION_TTL_MAX, Size, Stage, State, Status, Summary};
use crate::rows::Rows;
use crate::{Blob, LogIndex, Revision, Ttl};

/// The store remembers the results of this many restores, so that their commands are not applied again.
const ENDED_MAX: usize = 8;

/// Divides `entries` so that [`Store::execute`] accepts each part. The commit of a restore must be alone, because it reads
/// the rows of the earlier entries, and the later ones need the restored index. A bump must be alone too, because the
/// revisions of a batch have no gaps.
pub fn batches(entries: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    let is_alone = |entry: &Entry| entry.commits_restore() || entry.is_bump();
    entries.chunk_by(move |before, after| !is_alone(before) && !is_alone(after))
}

impl View {
    /// Returns the state of the restores.
    #[must_use]
    pub fn restore(&self) -> &State {
        &self.restore
    }

    /// Returns whether the store has never had a key, and has neither leases nor enabled authentication.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.revision == Revision(1) && self.leases.len() == 0 && !self.auth.is_enabled() && self.v2.is_unused()
    }

    /// Returns the facts about restores that a replica needs.
    #[must_use]
    pub fn restore_summary(&self) -> Summary {
        Summary { state: Arc::clone(&self.restore), is_unused: self.is_unused(), has_watchers: false }
    }

    /// Returns whether a client holds a lease or a v2 key with a TTL, or a member has reported watchers to the restore in
    /// progress.
    #[must_use]
    pub fn has_sessions(&self) -> bool {
        self.restore.pause.is_watched || self.leases.len() > 0 || self.v2.has_timers()
    }

    /// Returns the distinct TTLs of the leases, up to [`SESSION_TTL_MAX`]. It visits every lease.
    #[must_use]
    pub fn session_ttls(&self) -> BTreeSet<Ttl> {
        let mut ttls = BTreeSet::new();
        ttls.extend(self.leases.iter().map(|record| record.lease.ttl).filter(|ttl| *ttl <= SESSION_TTL_MAX));
        ttls
    }

    /// Returns the bank of this view's records and values.
    pub(super) fn bank(&self) -> Bank {
        Bank(self.restore.bank)
    }
}

impl Store {
    /// Loads the data that a batch has [restored](super::io::Applied::is_restored). `rows` must include that batch.
    ///
    /// # Errors
    /// [`LoadError`] if the rows are damaged.
    pub fn reload(&mut self, rows: &(dyn Rows + Sync), parallel: &impl Parallel) -> Result<(), LoadError> {
        let Self { boot_id, reply_limits, delete_bytes_max, .. } = *self;
        *self = Self {
            boot_id,
            reply_limits,
            delete_bytes_max,
            ..load::load(self.member, self.supported, rows, parallel)?
        };
        Ok(())
    }
}

impl Builder<'_> {
    /// Applies the command in entry `index`, and returns the status of its restore.
    pub(super) fn restore_command(&mut self, command: Command, index: LogIndex) -> Status {
        let mut state = State::clone(&self.store.view.restore);
        let status = self.advance_restore(&mut state, command, index);
        let row = codec::encode(&state);
        self.hasher.effect(Effect::Restore).bytes(&row);
        self.writes.push(rows::write(rows::restore(), row));
        self.store.view.restore = Arc::new(state);
        status
    }

    fn advance_restore(&mut self, state: &mut State, command: Command, index: LogIndex) -> Status {
        let id = match command {
            Command::Await => {
                state.is_awaited |= self.store.view.is_unused();
                return Status::Unknown;
            }
            Command::Check { id, .. } if state.is_staging() => id,
            Command::Begin { id, size } | Command::Check { id, size } if state.status(id) == Status::Unknown => {
                self.end_stage(state, Status::Failed(Failure::Superseded));
                state.stages += 1;
                state.stage = Some(empty_stage(id, size));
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
        let bank = Bank(state.stages);
        let lacks_pause = !state.is_paused() && self.store.view.feature_level() >= PAUSE_LEVEL;
        let Some(stage) = state.stage.as_mut().filter(|stage| stage.id == id) else { return state.status(id) };
        let invalid = |reason| Status::Failed(Failure::Invalid(reason));
        match command {
            Command::Stage { sequence, chunk, .. } if stage.is_approved => {
                stage.touched = index;
                if let Err(reason) = self.stage_chunk(stage, bank, sequence, chunk) {
                    self.end_stage(state, invalid(reason));
                }
            }
            Command::Pause { .. } if stage.is_approved => {
                stage.touched = index;
                state.pause.has_begun = true;
            }
            Command::Commit { .. } if stage.is_approved && lacks_pause => {
                self.end_stage(state, Status::Failed(Failure::NotPaused));
            }
            Command::Commit { chunks, revision, replaces_users, .. } if stage.is_approved => {
                let status = self.commit_stage(stage, bank, chunks, revision, replaces_users);
                if let Ok(Status::Done { revision, .. }) = status {
                    (state.bank, state.revision, state.is_awaited) = (bank.0, Some(revision), false);
                }
                self.end_stage(state, status.unwrap_or_else(invalid));
            }
            Command::Begin { .. }
            | Command::Check { .. }
            | Command::Stage { .. }
            | Command::Pause { .. }
            | Command::Commit { .. } => stage.touched = index,
            Command::Watched { .. } => state.pause.is_watched = true,
            Command::End { reason, .. } => self.end_stage(state, Status::Failed(reason)),
            Command::Accept { member, .. } => _ = stage.accepted.insert(member),
            Command::Approve { .. } => stage.is_approved = true,
            Command::Await => unreachable!("it has no stage"),
        }
        state.status(id)
    }

    /// Records the result of the restore in progress, if there is one. That ends its pause, and leaves one bank unused.
    fn end_stage(&mut self, state: &mut State, status: Status) {
        let Some(stage) = state.stage.take() else { return };
        state.pause = Pause::default();
        if state.ended.len() == ENDED_MAX {
            state.ended.remove(0);
        }
        state.ended.push((stage.id, status));
        self.store.compaction.unswept = Some(Blob::EMPTY);
    }
}

fn empty_stage(id: u64, size: Size) -> Stage {
    Stage {
        id,
        size,
        touched: LogIndex(0),
        accepted: BTreeSet::new(),
        is_approved: false,
        next: 0,
        last_key: Blob::EMPTY,
        early: BTreeMap::new(),
        keys: 0,
        bytes: 0,
        newest: Revision(1),
    }
}
