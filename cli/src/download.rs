//! Saves a member's snapshot in a file, which takes its name only once it is complete and durable.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_api::etcdserverpb::SnapshotResponse;
use quorate_etcd::snapshot::{has_checksum, status as read};
use quorate_storage::file_disk::sync_dir;
use quorate_storage::snapshot_file::{DiskFile, FileError};
use tokio::time::timeout;
use tonic::Status;

use crate::cause::tell_why_waiting;
use crate::client::Client;
use crate::failure::{rpc_error, status_text};
use crate::go;
use crate::progress::Progress;

/// A file under construction, which goes when this is dropped.
#[derive(Debug)]
struct Part {
    path: PathBuf,
    file: File,
}

impl Part {
    /// An empty file. One that an earlier process left is used again, but not one that another process writes.
    fn create(path: PathBuf) -> Result<Part, String> {
        let refuse = |why: &str| format!("could not open {0} (open {0}: {why})", path.display());
        let open = || OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = open().map_err(|error| refuse(&go::system_error(&error)))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => refuse("another process is saving a snapshot there"),
            TryLockError::Error(error) => refuse(&go::system_error(&error)),
        })?;
        // Whoever held the lock may just have finished and renamed it.
        let is_same = std::fs::metadata(&path).and_then(|named| Ok(named.ino() == file.metadata()?.ino()));
        if !is_same.unwrap_or(false) {
            return Err(refuse("another process has just saved a snapshot there"));
        }
        file.set_len(0).map_err(|error| refuse(&go::system_error(&error)))?;
        Ok(Part { path, file })
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // It is gone if it has been renamed.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// What is written until the snapshot for `path` is complete. (etcdctl)
pub fn part_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    PathBuf::from(name)
}

/// Whether somebody looks after a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Care {
    /// Somebody waits for it, and sees whether it goes on.
    Attended,
    /// Nobody does: it is read once more before it counts, and given up when nothing has arrived for a minute.
    Unattended,
}

/// Whether `path` names something that takes bytes rather than a file: a device, a pipe, or what this process has open, such as
/// `/dev/stdout`. Renaming another file to it would take it away from everybody.
pub fn is_stream(path: &Path) -> bool {
    let is_open_here = |path: &Path| path.starts_with("/proc");
    path.metadata().is_ok_and(|about| !about.is_file() && !about.is_dir())
        || path.read_link().is_ok_and(|target| is_open_here(&target))
        || path.parent().is_some_and(|folder| folder.canonicalize().is_ok_and(|folder| is_open_here(&folder)))
}

/// Writes a snapshot to `path`, which [`is_stream`]. Returns the version of the server's storage, if it names one.
///
/// # Errors
/// Why it is not whole, for the user.
pub async fn stream(client: &Client, path: &Path) -> Result<String, String> {
    let file = OpenOptions::new().write(true).open(path);
    let refuse = |error| format!("could not open {0} (open {0}: {1})", path.display(), go::system_error(&error));
    receive(client, &mut file.map_err(refuse)?, Care::Attended).await
}

/// Writes a snapshot to `part` and then moves it to `path`, where it replaces what is there. Returns the version of the server's storage, if it names one.
///
/// # Errors
/// Why there is none, for the user. Then nothing has changed.
pub async fn download(client: &Client, part: PathBuf, path: &Path, care: Care) -> Result<String, String> {
    if path.is_dir() {
        return Err(format!("{} is a directory", path.display()));
    }
    let mut part = Part::create(part)?;
    let version = receive(client, &mut part.file, care).await?;
    part.file.sync_all().map_err(|error| format!("could not fsync snapshot: {}", go::system_error(&error)))?;
    if care == Care::Unattended {
        // Readers want a lock, too.
        part.file.try_lock_shared().map_err(|error| go::system_error(&error.into()))?;
        let path = part.path.clone();
        let verified = tokio::task::spawn_blocking(move || verify(&path)).await;
        let verified = verified.map_err(|error| error.to_string())?;
        verified.map_err(|why| format!("what arrived is no good: {why}"))?;
    }
    std::fs::rename(&part.path, path).map_err(|error| {
        format!("could not rename {} to {} ({})", part.path.display(), path.display(), go::system_error(&error))
    })?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_dir(folder).map_err(|error| format!("could not fsync {}: {}", folder.display(), go::system_error(&error)))?;
    Ok(version)
}

/// Reads the whole file: its checksum, and every key and value in it.
///
/// # Errors
/// What is wrong with it, for the user.
pub fn verify(path: &Path) -> Result<(), String> {
    let file = DiskFile::open_checked(path).map_err(|error| match error {
        // The sums themselves are no use to anybody.
        FileError::Checksum { .. } => "its checksum is wrong".to_owned(),
        FileError::Unchecked => "it has no checksum".to_owned(),
        error => error.to_string(),
    })?;
    read(file).map(drop).map_err(|error| format!("it is damaged: {error}"))
}

/// Writes the stream to `file`. Returns the version of the server's storage, if it names one.
async fn receive(client: &Client, file: &mut File, care: Care) -> Result<String, String> {
    let waiting = Progress::endless("waiting for the first bytes");
    let patience = if care == Care::Unattended { Duration::from_secs(60) } else { Duration::MAX };
    let late = |_| format!("nothing arrived for {} s", patience.as_secs());
    let opened = tokio::select! {
        opened = timeout(patience, client.snapshot_stream()) => opened.map_err(late)?,
        never = tell_why_waiting(client.config(), |why| waiting.note(why)) => match never {},
    };
    let mut stream = opened.map_err(|s| refusal(&s))?;
    let (mut version, mut received) = (String::new(), Received::default());
    let (mut waiting, mut progress) = (Some(waiting), None);
    while let Some(chunk) = timeout(patience, stream.message()).await.map_err(late)?.map_err(|s| refusal(&s))? {
        file.write_all(&chunk.blob)
            .map_err(|error| format!("could not write snapshot: {}", go::system_error(&error)))?;
        received.add(&chunk);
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

/// What etcdctl says of a call for a snapshot that has failed: more than of others.
fn refusal(status: &Status) -> String {
    match status.message().starts_with("etcdserver: ") {
        true => rpc_error(status),
        false => status_text(status),
    }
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

    /// Refuses a stream that ended too early: a server that stops, or a proxy, may end it without an error.
    fn check(&self) -> Result<(), String> {
        let Self { bytes, remaining } = self;
        if *remaining > 0 {
            return Err(format!("the snapshot ended {remaining} bytes too early"));
        }
        // A snapshot can only be restored with its checksum.
        if !has_checksum(*bytes) {
            return Err(format!("sha256 checksum not found [bytes: {bytes}]"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(chunks: &[(u64, usize)]) -> Result<(), String> {
        let mut received = Received::default();
        for &(remaining_bytes, bytes) in chunks {
            received.add(&SnapshotResponse { remaining_bytes, blob: vec![0; bytes].into(), ..Default::default() });
        }
        received.check()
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
        assert!(Part::create(path).unwrap_err().contains("another process is saving"));
        drop(part);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
