//! Deletes expired objects, oldest first.

use std::collections::BTreeSet;

use super::lane::{Action, Lane, Outbox, Reply, timeout_for};
use super::object::Name;

/// An object is skipped after this many failures in a row, because it may be locked.
const TRIES: u32 = 3;
/// All objects are skipped after this many, because the bucket may forbid deletions. The next base finds them again.
const FAILURES_MAX: u32 = 9;

#[derive(Default)]
pub(super) struct Sweeper {
    pub(super) names: BTreeSet<Name>,
    pub(super) lane: Lane,
    current: Option<Name>,
    failures: u32,
}

impl Sweeper {
    pub(super) fn advance(&mut self, outbox: &mut Outbox<'_>) {
        if let Some(reply) = self.lane.receive(outbox) {
            self.failures = if let Reply::Failed(_) = reply { self.failures + 1 } else { 0 };
            self.current.take_if(|_| self.failures.is_multiple_of(TRIES));
            if self.failures == FAILURES_MAX {
                (self.names, self.failures) = Default::default();
            }
        }
        self.current = self.current.or_else(|| self.names.pop_first());
        if let Some(name) = self.current.filter(|_| self.lane.is_free(outbox.now)) {
            self.lane.send(Action::Delete(name.to_string()), timeout_for(0), outbox);
        }
    }
}
