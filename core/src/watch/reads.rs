//! Predicts which steps of the hub read from the disk, so that its driver can run those where no write waits for them.

use super::{Changes, WatchHub};
use crate::rows::Rows;
use crate::store::{Event, RevisionEvents, View};

impl WatchHub {
    /// Whether [`WatchHub::publish`] may read rows that are not [resident](Rows::get_resident).
    #[must_use]
    pub fn publishing_needs_disk(&self, changes: &Changes, view: &View, rows: &dyn Rows) -> bool {
        if self.index.len() == 0 {
            return false;
        }
        let lacks_previous = |event: &Event| self.wants_previous_of(event) && !view.is_previous_resident(rows, event);
        changes.events.iter().any(|revision: &RevisionEvents| {
            changes.is_large(revision, self.limits)
                || self.needs_previous() && revision.events.iter().any(lacks_previous)
        })
    }

    /// Whether the next catch-up pass may read previous values.
    #[must_use]
    pub fn pass_needs_disk(&self) -> bool {
        self.needs_previous() && self.has_ready_in_ring()
    }

    /// Whether any watcher has asked for previous values. [`Input::History`](super::Input::History) may then read them.
    #[must_use]
    pub fn needs_previous(&self) -> bool {
        self.prev_kv_watchers > 0
    }

    fn wants_previous_of(&self, event: &Event) -> bool {
        let mut is_wanted = false;
        if event.previous.is_some() {
            self.index.matches(&event.kv.key, &mut |id| is_wanted = is_wanted || self.watchers[&id].prev_kv);
        }
        is_wanted
    }
}
