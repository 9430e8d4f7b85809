//! Creates a data directory from a snapshot file, to restore a cluster from a backup or to migrate it from etcd.
//!
//! Every member of the new cluster is restored from the same file with its own name, and is then started. A majority
//! starts the cluster on top of the restored state (`quorate_core::entry::RESTORED_LOG_START`). Members that start
//! later catch up like any follower. The data is built in a separate directory and moved into place
//! once all of it is durable.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::store::{Imported, import};
use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::InitialCluster;
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};
use quorate_member::backend::{BackendError, Backends as _, Filling as _};
use quorate_member::boot::{BootError, BootOptions, create_restored_log};

use crate::datadir::{DataDir, DataDirError, RESTORING};
use crate::file_disk::sync_dir;
use crate::fjall::{FjallBackends, Options};
use crate::naming::{UNNAMED, name_state};
use crate::offline::{self, OfflineError, Reading, Stopped};
use crate::room::{Room, Shortage};
use crate::snapshot_file::{Check, DiskFile, FileError};

mod bump;

pub use self::bump::{revision_clock, unseen_revision};

/// A restore reports its progress in about this many steps, because a report costs as much as writing a small row.
const PROGRESS_STEPS: u64 = 10_000;

/// The options of [`restore`]. (etcdutl: snapshot restore)
#[derive(Clone, Debug)]
pub struct Restore {
    /// The source: a snapshot file, etcd's `member/snap/db`, or a data directory of etcd or Quorate.
    pub file: PathBuf,
    /// The data directory to create. It must be empty or missing.
    pub data_dir: PathBuf,
    /// A separate directory for the log. It must not exist yet.
    pub wal_dir: Option<PathBuf>,
    /// Accept a file without a checksum, or with a wrong one.
    pub skip_hash_check: bool,
    /// Read only the database of a data directory, although its log may have later acknowledged writes.
    pub skip_log: bool,
    /// See [`quorate_core::store::Import::bump`]. With `None`, the restore chooses a revision that no client has seen.
    pub bump: Option<u64>,
    /// The new cluster. At a member's first start, it takes the place of `--initial-cluster` and its token.
    pub initial_cluster: InitialCluster,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The data directory is not empty. (etcd's text)
    #[error("data-dir {0:?} not empty or could not be read")]
    Occupied(PathBuf),
    /// The directory for the log exists. (etcd's text)
    #[error("wal-dir {0:?} exists")]
    WalDir(PathBuf),
    /// The cluster configuration is invalid.
    #[error(transparent)]
    Cluster(#[from] ConfigError),
    /// The file cannot be opened or fails its checksum.
    #[error(transparent)]
    File(#[from] FileError),
    /// Quorate's data directory cannot be read together with its log.
    #[error(
        "{0}. If only the log is lost or damaged, --skip-log restores the rest, which may lack acknowledged writes"
    )]
    Unreadable(OfflineError),
    /// The source data directory cannot be read.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The file is not a valid snapshot.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The data directory cannot be created.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The log cannot be created.
    #[error(transparent)]
    Log(#[from] BootError),
    /// The state cannot be written.
    #[error(transparent)]
    State(#[from] BackendError),
    /// Another file system error occurred.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl RestoreError {
    /// Whether another process holds a lock on the source, so that a retry may succeed.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        match self {
            Self::File(error) => matches!(error, FileError::Locked(_)),
            Self::Offline(error) => error.is_locked(),
            _ => false,
        }
    }
}

/// Creates the data directory. `progress` receives the number of bytes written and the file's length, and returns
/// whether to continue. The length may exceed the final count, because the file may have unused pages.
///
/// It first calls `warn` if a member would not accept writes on the target's disk. That is not an error, because the caller
/// may move the directory or delete older data before it starts the member.
///
/// # Errors
/// See [`RestoreError`]. The partial result is removed.
pub fn restore(
    options: &Restore,
    progress: &mut dyn FnMut(u64, u64) -> ControlFlow<()>,
    warn: &mut dyn FnMut(&Shortage),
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
    let (file, mut check) = open(options)?;
    let folders = [Some(target), options.wal_dir.as_ref()].into_iter().flatten();
    let created: Vec<&Path> =
        folders.flat_map(|folder| folder.ancestors().take_while(|path| is_missing(path))).collect();
    // Within the directory, since that may be a mount point.
    let part = target.join(RESTORING);
    if part.exists() {
        fs::remove_dir_all(&part)?;
    }
    let mut checked = Ok(());
    let made = EtcdFile::open(file).map_err(RestoreError::from).and_then(|file| {
        match Room::at(target, options.wal_dir.as_deref()).shortage_for_file(&file)? {
            Some(shortage) if shortage.prevents_writing() => return Err(RestoreError::Io(shortage.into())),
            Some(shortage) => warn(&shortage),
            None => {}
        }
        make(&file, options, &part, &mut |written, total| {
            if let Some(check) = check.take_if(|check| check.is_finished()) {
                checked = check.finish();
            }
            let next = if checked.is_ok() { progress(written, total) } else { ControlFlow::Break(()) };
            check.take_if(|_| next.is_break());
            next
        })
    });
    // A wrong checksum explains any other error.
    let checked = check.map_or(checked, Check::finish);
    let made = checked.map_err(RestoreError::from).and(made).and_then(|imported| {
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

/// Opens the source. Its checksum is verified while it is being read, unless there is none to verify.
fn open(options: &Restore) -> Result<(DiskFile, Option<Check>), RestoreError> {
    let (path, near) = (&options.file, options.data_dir.ancestors().find(|path| !is_missing(path)));
    let quorate = match offline::is_quorate(path) {
        true if options.skip_log => Some(path.join("member/kv")),
        true => Some(path.clone()),
        false => offline::data_dir_of_state(path).map(|whole| if options.skip_log { path.clone() } else { whole }),
    };
    if let Some(quorate) = quorate {
        let source = Stopped::open(&quorate, Reading::default()).map_err(|error| match error {
            error if error.is_locked() || options.skip_log => RestoreError::from(error),
            error => RestoreError::Unreadable(error),
        })?;
        source.check_restorable(false)?;
        return Ok((source.to_file(near)?, None));
    }
    let file = match etcd_member(path) {
        Some(member) if !options.skip_log => offline::open_with_log(&member, near)?,
        Some(member) if path.is_dir() => DiskFile::open(&member.join("snap/db"))?,
        _ if options.skip_hash_check => DiskFile::open(path)?,
        _ => {
            let file = DiskFile::open(path)?;
            let check = file.start_check(path)?;
            return Ok((file, Some(check)));
        }
    };
    Ok((file, None))
}

/// Returns etcd's `member` directory if `path` is a data directory or the database in one. `member` may have been renamed.
fn etcd_member(path: &Path) -> Option<PathBuf> {
    if path.is_dir() {
        return Some(path.join("member"));
    }
    let database =
        [std::path::absolute(path), path.canonicalize()].into_iter().flatten().find(|it| it.ends_with("snap/db"))?;
    let member = database.ancestors().nth(2)?;
    (member.ends_with("member") || member.join("wal").exists()).then(|| member.to_owned())
}

fn make(
    file: &EtcdFile<DiskFile>,
    options: &Restore,
    path: &Path,
    progress: &mut dyn FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Imported, RestoreError> {
    let mut data_dir = DataDir::open(path)?;
    if let Some(wal_dir) = &options.wal_dir {
        data_dir.keep_log_in(wal_dir)?;
    }
    let mut plan = file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)?;
    let mut v2 = file.v2()?;
    options.raise_counters(file, &mut plan, &mut v2)?;
    let mut filling = FjallBackends::new(&data_dir.kv(), Options::default())?.fill(UNNAMED)?;
    let (mut written, mut next_report) = (0, 0);
    let imported = import(file, &plan, None, &v2, &mut |key, value| {
        written += (key.len() + value.len()) as u64;
        if written >= next_report {
            next_report = written + file.bytes() / PROGRESS_STEPS;
            if progress(written, file.bytes()).is_break() {
                return Err(SnapshotError::Write("interrupted".to_owned()));
            }
        }
        filling.row(key, value).map_err(|error| SnapshotError::Write(error.to_string()))
    })?;
    filling.finish()?;
    data_dir.set_restored_cluster(&options.initial_cluster)?;
    let InitialCluster { cluster, member, ref members } = options.initial_cluster;
    // A flag from an earlier recovery would split this member from the others.
    data_dir.mark_forced(members.len() > 1)?;
    if options.is_provisional() {
        data_dir.mark_provisional(imported.revision)?;
    }
    let (incarnation, placeholder) = name_state(&data_dir, cluster, imported.hash)?;
    let voters = members.iter().map(|member| member.id).collect();
    let boot = BootOptions { cluster, member, voters, incarnation, joins: false, active_configs: None };
    // The log says where the state is, so it comes last.
    create_restored_log(data_dir.wal()?, data_dir.log_options(), &boot, placeholder)?;
    Ok(imported)
}
