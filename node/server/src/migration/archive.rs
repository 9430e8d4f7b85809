//! Connects [`quorate_etcd::archive`] to the data directory and to the member's threads.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use quorate_core::LogIndex;
use quorate_core::replica::Replica;
use quorate_etcd::archive::{Lookup, Reader, Run, Writer};
use quorate_etcd::etcd_dir::sequence;
use quorate_member::disk::Disk as _;
use quorate_storage::file_disk::FileDisk;
use tracing::warn;

/// The archive's directory, relative to the data directory.
const DIRECTORY: &str = "member/etcd-log";
/// With `--wal-dir`, the files are in this subdirectory of it instead, because each write of the log waits for them.
const IN_WAL_DIR: &str = "etcd-log";
/// The log of the etcd that the member has replaced, relative to the data directory, unless it is in `--wal-dir`.
const ETCDS_LOG: &str = "member.etcd/wal";
/// The size of a full archive.
const BYTES_MAX: u64 = 1 << 30;
/// The archive takes at most one part in this many of the space that is free when the member starts.
const FREE_SPACE_PARTS: u64 = 4;

/// The originals of etcd's entries. The member can follow etcd without them, so an error only closes the archive.
#[derive(Default)]
pub(crate) struct Archive {
    /// [`DIRECTORY`]. If it is missing, any files in `--wal-dir` belong to another data directory.
    inside: PathBuf,
    /// The directory with the files.
    path: PathBuf,
    pending: Mutex<Vec<Run>>,
    writer: Mutex<Option<Writer<FileDisk>>>,
    reader: Mutex<Option<Reader<FileDisk>>>,
}

impl Archive {
    /// Opens the archive in the locked data directory if `replica` follows etcd, and otherwise deletes it.
    pub(crate) fn open(data_dir: &Path, wal_dir: Option<&Path>, syncs: bool, replica: &Replica) -> Self {
        let inside = data_dir.join(DIRECTORY);
        let path = wal_dir.map_or_else(|| inside.clone(), |wal_dir| wal_dir.join(IN_WAL_DIR));
        let mut archive = Self { inside, path, ..Self::default() };
        // Next to an empty log, the files would be those of an earlier member.
        if !replica.follows_etcd() || replica.raft().status().last == LogIndex(0) || !archive.inside.exists() {
            archive.delete();
        }
        if replica.follows_etcd()
            && let Err(error) = archive.open_files(data_dir, wal_dir, syncs, replica)
        {
            archive.give_up(&error);
        }
        archive
    }

    fn open_files(
        &mut self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        syncs: bool,
        replica: &Replica,
    ) -> io::Result<()> {
        let (identity, inside) = (replica.raft().identity(), data_dir.join(ETCDS_LOG));
        let etcds = wal_dir.and_then(etcds_log).or_else(|| etcds_log(&inside));
        let etcds = etcds.map(|disk| (disk, identity.cluster, identity.member));
        self.reader = Some(Reader::new(FileDisk::new(&self.path)?, etcds)).into();
        let disk = FileDisk::new(&self.path)?.syncing(syncs);
        FileDisk::new(&self.inside)?;
        let space = quorate_storage::file_system::Capacity::of(&self.path);
        let share = space.map_or(BYTES_MAX, |space| space.free_bytes / FREE_SPACE_PARTS);
        self.writer = Some(Writer::open(disk, share.min(BYTES_MAX))?).into();
        Ok(())
    }

    /// Queues `runs` for the next [`Archive::flush`]. Only this method never waits for the disk.
    pub(crate) fn add(&self, run: Run) {
        self.pending.lock().expect("no holder panics").push(run);
    }

    /// Makes the queued runs durable.
    pub(crate) fn flush(&self) {
        let mut writer = self.writer.lock().expect("no holder panics");
        let runs = std::mem::take(&mut *self.pending.lock().expect("no holder panics"));
        if let Some(Err(error)) = writer.as_mut().map(|writer| writer.append(&runs)) {
            *writer = None;
            drop(writer);
            self.give_up(&error);
        }
    }

    /// Returns the result of [`Reader::find`], or `None` after an error.
    pub(crate) fn find(&self, lookup: Lookup) -> Option<Run> {
        self.flush();
        let found = self.reader.lock().expect("no holder panics").as_mut()?.find(lookup);
        found
            .inspect_err(|error| warn!(error = error.to_string(), "cannot read the entries that an etcd lacks"))
            .ok()?
    }

    /// Closes the archive, and frees its space.
    pub(crate) fn delete(&self) {
        *self.writer.lock().expect("no holder panics") = None;
        *self.reader.lock().expect("no holder panics") = None;
        for path in [&self.path, &self.inside] {
            let _ = fs::remove_dir_all(path); // There may be none, and the next start tries again.
        }
    }

    /// Deletes the archive, because the entries before a gap are of no use, and the disk may be full.
    fn give_up(&self, error: &io::Error) {
        warn!(
            path = self.path.display().to_string(),
            error = error.to_string(),
            "cannot keep etcd's entries, so this member cannot pass them on to a lagging etcd; fix the disk, and restart it"
        );
        self.delete();
    }
}

/// Opens the directory `path` if it has files of etcd's log.
fn etcds_log(path: &Path) -> Option<FileDisk> {
    let mut disk = path.is_dir().then(|| FileDisk::new(path))?.ok()?;
    disk.list().ok()?.iter().any(|name| sequence(name).is_some()).then_some(disk)
}
