//! Converts an etcd data directory to a Quorate data directory. [`quorate_etcd::etcd_dir`] interprets the files.
//!
//! ```text
//! <data-dir>/member            etcd's data, until the conversion is complete
//! <data-dir>/takeover/member   Quorate's data, until the conversion is complete
//! <data-dir>/member.etcd       etcd's data afterwards, unchanged except for the marker file `taken-over`
//! <data-dir>/member.etcd-<n>   an earlier `member.etcd`, if a restored backup was converted since
//! ```
//!
//! With `--wal-dir`, the files of both logs share one directory. Their names differ.
//!
//! None of etcd's data changes until `member` is renamed, so an interrupted conversion starts again from the beginning.
//! Between the two renames `member` does not exist, and the next start finishes the remaining steps.
//!
//! The original data is marked and is never converted again. The member may have voted and acknowledged entries since
//! the conversion, and an old state that joined under the same identity would have forgotten those promises.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::entry::{HardState, Identity, RESTORED_LOG_START, Recovered, RecoveryState};
use quorate_core::request::Member;
use quorate_core::store::{Change, History, Import, import};
use quorate_core::{Blob, Generation, Incarnation, LogIndex, NodeId, Revision, Term, Ttl};
use quorate_etcd::etcd_dir::{
    self, Conversion, DatabaseInfo, LogError, LogReader, Replay, SnapshotContents, Unsupported, V2Store, WrittenLog,
    sequence, snapshot_cluster, snapshot_learners,
};
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};
use quorate_member::backend::{BackendError, Backends as _, Filling as _};
use quorate_member::boot::create_log_of;
use quorate_member::wal::WalError;
use quorate_system::private;
use quorate_system::service_manager::{self, State};
use tracing::{info, warn};

use crate::datadir::{DataDir, DataDirError, is_etcd, unused_name, when_free};
use crate::file_disk::sync_dir;
use crate::fjall::{FjallBackends, Options};
use crate::naming::{UNNAMED, name_state};
use crate::room::{Room, Shortage};
use crate::snapshot_file::{DiskFile, FileError};

/// The error of a failed conversion. etcd's data directory is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("cannot take over etcd's data directory {}, which is unchanged: {reason}", path.display())]
pub struct ConversionError {
    /// The data directory.
    pub path: PathBuf,
    /// The cause.
    pub reason: Reason,
}

/// See [`ConversionError`].
#[derive(Debug, thiserror::Error)]
pub enum Reason {
    /// The directory was already converted.
    #[error(
        "it was taken over before, and its cluster may have accepted writes since. To join that cluster, move {} out of the \
         data directory and start with --initial-cluster-state existing. To start again from this state and lose all \
         later writes, make sure that no member runs on Quorate any more, and remove the marker file {}",
        member.display(), mark.display()
    )]
    Repeated {
        /// The path of its `member` directory.
        member: PathBuf,
        /// The path of the marker file.
        mark: PathBuf,
    },
    /// The original of another conversion is in the way.
    #[error(
        "{} already exists from another takeover, so `member` may be an outdated copy of etcd's data. If it is the \
         data that you want, move member.etcd out of the data directory", .0.display()
    )]
    Occupied(PathBuf),
    /// Its database is older than its snapshot.
    #[error("its database contains entries up to {applied}, but its snapshot contains entries up to {snapshot}")]
    OldDatabase {
        /// The last entry in the database.
        applied: LogIndex,
        /// The last entry in the snapshot.
        snapshot: LogIndex,
    },
    /// The database cannot be opened.
    #[error(transparent)]
    File(#[from] FileError),
    /// The database is damaged.
    #[error("{0}")]
    Database(#[from] SnapshotError),
    /// The log is damaged.
    #[error(transparent)]
    Log(#[from] LogError),
    /// etcd's data uses a feature that Quorate does not support.
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// Quorate's directory cannot be created.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Its state cannot be written.
    #[error(transparent)]
    State(#[from] BackendError),
    /// Its log cannot be written.
    #[error(transparent)]
    OwnLog(#[from] WalError),
    /// Another file system error occurred.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The file in etcd's directory that says that it was converted.
const MARK: &str = "taken-over";

/// The longest file of etcd's log. etcd begins a new file after the write that passes 64 MB.
const LOG_FILE_BYTES_MAX: u64 = 2 << 30;

/// The longest snapshot file (`*.snap`). It holds the members and the v2 data.
const SNAPSHOT_FILE_BYTES_MAX: u64 = 2 << 30;

const MARK_TEXT: &str =
    "Quorate has taken over this data directory of etcd. docs/guides/migration.md says how to go back.\n";

/// The flags that decide what the entries in etcd's log do. They are expected to be the ones that etcd ran with.
#[derive(Clone, Copy, Debug)]
pub struct Flags {
    /// The value of `--bcrypt-cost`.
    pub bcrypt_cost: u32,
    /// The value of `--max-learners`.
    pub learners_max: u32,
    /// The shortest lease TTL, which is derived from `--election-timeout`.
    pub ttl_min: Ttl,
}

/// Converts the data directory at `path` if it is etcd's, which ran with `flags`. The log is read from `wal_dir` if it is
/// there. Waits while etcd uses the directory.
///
/// # Errors
/// See [`ConversionError`].
pub async fn convert(path: &Path, wal_dir: Option<&Path>, flags: Flags) -> Result<(), ConversionError> {
    const LINE_INTERVAL: Duration = Duration::from_secs(10);
    let attempt = async || {
        let changes = Arc::new(AtomicU64::new(0));
        let work = (Paths::of(path, wal_dir), Arc::clone(&changes));
        let mut work = tokio::task::spawn_blocking(move || work.0.convert(flags, &work.1));
        loop {
            tokio::select! {
                done = &mut work => return done.unwrap_or_else(|error| Err(io::Error::other(error).into())),
                () = tokio::time::sleep(LINE_INTERVAL) => {
                    let changes = changes.load(Ordering::Relaxed);
                    let _ = service_manager::notify(State::Starting); // At worst the next start begins anew.
                    info!(changes, "taking over etcd's data directory; each change in its database is read four times");
                }
            }
        }
    };
    let done = when_free(attempt, |reason| matches!(reason, Reason::File(FileError::Locked(_)))).await;
    done.map_err(|reason| ConversionError { path: path.to_owned(), reason })
}

/// Returns the members that etcd's data directory at `path` lists, ordered by ID, so that the caller can ask them about
/// their cluster before a conversion. The directory is not changed, and etcd may still be running on it.
///
/// The list may lack the most recent changes. It is empty if the directory is not etcd's, was converted before, or
/// cannot be read.
#[must_use]
pub fn peer_urls(path: &Path) -> Vec<Member> {
    peek(path).map(|info| info.members.iter().cloned().collect()).unwrap_or_default()
}

/// Reads the metadata of etcd's database without locking it, if the directory is waiting for a conversion.
fn peek(path: &Path) -> Option<DatabaseInfo> {
    peek_database(path)?.info().ok()
}

/// Opens etcd's database without locking it, if the directory is waiting for a conversion.
pub(crate) fn peek_database(path: &Path) -> Option<EtcdFile<DiskFile>> {
    if !is_etcd(path) || path.join("member").join(MARK).exists() {
        return None;
    }
    // A running etcd may change a page while it is read. The reader then returns an error.
    let file = DiskFile::of(fs::File::open(path.join("member/snap/db")).ok()?).ok()?;
    EtcdFile::open(file).ok()
}

/// Returns whether etcd's data directory at `path` has v2 keys, users or roles in its last snapshot file, or writes some in
/// the log after it. The directory is not changed. It is false if the directory cannot be read, which a conversion reports.
#[must_use]
pub fn has_v2_data(path: &Path, wal_dir: Option<&Path>) -> bool {
    let paths = Paths::of(path, wal_dir);
    // This saves reading the log of etcd 3.6 and later.
    let info = peek(path).filter(|info| info.storage_version.is_empty());
    info.is_some_and(|info| paths.read_log(info.applied).is_ok_and(|log| paths.has_v2_data(&info, &log)))
}

/// Reads the log of etcd's data directory at `path`, if the directory is waiting for a conversion.
pub(crate) fn peek_log(path: &Path) -> Option<WrittenLog> {
    Paths::of(path, None).read_log(peek(path)?.applied).ok()
}

/// Converts `database` and the log in etcd's directory `member` to a data directory below `scratch`, and returns its path.
/// Returns `None` if the log adds nothing to the database. etcd's files are not changed.
pub(crate) fn replay(member: &Path, database: &EtcdFile<DiskFile>, scratch: &Path) -> Result<Option<PathBuf>, Reason> {
    /// The default of etcd's `--bcrypt-cost`.
    const BCRYPT_COST: u32 = 10;
    let paths = Paths { member: member.to_owned(), ..Paths::of(scratch, None) };
    let Found { received, info, log } = paths.read(database)?;
    // The v2 data is never in the database.
    if received.is_none() && log.last <= info.applied && !paths.has_v2_data(&info, &log) {
        return Ok(None);
    }
    let Replay { learners_max, ttl_min, .. } = Replay::default();
    paths.make(database, Flags { bcrypt_cost: BCRYPT_COST, learners_max, ttl_min }, &AtomicU64::new(0))?;
    Ok(Some(paths.new))
}

/// Returns whether a running etcd has locked its database in the data directory at `path`.
#[must_use]
pub fn is_in_use(path: &Path) -> bool {
    matches!(DiskFile::open(&path.join("member/snap/db")), Err(FileError::Locked(_)))
}

/// The directories of the table above.
struct Paths {
    data_dir: PathBuf,
    member: PathBuf,
    new: PathBuf,
    original: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl Paths {
    fn of(path: &Path, wal_dir: Option<&Path>) -> Self {
        let join = |name: &str| path.join(name);
        Self {
            data_dir: path.to_owned(),
            member: join("member"),
            new: join("takeover"),
            original: join("member.etcd"),
            wal_dir: wal_dir.map(Path::to_owned),
        }
    }

    fn convert(&self, flags: Flags, changes: &AtomicU64) -> Result<(), Reason> {
        if !self.member.exists() && self.original.exists() && self.new.join("member").exists() {
            let _lock = DiskFile::open_alone(&self.original.join("snap/db"))?;
            return Ok(self.finish()?);
        }
        if !is_etcd(&self.data_dir) {
            let _ = fs::remove_dir(&self.new); // It is empty if the last step of a conversion was interrupted.
            return Ok(());
        }
        let database = EtcdFile::open(DiskFile::open_alone(&self.member.join("snap/db"))?)?;
        let mark = self.member.join(MARK);
        if mark.exists() {
            return Err(Reason::Repeated { member: self.member.clone(), mark });
        }
        if self.original.exists() {
            // Swapping `member` for a restored backup is deliberate. Any other data of etcd may predate the last conversion.
            if !self.read(&database)?.log.is_restored() {
                return Err(Reason::Occupied(self.original.clone()));
            }
            fs::rename(&self.original, unused_name(&self.data_dir, "member.etcd"))?;
            sync_dir(&self.data_dir)?;
        }
        self.clear()?;
        if let Err(reason) = self.make(&database, flags, changes) {
            let _ = self.clear();
            return Err(self.explain(reason));
        }
        fs::rename(&self.member, &self.original)?;
        Ok(self.finish()?)
    }

    /// Adds the way out to the error for a log of Quorate that is in the directory of `--wal-dir` already.
    fn explain(&self, reason: Reason) -> Reason {
        match (&reason, &self.wal_dir) {
            (Reason::OwnLog(WalError::Io(error)), Some(wal_dir)) if error.kind() == io::ErrorKind::AlreadyExists => {
                // The names of etcd's files have a dash, and the conversion may need those files.
                two_logs(wal_dir, "the *.wal files without a dash in their names")
            }
            _ => reason,
        }
    }

    /// Removes the leftovers of an earlier attempt.
    fn clear(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Puts Quorate's directory into the place of etcd's, which has been renamed.
    fn finish(&self) -> io::Result<()> {
        private::restrict_if_possible(fs::File::open(&self.original)?);
        let mut mark = fs::File::create(self.original.join(MARK))?;
        mark.write_all(MARK_TEXT.as_bytes())?;
        mark.sync_all()?;
        sync_dir(&self.original)?;
        sync_dir(&self.data_dir)?;
        fs::rename(self.new.join("member"), &self.member)?;
        sync_dir(&self.data_dir)?;
        self.clear()?;
        let original = self.original.display().to_string();
        info!(original, "took over etcd's data directory; its original is kept until you remove it");
        Ok(())
    }

    /// Builds Quorate's directory from etcd's open database and its log.
    fn make(&self, database: &EtcdFile<DiskFile>, flags: Flags, changes: &AtomicU64) -> Result<(), Reason> {
        let Found { received, info, log } = self.read(database)?;
        let database = received.as_ref().unwrap_or(database);
        let room = Room::at(&self.data_dir, self.wal_dir.as_deref());
        // The import reports a damaged history, if it needs that history.
        require_room(room.shortage_for_file(database).unwrap_or_default())?;
        let (snapshot, snapshot_learners) = self.read_snapshot(log.snapshot)?;
        let Import { auth, alarms, .. } = database.import_member(info.applied, Term(0))?;
        let (Flags { learners_max, ttl_min, .. }, database_learners) = (flags, database.learners()?);
        let replay = Replay { learners_max, ttl_min, auth, alarms, database_learners, snapshot_learners };
        if snapshot.0.members.is_none() && log.snapshot.0 > LogIndex(0) && info.storage_version.is_empty() {
            warn!("etcd's snapshot file in member/snap is missing, so any v2 data in it cannot be taken over");
        }
        if let Some((file, offset)) = &log.torn_at {
            warn!(
                file,
                offset, "the write-ahead log of etcd has a torn tail, which was never acknowledged and is left out"
            );
        }
        let hash = |password: &str, salt| {
            let hash = bcrypt::hash_with_salt(password, flags.bcrypt_cost, salt);
            hash.map_or_else(|_| String::new(), |hash| hash.format_for_version(bcrypt::Version::TwoA))
        };
        let (last, is_restored) = (log.last, log.is_restored());
        let (Conversion { members, log }, mut v2) = etcd_dir::convert(&info, log, snapshot, replay, &hash)?;
        // etcdutl keeps the v2 data of a backup in the database.
        if is_restored && v2.is_unused() {
            v2 = database.v2()?;
        }
        info!(
            data_dir = self.data_dir.display().to_string(),
            cluster_id = format!("{:x}", log.identity.cluster.0),
            member_id = format!("{:x}", log.identity.member.0),
            database_bytes = database.bytes(),
            applied_index = log.start_index.0,
            last_index = last.0,
            "found a data directory of etcd; taking it over"
        );

        let mut data_dir = DataDir::open(&self.new)?;
        if let Some(folder) = &self.wal_dir {
            data_dir.keep_log_in(folder)?;
        }
        let fill = |(index, term), generation| {
            let plan = database.import_member(index, term)?;
            let mut filling = FjallBackends::new(&data_dir.kv(), Options::default())?.fill(generation)?;
            let history = Counted { database, changes };
            let imported = import(&history, &plan, Some(&members), &v2, &mut |key, value| {
                filling.row(key, value).map_err(|error| SnapshotError::Write(error.to_string()))
            })?;
            filling.finish()?;
            require_room(room.shortage_for_written(&data_dir.kv()))?;
            info!(revision = imported.revision.0, keys = imported.keys, "finished importing etcd's database");
            Ok::<_, Reason>(imported.digest)
        };
        if is_restored {
            let digest = fill(RESTORED_LOG_START, UNNAMED)?;
            let (incarnation, placeholder) = name_state(&data_dir, log.identity.cluster, digest)?;
            let log = restored(log, incarnation, placeholder);
            return Ok(create_log_of(data_dir.wal()?, data_dir.log_options(), &log)?);
        }
        // A log that begins with its first entry needs no state.
        if log.start_index > LogIndex(0) {
            fill((log.start_index, log.start_term), log.generation)?;
        }
        create_log_of(data_dir.wal()?, data_dir.log_options(), &log)?;
        Ok(())
    }

    /// Reads the log entries after the database's applied index, and decides which database to use.
    fn read(&self, database: &EtcdFile<DiskFile>) -> Result<Found, Reason> {
        let info = database.info()?;
        let (applied, log) = (info.applied, self.read_log(info.applied)?);
        let snapshot = log.snapshot.0;
        // This file exists if etcd exited after it had received a snapshot but before it replaced the database.
        let received = self.member.join(format!("snap/{:016x}.snap.db", snapshot.0));
        if applied >= snapshot || !received.exists() {
            // etcd 3.4 notes an index only when keys are written.
            return match applied >= snapshot || applied == LogIndex(0) {
                true => Ok(Found { received: None, info, log }),
                false => Err(Reason::OldDatabase { applied, snapshot }),
            };
        }
        let database = EtcdFile::open(DiskFile::open(&received)?)?;
        let info = database.info()?;
        let log = self.read_log(info.applied)?;
        Ok(Found { received: Some(database), info, log })
    }

    /// Reads etcd's log. As in etcd, the log in `--wal-dir` wins over files that were left in `member/wal`.
    fn read_log(&self, applied: LogIndex) -> Result<WrittenLog, Reason> {
        let inside = self.member.join("wal");
        let wal_dir = match &self.wal_dir {
            Some(wal_dir) if !log_files(wal_dir)?.is_empty() => wal_dir,
            _ => return read_log_in(&inside, applied),
        };
        let log = read_log_in(wal_dir, applied);
        // A backup that was restored without `--wal-dir` does not continue the log from before the restore.
        let is_restored = |log: &Result<WrittenLog, Reason>| log.as_ref().is_ok_and(WrittenLog::is_restored);
        if !is_restored(&log) && is_restored(&read_log_in(&inside, applied)) {
            return Err(two_logs(wal_dir, "all files"));
        }
        log
    }

    /// Returns whether the snapshot file of `log` has v2 keys, users or roles, or `log` writes some after it.
    fn has_v2_data(&self, info: &DatabaseInfo, log: &WrittenLog) -> bool {
        let is_in_snapshot = || self.read_snapshot(log.snapshot).is_ok_and(|((_, v2), _)| !v2.state().is_empty());
        // Only the databases of etcd 3.6 and later name a version, and those have no v2 API.
        info.storage_version.is_empty() && (log.writes_v2_data() || is_in_snapshot())
    }

    /// Returns whether the newest snapshot file has v2 data, which would be lost without the missing file of entry `index`.
    fn has_other_v2_data(&self, index: LogIndex) -> bool {
        let paths = fs::read_dir(self.member.join("snap")).into_iter().flatten().flatten().map(|entry| entry.path());
        let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "snap")).max();
        let file =
            newest.filter(|_| index > LogIndex(0)).and_then(|it| read_bounded(&it, SNAPSHOT_FILE_BYTES_MAX).ok());
        file.and_then(|file| V2Store::of_snapshot(file).ok()).is_some_and(|v2| !v2.state().is_empty())
    }

    /// The contents of the snapshot file at this position, and its learners; nothing if there is no such file.
    fn read_snapshot(
        &self,
        (index, term): (LogIndex, Term),
    ) -> Result<((SnapshotContents, V2Store), BTreeSet<NodeId>), Reason> {
        let path = self.member.join(format!("snap/{:016x}-{:016x}.snap", term.0, index.0));
        match read_bounded(&path, SNAPSHOT_FILE_BYTES_MAX) {
            Ok(bytes) => {
                let contents = (snapshot_cluster(bytes.clone())?, V2Store::of_snapshot(bytes.clone())?);
                Ok((contents, snapshot_learners(bytes)?))
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            Err(_) if self.has_other_v2_data(index) => Err(Unsupported::missing_v2_snapshot(index).into()),
            Err(_) => Ok(Default::default()),
        }
    }
}

/// Fails on a disk where the converted member would not accept writes, so that etcd can still be started there.
fn require_room(shortage: Option<Shortage>) -> io::Result<()> {
    shortage.map_or(Ok(()), |shortage| Err(shortage.into()))
}

/// Returns the log that `quoratectl snapshot restore` would have created instead of `log`. If the incarnation were
/// derived from the IDs, a data directory from before the restore would count in the restored cluster.
fn restored(log: Recovered, incarnation: Incarnation, placeholder: Incarnation) -> Recovered {
    let Recovered { identity, mut config, .. } = log;
    config.voters.values_mut().for_each(|named| *named = placeholder);
    config.voters.insert(identity.member, incarnation);
    let (start_index, start_term) = RESTORED_LOG_START;
    Recovered {
        identity: Identity { incarnation, recovery_state: RecoveryState::Bootstrapping, ..identity },
        hard_state: HardState::default(),
        start_index,
        start_term,
        config,
        entries: Vec::new(),
        generation: Generation::first(incarnation),
    }
}

/// Reads a regular file of at most `bytes_max` bytes. Anything else is refused before it is opened.
fn read_bounded(path: &Path, bytes_max: u64) -> io::Result<Bytes> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let metadata = fs::metadata(path).map_err(named)?;
    if !metadata.is_file() {
        return Err(named(io::Error::other("it is not a regular file")));
    }
    if metadata.len() > bytes_max {
        return Err(named(io::Error::other(format!("it has {} bytes, and the limit is {bytes_max}", metadata.len()))));
    }
    fs::read(path).map(Bytes::from).map_err(named)
}

/// The error for a log in `wal_dir` that etcd's data in `member` does not belong to. `files` names that log's files.
fn two_logs(wal_dir: &Path, files: &str) -> Reason {
    let text = format!(
        "--wal-dir {} holds a write-ahead log that does not belong to the data in `member` and may be newer. To use \
         `member`, for example after a restore, move {files} out of --wal-dir. Otherwise put the previous `member` \
         directory back",
        wal_dir.display()
    );
    io::Error::new(io::ErrorKind::InvalidData, text).into()
}

/// Reads etcd's log in `folder`, for a database that ends at entry `applied`.
fn read_log_in(folder: &Path, applied: LogIndex) -> Result<WrittenLog, Reason> {
    let names = log_files(folder)?;
    let mut reader = LogReader::new(applied);
    for name in &names {
        let bytes = read_bounded(&folder.join(name), LOG_FILE_BYTES_MAX)?;
        reader.file(name, &bytes, names.last() == Some(name))?;
    }
    Ok(reader.finish()?)
}

/// The names of the files of etcd's log in `folder`, in order; none if there is no such directory.
fn log_files(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string().ok().filter(|name| sequence(name).is_some()));
    }
    names.sort();
    Ok(names)
}

/// The contents of etcd's directory.
struct Found {
    /// The database from a received snapshot, if it supersedes the database that etcd used last.
    received: Option<EtcdFile<DiskFile>>,
    info: DatabaseInfo,
    log: WrittenLog,
}

/// A database that counts its reads, for progress reports.
struct Counted<'a> {
    database: &'a EtcdFile<DiskFile>,
    changes: &'a AtomicU64,
}

impl History for Counted<'_> {
    type Error = SnapshotError;

    fn changes(&self, visit: &mut dyn FnMut(Change) -> Result<(), SnapshotError>) -> Result<(), SnapshotError> {
        self.database.changes(&mut |change| {
            self.changes.fetch_add(1, Ordering::Relaxed);
            visit(change)
        })
    }

    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, SnapshotError> {
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.database.value(revision, sub)
    }
}
