//! Exports the retained history in revision order, for conversion to another storage format.

mod window;

use alloc::vec::Vec;
use core::ops::ControlFlow;

pub use self::window::ChangeWindow;
use super::range::key_value;
use super::revisions::Rev;
use super::rows::{self, Record};
use super::values::Values;
use super::{LeaseRecord, View};
use crate::parallel::Parallel;
use crate::request::KeyValue;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// A put or delete of one key in the store's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key-value pair after a put. For a delete, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The sub revision: the change's position within its main revision.
    pub sub: u32,
    /// Whether the change is a delete.
    pub deleted: bool,
    /// The size of the value in bytes. It is set even if the value was not read.
    pub value_bytes: u32,
}

/// The properties of a [`Change`] that are known without reading its rows. They bound the size of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeSize {
    /// The size of the key in bytes.
    pub key_bytes: usize,
    /// The size of the value in bytes.
    pub value_bytes: u32,
    /// The main revision. Neither the create revision nor the version is greater.
    pub revision: Revision,
    /// The version, if this is the key's newest change.
    pub version: Option<i64>,
    /// Whether the change is a put with a lease.
    pub has_lease: bool,
    /// Whether the change is a delete.
    pub deleted: bool,
}

/// The limits at which a page of changes ends.
#[derive(Clone, Copy)]
struct PageSize {
    changes: usize,
    bytes: usize,
    /// Each change counts as this many bytes, in addition to its key and value.
    bytes_per_change: usize,
}

impl PageSize {
    fn is_reached(self, changes: usize, bytes: usize) -> bool {
        changes >= self.changes || bytes + changes * self.bytes_per_change >= self.bytes
    }
}

/// The size of a page of [`View::changes`].
const PIECE: PageSize = PageSize { changes: 1000, bytes: 1 << 20, bytes_per_change: 0 };
/// [`View::changes_in_parallel`] divides the values of a page among at most this many jobs.
const READ_JOBS: usize = 8;

impl View {
    /// Returns one page of the retained changes, starting at the main and sub revision `from`, and the start of the
    /// next page (`None` after the last page).
    ///
    /// Compacted changes are omitted even if their rows still exist, so equal states export equal changes. If `values`
    /// is false, no values are read and the returned values are empty.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    #[must_use]
    pub fn changes(
        &self,
        rows: &dyn Rows,
        from: (Revision, u32),
        values: bool,
    ) -> (Vec<Change>, Option<(Revision, u32)>) {
        let (mut changes, next) = self.changes_without_values(rows, from, values);
        if values {
            read_values(self.values(rows), &mut puts_by_key(&mut changes), self.floor);
        }
        (changes, next)
    }

    /// Returns the same page as [`View::changes`] with values, but reads the values in several jobs. Consecutive
    /// revisions usually change distant keys, so each value can take a disk read of its own.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    #[must_use]
    pub fn changes_in_parallel(
        &self,
        rows: &(dyn Rows + Sync),
        from: (Revision, u32),
        parallel: &impl Parallel,
    ) -> (Vec<Change>, Option<(Revision, u32)>) {
        let (mut changes, next) = self.changes_without_values(rows, from, true);
        let mut puts = puts_by_key(&mut changes);
        let per_job = puts.len().div_ceil(READ_JOBS).max(1);
        parallel.map(puts.chunks_mut(per_job).collect(), &|puts| read_values(self.values(rows), puts, self.floor));
        (changes, next)
    }

    /// Returns one page of changes with empty values. If `counts_values` is set, the page leaves room for the values.
    fn changes_without_values(
        &self,
        rows: &dyn Rows,
        from: (Revision, u32),
        counts_values: bool,
    ) -> (Vec<Change>, Option<(Revision, u32)>) {
        let mut found = Vec::new();
        let next = self.retained_records(rows, from, counts_values, PIECE, |place, record| {
            // Copy the key, because the row may be part of a larger block.
            found.push(change(place, Record { key: Blob::copy(&record.key), ..record }));
        });
        (found, next)
    }

    /// Calls `visit` for the records of one page of changes, and returns the start of the next page.
    fn retained_records(
        &self,
        rows: &dyn Rows,
        from: (Revision, u32),
        counts_values: bool,
        size: PageSize,
        mut visit: impl FnMut((Revision, u32), Record),
    ) -> Option<(Revision, u32)> {
        let (mut count, mut bytes, mut next) = (0, 0, None);
        let range = [rows::record(self.bank(), from.0, from.1), rows::record(self.bank(), self.revision.next(), 0)];
        if range[0] >= range[1] {
            return None;
        }
        let is_compacted = self.index.compacted() >= self.floor;
        rows.scan(&range[0], &range[1], &mut |key, row| {
            let (main, sub) = rows::parse_record(key).unwrap_or_else(|| panic!("row key {key:?} is damaged"));
            if size.is_reached(count, bytes) {
                next = Some((main, sub));
                return ControlFlow::Break(());
            }
            let record = Record::decode(row).unwrap_or_else(|| panic!("the record of {main}.{sub} is damaged"));
            if main <= self.floor && !is_compacted {
                let versions = self.index.get(&record.key);
                if !versions.is_some_and(|versions| versions.is_kept(main, sub, self.floor)) {
                    return ControlFlow::Continue(());
                }
            }
            let value_bytes = record.put.filter(|_| counts_values).map_or(0, |put| put.value_bytes as usize);
            (count, bytes) = (count + 1, bytes + record.key.len() + value_bytes);
            visit((main, sub), record);
            ControlFlow::Continue(())
        });
        next
    }

    /// Calls `visit` with the size of every change that [`View::changes`] returns, in no particular order. This reads
    /// only the index in memory.
    pub fn change_sizes(&self, mut visit: impl FnMut(ChangeSize)) {
        for (key, versions) in self.index.all() {
            for rev in versions.kept(self.floor) {
                let meta = (rev == versions.last()).then(|| versions.meta());
                visit(ChangeSize {
                    key_bytes: key.len(),
                    value_bytes: rev.value_bytes(),
                    revision: rev.main(),
                    version: meta.map(|meta| meta.version),
                    has_lease: meta.map_or(rev.had_lease(), |meta| meta.lease.is_some()),
                    deleted: rev.is_tombstone(),
                });
            }
        }
    }

    /// Returns all leases, ordered by ID.
    #[must_use]
    pub fn all_leases(&self) -> Vec<LeaseRecord> {
        self.leases.iter().cloned().collect()
    }
}

/// Returns the change that `record` describes, with an empty value.
fn change((main, sub): (Revision, u32), Record { key, put, .. }: Record) -> Change {
    let value_bytes = put.map_or(0, |put| put.value_bytes);
    let kv = match put {
        Some(put) => key_value(key, Rev::put(main, sub, value_bytes as usize), put.meta),
        None => super::tombstone(key, main),
    };
    Change { kv, sub, deleted: put.is_none(), value_bytes }
}

/// Returns the puts among `changes` in the order of their values' rows.
fn puts_by_key(changes: &mut [Change]) -> Vec<&mut Change> {
    let mut puts: Vec<&mut Change> = changes.iter_mut().filter(|change| !change.deleted).collect();
    puts.sort_by(|a, b| a.kv.key.cmp(&b.kv.key));
    puts
}

fn read_values(values: Values<'_>, puts: &mut [&mut Change], floor: Revision) {
    let mut filled: Vec<(KeyValue, u32)> = puts.iter().map(|put| (put.kv.clone(), put.sub)).collect();
    values.fill(&mut filled, floor);
    puts.iter_mut().zip(filled).for_each(|(put, (kv, _))| put.kv = kv);
}
