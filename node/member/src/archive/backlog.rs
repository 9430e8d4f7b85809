//! The latest applied entries of a member. Followers keep them too, because a new leader uploads the entries that its
//! predecessor has not.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_core::entry::Entry;
use quorate_core::format::codec;
use quorate_core::store::Store;
use quorate_core::store::io::Applied;
use quorate_core::{Blob, LogIndex, Term};

use super::object::{Batch, Point, WallTime};
use crate::applier::io::Recorder;

/// A bounded queue that the applier fills and the archiver reads. When it is full, it drops the oldest batches, whether or
/// not they were archived. Clones share the queue.
#[derive(Clone)]
pub struct Backlog {
    queue: Arc<Mutex<Queue>>,
    bytes_max: usize,
    clock: Arc<dyn Fn() -> WallTime + Send + Sync>,
}

#[derive(Default)]
struct Queue {
    /// The entry before the first batch.
    start: LogIndex,
    /// The state hash at `start`, and after each later entry. Another member's segment can end within a batch.
    hashes: VecDeque<u64>,
    batches: VecDeque<Recorded>,
    /// The memory of all batches so far, and of those that were dropped.
    recorded_bytes: usize,
    dropped_bytes: usize,
    /// The term of the last entry, and the end of the first batch that reached it.
    term: (Term, LogIndex),
}

struct Recorded {
    end: Point,
    entries: Blob,
    /// The range of [`Queue::recorded_bytes`] that this batch has added.
    bytes: std::ops::Range<usize>,
}

impl Queue {
    fn after(&self, index: LogIndex) -> impl Iterator<Item = &Recorded> {
        self.batches.range(self.batches.partition_point(|batch| batch.end.index <= index)..)
    }

    fn position(&self, index: LogIndex) -> Option<usize> {
        usize::try_from(index.0.checked_sub(self.start.0)?).ok()
    }
}

impl Backlog {
    /// The usual limit on a backlog's memory.
    pub const BYTES_MAX: usize = 64 << 20;

    /// Creates a backlog for [`Applier::archiving`](crate::applier::Applier::archiving). `clock` dates each batch.
    pub fn new(bytes_max: usize, clock: impl Fn() -> WallTime + Send + Sync + 'static) -> Self {
        Self { queue: Arc::default(), bytes_max, clock: Arc::new(clock) }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder panics")
    }

    pub(super) fn now(&self) -> WallTime {
        (self.clock)()
    }

    /// Adds up the bytes that the queue holds, for invariant checks.
    #[must_use]
    pub fn measure(&self) -> usize {
        self.lock().batches.iter().map(|batch| batch.entries.len() + size_of::<Recorded>()).sum()
    }

    /// Whether the entries up to `applied` include one of `term`, and so all that earlier leaders have committed.
    pub(super) fn has_reached(&self, term: Term, applied: LogIndex) -> bool {
        matches!(self.lock().term, (last, since) if last == term && since <= applied)
    }

    /// Whether this member has passed through the state at `point`. `None` if the point is outside the backlog.
    pub(super) fn agrees_with(&self, point: Point) -> Option<bool> {
        let queue = self.lock();
        Some(*queue.hashes.get(queue.position(point.index)?)? == point.hash)
    }

    /// Returns the time of the first entry after `index`, and the size of all of them, if the backlog has them.
    pub(super) fn pending(&self, index: LogIndex) -> Option<(WallTime, usize)> {
        let queue = self.lock();
        let first = queue.position(index).and(queue.after(index).next())?;
        Some((first.end.time, queue.recorded_bytes - first.bytes.start))
    }

    /// Returns about `bytes` of the batches that end after `index` and no later than `last`. Returns no batches if the
    /// first of them was dropped.
    pub(super) fn read(&self, index: LogIndex, last: LogIndex, bytes: usize) -> Vec<Batch> {
        let queue = self.lock();
        let Some(first) = queue.position(index).and(queue.after(index).next()) else { return Vec::new() };
        let fits = |batch: &&Recorded| batch.end.index <= last && batch.bytes.start - first.bytes.start < bytes;
        queue.after(index).take_while(fits).map(|batch| (batch.end, batch.entries.clone())).collect()
    }
}

impl Recorder for Backlog {
    fn restart(&self, store: &Store) {
        *self.lock() = Queue { start: store.applied().0, hashes: [store.hash()].into(), ..Queue::default() };
    }

    /// The entries are copied, because they may be small slices of large network buffers.
    fn record(&self, entries: &[Entry], applied: &Applied) {
        let entries = codec::encode(&Vec::from_iter(entries.iter().map(Entry::without_secret)));
        let Applied { index, revision, term, .. } = *applied;
        let end = Point { index, revision, time: self.now(), hash: applied.hash.into() };
        let queue = &mut *self.lock();
        if term != queue.term.0 {
            queue.term = (term, index);
        }
        let before = queue.recorded_bytes;
        queue.recorded_bytes += entries.len() + size_of_val(&applied.hashes[..]) + size_of::<Recorded>();
        queue.hashes.extend(applied.hashes.iter().map(|(_, hash)| *hash));
        queue.batches.push_back(Recorded { end, entries, bytes: before..queue.recorded_bytes });
        while queue.recorded_bytes - queue.dropped_bytes > self.bytes_max {
            let oldest = queue.batches.pop_front().expect("only batches take memory");
            queue.hashes.drain(..queue.position(oldest.end.index).expect("batches follow the start"));
            (queue.start, queue.dropped_bytes) = (oldest.end.index, oldest.bytes.end);
        }
    }
}
