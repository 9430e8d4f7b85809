//! The rows that fjall had at one moment.
//!
//! fjall deletes no table while an older snapshot is open, including the tables that were written after it. The member
//! therefore ends a reader whose snapshot keeps too many bytes.

use std::ops::Bound;
use std::sync::Arc;

use fjall::{Keyspace, Readable as _, Slice, Snapshot};

use super::engine::Engine;
use super::sizes::Totals;

/// The rows in fjall. They may already include those of the oldest frozen buffer.
pub(super) struct Stored {
    /// `None` if there are no rows. The reference counts the open snapshots.
    snapshot: Option<(Snapshot, Keyspace, Arc<()>)>,
    /// The number of write buffers that were flushed since the generation was opened.
    pub(super) flushes: u64,
    /// The sizes when the snapshot was taken.
    pub(super) totals: Totals,
}

impl Stored {
    /// Returns the rows of an empty database. Do not take a snapshot of one: its sequence number may be 0, and an open
    /// snapshot with that number can make fjall discard the tables of other snapshots.
    pub(super) fn empty() -> Self {
        Self { snapshot: None, flushes: 0, totals: Totals::default() }
    }

    /// Takes a snapshot of `engine`, which never waits for the disk. It holds a reference to `counter` while it is open.
    pub(super) fn of(engine: &Engine, flushes: u64, totals: Totals, counter: &Arc<()>) -> Self {
        Self {
            snapshot: Some((engine.database.snapshot(), engine.rows().clone(), Arc::clone(counter))),
            flushes,
            totals,
        }
    }

    pub(super) fn is_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns an estimate of the number of rows.
    pub(super) fn approximate_len(&self) -> usize {
        self.snapshot.as_ref().map_or(0, |(_, rows, _)| rows.approximate_len())
    }

    /// Reads the value of `key`.
    pub(super) fn get(&self, key: &[u8]) -> fjall::Result<Option<Slice>> {
        self.snapshot.as_ref().map_or(Ok(None), |(snapshot, rows, _)| snapshot.get(rows, key))
    }

    /// Returns the rows in `range`, or `None` if there are no rows at all.
    pub(super) fn range(&self, range: (Bound<&[u8]>, Bound<&[u8]>)) -> Option<fjall::Iter> {
        self.snapshot.as_ref().map(|(snapshot, rows, _)| snapshot.range::<&[u8], _>(rows, range))
    }
}
