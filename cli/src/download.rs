//! Downloads a member's snapshot. The file gets its final name only when it is complete and durable.

mod error;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_api::etcdserverpb::SnapshotResponse;
use quorate_core::request::AlarmKind;
use quorate_core::{LogIndex, Term};
use quorate_etcd::snapshot::{EtcdFile, checked_revision, has_checksum};
use quorate_storage::file_disk::sync_dir;
use quorate_storage::snapshot_file::{DiskFile, FileError};
use quorate_system::private;
use tokio::time::{Instant, timeout};

pub(crate) use self::error::DownloadError;
use self::error::VerifyError;
use crate::cause::tell_why_waiting;
use crate::client::Client;
use crate::progress::Progress;

/// A locked temporary file, which is deleted on drop.
#[derive(Debug)]
struct Part {
    path: PathBuf,
    file: File,
}

impl Part {
    /// Creates an empty file. Reuses a file that an earlier process left behind, but fails if another process is
    /// writing it.
    fn create(path: PathBuf) -> Result<Part, DownloadError> {
        let refuse = |error| DownloadError::Open(path.clone(), error);
        let open = || OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = open().map_err(refuse)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DownloadError::Locked(path.clone()),
            TryLockError::Error(error) => refuse(error),
        })?;
        // The previous holder of the lock may have just finished and renamed the file.
        let is_same = std::fs::metadata(&path).and_then(|named| Ok(named.ino() == file.metadata()?.ino()));
        if !is_same.unwrap_or(false) {
            return Err(DownloadError::JustSaved(path));
        }
        // A file that an earlier process left behind may have other permissions.
        private::restrict_if_possible(&file);
        file.set_len(0).map_err(refuse)?;
        Ok(Part { path, file })
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // This fails harmlessly if the file has been renamed.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The slowest acceptable download: each `bytes` must arrive within `window`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pace {
    bytes: u64,
    pub(crate) window: Duration,
}

impl Pace {
    /// Below this pace, another endpoint is worth trying.
    pub(crate) const FAST: Self = Self { bytes: 1 << 20, window: Duration::from_secs(10) };
    /// A paused cluster must not wait long for a member that hangs.
    pub(crate) const PAUSED: Self = Self { bytes: 1, window: Duration::from_secs(8) };
    /// Any download that makes progress.
    pub(crate) const ANY: Self = Self { bytes: 1, window: Duration::from_secs(60) };
}

/// The requirements for an unattended download, whose file is verified before it is renamed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requirements {
    pub(crate) pace: Pace,
    /// The lowest revision that the snapshot may have.
    pub(crate) revision: Option<i64>,
}

/// Whether `path` is a device, a pipe or an open file descriptor such as `/dev/stdout`. Such a path must be written in
/// place, because a rename would replace it for all processes.
pub fn is_stream(path: &Path) -> bool {
    // On macOS, `/dev/stdout` is a relative link into the directory `/dev/fd`.
    let is_open_here = |path: &Path| path.starts_with("/proc") || path.starts_with("/dev/fd");
    path.metadata().is_ok_and(|about| !about.is_file() && !about.is_dir())
        || path.read_link().is_ok_and(|target| is_open_here(&path.with_file_name(target)))
        || path.parent().is_some_and(|folder| folder.canonicalize().is_ok_and(|folder| is_open_here(&folder)))
}

/// Writes a snapshot to `path`, for which [`is_stream`] is true. Returns the server's storage version, which may be empty.
pub(crate) async fn save_to_stream(client: &Client, path: &Path) -> Result<String, DownloadError> {
    let file = OpenOptions::new().write(true).open(path).inspect(|file| private::restrict_if_possible(file));
    receive(client, &mut file.map_err(|error| DownloadError::Open(path.to_owned(), error))?, None).await
}

/// Writes a snapshot to the temporary file `part` and renames it to `path`, replacing any existing file. Returns the
/// server's storage version, which may be empty. Without `requirements`, it waits for a connection indefinitely.
pub(crate) async fn save_to_file(
    client: &Client,
    part: PathBuf,
    path: &Path,
    requirements: Option<Requirements>,
) -> Result<String, DownloadError> {
    let mut draft = Draft::create(part, path)?;
    let version = draft.fill(client, requirements.map(|it| it.pace)).await?;
    if let Some(Requirements { revision, .. }) = requirements {
        draft.verify(revision).await?;
    }
    draft.publish().map(|()| version)
}

/// A snapshot under a temporary name. Its target is untouched until [`Draft::publish`].
pub(crate) struct Draft<'a> {
    part: Part,
    target: &'a Path,
}

impl<'a> Draft<'a> {
    /// Creates the temporary file `part`.
    pub(crate) fn create(part: PathBuf, target: &'a Path) -> Result<Self, DownloadError> {
        if target.is_dir() {
            return Err(DownloadError::IsDirectory(target.to_owned()));
        }
        Ok(Self { part: Part::create(part)?, target })
    }

    /// Downloads the snapshot, and returns the server's storage version. Without a `pace`, the download is attended.
    pub(crate) async fn fill(&mut self, client: &Client, pace: Option<Pace>) -> Result<String, DownloadError> {
        let version = receive(client, &mut self.part.file, pace).await?;
        self.part.file.sync_all().map_err(DownloadError::Sync)?;
        Ok(version)
    }

    /// Checks that the snapshot can be restored, and has at least `revision`.
    pub(crate) async fn verify(&self, revision: Option<i64>) -> Result<(), DownloadError> {
        let path = self.share()?;
        // A new store has revision 1, which its file does not record.
        let found = tokio::task::spawn_blocking(move || check_file(&path)).await??.max(1);
        match revision {
            Some(expected) if found < expected => Err(DownloadError::Outdated { found, expected }),
            _ => Ok(()),
        }
    }

    /// Checks that the target is missing, is not a readable snapshot, or is an earlier state of the same history.
    pub(crate) async fn check_target(&self) -> Result<(), DownloadError> {
        let (new, old) = (self.share()?, self.target.to_owned());
        let compare = move || {
            if !old.exists() {
                return Ok(());
            }
            let (new_file, old_file) = (DiskFile::open(&new)?, DiskFile::open(&old)?);
            match EtcdFile::open(new_file).and_then(|new| new.discontinuity_since(&EtcdFile::open(old_file)?)) {
                Ok(Some(reason)) => Err(DownloadError::WouldReplace(old, reason)),
                Ok(None) | Err(_) => Ok(()),
            }
        };
        tokio::task::spawn_blocking(compare).await?
    }

    /// Returns whether the snapshot [is doubtful](is_doubtful).
    pub(crate) async fn is_doubtful(&self) -> Result<bool, DownloadError> {
        let path = self.share()?;
        Ok(tokio::task::spawn_blocking(move || is_doubtful(&path) == Some(true)).await?)
    }

    /// Checks that the target is not a snapshot from a time without a CORRUPT alarm.
    pub(crate) async fn check_target_is_doubtful(&self) -> Result<(), DownloadError> {
        let old = self.target.to_owned();
        let check = move || match is_doubtful(&old) {
            Some(false) => Err(DownloadError::Doubtful(old)),
            Some(true) | None => Ok(()),
        };
        tokio::task::spawn_blocking(check).await?
    }

    /// Downgrades the lock, because a reader takes a shared lock of its own. Returns the path to read.
    fn share(&self) -> Result<PathBuf, DownloadError> {
        self.part.file.try_lock_shared().map_err(|error| DownloadError::Relock(error.into()))?;
        Ok(self.part.path.clone())
    }

    /// Renames the snapshot to its target, replacing any existing file.
    pub(crate) fn publish(self) -> Result<(), DownloadError> {
        let (from, to) = (self.part.path.clone(), self.target.to_owned());
        std::fs::rename(&from, &to).map_err(|error| DownloadError::Rename { from, to, error })?;
        let directory = self.target.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        sync_dir(directory).map_err(|error| DownloadError::SyncDirectory(directory.to_owned(), error))
    }
}

/// Verifies the checksum of a snapshot file, and reads every key and value in it. Returns its revision.
pub(crate) fn check_file(path: &Path) -> Result<i64, VerifyError> {
    let file = DiskFile::open_checked(path).map_err(|error| match error {
        // The expected and actual checksums would not help the user.
        FileError::Checksum { .. } => VerifyError::WrongChecksum,
        FileError::Unchecked => VerifyError::NoChecksum,
        error => VerifyError::Open(error.into()),
    })?;
    checked_revision(file).map_err(|error| VerifyError::Corrupt(error.into()))
}

/// Returns whether the snapshot at `path` was saved during a CORRUPT alarm that blocked writes, so that its data may be
/// wrong. Returns `None` if the file is not a readable snapshot.
pub(crate) fn is_doubtful(path: &Path) -> Option<bool> {
    let file = EtcdFile::open(DiskFile::open(path).ok()?).ok()?;
    let alarms = file.import(LogIndex(0), Term(0)).ok()?.alarms;
    Some(alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt))
}

/// Writes the stream to `file`. Returns the version of the server's storage, if it names one. Without a `pace`, the
/// download is attended.
async fn receive(client: &Client, file: &mut File, pace: Option<Pace>) -> Result<String, DownloadError> {
    let waiting = Progress::endless("waiting for the first bytes");
    let (is_attended, pace) = (pace.is_none(), pace.unwrap_or(Pace::ANY));
    let late = |_| DownloadError::Stalled(pace);
    let opening = async {
        if is_attended {
            client.connect().await?;
        }
        Ok::<_, DownloadError>(timeout(pace.window, client.snapshot_stream()).await.map_err(late)??)
    };
    let opened = tokio::select! {
        opened = opening => opened,
        never = tell_why_waiting(client.config(), |why| waiting.note(why)) => match never {},
    };
    let mut stream = opened?;
    let (mut version, mut received) = (String::new(), Received::default());
    let (mut waiting, mut progress) = (Some(waiting), None);
    let (mut since, mut goal) = (Instant::now(), pace.bytes);
    while let Some(chunk) =
        timeout(pace.window.saturating_sub(since.elapsed()), stream.message()).await.map_err(late)??
    {
        file.write_all(&chunk.blob).map_err(DownloadError::Write)?;
        received.add(&chunk);
        if received.bytes >= goal {
            (since, goal) = (Instant::now(), received.bytes + pace.bytes);
        }
        drop(waiting.take());
        let progress = progress.get_or_insert_with(Progress::bytes);
        progress.set_total(received.bytes + received.remaining);
        progress.set(received.bytes);
        if !chunk.version.is_empty() {
            version = chunk.version;
        }
    }
    received.check().map(|()| version)
}

/// How much of a snapshot has arrived.
#[derive(Default)]
struct Received {
    bytes: u64,
    /// The bytes still to come, according to the latest message; without the checksum.
    remaining: u64,
}

impl Received {
    fn add(&mut self, chunk: &SnapshotResponse) {
        self.bytes += chunk.blob.len() as u64;
        self.remaining = chunk.remaining_bytes;
    }

    /// Rejects a truncated stream. A proxy, or a server that is shutting down, may end the stream without an error.
    fn check(&self) -> Result<(), DownloadError> {
        let Self { bytes, remaining } = self;
        if *remaining > 0 {
            return Err(DownloadError::Truncated(*remaining));
        }
        // A snapshot can only be restored with its checksum.
        if !has_checksum(*bytes) {
            return Err(DownloadError::NoChecksum(*bytes));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::atomic_file::part_of;

    fn check(chunks: &[(u64, usize)]) -> Result<(), String> {
        let mut received = Received::default();
        for &(remaining_bytes, bytes) in chunks {
            received.add(&SnapshotResponse { remaining_bytes, blob: vec![0; bytes].into(), ..Default::default() });
        }
        received.check().map_err(|error| error.to_string())
    }

    #[test]
    fn an_incomplete_snapshot_is_not_saved() {
        let whole = [(512, 512), (0, 512), (0, 32)];
        assert_eq!(check(&whole), Ok(()));
        assert_eq!(check(&whole[..2]).unwrap_err(), "sha256 checksum not found [bytes: 1024]");
        assert_eq!(check(&whole[..1]).unwrap_err(), "the snapshot ended 512 bytes too early");
        assert_eq!(check(&[]).unwrap_err(), "sha256 checksum not found [bytes: 0]");
    }

    #[test]
    fn one_process_at_a_time_writes_a_file_and_an_abandoned_one_is_used_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = part_of(&folder.path().join("x.db"));
        std::fs::write(&path, "of a process that was killed").unwrap();
        let part = Part::create(path.clone()).unwrap();
        assert_eq!(part.file.metadata().unwrap().len(), 0);
        assert!(Part::create(path).unwrap_err().to_string().contains("another process is saving"));
        drop(part);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
