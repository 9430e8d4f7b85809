//! Checks whether a disk has room for a member that does not exist yet, by the rule in [`quorate_member::space`].

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quorate_core::Blob;
use quorate_core::request::KeyRange;
use quorate_etcd::go::format_size;
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};
use quorate_member::space::margin_bytes;

use crate::file_system::{disk_bytes, free_bytes, log_options, nearest_existing};
use crate::snapshot_file::DiskFile;

/// A disk on which a member would not accept writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough disk space in {}: a member with {} of data needs {} free, and there is {}; free up or add {}",
    path.display(), format_size(*store_bytes), format_size(*needed_bytes), format_size(*free_bytes),
    format_size(needed_bytes - free_bytes)
)]
pub struct Shortage {
    path: PathBuf,
    store_bytes: u64,
    needed_bytes: u64,
    free_bytes: u64,
}

impl Shortage {
    /// Returns whether the data itself cannot be written. It allows for tables that compress very well.
    pub(crate) fn prevents_writing(&self) -> bool {
        self.free_bytes < (self.store_bytes / 2).min(self.store_bytes / 16 + new_log_bytes(u64::MAX))
    }
}

impl From<Shortage> for std::io::Error {
    fn from(shortage: Shortage) -> Self {
        Self::new(std::io::ErrorKind::StorageFull, shortage)
    }
}

/// Returns the free space that a new member needs for a store of `store_bytes`, with its log on the same disk. A small
/// disk needs less.
#[must_use]
pub fn new_member_bytes(store_bytes: u64) -> u64 {
    store_bytes.saturating_add(margin_bytes(u64::MAX) + new_log_bytes(u64::MAX))
}

/// Returns the size of a new log, which consists of a segment and the reserve for the next one.
fn new_log_bytes(disk_bytes: u64) -> u64 {
    2 * u64::from(log_options(disk_bytes).segment_bytes)
}

/// The free space for a data directory.
#[derive(Clone, Debug)]
pub struct Room {
    path: PathBuf,
    /// `None` if the file system reports no size. Every check then passes, as in a running member.
    free_bytes: Option<u64>,
    disk_bytes: u64,
    has_separate_log: bool,
}

impl Room {
    /// Measures the disk of `data_dir`. Neither directory needs to exist.
    #[must_use]
    pub fn at(data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let device = |path| nearest_existing(path).metadata().ok().map(|it| it.dev());
        Self {
            path: data_dir.to_owned(),
            free_bytes: free_bytes(nearest_existing(data_dir)),
            disk_bytes: disk_bytes(data_dir),
            has_separate_log: wal_dir.is_some_and(|wal_dir| device(wal_dir) != device(data_dir)),
        }
    }

    /// Returns the shortage for a new member whose store has this logical size.
    #[must_use]
    pub fn shortage(&self, store_bytes: u64) -> Option<Shortage> {
        let free_bytes = self.free_bytes?;
        // The margin and the log grow with the disk, so ask for an amount that also suffices if the disk is enlarged by it.
        let with_free = |&bytes: &u64| {
            let disk_bytes = self.disk_bytes.saturating_add(bytes - free_bytes);
            let log_bytes = if self.has_separate_log { 0 } else { new_log_bytes(disk_bytes) };
            Some(store_bytes.saturating_add(margin_bytes(disk_bytes) + log_bytes)).filter(|needed| *needed > bytes)
        };
        let needed_bytes = std::iter::successors(with_free(&free_bytes), with_free).last()?;
        Some(Shortage { path: self.path.clone(), store_bytes, needed_bytes, free_bytes })
    }

    /// Returns the shortage for a new member that imports `file`. Call this before the import is planned.
    ///
    /// The file is read only if its length does not fit, because it may consist mostly of unused pages.
    pub(crate) fn shortage_for_file(&self, file: &EtcdFile<DiskFile>) -> Result<Option<Shortage>, SnapshotError> {
        if self.shortage(file.bytes()).is_none() {
            return Ok(None);
        }
        let sizes = file.sizes()?;
        let mut bytes = sizes.lease_bytes + sizes.v2_bytes;
        sizes.each_key(&KeyRange::From(Blob::default()), &mut |_, key| bytes += key.live_bytes + key.history_bytes);
        Ok(self.shortage(bytes))
    }

    /// Returns the shortage for the database that has been written to the directory `kv` since the measurement. Long keys
    /// make a database larger than its logical size.
    pub(crate) fn shortage_for_written(&self, kv: &Path) -> Option<Shortage> {
        self.shortage(allocated_bytes(kv))
    }

    /// Returns the shortage for the conversion of this data directory, on which etcd may still run. `bytes_in_use` is the
    /// size that etcd reports. It includes the unused parts of pages, so the database is read if that size does not fit.
    #[must_use]
    pub fn shortage_for_conversion(&self, bytes_in_use: u64) -> Option<Shortage> {
        let estimate = self.shortage(bytes_in_use)?;
        let file = crate::conversion::peek_database(&self.path);
        file.and_then(|file| self.shortage_for_file(&file).ok()).unwrap_or(Some(estimate))
    }
}

/// Returns the space that the files below `directory` occupy.
fn allocated_bytes(directory: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(file) if file.is_file() => file.len().min(file.blocks() * BLOCK_BYTES),
        _ => allocated_bytes(&entry.path()),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_member_needs_its_data_its_log_and_the_margin_of_a_running_member() {
        const STORE: u64 = 1 << 30;
        let fits = |free_bytes, has_separate_log| {
            Room { path: "data".into(), free_bytes, disk_bytes: 8 * STORE, has_separate_log }.shortage(STORE).is_none()
        };
        for (log_bytes, is_separate) in [(128 << 20, false), (0, true)] {
            let enough = STORE + log_bytes + (128 << 20);
            assert_eq!([Some(enough - 1), Some(enough), None].map(|free| fits(free, is_separate)), [false, true, true]);
        }
    }

    #[test]
    fn a_missing_directory_has_the_disk_of_its_parent() {
        let room = Room::at(Path::new("missing/data"), Some(Path::new("missing/log")));
        assert!(!room.has_separate_log && room.shortage(u64::MAX).is_some_and(|it| it.prevents_writing()));
    }
}
