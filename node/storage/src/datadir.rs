//! The data directory: its layout, its lock and its format check.
//!
//! ```text
//! <data-dir>/member/format           text: "quorate data directory, format <n>", then "features:" and their names
//! <data-dir>/member/wal/             the write-ahead log (see quorate_core::format::wal), or a link to it
//! <data-dir>/member/wal.moved-<n>/   the unused original of a log that was moved to `--wal-dir`
//! <data-dir>/member/wal-owner        the directory that made the link `wal`, so that a copy does not follow it
//! <data-dir>/member/log-stamp        text: the log's position at the last start or stop (see boot::Stamp)
//! <data-dir>/member/alone-<stamp>    empty; shows a single member that an older copy has overwritten `log-stamp`
//! <data-dir>/member/revision-ages    text: how old some revisions are, for automatic compaction
//! <data-dir>/member/kv/<generation>/ the applied state (see crate::fjall)
//! <data-dir>/member/kv.damaged-<n>/  an unused applied state, kept for an operator to inspect and remove
//! <data-dir>/member/expendable/      exists if a rebuild may delete the data to make room, instead of moving it aside
//! <data-dir>/member/forced           exists while `--force-new-cluster` is spent (see forced.rs)
//! <data-dir>/member/original         text: identifies the directory of the last start, so that a copy is recognized
//! <data-dir>/member/copied           exists until the cluster has accepted a copy as the member (see place.rs)
//! <data-dir>/member/peer-urls        text: the peer URLs in the flags, so that a change of them is recognized
//! <data-dir>/member/provisional-revision  text: the revision that a restored cluster raises (see provisional.rs)
//! <data-dir>/member/awaits-restore   exists if the first start found the cluster's history in the archive (see awaited.rs)
//! <data-dir>/member/differs          text: how the state of a migrating member differs from etcd's
//! <data-dir>/member/etcd-log/        etcd's recent entries, which a migrating member may have to pass on
//! <data-dir>/member/removed          exists if the member was removed from its cluster, and prevents a restart
//! <data-dir>/member/restored-cluster text: the members that a restore has created, until the state lists them
//! <data-dir>/member/lock             an empty file, locked by the process that uses the directory and never removed
//! <data-dir>/restoring/              a data directory that is being restored from a snapshot; never next to `member`
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_core::replica::RevisionAges;
use quorate_core::{Generation, NodeId};
use quorate_member::backend::BackendError;
use quorate_member::boot::{Inventory, Stamp, Storage};
use quorate_member::wal;
use quorate_system::memory::Memory;
use quorate_system::private;
use tracing::warn;

pub use self::ages::AgesFile;
use self::choice::check_no_etcd_data;
pub use self::difference::DifferenceMark;
pub use self::expendable::ExpendableMark;
pub use self::inspect::Inspection;
pub(crate) use self::lock::FlockGuard;
use self::lock::{LOCK, Lock};
pub use self::place::PlaceFiles;
use crate::file_disk::{FileDisk, sync_dir, write_atomically};
use crate::file_system::{disk_bytes, log_options};
use crate::fjall::{FjallBackends, Options};
use crate::format_file::{self, TITLE};

mod ages;
mod alone;
mod awaited;
pub(crate) mod choice;
mod difference;
mod expendable;
mod forced;
mod inspect;
mod inventory;
mod lock;
mod log_dir;
mod log_owner;
mod original;
mod place;
mod provisional;
mod restored_cluster;

/// The newest format that this build reads and writes. Format 2 may have compressed tables.
pub const FORMAT: u32 = 2;

/// Optional parts of the layout that this build understands: none yet.
const FEATURES: [&str; 0] = [];

/// The file that says that the member was removed from its cluster.
const REMOVED: &str = "removed";

/// The directory that a snapshot is restored into until the restore is complete. An interrupted restore leaves it
/// behind.
pub(super) const RESTORING: &str = "restoring";

/// A data directory that belongs to this process until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    member: PathBuf,
    syncs_log: bool,
    _lock: Lock,
    /// The lock of the directory that `member/wal` is a link to.
    wal_lock: Option<Lock>,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The file system failed, or its contents conflict (`InvalidData`).
    #[error("data directory {path}: {error}")]
    Io {
        /// The file or directory that the operation failed on.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// Another process uses it.
    #[error("data directory {0} is in use by another process")]
    Locked(PathBuf),
    /// Written by a newer build.
    #[error(
        "data directory {path} has format {format}, newer than this program's {FORMAT}: use a newer version of Quorate"
    )]
    Newer {
        /// Its `member` directory.
        path: PathBuf,
        /// Its format.
        format: u32,
    },
    /// Written by a build with a feature that this one lacks.
    #[error("data directory {path} uses feature {feature:?}, which this version of Quorate does not support")]
    Feature {
        /// Its `member` directory.
        path: PathBuf,
        /// The feature.
        feature: String,
    },
    /// A snapshot restore into the directory has not finished.
    #[error(
        "{0} is not complete: a snapshot restore is running or was interrupted. Run the restore again, or move its \
         subdirectory `restoring` aside"
    )]
    Incomplete(PathBuf),
    /// The directory is not empty, but contains no Quorate data.
    #[error(
        "{0} is not a quorate data directory: its `member` directory has no valid `format` file. Check --data-dir. If Quorate \
         wrote this directory, put `member/format` back: you can copy the file from another member"
    )]
    Foreign(PathBuf),
    /// etcd wrote it.
    #[error("{0} is a data directory of etcd: start quorate on it to convert it")]
    Etcd(PathBuf),
}

impl DataDirError {
    /// The error for contents of `path` that conflict. `text` names the conflict and the way out.
    pub(super) fn refusal(path: &Path, text: String) -> Self {
        Self::Io { path: path.to_owned(), error: io::Error::new(io::ErrorKind::InvalidData, text) }
    }
}

impl DataDir {
    /// Creates the data directory `path` if necessary, locks it and checks its format.
    ///
    /// # Errors
    /// See [`DataDirError`]. After an error nothing has changed, except that empty directories may have been created.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let (member, restoring) = (path.join("member"), path.join(RESTORING));
        // A restore that was interrupted after its last rename is complete, and has left an empty directory.
        if restoring.exists() && !(member.exists() && fs::remove_dir(&restoring).is_ok()) {
            return Err(DataDirError::Incomplete(path.to_owned()));
        }
        let io = |path: &Path| {
            let path = path.to_owned();
            move |error| DataDirError::Io { path, error }
        };
        let is_there = |folder: &&Path| folder.as_os_str().is_empty() || folder.exists();
        let above: Vec<&Path> = path.ancestors().skip(1).collect();
        let first = above.iter().position(is_there).unwrap_or(0);
        private::create_directory(&member).map_err(io(&member))?;
        let lock = Lock::take(path, &member)?;
        match fs::read_to_string(member.join("format")) {
            Ok(text) => {
                check_format(&text, &member)?;
                check_no_etcd_data(path, &member)?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                check_empty(path, &member)?;
                format_file::create(&member).map_err(io(&member.join("format")))?;
            }
            Err(error) => return Err(io(&member.join("format"))(error)),
        }
        // The storage engine's files follow the umask, so this directory keeps them private, also after a `cp -r`.
        private::restrict_if_possible(File::open(&member).map_err(io(&member))?);
        // If they existed, the process that made them may have been killed before it synced them.
        for folder in [&member, path] {
            sync_dir(folder).map_err(io(folder))?;
        }
        // Up to the first directory that existed before. A directory of another user may not be readable, and then cannot be
        // synced.
        for folder in &above[..above.len().min(first + 1)] {
            match sync_dir(folder) {
                Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                }
                synced => synced.map_err(io(folder))?,
            }
        }
        let wal_lock = match fs::read_link(member.join("wal")).map(|target| member.join(target)) {
            Ok(folder) if folder.exists() => Some(log_dir::lock_private(&folder)?),
            _ => None,
        };
        Ok(Self { member, syncs_log: true, _lock: lock, wal_lock })
    }

    /// Checks the format of the existing data directory `path`, and keeps servers out of it. Nothing is written.
    pub(crate) fn open_for_reading(path: &Path) -> Result<Self, DataDirError> {
        let (member, format) = (path.join("member"), path.join("member/format"));
        let text = fs::read_to_string(&format).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if is_etcd(path) => DataDirError::Etcd(path.to_owned()),
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
                DataDirError::refusal(path, "it has no file member/format. Pass the member's --data-dir".to_owned())
            }
            _ => DataDirError::Io { path: format, error },
        })?;
        check_format(&text, &member)?;
        check_no_etcd_data(path, &member)?;
        Ok(Self { _lock: Lock::share(path, &member)?, member, syncs_log: false, wal_lock: None })
    }

    /// Keeps servers out of the log in `folder`, without writing to it.
    pub(crate) fn lock_log_for_reading(&mut self, folder: &Path) -> Result<(), DataDirError> {
        self.wal_lock = folder.exists().then(|| Lock::share(folder, folder)).transpose()?;
        Ok(())
    }

    /// Opens the directory as [`DataDir::open`] does. Like etcd, it waits and logs a warning while another process
    /// holds the lock.
    ///
    /// # Errors
    /// See [`DataDirError`]. It never returns [`DataDirError::Locked`].
    pub async fn open_when_free(path: &Path) -> Result<Self, DataDirError> {
        /// A process that exits releases the locks of its data directory and of its log one after the other.
        const RELEASE_DELAY: Duration = Duration::from_secs(1);
        let attempt = async || {
            match Self::open(path) {
                Err(DataDirError::Locked(log)) if log != path => tokio::time::sleep(RELEASE_DELAY).await,
                opened => return opened,
            }
            Self::open(path).map_err(|error| match error {
                DataDirError::Locked(log) if log != path => {
                    let text = format!(
                        "its link member/wal points to {}, a log that another running member uses. If the data \
                         directory is a copy of that member's, correct --data-dir or move the copy aside",
                        log.display()
                    );
                    DataDirError::refusal(path, text)
                }
                error => error,
            })
        };
        when_free(attempt, |error| matches!(error, DataDirError::Locked(_))).await
    }

    /// Sets whether the log is synced. Without syncing, a power loss may lose acknowledged writes. (etcd:
    /// `--unsafe-no-fsync`)
    pub fn sync_log(&mut self, syncs: bool) {
        self.syncs_log = syncs;
    }

    /// The directory of the write-ahead log.
    ///
    /// # Errors
    /// It cannot be created, or `member/wal` is a link to a directory that does not exist.
    pub fn wal(&self) -> io::Result<FileDisk> {
        let wal = self.member.join("wal");
        if wal.is_symlink() && !wal.exists() {
            let text = format!(
                "{} links to {}, which does not exist. Mount its disk, or set --wal-dir to the log's new location",
                wal.display(),
                self.log_path().display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        Ok(FileDisk::new(&wal)?.syncing(self.syncs_log))
    }

    /// Returns the options for the log, whose segments are smaller on a small disk.
    #[must_use]
    pub fn log_options(&self) -> quorate_member::wal::Options {
        log_options(disk_bytes(&self.log_path()))
    }

    /// Whether the member that this directory belongs to was removed from its cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.member.join(REMOVED).exists()
    }

    /// Records that the member was removed from its cluster.
    ///
    /// # Errors
    /// The marker file cannot be written.
    pub fn mark_removed(&self) -> io::Result<()> {
        File::create(self.member.join(REMOVED))?.sync_all()?;
        sync_dir(&self.member)
    }

    /// The directory that contains the generations of applied state.
    #[must_use]
    pub fn kv(&self) -> PathBuf {
        self.member.join("kv")
    }

    /// Moves all applied state aside and returns its new path, or `None` if there is no state.
    ///
    /// # Errors
    /// The directory cannot be renamed.
    pub(crate) fn set_kv_aside(&self) -> io::Result<Option<PathBuf>> {
        if !self.kv().exists() {
            return Ok(None);
        }
        let free = unused_name(&self.member, "kv.damaged");
        fs::rename(self.kv(), &free)?;
        sync_dir(&self.member)?;
        Ok(Some(free))
    }

    /// Moves all applied state aside if it lacks `generation`, which the log refers to, and returns its new path. Such
    /// a state is from an earlier incarnation and may be the only copy. If `generation` exists, it has replaced the
    /// other generations, so they need not be kept.
    ///
    /// # Errors
    /// The directory cannot be read or renamed.
    pub(crate) fn set_old_kv_aside(&self, generation: Generation) -> io::Result<Option<PathBuf>> {
        if self.has_old_kv(generation)? { self.set_kv_aside() } else { Ok(None) }
    }

    /// Returns whether there is an applied state, but not `generation`.
    fn has_old_kv(&self, generation: Generation) -> io::Result<bool> {
        let names = names(&self.kv())?;
        // An incomplete generation is unusable. Its name has an extension.
        Ok(!names.contains(&generation.to_string()) && names.iter().any(|name| Path::new(name).extension().is_none()))
    }
}

/// The first of `<stem>-1`, `<stem>-2` and so on that does not exist in `folder`.
pub(super) fn unused_name(folder: &Path, stem: &str) -> PathBuf {
    (1_u64..).map(|n| folder.join(format!("{stem}-{n}"))).find(|path| !path.exists()).expect("some number is free")
}

/// The names of the entries of `folder`; none if it does not exist.
pub(crate) fn names(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Retries `attempt` while it fails because of another process's lock, and logs the reason for waiting.
pub(super) async fn when_free<T, E: std::fmt::Display>(
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
    is_locked: impl Fn(&E) -> bool,
) -> Result<T, E> {
    const PAUSE: Duration = Duration::from_millis(100);
    const WARN_INTERVAL: Duration = Duration::from_secs(10);
    let mut warned: Option<Instant> = None;
    loop {
        match attempt().await {
            Err(error) if is_locked(&error) => {
                if warned.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
                    warn!("{error}; waiting for the lock to be released");
                    warned = Some(Instant::now());
                }
            }
            done => return done,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Storage for &DataDir {
    type Disk = FileDisk;
    type Backends = FjallBackends;

    fn log(&mut self) -> io::Result<FileDisk> {
        self.wal()
    }

    fn state(&mut self, member: NodeId, generation: Generation) -> Result<FjallBackends, BackendError> {
        self.delete_expendable(generation).map_err(failed)?;
        if let Some(aside) = self.set_old_kv_aside(generation).map_err(failed)? {
            let aside = aside.display().to_string();
            warn!(
                aside,
                "moved aside the applied state of an earlier incarnation; keep it until all members are healthy again"
            );
        }
        Ok(FjallBackends::new(&self.kv(), Options::of(member))?.sized_for(Memory::at_start()))
    }

    fn put_state_aside(&mut self) -> Result<(), BackendError> {
        if let Some(aside) = self.set_kv_aside().map_err(failed)? {
            warn!(aside = aside.display().to_string(), "moved aside the applied state");
        }
        Ok(())
    }

    fn inventory(&mut self) -> io::Result<Option<Inventory>> {
        DataDir::inventory(self).map(Some)
    }

    fn stamp(&mut self, stamp: Stamp) {
        self.write_stamp(stamp);
        self.mark_original();
    }

    fn ages(&mut self) -> Option<RevisionAges> {
        self.ages_file().read()
    }

    fn is_force_spent(&mut self) -> io::Result<bool> {
        self.forced_mark().try_exists()
    }

    fn set_force_spent(&mut self, is_spent: bool) -> io::Result<()> {
        self.mark_forced(is_spent)
    }
}

fn failed(error: io::Error) -> BackendError {
    BackendError::Failed(error.to_string())
}

fn check_format(text: &str, member: &Path) -> Result<(), DataDirError> {
    let foreign = || DataDirError::Foreign(member.to_owned());
    let mut lines = text.lines();
    let format = lines.next().and_then(|line| line.strip_prefix(TITLE)).ok_or_else(foreign)?;
    let format: u32 = format.parse().map_err(|_| foreign())?;
    if format > FORMAT {
        return Err(DataDirError::Newer { path: member.to_owned(), format });
    }
    let features = lines.next().and_then(|line| line.strip_prefix("features:")).ok_or_else(foreign)?;
    match features.split_whitespace().find(|feature| !FEATURES.contains(feature)) {
        Some(feature) => Err(DataDirError::Feature { path: member.to_owned(), feature: feature.to_owned() }),
        None => Ok(()),
    }
}

/// A directory without a format file must be a new one.
fn check_empty(path: &Path, member: &Path) -> Result<(), DataDirError> {
    if is_etcd(path) {
        return Err(DataDirError::Etcd(path.to_owned()));
    }
    let io = |error| DataDirError::Io { path: member.to_owned(), error };
    for entry in fs::read_dir(member).map_err(io)? {
        let name = entry.map_err(io)?.file_name();
        if name != "format.tmp" && name != LOCK {
            return Err(DataDirError::Foreign(path.to_owned()));
        }
    }
    Ok(())
}

/// Whether the data directory at `path` is etcd's.
#[must_use]
pub fn is_etcd(path: &Path) -> bool {
    let member = path.join("member");
    member.join("snap").is_dir() && !member.join("format").exists() && !member.join("kv").exists()
}

/// Whether the data directory at `path` holds a log of Quorate or etcd. This does not lock the directory.
#[must_use]
pub fn has_log(path: &Path) -> bool {
    if is_etcd(path) {
        return true;
    }
    holds_log(&path.join("member/wal"))
}

/// Whether `folder` holds a log of Quorate.
#[must_use]
pub fn holds_log(folder: &Path) -> bool {
    let names = fs::read_dir(folder).into_iter().flatten().flatten();
    names.filter_map(|entry| entry.file_name().into_string().ok()).any(|name| wal::begins_log(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_created_locked_and_found_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deep/er/default.etcd");
        let first = DataDir::open(&path).unwrap();
        first.wal().unwrap();
        assert!(matches!(DataDir::open(&path), Err(DataDirError::Locked(_))));
        first.mark_removed().unwrap();
        drop(first);
        assert!(DataDir::open(&path).unwrap().is_removed());
    }

    #[test]
    fn the_log_can_be_in_a_folder_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let (path, wal) = (folder.path().join("a"), folder.path().join("disk/wal"));
        let open = || DataDir::open(&path).unwrap();
        let mut data_dir = open();
        data_dir.keep_log_in(&wal).unwrap();
        data_dir.keep_log_in(&wal).unwrap();
        data_dir.wal().unwrap();
        let mut other = DataDir::open(&folder.path().join("b")).unwrap();
        assert!(matches!(other.keep_log_in(&wal), Err(DataDirError::Locked(_))), "two members share no log");
        fs::write(wal.join("0000000000000001.wal"), "").unwrap();
        drop(data_dir);
        assert!(has_log(&path));
        open().keep_log_in(&folder.path().join("elsewhere")).unwrap();
        assert!(has_log(&path), "a log is never left behind");
        fs::write(folder.path().join("elsewhere/0000000000000001.wal"), "later").unwrap();
        let refused = open().keep_log_in(&wal).unwrap_err().to_string();
        assert!(refused.contains("two different write-ahead logs"), "{refused}");
        fs::rename(folder.path().join("elsewhere"), folder.path().join("moved")).unwrap();
        assert!(open().wal().unwrap_err().to_string().contains("Mount its disk"));
        open().keep_log_in(&folder.path().join("moved")).unwrap();
        assert!(has_log(&path), "it was moved by hand");
        open().keep_log_in(&path.join("member/wal")).unwrap();
        assert!(has_log(&path));
    }

    #[test]
    fn an_interrupted_move_of_the_log_is_completed() {
        let folder = tempfile::tempdir().unwrap();
        let (path, target) = (folder.path().join("a"), folder.path().join("disk"));
        let mut data_dir = DataDir::open(&path).unwrap();
        let (first, second) = ("0000000000000001.wal", "0000000000000002.wal");
        for (folder, names) in [(path.join("member/wal"), &[first, second][..]), (target.clone(), &[first, "copy.tmp"])]
        {
            fs::create_dir(&folder).unwrap();
            names.iter().for_each(|name| fs::write(folder.join(name), name).unwrap());
        }
        assert!(data_dir.keep_log_in(&path.join("member/wal/inside")).is_err());
        data_dir.keep_log_in(&target).unwrap();
        assert_eq!(fs::read_to_string(target.join(second)).unwrap(), second);
        assert!(path.join("member/wal").is_symlink() && path.join("member/wal.moved-1").join(second).exists());
    }

    #[test]
    fn a_restore_that_was_interrupted_after_its_last_rename_is_complete() {
        let folder = tempfile::tempdir().unwrap();
        drop(DataDir::open(folder.path()).unwrap());
        fs::create_dir(folder.path().join(RESTORING)).unwrap();
        DataDir::open(folder.path()).unwrap();
    }

    #[test]
    fn a_folder_may_be_in_one_that_cannot_be_read() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o300)).unwrap();
        for _ in 0..2 {
            DataDir::open(&folder.path().join("default.etcd")).unwrap();
        }
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o700)).unwrap();
    }

    #[test]
    fn a_log_that_is_replacing_another_counts_as_a_log() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("member/wal");
        fs::create_dir_all(&log).unwrap();
        for (name, is_log) in [("reserve", false), ("0000000000000001.wal.damaged-1", false), ("next", true)] {
            fs::write(log.join(name), "").unwrap();
            assert_eq!(has_log(folder.path()), is_log, "{name}");
        }
        fs::rename(log.join("next"), log.join("0000000000000001.wal")).unwrap();
        assert!(has_log(folder.path()));
    }

    #[test]
    fn the_applied_state_of_an_earlier_incarnation_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(folder.path()).unwrap();
        let aside = |n: u64| folder.path().join(format!("member/kv.damaged-{n}"));
        let (own, old) = (Generation(5), Generation(3));
        assert_eq!(data_dir.set_old_kv_aside(own).unwrap(), None, "there is none");
        fs::create_dir_all(data_dir.kv().join("5.filling")).unwrap();
        assert_eq!(data_dir.set_old_kv_aside(own).unwrap(), None, "nothing was ever there");
        for n in 1..=2 {
            fs::create_dir_all(data_dir.kv().join(old.to_string())).unwrap();
            assert_eq!(data_dir.set_old_kv_aside(own).unwrap(), Some(aside(n)));
            assert!(aside(n).join(old.to_string()).exists() && !data_dir.kv().exists());
        }
        for generation in [old, own] {
            fs::create_dir_all(data_dir.kv().join(generation.to_string())).unwrap();
        }
        assert_eq!(data_dir.set_old_kv_aside(own).unwrap(), None, "a snapshot has replaced it");
    }

    #[test]
    fn directories_of_other_programs_and_versions_are_refused_by_name() {
        let folder = tempfile::tempdir().unwrap();
        let open = |name: &str, file: &str, text: &str| {
            let path = folder.path().join(name);
            let file = path.join("member").join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
            DataDir::open(&path).unwrap_err().to_string()
        };
        let newer = open("newer", "format", "quorate data directory, format 3\nfeatures:\nwhat comes then\n");
        assert!(newer.contains("has format 3, newer than this program's 2"), "{newer}");
        let feature = open("feature", "format", "quorate data directory, format 1\nfeatures: blobs\n");
        assert!(feature.contains("uses feature \"blobs\""), "{feature}");
        let etcd = open("etcd", "snap/db", "");
        assert!(etcd.contains("is a data directory of etcd"), "{etcd}");
        for (name, file) in [("a", "format"), ("b", "other"), ("c", "wal/0000000000000001.wal")] {
            let foreign = open(name, file, "?");
            assert!(foreign.contains("not a quorate data directory"), "{foreign}");
        }
    }
}
