//! The rows of a generation at one moment: write buffers on top of a snapshot of fjall.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use quorate_core::rows::ROW_KEY_BYTES_MAX;
use quorate_core::{Blob, LogIndex};

use super::buffer::Buffer;
use super::merge::Merge;
use super::stored::Stored;

/// [`View::divide`] makes one part per this many rows in the generation.
const PART_ROWS: usize = 1 << 17;
/// The most parts that [`View::divide`] makes.
const PARTS_MAX: usize = 64;
/// The most write buffers that stay in memory after their flush. A read of an older row has to search them all.
pub(super) const FLUSHED_MAX: usize = 4;

/// An immutable state. Creating, cloning and dropping it never waits for the disk.
#[derive(Clone)]
pub(super) struct View {
    pub(super) buffer: Buffer,
    /// Write buffers that are waiting to be flushed, newest first.
    pub(super) frozen: Vec<Arc<Frozen>>,
    /// The write buffers that were flushed last, newest first. `stored` has their rows too, but a network thread cannot
    /// read it, and recently written rows are the most likely to be read.
    pub(super) flushed: Arc<[Arc<Frozen>]>,
    pub(super) stored: Arc<Stored>,
}

/// A write buffer that takes no more batches.
pub(super) struct Frozen {
    pub(super) buffer: Buffer,
    /// The last batch in it.
    pub(super) applied: LogIndex,
}

impl View {
    /// Returns the view without any write buffer.
    pub(super) fn of(stored: Arc<Stored>) -> Self {
        Self { buffer: Buffer::default(), frozen: Vec::new(), flushed: Arc::default(), stored }
    }

    /// Returns this view with another write buffer.
    pub(super) fn with_buffer(&self, buffer: Buffer) -> Self {
        let (flushed, stored) = (Arc::clone(&self.flushed), Arc::clone(&self.stored));
        Self { buffer, frozen: self.frozen.clone(), flushed, stored }
    }

    /// Returns the view in which `stored` has taken in the oldest frozen buffer. It keeps flushed buffers of at most
    /// `kept_bytes_max` in total.
    pub(super) fn after_flush(&self, stored: Arc<Stored>, kept_bytes_max: u64) -> Self {
        let mut frozen = self.frozen.clone();
        let newest_first = frozen.pop().into_iter().chain(self.flushed.iter().cloned());
        Self { buffer: self.buffer.clone(), flushed: newest(newest_first, kept_bytes_max), frozen, stored }
    }

    /// Returns this view with flushed buffers of at most `kept_bytes_max` in total.
    pub(super) fn keeping(&self, kept_bytes_max: u64) -> Self {
        Self { flushed: newest(self.flushed.iter().cloned(), kept_bytes_max), ..self.clone() }
    }

    /// Returns the write buffers that are not in fjall yet, newest first.
    pub(super) fn buffers(&self) -> impl DoubleEndedIterator<Item = &Buffer> {
        std::iter::once(&self.buffer).chain(self.frozen.iter().map(|frozen| &frozen.buffer))
    }

    /// Returns the size of the write buffers that are not in fjall yet.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.buffers().map(Buffer::bytes).sum()
    }

    /// Returns the last write to `key` in the write buffers, if any. `hash` is the hash of `key`.
    pub(super) fn buffered(&self, key: &[u8], hash: u64) -> Option<Option<Blob>> {
        let flushed = self.flushed.iter().map(|flushed| &flushed.buffer);
        self.buffers().chain(flushed).find_map(|buffer| buffer.get(key, hash))
    }

    /// Reads the value of `key` from fjall, ignoring the write buffers.
    pub(super) fn read(&self, key: &[u8]) -> fjall::Result<Option<Blob>> {
        if key.len() > ROW_KEY_BYTES_MAX {
            return Ok(None);
        }
        Ok(self.stored.get(key)?.map(|value| Blob(value.into())))
    }

    /// Calls `visit` for each row in `from..to`, which must not be empty, until it returns `Break`.
    pub(super) fn scan(
        &self,
        (from, to): (&[u8], &[u8]),
        visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>,
    ) -> fjall::Result<()> {
        let writes = Merge::new(self.buffers().flat_map(|buffer| buffer.writes(from, Some(to))));
        let stored = self.range(from, to).into_iter().flatten();
        let stored = stored.map(|row| row.into_inner().map(|(key, value)| (Blob(key.into()), Blob(value.into()))));
        let visit =
            |key: &[u8], value: Option<Blob>| value.map_or(ControlFlow::Continue(()), |value| visit(key, value));
        if self.buffers().all(|buffer| buffer.tombstones.is_empty()) {
            return writes.over(stored, visit).map(drop);
        }
        let tombstones = self.buffers().rev().flat_map(|buffer| buffer.tombstone_rows(from, Some(to)));
        writes.over(union(stored, tombstones), visit).map(drop)
    }

    /// Returns keys that are evenly spaced between the first and the last row of `from..to` in fjall. The parts have
    /// similar sizes if the keys are evenly spread, as revisions are.
    pub(super) fn divide(&self, from: &[u8], to: &[u8]) -> fjall::Result<Vec<Blob>> {
        let parts = (self.stored.approximate_len() / PART_ROWS).min(PARTS_MAX);
        if parts < 2 {
            return Ok(Vec::new());
        }
        let first = self.range(from, to).and_then(|mut range| range.next());
        let last = self.range(from, to).and_then(|mut range| range.next_back());
        let (Some(first), Some(last)) = (first, last) else { return Ok(Vec::new()) };
        Ok(keys_between(&first.key()?, &last.key()?, parts))
    }

    fn range(&self, from: &[u8], to: &[u8]) -> Option<fjall::Iter> {
        // fjall panics on a bound that is longer than a key can be.
        let start = match from.split_at_checked(ROW_KEY_BYTES_MAX) {
            Some((longest, [_, ..])) => Bound::Excluded(longest),
            _ if from.is_empty() => Bound::Unbounded,
            _ => Bound::Included(from),
        };
        let end = match to.split_at_checked(ROW_KEY_BYTES_MAX) {
            Some((longest, [_, ..])) if start == Bound::Excluded(longest) => return None,
            Some((longest, [_, ..])) => Bound::Included(longest),
            _ => Bound::Excluded(to),
        };
        self.stored.range((start, end))
    }
}

/// Returns the first of the flushed buffers, up to a total size of `bytes_max`.
fn newest(newest_first: impl Iterator<Item = Arc<Frozen>>, bytes_max: u64) -> Arc<[Arc<Frozen>]> {
    let mut bytes = 0;
    // No buffer may be skipped, because an older one could then return a value that it has replaced.
    let kept = newest_first.take(FLUSHED_MAX).take_while(|flushed| {
        bytes += flushed.buffer.bytes();
        bytes <= bytes_max
    });
    kept.collect()
}

/// Merges two ascending lists of rows. A row is in both if fjall has just ingested its buffer.
fn union(
    stored: impl Iterator<Item = fjall::Result<(Blob, Blob)>>,
    buffered: impl Iterator<Item = (Blob, Blob)>,
) -> impl Iterator<Item = fjall::Result<(Blob, Blob)>> {
    let (mut stored, mut buffered) = (stored.peekable(), buffered.peekable());
    std::iter::from_fn(move || match stored.peek() {
        Some(Ok((next, _))) => {
            buffered.next_if(|(key, _)| key == next);
            buffered.next_if(|(key, _)| key < next).map(Ok).or_else(|| stored.next())
        }
        Some(Err(_)) => stored.next(),
        None => buffered.next().map(Ok),
    })
}

/// Returns ascending keys that split `first..last` into at most this many equal `parts`. It treats the eight bytes
/// after the common prefix as a number.
fn keys_between(first: &[u8], last: &[u8], parts: usize) -> Vec<Blob> {
    let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    let number = |key: &[u8]| u64::from_be_bytes(std::array::from_fn(|at| key.get(common + at).copied().unwrap_or(0)));
    let step = (number(last) - number(first)) / parts as u64;
    let key = |part: u64| Blob::from([&first[..common], &(number(first) + step * part).to_be_bytes()].concat());
    (1..parts as u64).filter(|_| step > 0).map(key).collect()
}
