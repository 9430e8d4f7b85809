//! The interface between the store and its backend, an ordered key-value storage engine. A *row* is one key-value pair
//! in the backend. The store reads through [`Rows`], and returns [`RowWrite`]s for the driver to commit.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::any::Any;
use core::ops::ControlFlow;

use crate::Blob;
use crate::tree::{Key, Tree};

/// A consistent, read-only snapshot of a member's backend. Reads cannot fail: the driver must stop the member on a read
/// error.
pub trait Rows {
    /// Returns the value that is stored under `key`.
    fn get(&self, key: &[u8]) -> Option<Blob>;

    /// Returns the value that is stored under `key`, if that needs neither the disk nor a lock that a disk operation
    /// may hold. `None` does not mean that the row is absent: call [`get`](Self::get) on a thread that may block.
    fn get_resident(&self, _key: &[u8]) -> Option<Blob> {
        None
    }

    /// Returns the value that is stored under `key`, without adding it to the backend's row cache. Use it to read many
    /// rows once, which would otherwise evict the rows that clients need.
    fn get_uncached(&self, key: &[u8]) -> Option<Blob> {
        self.get(key)
    }

    /// Calls `visit` for each row in `from..to`, in ascending byte order of the keys, until `visit` returns `Break`.
    /// Requires `from <= to`.
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>);

    /// Returns ascending keys that split `from..to` into parts of roughly equal size, which can be read in parallel.
    /// Returns no keys if there are few rows or their distribution is unknown.
    fn divide(&self, _from: &[u8], _to: &[u8]) -> Vec<Blob> {
        Vec::new()
    }

    /// Estimates the number of deleted rows that a scan of `from..to` would step over. It never waits for the disk.
    fn deleted_between(&self, _from: &[u8], _to: &[u8]) -> usize {
        0
    }

    /// Calls `job` with these rows and each number in `0..count`, possibly on several threads. Returns the results in order.
    fn run_jobs(&self, count: usize, job: &Job<'_>) -> Vec<Box<dyn Any + Send>> {
        (0..count).map(|number| job(&self, number)).collect()
    }

    /// Whether the caller has gone, so that a long read may stop with any result. Once true, it stays true.
    fn is_abandoned(&self) -> bool {
        false
    }

    /// Returns the backend's latest use of its disk, however old this snapshot is. It never waits for the disk.
    fn disk_usage(&self) -> DiskUsage {
        DiskUsage::default()
    }

    /// Returns the bytes on disk that the backend cannot free while this snapshot exists. It never waits for the disk.
    fn kept_bytes(&self) -> u64 {
        0
    }
}

/// A job of [`Rows::run_jobs`].
pub type Job<'a> = dyn Fn(&dyn Rows, usize) -> Box<dyn Any + Send> + Sync + 'a;

/// Calls [`Rows::run_jobs`] with a job that has a typed result.
pub(crate) fn map_jobs<T: Any + Send>(
    rows: &dyn Rows,
    count: usize,
    job: impl Fn(&dyn Rows, usize) -> T + Sync,
) -> Vec<T> {
    let results = rows.run_jobs(count, &|rows, number| Box::new(job(rows, number)));
    results.into_iter().map(|result| *result.downcast().expect("the job has returned it")).collect()
}

/// A backend's use of its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The free space on the file system, if it is known.
    pub free_bytes: Option<u64>,
    /// The free space that the member keeps on a file system of this size.
    pub margin_bytes: u64,
    /// The file system's limit on the number of files, or 0 if it has none.
    pub inodes: u64,
    /// The number of files that can still be created, if there is a limit.
    pub free_inodes: u64,
    /// Whether the backend cannot store more rows, whatever the free space. For example, a user's quota may be used up.
    pub is_blocked: bool,
    /// The size of the live tables.
    pub table_bytes: u64,
    /// The size of the tables that are unfinished or have been replaced.
    pub transient_bytes: u64,
    /// The size of the rows that are only in memory so far.
    pub unflushed_bytes: u64,
    /// The bytes by which the live tables would be larger without compression.
    pub saved_bytes: u64,
}

impl<R: Rows + ?Sized> Rows for &R {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        (**self).get(key)
    }
    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        (**self).get_resident(key)
    }
    fn get_uncached(&self, key: &[u8]) -> Option<Blob> {
        (**self).get_uncached(key)
    }
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        (**self).scan(from, to, visit);
    }
    fn divide(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        (**self).divide(from, to)
    }
    fn deleted_between(&self, from: &[u8], to: &[u8]) -> usize {
        (**self).deleted_between(from, to)
    }
    fn run_jobs(&self, count: usize, job: &Job<'_>) -> Vec<Box<dyn Any + Send>> {
        (**self).run_jobs(count, job)
    }
    fn is_abandoned(&self) -> bool {
        (**self).is_abandoned()
    }
    fn disk_usage(&self) -> DiskUsage {
        (**self).disk_usage()
    }
    fn kept_bytes(&self) -> u64 {
        (**self).kept_bytes()
    }
}

/// A write or deletion of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWrite {
    /// The row's key, at most [`ROW_KEY_BYTES_MAX`] bytes.
    pub key: Blob,
    /// The new value, or `None` to delete the row.
    pub value: Option<Blob>,
}

/// The maximum length of a row key. The storage engine, fjall, stores key lengths in 16 bits.
pub const ROW_KEY_BYTES_MAX: usize = 65_535;

/// An in-memory backend for tests and simulation. Cloning is O(1), and a clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub struct MemRows {
    rows: Tree<Blob>,
}

impl MemRows {
    /// Applies `writes` in order.
    ///
    /// # Panics
    /// If a key is longer than [`ROW_KEY_BYTES_MAX`], because a real backend could not store it.
    pub fn write(&mut self, writes: &[RowWrite]) {
        for RowWrite { key, value } in writes {
            assert!(key.len() <= ROW_KEY_BYTES_MAX, "row key of {} bytes", key.len());
            match value {
                Some(value) => self.rows.insert(key, value.clone()),
                None => self.rows.remove(key),
            };
        }
    }

    /// Returns all rows in ascending key order.
    pub fn iter(&self) -> impl Iterator<Item = (Blob, &Blob)> {
        self.rows.range(&[], None).map(|(key, value)| (key.to_blob(), value))
    }
}

impl Rows for MemRows {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.rows.get(key).cloned()
    }

    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        self.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        assert!(from <= to, "a scan from {from:?} to {to:?}");
        let mut buffer = Vec::new();
        for (key, value) in self.rows.range(from, Some(to)) {
            key.copy_into(&mut buffer);
            if visit(&buffer, value.clone()).is_break() {
                return;
            }
        }
    }

    fn divide(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        self.rows.bounds().filter(|key| key.cmp(from).is_gt() && key.cmp(to).is_lt()).map(Key::to_blob).collect()
    }
}
