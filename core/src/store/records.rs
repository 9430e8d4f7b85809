//! Builds the key index from the records, without reading values.
//!
//! A store can have millions of keys, and a single insert takes microseconds, so the index is built in two phases:
//!
//! 1. The oldest record of each key is bulk-loaded. Ranges of revisions are read and distributed to buckets of
//!    consecutive keys, and then the buckets are sorted. Each range and bucket is an independent job, so the jobs
//!    can run on several threads.
//! 2. The remaining records are added in batches of consecutive revisions. Each batch is added in key order, so that
//!    every lookup lands close to the previous one.
//!
//! The first phase holds its keys twice. It therefore ends early if they exceed [`Parallel::staging_bytes`], so that an
//! index that fits in memory can also be loaded.

mod buckets;

use alloc::vec::Vec;
use core::ops::ControlFlow;
use core::sync::atomic::{AtomicUsize, Ordering};

use self::buckets::{Bounds, Bucket, Piece};
use super::Store;
use super::damage::Damage;
use super::index::{Entries, Index, Meta, Newest};
use super::revisions::Rev;
use super::rows::{self, Bank, Record};
use crate::knob::Knob;
use crate::parallel::Parallel;
use crate::request::KeyRange;
use crate::rows::Rows;
use crate::tree::{Key, Run, RunBuilder, Sorter};
use crate::{Blob, Revision};

/// The main and sub revision of a record.
type Place = (Revision, u32);

/// Consecutive records, from the first one at or after (`main`, `sub`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    main: Revision,
    sub: u32,
    records: u32,
}

/// The maximum number of records in a [`Span`].
const SPAN_RECORDS: u32 = 1 << 12;

/// Adds a record to `spans`. `is_next` means that it directly follows the last span.
fn extend(spans: &mut Vec<Span>, (main, sub): Place, is_next: bool) {
    match spans.last_mut() {
        Some(last) if is_next && last.records < Knob::LoadSpanRecords.or(SPAN_RECORDS) => last.records += 1,
        _ => spans.push(Span { main, sub, records: 1 }),
    }
}

/// The maximum number of records that the second phase sorts at once.
const CHUNK_RECORDS: usize = 1 << 16;
/// A chunk is also full when its keys reach this many bytes for each record that it may hold.
const CHUNK_BYTES_PER_RECORD: usize = 64;
/// The second phase divides its records into at least this many chunks, unless they would be smaller than a [`Span`]. A
/// record takes several times more memory in a chunk than in the index.
const CHUNKS_MIN: usize = 128;

/// The number of chunks that the second phase reads and sorts in parallel.
const CHUNKS_AT_ONCE: usize = 4;

/// If this many unwanted records lie between two wanted ones, starting a new scan is faster than continuing.
const PASSED_MAX: usize = 64;

/// Loads all records into the index of `store`. The store's revision, floor and leases must already be loaded.
/// `live` is the expected number of live keys, which only guides the division of the work.
pub(super) fn load(
    store: &mut Store,
    rows: &(dyn Rows + Sync),
    live: u64,
    parallel: &impl Parallel,
) -> Result<(), Damage> {
    let (revision, floor) = (store.view.revision, floor(store.view.floor));
    let ranges = rows::record_ranges(rows, store.view.bank(), revision);
    let bounds = Bounds::new(sample(rows, &ranges, buckets::samples_for(live)));
    let staging = Staging { bytes: AtomicUsize::new(0), bytes_max: parallel.staging_bytes() };
    let ranges = parallel.map(ranges, &|(from, to)| Range::read(rows, &from, &to, &bounds, &staging, revision, floor));
    let mut last = (floor, u32::MAX);
    let (mut pieces, mut later, mut is_cut) = (Vec::new(), Vec::new(), false);
    for range in ranges {
        let range = range?;
        if let Some((first, end)) = range.complete {
            check_order(last, first)?;
            last = end;
        }
        if is_cut {
            // An earlier range may have left an older record of any key to the second phase.
            later.extend(range.all);
        } else {
            pieces.push(range.pieces);
            later.extend(range.later);
            is_cut = range.is_cut;
        }
    }
    if last.0 < revision {
        return Err(Damage::MissingRecords { last: last.0, revision });
    }
    let (mut keys, mut leased) = (Vec::new(), Vec::new());
    let buckets = parallel.map(bounds.buckets(&[], pieces), &Bucket::divide).into_iter().flatten().collect();
    for part in parallel.map(buckets, &Part::sort) {
        keys.push(part.keys);
        later.extend(part.later);
        leased.extend(part.leased);
    }
    store.view.index = Index::from_runs(keys);
    for (key, versions) in leased.iter().flat_map(|range| store.view.index.iter(range)) {
        if let Some(lease) = versions.meta().lease {
            store.view.leases.move_key(&key.to_vec(), None, Some(lease));
        }
    }
    later.sort_unstable();
    add_later(store, rows, &mut later, parallel)?;
    for (lease, key) in store.view.leases.attachments() {
        if !store.view.leases.contains(lease) {
            return Err(Damage::MissingLease { key, lease });
        }
    }
    Ok(())
}

/// Returns the revision above which the history has no gaps.
fn floor(floor: Revision) -> Revision {
    floor.max(Revision(1))
}

/// Returns about `count` keys, from the start of each range of records. Malformed records are reported later.
fn sample(rows: &dyn Rows, ranges: &[(Blob, Blob)], count: usize) -> Vec<Vec<u8>> {
    /// Only the start of a long key is sampled, which limits the memory for the sample.
    const KEY_BYTES_MAX: usize = 1024;
    let mut keys = Vec::new();
    for (from, to) in ranges.iter().filter(|_| count > 0) {
        let end = keys.len() + count.div_ceil(ranges.len());
        rows.scan(from, to, &mut |_, row| {
            keys.extend(Record::decode(row).map(|Record { key, .. }| key[..key.len().min(KEY_BYTES_MAX)].to_vec()));
            if keys.len() < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }
    keys
}

/// The memory that the jobs of the first phase have used together.
struct Staging {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl Staging {
    /// Counts a record, and returns whether it fits. A job takes memory in portions, and keeps the rest in `credit`.
    fn take(&self, key: &[u8], credit: &mut usize) -> bool {
        const ENTRY_BYTES: usize = 16;
        const PORTION_BYTES_MAX: usize = 64 << 10;
        let bytes = key.len() + ENTRY_BYTES;
        if *credit < bytes {
            let portion = bytes + PORTION_BYTES_MAX.min(self.bytes_max / 1024);
            if self.bytes.fetch_add(portion, Ordering::Relaxed) >= self.bytes_max {
                return false;
            }
            *credit += portion;
        }
        *credit -= bytes;
        true
    }
}

/// The records of a range of revisions.
struct Range {
    /// The records that may be the oldest of their key, by bucket.
    pieces: Vec<Piece>,
    /// The records that are known to have an older record of the same key, or did not fit.
    later: Vec<Span>,
    /// Whether the records from some point on did not fit in `pieces`.
    is_cut: bool,
    /// All records of the range.
    all: Vec<Span>,
    /// The first and the last record above the floor.
    complete: Option<(Place, Place)>,
}

impl Range {
    fn read(
        rows: &dyn Rows,
        from: &[u8],
        to: &[u8],
        bounds: &Bounds,
        staging: &Staging,
        revision: Revision,
        floor: Revision,
    ) -> Result<Self, Damage> {
        let mut range =
            Self { pieces: bounds.pieces(), later: Vec::new(), is_cut: false, all: Vec::new(), complete: None };
        let (mut result, mut follows_update, mut credit) = (Ok(()), false, 0);
        let mut add = |key: &[u8], row| {
            let (place, record) = parse(key, row)?;
            check_revision(place.0, revision)?;
            let is_complete = place.0 > floor;
            if is_complete {
                let (first, last) = range.complete.unwrap_or((place, place));
                if first != place {
                    check_order(last, place)?;
                }
                range.complete = Some((first, place));
            }
            extend(&mut range.all, place, true);
            let is_update = is_update(place.0, &record, floor);
            range.is_cut = range.is_cut || !is_update && !staging.take(&record.key, &mut credit);
            if is_update || range.is_cut {
                extend(&mut range.later, place, follows_update);
                follows_update = true;
                return Ok(());
            }
            follows_update = false;
            if !may_begin(place.0, record.put.map(|put| put.meta), is_complete) {
                return Err(contradiction(place, &record.key));
            }
            bounds.add(&mut range.pieces, &record.key, &newest(place, &record));
            Ok(())
        };
        rows.scan(from, to, &mut |key, row| {
            result = add(key, row);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result?;
        Ok(range)
    }
}

/// A group of records that is sorted by key in one step.
type Chunk = Sorter<Newest>;

fn is_full(chunk: &Chunk, records_max: usize) -> bool {
    chunk.items().len() >= records_max || chunk.key_bytes() >= records_max * CHUNK_BYTES_PER_RECORD
}

/// The oldest records of a range of keys.
struct Part {
    keys: Run<Entries>,
    /// Records that are not the oldest of their keys.
    later: Vec<Span>,
    /// A range that contains all of these keys that have a lease.
    leased: Option<KeyRange>,
}

impl Part {
    fn sort(mut bucket: Bucket) -> Self {
        let mut entries = Chunk::default();
        let mut later = Vec::new();
        // A bucket cannot be divided within a key, and one key may have a million records. They are set aside early.
        let mut entries_max = Knob::LoadBucketEntries.or(buckets::ENTRIES_MAX);
        bucket.drain(|rest, entry| {
            entries.push(rest, entry);
            if entries.items().len() as u64 > entries_max {
                let mut all = core::mem::take(&mut entries);
                oldest_of_each_key(&mut all, &mut later, |rest, entry| entries.push(rest, entry));
                entries_max = entries_max.max(2 * entries.items().len() as u64);
            }
        });
        let mut keys = RunBuilder::default();
        let mut leased = None;
        oldest_of_each_key(&mut entries, &mut later, |rest, entry| {
            let key = Key::new(&bucket.prefix, rest);
            keys.push(key, entry);
            if entry.meta().lease.is_some() {
                leased.get_or_insert((key, key)).1 = key;
            }
        });
        let leased = leased.map(|(first, last)| KeyRange::Bounded {
            start: first.to_blob(),
            end: [&last.to_vec()[..], &[0]].concat().into(),
        });
        Self { keys: keys.finish(), later, leased }
    }
}

/// Visits the oldest of each key's `entries` in key order, and adds the others to `later`.
fn oldest_of_each_key<'a>(entries: &'a mut Chunk, later: &mut Vec<Span>, mut visit: impl FnMut(&'a [u8], Newest)) {
    entries.sort();
    let mut last = None;
    for (key, entry) in entries.iter() {
        if last.replace(key) == Some(key) {
            let (main, sub) = (entry.last().main(), entry.last().sub());
            let is_next =
                later.last().is_some_and(|span| span.main == main && sub.checked_sub(span.sub) == Some(span.records));
            extend(later, (main, sub), is_next);
        } else {
            visit(key, *entry);
        }
    }
}

/// Adds the records at `later`, which must be sorted.
fn add_later(
    store: &mut Store,
    rows: &(dyn Rows + Sync),
    mut later: &mut [Span],
    parallel: &impl Parallel,
) -> Result<(), Damage> {
    let (floor, bank) = (floor(store.view.floor), store.view.bank());
    let total: usize = later.iter().map(|span| span.records as usize).sum();
    let records_max = (total / CHUNKS_MIN).clamp(Knob::LoadSpanRecords.or(SPAN_RECORDS) as usize, CHUNK_RECORDS);
    while !later.is_empty() {
        let jobs = (0..CHUNKS_AT_ONCE).map_while(|_| take_spans(&mut later, records_max)).collect();
        for mut read in parallel.map(jobs, &|spans| read_sorted(rows, bank, spans, records_max)) {
            // With long keys, a chunk fills up before it has read all its records.
            loop {
                let (chunk, rest) = read?;
                let Some(through) = chunk.items().last().map(|item| item.last().main()) else { break };
                chunk.iter().try_for_each(|(key, next)| add(store, key, *next, through, floor))?;
                read = read_sorted(rows, bank, rest, records_max);
            }
        }
    }
    Ok(())
}

/// Removes the first `spans`, with at most `records_max` records in total. Returns `None` if there are none.
fn take_spans<'a>(spans: &mut &'a mut [Span], records_max: usize) -> Option<&'a mut [Span]> {
    let mut records = 0;
    let fitting = spans.iter().take_while(|span| {
        records += span.records as usize;
        records <= records_max
    });
    let count = fitting.count();
    spans.split_off_mut(..count).filter(|taken| !taken.is_empty())
}

/// Reads as many of the records in `later` as fit in a chunk, sorted by key. Also returns the records that did not fit.
fn read_sorted<'a>(
    rows: &dyn Rows,
    bank: Bank,
    mut later: &'a mut [Span],
    records_max: usize,
) -> Result<(Chunk, &'a mut [Span]), Damage> {
    let mut chunk = Chunk::default();
    while let Some(&first) = later.first().filter(|_| !is_full(&chunk, records_max)) {
        let (mut passed, mut result) = (0, Ok(()));
        rows::records_from(rows, bank, (first.main, first.sub), &mut |key, row| {
            result = parse(key, row).map(|(place, record)| {
                if place < (later[0].main, later[0].sub) {
                    passed += 1;
                    return;
                }
                later[0] = Span { main: place.0, sub: place.1.saturating_add(1), records: later[0].records - 1 };
                if later[0].records == 0 {
                    later.split_off_first_mut();
                }
                passed = 0;
                chunk.push(&record.key, newest(place, &record));
            });
            let goes_on = result.is_ok()
                && !later.is_empty()
                && passed < Knob::LoadPassedRecords.or(PASSED_MAX)
                && !is_full(&chunk, records_max);
            if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result?;
        assert!(later.first() != Some(&first), "a record that was just read is there");
    }
    chunk.sort();
    Ok((chunk, later))
}

/// Builds a store's index from records that arrive in revision order. Of the records at or below the floor, it keeps only
/// those that a finished compaction keeps.
pub(super) struct RecordLoader {
    revision: Revision,
    floor: Revision,
    /// The last record that was added above the floor.
    last: Place,
    /// The records that are not in the index yet.
    chunk: Chunk,
}

impl RecordLoader {
    /// Creates a loader for a store with this revision and floor.
    pub(super) fn new(revision: Revision, floor: Revision) -> Self {
        Self { revision, floor, last: (self::floor(floor), u32::MAX), chunk: Chunk::default() }
    }

    /// Adds a record. It may reach the index only in [`RecordLoader::flush`].
    pub(super) fn add(&mut self, store: &mut Store, main: Revision, sub: u32, record: &Record) -> Result<(), Damage> {
        if record.put.is_some() || main >= self.floor {
            check_revision(main, self.revision)?;
        }
        if main > floor(self.floor) {
            check_order(self.last, (main, sub))?;
            self.last = (main, sub);
        }
        self.chunk.push(&record.key, newest((main, sub), record));
        if is_full(&self.chunk, Knob::LoadChunkRecords.or(CHUNK_RECORDS)) { self.flush(store) } else { Ok(()) }
    }

    /// Moves the added records to the index, in key order.
    pub(super) fn flush(&mut self, store: &mut Store) -> Result<(), Damage> {
        let mut chunk = core::mem::take(&mut self.chunk);
        let Some(through) = chunk.items().last().map(|item| item.last().main()) else { return Ok(()) };
        chunk.sort();
        for (key, next) in chunk.iter() {
            if next.last().main() <= self.floor {
                let before = store.view.index.remove(key);
                store.view.leases.move_key(key, before.and_then(|(_, meta)| meta.lease), None);
            }
            if !next.last().is_tombstone() || next.last().main() >= self.floor {
                add(store, key, *next, through, floor(self.floor))?;
            }
        }
        Ok(())
    }
}

fn parse(key: &[u8], row: Blob) -> Result<(Place, Record), Damage> {
    let (main, sub) = rows::parse_record(key).ok_or(Damage::RowKey("a record"))?;
    let record = Record::decode(row).ok_or(Damage::MalformedRecord { main, sub })?;
    Ok(((main, sub), record))
}

fn check_revision(main: Revision, newest: Revision) -> Result<(), Damage> {
    if main.0 < 2 || main > newest {
        return Err(Damage::RevisionOutOfRange { main, newest });
    }
    Ok(())
}

/// Checks that `next` directly follows `last`. Above the floor, this detects every missing record except the last
/// changes of a revision.
fn check_order(last: Place, next: Place) -> Result<(), Damage> {
    let expected = if next.0 == last.0 { (last.0, last.1.wrapping_add(1)) } else { (last.0.next(), 0) };
    if next != expected {
        return Err(Damage::Gap { last, next });
    }
    Ok(())
}

/// Whether the record implies an older record of the same key. This can be known only above the floor, where no records
/// are missing.
fn is_update(main: Revision, record: &Record, floor: Revision) -> bool {
    main > floor && record.put.is_none_or(|put| put.meta.version != 1)
}

/// Whether this record can be the first record of its key. `is_complete` means that compaction has not reached this
/// revision, so all earlier changes are known.
fn may_begin(main: Revision, put: Option<Meta>, is_complete: bool) -> bool {
    match put {
        Some(meta) if is_complete => meta.create == main && meta.version == 1,
        // Each version takes a revision, so the version cannot exceed the revision. This also ensures that incrementing
        // it cannot overflow.
        Some(meta) => (1..=main.0).contains(&meta.version) && meta.create <= main,
        None => !is_complete,
    }
}

fn newest((main, sub): Place, record: &Record) -> Newest {
    match record.put {
        Some(put) => Newest::new(Rev::put(main, sub, put.value_bytes as usize), put.meta),
        None => Newest::new(Rev::tombstone(main, sub), Meta::TOMBSTONE),
    }
}

fn contradiction((main, sub): Place, key: &Blob) -> Damage {
    Damage::KeyHistory { key: key.clone(), main, sub }
}

/// Adds a record that is newer than all added records of its key. No record added so far may be newer than `through`.
fn add(store: &mut Store, key: &[u8], next: Newest, through: Revision, floor: Revision) -> Result<(), Damage> {
    let place = (next.last().main(), next.last().sub());
    let put = (!next.last().is_tombstone()).then(|| next.meta());
    let known = store.view.index.get(key);
    let before = known.and_then(|versions| versions.live());
    let is_known = known.is_some();
    let follows = known.is_none_or(|versions| versions.last() < next.last())
        && match (before, put) {
            (Some((_, old)), Some(put)) => put.create == old.create && put.version == old.version + 1,
            (Some(_), None) => true,
            (None, put) => may_begin(place.0, put, is_known || place.0 > floor),
        };
    if !follows {
        return Err(contradiction(place, &Blob::copy(key)));
    }
    store.view.leases.move_key(key, before.and_then(|(_, meta)| meta.lease), next.meta().lease);
    store.view.index.restore(key, next, through);
    Ok(())
}
