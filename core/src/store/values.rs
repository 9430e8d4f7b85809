//! Reads values from the batch under construction if it contains them, and otherwise from the backend.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::allowance::Allowance;
use super::index::Meta;
use super::rows::{self, Bank, Record};
use super::{Event, RevisionEvents, View};
use crate::knob::Knob;
use crate::request::KeyValue;
use crate::rows::{Rows, map_jobs};
use crate::{Blob, Revision};

/// A reader for the stored values at one point in time. Reads panic if a row of a retained revision is missing, because
/// the backend is then corrupt.
#[derive(Clone, Copy)]
pub(super) struct Values<'a> {
    pub(super) rows: &'a dyn Rows,
    pub(super) bank: Bank,
    /// The completed revisions of the batch under construction, ascending and without gaps. They are not in `rows` yet.
    pub(super) recent: &'a [RevisionEvents],
    /// The revision in progress, and its changes so far.
    pub(super) current: (Revision, &'a [Event]),
    /// Whether [`Values::fill`] must [detach] every value, because the caller may keep one and drop the others.
    pub(super) detaches_all: bool,
}

/// For at least this many values, one scan is faster than point reads, unless it skips too many rows.
const SCAN_MIN: usize = 16;
/// If a scan skips more than this many rows per wanted row, point reads are faster. They are in key order, so most
/// of them find their block in fjall's cache.
const PASSED_MAX: usize = 4;
/// A skipped row counts as one more row per this many bytes, because it is read from disk even though it is not wanted.
const ROW_BYTES: usize = 1024;
/// If a scan steps over more than this many deleted rows per wanted row, point reads are faster. The backend usually has two
/// entries for such a row, its value and its tombstone, but copies neither.
const DELETED_MAX: usize = 4;
/// At least this many values among too many deleted rows are divided in two, because one half may be free of them.
const DIVIDED_MIN: usize = 4 * SCAN_MIN;
/// Finding a value in memory is faster than scanning more than this many versions of its key.
const SCANNED_VERSIONS_MAX: i64 = 2;
/// A scan stops before a key of which compaction may have deleted more than this many versions.
const DELETED_VERSIONS_MAX: i64 = 32;
/// A scan of a queue stops between two keys if more than this many compacted revisions lie between their creations.
const DELETED_REVISIONS_MAX: i64 = 256;
/// Keys count as queues if at most one in this many was created before the key that precedes it.
const QUEUE_KEYS_MIN: usize = 8;
/// A value below this size may be a small part of a much larger buffer of the backend, such as a block of a table.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// A list of this size is read by several jobs. Each costs a thread's start, and one block of each run of tables.
const JOBS_BYTES_MIN: u64 = 2 << 20;
/// On a busy machine, the additional threads run at a third of the speed. Fewer jobs would then be slower than one.
const JOBS: usize = 4;
/// A reader copies this many pairs at a time, because the memory budget does not cover the copies.
const COPIED_PAIRS_MAX: usize = 4096;

/// Copies a small value, so that a reply does not keep the backend's buffer alive.
pub(super) fn detach(value: Blob) -> Blob {
    if value.len() < SHARED_BYTES_MIN { Blob::copy(&value) } else { value }
}

fn missing(key: &[u8], main: Revision, sub: u32) -> ! {
    panic!("the value of {key:?} at revision {main}.{sub} is missing from the backend")
}

/// Whether compactions up to `floor` may have deleted many rows between the values of two neighbours in a list.
///
/// The backend steps over deleted rows until it merges them away, and a scan can neither count nor interrupt these
/// steps. The estimate uses only the keys' metadata, so it also finds rows that [`Rows::deleted_between`] does not know.
fn is_gap(before: &KeyValue, after: &KeyValue, is_queue: bool, floor: Revision) -> bool {
    let has_lost_versions =
        after.create_revision < floor && after.version > Knob::ScanDeletedVersions.or(DELETED_VERSIONS_MAX);
    // If `after` is older, it is the head of another queue, whose consumed keys may be of any age.
    let since = if before.create_revision <= after.create_revision { before.create_revision.0 } else { 0 };
    let has_lost_keys = is_queue
        && after.create_revision.min(floor).0.saturating_sub(since)
            > Knob::ScanDeletedRevisions.or(DELETED_REVISIONS_MAX);
    (has_lost_versions || has_lost_keys) && before.key != after.key
}

impl View {
    /// Returns a reader for this view's values, which are all in `rows`.
    pub(super) fn values<'a>(&self, rows: &'a dyn Rows) -> Values<'a> {
        Values::stored(rows, self.bank())
    }
}

impl<'a> Values<'a> {
    /// Returns a reader for a published state, whose values are all in `rows`.
    pub(super) fn stored(rows: &'a dyn Rows, bank: Bank) -> Self {
        Self { rows, bank, recent: &[], current: (Revision(i64::MAX), &[]), detaches_all: false }
    }

    /// Returns the value of the put of `key` at (`main`, `sub`).
    pub(super) fn value(&self, key: &[u8], main: Revision, sub: u32) -> Blob {
        match self.recent(main, sub) {
            Some(event) => event.kv.value.clone(),
            None => self.stored_value(key, main, sub),
        }
    }

    /// Returns the stored value of a put that has been replaced. It is not cached, because it is unlikely to be read again.
    pub(super) fn replaced_value(&self, key: &[u8], main: Revision, sub: u32) -> Blob {
        let row = rows::value(self.bank, key, main, sub);
        let value = self.rows.get_resident(&row).or_else(|| self.rows.get_uncached(&row).map(detach));
        value.unwrap_or_else(|| missing(key, main, sub))
    }

    /// Returns the value of the put of `key` at (`main`, `sub`). If reading it would block an inline attempt, notes that
    /// in `allowance` and returns an empty value. An inline reply is encoded at once, so it needs no [copy](detach).
    pub(super) fn value_within(&self, key: &[u8], main: Revision, sub: u32, allowance: &mut Allowance) -> Blob {
        if !allowance.is_inline() {
            return self.value(key, main, sub);
        }
        self.rows.get_resident(&rows::value(self.bank, key, main, sub)).unwrap_or_else(|| {
            allowance.block();
            Blob::EMPTY
        })
    }

    /// Returns the metadata of the put of `key` at (`main`, `sub`).
    pub(super) fn meta(&self, key: &[u8], main: Revision, sub: u32) -> Meta {
        if let Some(Event { kv, .. }) = self.recent(main, sub) {
            return Meta { create: kv.create_revision, version: kv.version, lease: kv.lease };
        }
        let record = self.record(main, sub).filter(|record| *record.key == *key).and_then(|record| record.put);
        record.unwrap_or_else(|| panic!("the record of {key:?} at revision {main}.{sub} is missing or damaged")).meta
    }

    /// Reads the record at (`main`, `sub`) from the backend.
    pub(super) fn record(&self, main: Revision, sub: u32) -> Option<Record> {
        self.rows.get(&rows::record(self.bank, main, sub)).and_then(Record::decode)
    }

    /// Like [`Values::fill`], but may read on several threads. `bytes` is the size of the pairs with their values.
    pub(super) fn fill_in_jobs(&self, found: &mut [(KeyValue, u32)], bytes: u64, floor: Revision) {
        if bytes < Knob::ListJobBytes.or(JOBS_BYTES_MIN)
            || found.len() < JOBS * Knob::ScanValues.or(SCAN_MIN)
            || !found.is_sorted_by(|a, b| a.0.key <= b.0.key)
        {
            return self.fill(found, floor);
        }
        let (parts, Self { bank, recent, current, detaches_all, .. }) =
            (Vec::from_iter(found.chunks(found.len().div_ceil(JOBS))), *self);
        let values = map_jobs(self.rows, parts.len(), |rows, job| {
            Values { rows, bank, recent, current, detaches_all }.of(parts[job], Clone::clone, floor)
        });
        found.iter_mut().zip(values.into_iter().flatten()).for_each(|((kv, _), value)| kv.value = value);
    }

    /// Returns the value of each of `puts`. `pair` returns a put's key-value pair and sub revision.
    pub(super) fn of<T>(&self, puts: &[T], pair: impl Fn(&T) -> (KeyValue, u32), floor: Revision) -> Vec<Blob> {
        let mut values = Vec::with_capacity(puts.len());
        for puts in puts.chunks(COPIED_PAIRS_MAX) {
            let mut pairs = Vec::from_iter(puts.iter().map(&pair));
            self.fill(&mut pairs, floor);
            values.extend(pairs.into_iter().map(|(kv, _)| kv.value));
        }
        values
    }

    /// Fills in the values of `found`, whose keys may be in any order. `floor` is the compacted revision. Several puts of
    /// one key can be scanned only if their revisions ascend.
    pub(super) fn fill(&self, found: &mut [(KeyValue, u32)], floor: Revision) {
        let mut wanted: Vec<usize> = Vec::new();
        for (at, (kv, sub)) in found.iter_mut().enumerate() {
            match self.recent(kv.mod_revision, *sub) {
                Some(event) => kv.value = event.kv.value.clone(),
                None => wanted.push(at),
            }
        }
        if !wanted.is_sorted_by(|a, b| found[*a].0.key <= found[*b].0.key) {
            wanted.sort_by(|a, b| found[*a].0.key.cmp(&found[*b].0.key));
        }
        let created = |at: usize| found[at].0.create_revision;
        let descents = wanted.windows(2).filter(|pair| created(pair[0]) > created(pair[1])).count();
        let is_queue = descents * QUEUE_KEYS_MIN <= wanted.len();
        let runs: Vec<_> = wanted.chunk_by(|a, b| !is_gap(&found[*a].0, &found[*b].0, is_queue, floor)).collect();
        for run in runs {
            let read = self.read_resident(found, run);
            self.read(found, &run[read..]);
        }
    }

    /// Looks up the first values of `wanted` for as long as they are mostly in memory, if a scan would pass several old versions
    /// of each. Returns the number of values read. A few values are left to point reads, which fill the cache.
    fn read_resident(&self, found: &mut [(KeyValue, u32)], wanted: &[usize]) -> usize {
        let overwritten = wanted.iter().filter(|at| found[**at].0.version > SCANNED_VERSIONS_MAX).count();
        if wanted.len() < Knob::ScanValues.or(SCAN_MIN) || 2 * overwritten <= wanted.len() {
            return 0;
        }
        let (mut row, mut misses) = (Vec::new(), 0);
        for (read, at) in wanted.iter().enumerate() {
            let (kv, sub) = &mut found[*at];
            rows::value_into(self.bank, &kv.key, kv.mod_revision, *sub, &mut row);
            let resident = self.rows.get_resident(&row);
            misses += usize::from(resident.is_none());
            if misses * Knob::ScanPassedRows.or(PASSED_MAX) > read + Knob::ScanValues.or(SCAN_MIN) {
                return read;
            }
            let value = resident.or_else(|| self.rows.get_uncached(&row));
            kv.value = detach(value.unwrap_or_else(|| missing(&kv.key, kv.mod_revision, *sub)));
        }
        wanted.len()
    }

    /// Reads the values of `wanted`, which must be in key order, with scans or point reads.
    fn read(&self, found: &mut [(KeyValue, u32)], wanted: &[usize]) {
        let read = if wanted.len() >= Knob::ScanValues.or(SCAN_MIN) { self.scan(found, wanted) } else { 0 };
        for at in &wanted[read..] {
            let (kv, sub) = &mut found[*at];
            kv.value = detach(self.stored_value(&kv.key, kv.mod_revision, *sub));
        }
    }

    /// Reads the values of `wanted`, which must be in key order, by scanning. Stops early if it skips too many rows,
    /// or at a key that is too long for its row to be sorted by key. Returns the number of values read.
    fn scan(&self, found: &mut [(KeyValue, u32)], wanted: &[usize]) -> usize {
        let row = |kv: &KeyValue, sub: u32, row: &mut Vec<u8>| {
            rows::value_into(self.bank, &kv.key, kv.mod_revision, sub, row)
        };
        let (mut first, mut last) = (Vec::new(), Vec::new());
        let ends = [wanted[0], wanted[wanted.len() - 1]].map(|at| &found[at]);
        if !row(&ends[0].0, ends[0].1, &mut first) || !row(&ends[1].0, ends[1].1, &mut last) {
            return 0;
        }
        last.push(0);
        if self.rows.deleted_between(&first, &last) > DELETED_MAX * (wanted.len() + Knob::ScanValues.or(SCAN_MIN)) {
            if wanted.len() < Knob::ScanValues.or(DIVIDED_MIN).max(2) {
                return 0;
            }
            wanted.chunks(wanted.len().div_ceil(2)).for_each(|half| self.read(found, half));
            return wanted.len();
        }
        let (mut read, mut passed, mut next) = (0, 0, first.clone());
        let (mut read_bytes, mut passed_bytes) = (0, 0);
        self.rows.scan(&first, &last, &mut |key, value| {
            if *key < *next {
                passed += 1 + value.len() / ROW_BYTES;
                passed_bytes += key.len() + value.len();
                return if passed > Knob::ScanPassedRows.or(PASSED_MAX) * (read + Knob::ScanValues.or(SCAN_MIN)) {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                };
            }
            if *key > *next {
                return ControlFlow::Break(()); // The row is missing. The point read that follows will panic.
            }
            // The buffers that the values share are worth keeping as long as a good part of their bytes is wanted.
            read_bytes += key.len() + value.len();
            let is_shared = !self.detaches_all && passed_bytes <= read_bytes;
            found[wanted[read]].0.value = if is_shared { value } else { detach(value) };
            read += 1;
            let Some((kv, sub)) = wanted.get(read).map(|at| &found[*at]) else { return ControlFlow::Break(()) };
            if row(kv, *sub, &mut next) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        read
    }

    fn stored_value(&self, key: &[u8], main: Revision, sub: u32) -> Blob {
        self.rows.get(&rows::value(self.bank, key, main, sub)).unwrap_or_else(|| missing(key, main, sub))
    }

    fn recent(&self, main: Revision, sub: u32) -> Option<&'a Event> {
        // Large deletes have no events, so a sub revision is not a position.
        let find = |events: &'a [Event]| events.get(events.binary_search_by_key(&sub, |event| event.sub).ok()?);
        if main == self.current.0 {
            reach!(ReadBehindLargeDelete if sub as usize >= self.current.1.len());
            return find(self.current.1);
        }
        let first = self.recent.first()?.revision;
        let at = usize::try_from(main.0.checked_sub(first.0)?).ok()?;
        let events = self.recent.get(at)?;
        assert_eq!(events.revision, main, "revisions of a batch follow each other");
        find(&events.events)
    }
}
