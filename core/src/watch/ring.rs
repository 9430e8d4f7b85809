//! A ring buffer of the newest events, bounded in bytes.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::Revision;
use crate::store::{Event, RevisionEvents};

/// One revision's events, shared by all responses that contain them.
#[derive(Clone, Debug)]
pub(super) struct SharedEvents {
    pub(super) revision: Revision,
    pub(super) events: Vec<Arc<Event>>,
}

impl From<RevisionEvents> for SharedEvents {
    fn from(from: RevisionEvents) -> Self {
        // `collect` would reuse the events' allocation, which is about sixty times as large as the pointers need.
        let mut events = Vec::with_capacity(from.events.len());
        events.extend(from.events.into_iter().map(Arc::new));
        Self { revision: from.revision, events }
    }
}

impl SharedEvents {
    pub(super) fn bytes(&self) -> u64 {
        self.events.iter().map(|event| event_bytes(event)).sum()
    }

    /// Returns the additional bytes needed for a watcher with `prev_kv`.
    pub(super) fn previous_bytes(&self) -> u64 {
        self.events.iter().map(|event| event.previous_cost()).sum()
    }
}

/// Estimates an event's memory use in bytes.
pub(super) fn event_bytes(event: &Event) -> u64 {
    (event.kv.key.len() + event.kv.value.len()) as u64 + 128
}

/// Holds every event from revision `from` up to the last revision that was pushed.
#[derive(Clone, Debug)]
pub(super) struct Ring {
    from: Revision,
    revisions: VecDeque<Arc<SharedEvents>>,
    bytes: u64,
    bytes_max: u64,
}

impl Ring {
    /// Creates an empty ring that starts after `revision`.
    pub(super) fn new(bytes_max: u64, revision: Revision) -> Self {
        Self { from: revision.next(), revisions: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Returns the oldest revision from which the ring has every event.
    pub(super) fn from(&self) -> Revision {
        self.from
    }

    /// Adds the next revision, and then drops the oldest revisions until the ring fits in `bytes_max`.
    pub(super) fn push(&mut self, shared: Arc<SharedEvents>) {
        self.bytes += shared.bytes();
        self.revisions.push_back(shared);
        while self.bytes > self.bytes_max {
            let oldest = self.revisions.pop_front().expect("bytes are held, so a revision is");
            self.bytes -= oldest.bytes();
            self.from = oldest.revision.next();
        }
    }

    /// Empties the ring and restarts it after `revision`.
    pub(super) fn reset(&mut self, revision: Revision) {
        *self = Self::new(self.bytes_max, revision);
    }

    /// Returns the revisions from `from` up to the one that takes the total size above `bytes_max`. If `previous` is
    /// true, the sizes of previous values count too. Also returns the last revision covered, which is `end` if the
    /// limit was not reached.
    pub(super) fn read(
        &self,
        from: Revision,
        end: Revision,
        bytes_max: u64,
        previous: bool,
    ) -> (Vec<Arc<SharedEvents>>, Revision) {
        assert!(from >= self.from, "the ring starts at {}, not at {from}", self.from);
        let first = self.revisions.partition_point(|shared| shared.revision < from);
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for shared in self.revisions.range(first..) {
            bytes += shared.bytes();
            if previous {
                bytes += shared.previous_bytes();
            }
            taken.push(Arc::clone(shared));
            if bytes > bytes_max {
                return (taken, shared.revision);
            }
        }
        (taken, end)
    }
}
