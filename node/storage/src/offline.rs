//! Operations on the data directory of a stopped Quorate or etcd member. (etcdutl)

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use quorate_core::LogIndex;
use quorate_core::store::{self, LoadError, TooNew};
use quorate_etcd::snapshot::{EtcdFile, SnapshotError, StorageVersion};
use quorate_member::backend::{Backend as _, BackendError, Backends as _};
use quorate_member::wal::WalError;
use rustix::process::geteuid;

use crate::conversion;
use crate::datadir::{DataDir, DataDirError};
use crate::file_disk::sync_dir;
use crate::fjall::{FjallBackends, Options};
use crate::scratch::Scratch;
use crate::snapshot_file::{DiskFile, FileError};

mod export;
pub(crate) mod log;
mod overlay;
mod rollback;
pub(crate) mod stopped;

pub use export::write_snapshot;
pub use rollback::finish_rollback;
pub use stopped::{Reading, Stopped, salvage_members};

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
pub(crate) fn data_dir_of_state(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok().filter(|path| path.ends_with("member/kv"))?;
    path.ancestors().nth(2).filter(|data_dir| is_quorate(data_dir)).map(Path::to_owned)
}

/// Opens `path` as an etcd database, without verifying a snapshot's checksum. The path may be a snapshot file, a data
/// directory of etcd or Quorate with its log, or Quorate's applied state without its log (`data_dir_of_state`).
///
/// # Errors
/// See [`OfflineError`].
pub fn open(path: &Path) -> Result<DiskFile, OfflineError> {
    match path.is_dir() {
        true if is_quorate(path) || data_dir_of_state(path).is_some() => {
            Stopped::open(path, Reading::default())?.to_file(None)
        }
        true => open_with_log(&path.join("member"), None),
        false => Ok(DiskFile::open(path)?),
    }
}

/// Returns etcd's data in its directory `member` as a database that includes all entries of its log. etcd commits its
/// database only every 100 ms, so after a crash the last acknowledged writes are only in the log. Temporary files go to
/// the directory `near` if possible.
pub(crate) fn open_with_log(member: &Path, near: Option<&Path>) -> Result<DiskFile, OfflineError> {
    let path = member.join("snap/db");
    let database = EtcdFile::open(DiskFile::open(&path)?)?;
    let scratch = Scratch::new(near)?;
    let replayed = conversion::replay(member, &database, scratch.path()).map_err(|reason| {
        io::Error::other(format!(
            "cannot replay etcd's write-ahead log in {}, which may have the last acknowledged writes: {reason}. If etcd \
             ran with --wal-dir, link that path to the log. To do without those writes, pass --skip-log to `snapshot \
             restore`, or {} to another command",
            member.join("wal").display(),
            path.display()
        ))
    })?;
    match replayed {
        Some(data_dir) => Stopped::open(&data_dir, Reading::default())?.to_file(near),
        None => Ok(DiskFile::open(&path)?),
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
    defragment_state(path)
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

/// Merges the tables of Quorate's applied state. The log is only read.
fn defragment_state(path: &Path) -> Result<(), OfflineError> {
    DataDir::open_for_reading(path)?.check_log_is_own()?;
    let owner = fs::metadata(path.join("member/format"))?;
    let data_dir = DataDir::open(path)?;
    let merge = || {
        let log = stopped::checked_log(&data_dir, &data_dir.log_path())?;
        // Opening a missing generation would create it.
        if data_dir.inventory()?.generations.contains(&log.generation) {
            let mut backends = FjallBackends::new(&data_dir.kv(), Options::default())?;
            backends.open(log.generation, &store::applied_index)?.defragment()?()?;
        }
        Ok(())
    };
    let merged: Result<(), OfflineError> = merge();
    // Files that root has created would lock the server out.
    let is_root_guest = geteuid().is_root() && owner.uid() != ROOT;
    let given = if is_root_guest { give(&path.join("member"), &owner) } else { Ok(()) };
    merged.and(given.map_err(Into::into))
}

const ROOT: u32 = 0;

/// Gives root's files in `folder` the user and the group of `owner`.
fn give(folder: &Path, owner: &fs::Metadata) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.uid() == ROOT {
            lchown(&path, Some(owner.uid()), Some(owner.gid()))?;
        }
        if metadata.is_dir() {
            give(&path, owner)?;
        }
    }
    Ok(())
}
