//! Makes a data directory from a snapshot file: to restore a cluster from a backup, or to move one over from etcd.
//!
//! Every member of the new cluster is restored from the same file, each with its own name. Then they are started. A
//! majority begins the cluster, on top of the state that they were given (`quorate_core::entry::RESTORED_LOG_START`);
//! those that come later start over and are given the cluster's state. The data is made in a folder of its own, and
//! moved into its place once all of it is durable.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::store::{Imported, import};
use quorate_core::{ClusterId, Incarnation};
use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::InitialCluster;
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};
use quorate_member::backend::{BackendError, Backends as _, Filling as _};
use quorate_member::boot::{BootError, BootOptions, create_restored_log};
use quorate_member::wal;

use crate::datadir::{DataDir, DataDirError, RESTORING};
use crate::file_disk::sync_dir;
use crate::fjall::{FjallBackends, Options};
use crate::offline::{self, OfflineError};
use crate::snapshot_file::{DiskFile, FileError};

/// What to restore, and to where. (etcdutl: snapshot restore)
#[derive(Clone, Debug)]
pub struct Restore {
    /// A snapshot file; or the file in etcd's data directory, `member/snap/db`; or a data directory of etcd or Quorate.
    pub file: PathBuf,
    /// The directory to make: it must be empty or missing.
    pub data_dir: PathBuf,
    /// Where its log is to be, if not in it: a folder that does not exist.
    pub wal_dir: Option<PathBuf>,
    /// Accept a file without a checksum, or with a wrong one.
    pub skip_hash_check: bool,
    /// See [`quorate_core::store::Import::bump`].
    pub bump: u64,
    /// The cluster, as each of its members will be configured when it starts.
    pub initial_cluster: InitialCluster,
}

/// Why nothing was made.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// There is something already. (etcd's text)
    #[error("data-dir {0:?} not empty or could not be read")]
    Occupied(PathBuf),
    /// The folder for the log exists. (etcd's text)
    #[error("wal-dir {0:?} exists")]
    WalDir(PathBuf),
    /// The cluster makes no sense.
    #[error(transparent)]
    Cluster(#[from] ConfigError),
    /// The file is not trusted.
    #[error(transparent)]
    File(#[from] FileError),
    /// The data directory that is to be read cannot be.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The file is no snapshot.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The directory cannot be made.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Its log cannot be begun.
    #[error(transparent)]
    Log(#[from] BootError),
    /// Its state cannot be written.
    #[error(transparent)]
    State(#[from] BackendError),
    /// The file system failed otherwise.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl RestoreError {
    /// Whether it may work once another process has ended.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        match self {
            Self::File(error) => matches!(error, FileError::Locked(_)),
            Self::Offline(error) => error.is_locked(),
            _ => false,
        }
    }
}

/// Makes the data directory. `progress` is told how many bytes were written, and how long the file is: it can be longer,
/// since it may have unused pages. It says whether to go on.
///
/// # Errors
/// See [`RestoreError`]; then nothing is left of it.
pub fn restore(
    options: &Restore,
    progress: &mut dyn FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Imported, RestoreError> {
    let target = &options.data_dir;
    let is_empty = match fs::read_dir(target) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == RESTORING)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    if !is_empty {
        return Err(RestoreError::Occupied(target.clone()));
    }
    if let Some(wal_dir) = options.wal_dir.as_ref().filter(|wal_dir| wal_dir.exists()) {
        return Err(RestoreError::WalDir(wal_dir.clone()));
    }
    let boot = BootOptions {
        cluster: options.initial_cluster.cluster,
        member: options.initial_cluster.member,
        voters: options.initial_cluster.members.iter().map(|member| member.id).collect(),
        incarnation: Incarnation(getrandom::u64().map_err(io::Error::from)?),
        joins: false,
        active_configs: None,
    };
    let file = open(options)?;
    let folders = [Some(target), options.wal_dir.as_ref()].into_iter().flatten();
    let created: Vec<&Path> =
        folders.flat_map(|folder| folder.ancestors().take_while(|path| is_missing(path))).collect();
    // Within the directory, since that may be a mount point.
    let part = target.join(RESTORING);
    if part.exists() {
        fs::remove_dir_all(&part)?;
    }
    let made = make(&file, options, &boot, &part, progress).and_then(|imported| {
        fs::rename(part.join("member"), target.join("member"))?;
        fs::remove_dir(&part)?;
        sync_dir(target)?;
        Ok(imported)
    });
    if made.is_err() {
        let _ = fs::remove_dir_all(&part);
        let _ = options.wal_dir.as_ref().map(fs::remove_dir_all);
        created.into_iter().for_each(|folder| drop(fs::remove_dir(folder)));
    }
    made
}

fn is_missing(path: &Path) -> bool {
    !path.as_os_str().is_empty() && !path.exists()
}

fn open(options: &Restore) -> Result<EtcdFile<DiskFile>, RestoreError> {
    let file = match options.file.is_dir() {
        false if !options.skip_hash_check => DiskFile::open_checked(&options.file)?,
        _ => offline::open(&options.file)?,
    };
    Ok(EtcdFile::open(file)?)
}

fn make(
    file: &EtcdFile<DiskFile>,
    options: &Restore,
    boot: &BootOptions,
    path: &Path,
    progress: &mut dyn FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Imported, RestoreError> {
    let mut data_dir = DataDir::open(path)?;
    if let Some(wal_dir) = &options.wal_dir {
        data_dir.keep_log_in(wal_dir)?;
    }
    let mut plan = file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)?;
    plan.bump = options.bump;
    let mut filling = FjallBackends::new(&data_dir.kv(), Options::default())?.fill(boot.generation())?;
    let mut written = 0;
    let imported = import(file, &plan, &mut |key, value| {
        written += (key.len() + value.len()) as u64;
        if progress(written, file.bytes()).is_break() {
            return Err(SnapshotError::Write("interrupted".to_owned()));
        }
        filling.row(key, value).map_err(|error| SnapshotError::Write(error.to_string()))
    })?;
    filling.finish()?;
    // The log says where the state is, so it comes last.
    create_restored_log(data_dir.wal()?, wal::Options::default(), boot, awaited(boot.cluster, imported.hash))?;
    Ok(imported)
}

/// Names the members of a restored cluster that have not joined yet: the same for all that are made from one state. Its
/// highest bit is set, so that it is a large number whatever the hash is.
pub(super) fn awaited(cluster: ClusterId, state_hash: u64) -> Incarnation {
    Incarnation((cluster.0.rotate_left(32) ^ state_hash) | 1 << 63)
}
