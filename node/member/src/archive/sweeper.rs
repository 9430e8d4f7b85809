//! Deletes objects, oldest first.

use std::collections::BTreeSet;

use quorate_core::{Instant, LogIndex};

use super::lane::{Action, Lane, Reply, Trouble, timeout_for};
use super::object::Name;
use super::turn::Turn;

/// An object is skipped after this many failures in a row, because it may be locked. A later listing finds it again.
const TRIES: u32 = 3;
/// Further names are left to a later listing too.
const NAMES_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct Sweeper {
    /// The number of objects that were deleted.
    pub(super) deleted: u64,
    names: BTreeSet<Name>,
    lane: Lane,
    current: Option<Name>,
    failures: u32,
    /// One skipped object, with the time of its next try. Its trouble lasts even if other deletions succeed.
    refused: Option<(Name, Instant, Trouble)>,
}

impl Sweeper {
    pub(super) fn add(&mut self, names: impl IntoIterator<Item = Name>) {
        let room = NAMES_MAX - self.names.len();
        self.names.extend(names.into_iter().take(room));
    }

    /// Gives up all deletions.
    pub(super) fn clear(&mut self) {
        *self = Self { deleted: self.deleted, ..Self::default() };
    }

    pub(super) fn measure(&self) -> usize {
        self.names.len()
    }

    /// Whether no object that ends at `index` or earlier is waiting. Later ones may be locked for days.
    pub(super) fn has_passed(&self, index: LogIndex) -> bool {
        self.current.iter().chain(self.names.first()).all(|name| name.end.index > index)
    }

    pub(super) fn trouble(&self) -> &Trouble {
        self.refused.as_ref().map_or(&self.lane.trouble, |(.., trouble)| trouble)
    }

    pub(super) fn receive<S>(&mut self, turn: &mut Turn<'_, S>) {
        let (Some(name), Some(reply)) = (self.current, self.lane.receive(&mut turn.outbox)) else { return };
        let retry = turn.now() + turn.config.base_pause;
        match (reply, &mut self.refused) {
            (Reply::Failed(_), Some((refused, due, _))) if *refused == name => *due = retry,
            (Reply::Failed(_), _) if self.failures + 1 < TRIES => {
                self.failures += 1;
                return;
            }
            (Reply::Failed(_), refused) => _ = refused.get_or_insert_with(|| (name, retry, self.lane.trouble.clone())),
            (_, refused) => {
                refused.take_if(|(refused, ..)| *refused == name);
                self.deleted += 1;
                self.lane.recover();
            }
        }
        (self.current, self.failures) = (None, 0);
    }

    pub(super) fn send<S>(&mut self, turn: &mut Turn<'_, S>) {
        let retry = self.refused.as_ref().filter(|(_, due, _)| *due <= turn.now()).map(|(name, ..)| *name);
        self.current = self.current.or_else(|| self.names.pop_first()).or(retry);
        if let Some(name) = self.current.filter(|_| self.lane.is_free(turn.now())) {
            self.lane.send(Action::Delete(name.to_string()), timeout_for(0), &mut turn.outbox);
        }
    }
}
