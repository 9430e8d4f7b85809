//! A ring buffer of the newest events, bounded in bytes and in age.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::knob::Knob;
use crate::store::{Event, RevisionEvents};
use crate::{Instant, Revision};

/// An event leaves the ring after one to two of these intervals, unless the ring has at most [`IDLE_BYTES`].
const AGE_INTERVAL: Duration = Duration::from_secs(15);
const IDLE_BYTES: u64 = 256 << 10;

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
    /// The end of the current [`AGE_INTERVAL`], and the size of the events that were pushed in it.
    interval_end: Instant,
    pushed_bytes: u64,
}

impl Ring {
    /// Creates an empty ring that starts after `revision`.
    pub(super) fn new(bytes_max: u64, revision: Revision) -> Self {
        Self {
            from: revision.next(),
            revisions: VecDeque::new(),
            bytes: 0,
            bytes_max,
            interval_end: Instant(0),
            pushed_bytes: 0,
        }
    }

    /// Returns the oldest revision from which the ring has every event.
    pub(super) fn from(&self) -> Revision {
        self.from
    }

    /// Adds the next revision, and then drops the oldest revisions until the ring fits in `bytes_max`.
    pub(super) fn push(&mut self, shared: Arc<SharedEvents>) {
        let bytes = shared.bytes();
        self.bytes += bytes;
        self.pushed_bytes += bytes;
        self.revisions.push_back(shared);
        self.shrink_to(self.bytes_max);
    }

    /// Drops the events from before the current interval, if that has ended.
    pub(super) fn expire(&mut self, now: Instant) {
        if now >= self.interval_end {
            self.shrink_to(self.pushed_bytes.max(Knob::RingIdleBytes.or(IDLE_BYTES)));
            self.revisions.shrink_to(2 * self.revisions.len());
            (self.interval_end, self.pushed_bytes) = (now + Knob::RingAgeMicros.or(AGE_INTERVAL), 0);
        }
    }

    /// Returns the time at which [`Ring::expire`] may have events to drop.
    pub(super) fn deadline(&self) -> Instant {
        if self.bytes > Knob::RingIdleBytes.or(IDLE_BYTES) { self.interval_end } else { Instant::FAR }
    }

    fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max {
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
