//! Operations on the data directory of a stopped Quorate or etcd member. (etcdutl)

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::ops::{Bound, ControlFlow};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use quorate_core::entry::Recovered;
use quorate_core::rows::{RowWrite, Rows};
use quorate_core::store::{self, LoadError, Store, TooNew};
use quorate_core::{Blob, Generation, LogIndex, NodeId};
use quorate_etcd::snapshot::{EtcdFile, Export, RaftPosition, SnapshotError, StorageVersion};
use quorate_member::backend::{Backend as _, BackendError, Backends as _};
use quorate_member::boot::Conflict;
use quorate_member::wal::{self, Inspected, WalError};

use crate::datadir::{DataDir, DataDirError};
use crate::file_disk::sync_dir;
use crate::fjall::{FjallBackend, FjallBackends, Options};
use crate::snapshot_file::{DiskFile, FileError};

/// Why an offline operation failed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The file cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file is not a valid etcd database.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The log is damaged.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The applied state cannot be opened.
    #[error(transparent)]
    State(#[from] BackendError),
    /// The applied state is damaged.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A newer version wrote the applied state.
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// The applied state was lost. The other members still have it.
    #[error("the applied state ends at entry {applied}, but the log begins after entry {start}")]
    StateLost {
        /// The last entry that the state contains.
        applied: LogIndex,
        /// The entry that the log continues.
        start: LogIndex,
    },
    /// Another file system error occurred.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl OfflineError {
    /// Whether another process holds a lock on the data, so that a retry may succeed.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::File(FileError::Locked(_)) | Self::DataDir(DataDirError::Locked(_)))
    }
}

/// Whether there is a data directory of Quorate at `path`.
#[must_use]
pub fn is_quorate(path: &Path) -> bool {
    path.join("member/format").is_file()
}

/// Where etcd keeps its database in the data directory at `path`.
#[must_use]
pub fn etcd_database(path: &Path) -> PathBuf {
    path.join("member/snap/db")
}

/// The data directory of Quorate whose applied state, `member/kv`, is at `path`.
#[must_use]
pub fn data_dir_of_state(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok().filter(|path| path.ends_with("member/kv"))?;
    path.ancestors().nth(2).filter(|data_dir| is_quorate(data_dir)).map(Path::to_owned)
}

/// Opens `path` as an etcd database, without verifying a snapshot's checksum. The path may be a snapshot file, a data
/// directory of etcd or Quorate, or Quorate's applied state without its log ([`data_dir_of_state`]).
///
/// # Errors
/// See [`OfflineError`].
pub fn open(path: &Path) -> Result<DiskFile, OfflineError> {
    if let Some(data_dir) = data_dir_of_state(path) {
        return snapshot(&Member::open_state(&data_dir)?);
    }
    match path.is_dir() {
        true if is_quorate(path) => snapshot(&Member::open(path)?),
        true => Ok(DiskFile::open(&etcd_database(path))?),
        false => Ok(DiskFile::open(path)?),
    }
}

/// Reclaims unused space in the data directory at `path`.
///
/// # Errors
/// See [`OfflineError`]. The data is unchanged.
pub fn defragment(path: &Path) -> Result<(), OfflineError> {
    if !is_quorate(path) {
        return rewrite(&etcd_database(path), None);
    }
    Member::open(path)?.backend.defragment()?()?;
    Ok(())
}

/// Sets the storage version of the etcd database at `path`.
///
/// # Errors
/// See [`OfflineError`]. The database is unchanged.
pub fn set_storage_version(path: &Path, version: StorageVersion) -> Result<(), OfflineError> {
    rewrite(path, Some(version))
}

/// Replaces the database at `path` by a copy without free pages.
fn rewrite(path: &Path, version: Option<StorageVersion>) -> Result<(), OfflineError> {
    let database = EtcdFile::open(DiskFile::open_alone(path)?)?;
    // etcd removes what is left of such a file when it starts.
    let temporary = path.with_file_name(format!("db.tmp.{}", std::process::id()));
    let write = || {
        let original = fs::metadata(path)?;
        let file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let mut out = BufWriter::new(file);
        database.copy(version, &mut out)?;
        let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.set_permissions(fs::Permissions::from_mode(original.mode()))?;
        lchown(&temporary, Some(original.uid()), Some(original.gid()))?;
        file.sync_all()?;
        Ok(fs::rename(&temporary, path)?)
    };
    if let Err(error) = write() {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_dir(path.parent().unwrap_or(Path::new(".")))?;
    Ok(database.source().retire()?)
}

/// Writes the member's state to an unnamed snapshot file, which disappears when it is closed.
fn snapshot(member: &Member) -> Result<DiskFile, OfflineError> {
    let mut rows = Overlay { below: member.backend.snapshot(), above: BTreeMap::new() };
    let log = member.log.as_ref();
    // No member has ID 0, so the replay builds no replies to clients.
    let mut store = Store::load(NodeId(0), &rows)?;
    let applied = store.applied().0;
    match log {
        Some(log) if applied < log.start_index => {
            return Err(OfflineError::StateLost { applied, start: log.start_index });
        }
        None if applied == LogIndex(0) => {
            let text = "the applied state is empty, because it was never flushed: all data is in the write-ahead log";
            return Err(DataDirError::refusal(&member.path, text.to_owned()).into());
        }
        _ => {}
    }
    // Apply all entries, as `--force-new-cluster` does, because any of them may have been acknowledged.
    let entries: Vec<_> =
        log.iter().flat_map(|log| &log.entries).filter(|entry| entry.index > applied).cloned().collect();
    for entries in entries.chunks(ENTRIES_MAX) {
        let batch = store.apply(entries, &rows);
        if let Some(reason) = batch.too_new {
            return Err(reason.into());
        }
        rows.write(batch.writes);
    }
    let voters = log.iter().flat_map(|log| log.config.voters.keys().copied()).collect();
    let (applied, applied_term) = store.applied();
    let position = RaftPosition { applied, term: log.map_or(applied_term, |log| log.hard_state.term), voters };
    let mut export = Export::new(store.view(), rows, &position);

    let name = member.path.join(format!("snapshot.tmp.{}", std::process::id()));
    let mut file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&name)?;
    fs::remove_file(&name)?;
    while let Some(piece) = export.next_piece() {
        file.write_all(&piece)?;
    }
    Ok(DiskFile::of(file)?)
}

/// This many entries are applied at once.
const ENTRIES_MAX: usize = 2048;

/// The data of a stopped Quorate member.
struct Member {
    /// `None` if only the applied state is read.
    log: Option<Recovered>,
    backend: FjallBackend,
    path: PathBuf,
    _data_dir: DataDir,
}

impl Member {
    fn open(path: &Path) -> Result<Self, OfflineError> {
        let data_dir = DataDir::open(path)?;
        let mut disk = data_dir.wal()?;
        wal::finish_replacing(&mut disk)?;
        let refusal = |conflict: Conflict| data_dir.refusal(&conflict.into());
        if !wal::exists(&mut disk)? {
            return Err(refusal(Conflict::LogMissing).into());
        }
        let contents = Inspected::read(&mut disk)?.contents;
        let (log, inventory) = (contents.recovered, data_dir.inventory()?);
        inventory.check_log(&log, contents.sequence).map_err(refusal)?;
        // Opening would create an empty generation next to the existing ones.
        if !inventory.generations.contains(&log.generation) {
            if log.start_index > LogIndex(0) {
                return Err(OfflineError::StateLost { applied: LogIndex(0), start: log.start_index });
            }
            if !inventory.generations.is_empty() {
                return Err(refusal(Conflict::Mixed).into());
            }
        }
        Self::on(path, data_dir, log.generation, Some(log))
    }

    /// Opens the latest applied state and ignores the log.
    fn open_state(path: &Path) -> Result<Self, OfflineError> {
        let data_dir = DataDir::open(path)?;
        let inventory = data_dir.inventory()?;
        inventory.check_generations().map_err(|conflict| data_dir.refusal(&conflict.into()))?;
        let missing = || DataDirError::refusal(path, "there is no applied state".to_owned());
        Self::on(path, data_dir, *inventory.generations.last().ok_or_else(missing)?, None)
    }

    fn on(
        path: &Path,
        data_dir: DataDir,
        generation: Generation,
        log: Option<Recovered>,
    ) -> Result<Self, OfflineError> {
        let mut backends = FjallBackends::new(&data_dir.kv(), Options::default())?;
        let backend = backends.open(generation, &store::applied_index)?;
        Ok(Self { log, backend, path: path.to_owned(), _data_dir: data_dir })
    }
}

impl Drop for Member {
    /// Restores file ownership, so that files created by root do not lock the server out.
    fn drop(&mut self) {
        if let Ok(owner) = fs::metadata(&self.path) {
            let _ = give(&self.path.join("member"), (owner.uid(), owner.gid()));
        }
    }
}

/// Makes everything at `path` that belongs to another user belong to `owner`.
fn give(path: &Path, owner: (u32, u32)) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if (metadata.uid(), metadata.gid()) != owner {
        lchown(path, Some(owner.0), Some(owner.1))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            give(&entry?.path(), owner)?;
        }
    }
    Ok(())
}

/// Rows with changes that are not stored.
struct Overlay<R> {
    below: R,
    above: BTreeMap<Blob, Option<Blob>>,
}

impl<R> Overlay<R> {
    fn write(&mut self, writes: Vec<RowWrite>) {
        self.above.extend(writes.into_iter().map(|write| (write.key, write.value)));
    }
}

impl<R: Rows> Rows for Overlay<R> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        match self.above.get(key) {
            Some(changed) => changed.clone(),
            None => self.below.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        if from >= to {
            return;
        }
        let mut above = self.above.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to))).peekable();
        let mut is_broken = false;
        self.below.scan(from, to, &mut |key, value| {
            let mut step = ControlFlow::Continue(());
            while let Some((changed, new)) = above.next_if(|(changed, _)| ***changed < *key) {
                if let Some(new) = new {
                    step = visit(changed, new.clone());
                }
                if step.is_break() {
                    is_broken = true;
                    return step;
                }
            }
            step = match above.next_if(|(changed, _)| ***changed == *key) {
                Some((_, Some(new))) => visit(key, new.clone()),
                Some((_, None)) => ControlFlow::Continue(()),
                None => visit(key, value),
            };
            is_broken = step.is_break();
            step
        });
        if is_broken {
            return;
        }
        for (key, new) in above {
            if let Some(new) = new
                && visit(key, new.clone()).is_break()
            {
                return;
            }
        }
    }
}
