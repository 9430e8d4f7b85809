//! Opens, locks and verifies snapshot files and etcd databases.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use quorate_etcd::bolt::Source;
use quorate_etcd::go;
use quorate_etcd::snapshot::{CHECKSUM_BYTES, Checksum, has_checksum};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::datadir::FlockGuard;
use crate::read_ahead::ReadAhead;

/// A bbolt database on disk, without the checksum that may follow it.
#[derive(Debug)]
pub struct DiskFile {
    file: FlockGuard,
    bytes: u64,
    checksum: Option<[u8; CHECKSUM_BYTES]>,
    read_ahead: Mutex<ReadAhead>,
}

/// Why a file is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It cannot be read.
    #[error("open {}: {}", path.display(), go::system_error(error))]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// A running etcd has locked the file and may be writing to it.
    #[error("{} is in use: stop etcd first, or take a snapshot with `etcdctl snapshot save`", .0.display())]
    Locked(PathBuf),
    /// The file has no checksum, like the database in a data directory. (etcd's text)
    #[error("snapshot missing hash but --skip-hash-check=false")]
    Unchecked,
    /// The checksum does not match. (etcd's text)
    #[error("expected sha256 {}, got {}", list(expected), list(found))]
    Checksum {
        /// The checksum at the end of the file.
        expected: [u8; CHECKSUM_BYTES],
        /// The checksum computed from the contents.
        found: [u8; CHECKSUM_BYTES],
    },
}

/// Formats bytes as Go does.
fn list(bytes: &[u8]) -> String {
    format!("[{}]", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" "))
}

impl DiskFile {
    /// Opens the file at `path` without verifying its checksum.
    ///
    /// # Errors
    /// The file cannot be read, or another process has locked it for writing.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        Self::lock(path, FlockOperation::NonBlockingLockShared)
    }

    /// Opens etcd's database at `path` with an exclusive lock.
    ///
    /// # Errors
    /// The file cannot be read, or another process is using it.
    pub(crate) fn open_alone(path: &Path) -> Result<Self, FileError> {
        Self::lock(path, FlockOperation::NonBlockingLockExclusive)
    }

    fn lock(path: &Path, lock: FlockOperation) -> Result<Self, FileError> {
        let io = |error| FileError::Io { path: path.to_owned(), error };
        // NFS turns an exclusive lock into one that needs a file open for writing.
        let is_alone = lock == FlockOperation::NonBlockingLockExclusive;
        let file = File::options().read(true).write(is_alone).open(path).map_err(io)?;
        // etcd holds an exclusive lock for as long as it runs.
        match flock(&file, lock) {
            Err(Errno::WOULDBLOCK) => Err(FileError::Locked(path.to_owned())),
            _ => Self::of(file).map_err(io),
        }
    }

    /// Makes a replaced database unusable. An etcd that started in the meantime has opened the file and is waiting for
    /// its lock. It would otherwise continue with the unlinked file and lose its writes.
    pub(super) fn retire(&self) -> io::Result<()> {
        match self.file.0.metadata()?.nlink() {
            0 => self.file.0.set_len(1),
            _ => Ok(()), // Somebody keeps a copy.
        }
    }

    /// The database that `file` holds, which nobody else changes.
    pub(super) fn of(file: File) -> io::Result<Self> {
        let mut bytes = file.metadata()?.len();
        let mut checksum = None;
        if has_checksum(bytes) {
            bytes -= CHECKSUM_BYTES as u64;
            let mut found = [0; CHECKSUM_BYTES];
            file.read_exact_at(&mut found, bytes)?;
            checksum = Some(found);
        }
        Ok(Self { file: FlockGuard(file), bytes, checksum, read_ahead: Mutex::default() })
    }

    /// Opens the file at `path` and verifies its checksum.
    ///
    /// # Errors
    /// The file cannot be read, or its checksum is missing or wrong.
    pub fn open_checked(path: &Path) -> Result<Self, FileError> {
        let opened = Self::open(path)?;
        opened.start_check(path)?.finish()?;
        Ok(opened)
    }

    /// Starts to verify the checksum on another thread. `path` is the path with which the file was opened.
    pub(crate) fn start_check(&self, path: &Path) -> Result<Check, FileError> {
        let expected = self.checksum.ok_or(FileError::Unchecked)?;
        let (path, bytes, wanted) = (path.to_owned(), self.bytes, Arc::new(()));
        let io = |error, path: &Path| FileError::Io { path: path.to_owned(), error };
        let (file, caller) = (self.file.0.try_clone().map_err(|error| io(error, &path))?, Arc::downgrade(&wanted));
        let name = path.clone();
        let check = move || match digest(&file, bytes, &caller).map_err(|error| io(error, &name))? {
            found if found == expected => Ok(()),
            found => Err(FileError::Checksum { expected, found }),
        };
        let thread = thread::Builder::new().name("quorate-check".to_owned()).spawn(check);
        Ok(Check { thread: thread.map_err(|error| io(error, &path))?, _wanted: wanted })
    }
}

/// A running verification of a file's checksum. Dropping it stops the verification.
pub(crate) struct Check {
    thread: JoinHandle<Result<(), FileError>>,
    _wanted: Arc<()>,
}

impl Check {
    pub(crate) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the result.
    pub(crate) fn finish(self) -> Result<(), FileError> {
        self.thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Returns the checksum of the first `bytes` of `file`. Stops once `caller` has no strong reference.
fn digest(file: &File, bytes: u64, caller: &Weak<()>) -> io::Result<[u8; CHECKSUM_BYTES]> {
    const PIECE_BYTES: usize = 256 << 10;
    let (mut checksum, mut buffer) = (Checksum::default(), vec![0; PIECE_BYTES]);
    for offset in (0..bytes).step_by(PIECE_BYTES).take_while(|_| caller.strong_count() > 0) {
        buffer.truncate(usize::try_from(bytes - offset).unwrap_or(PIECE_BYTES));
        file.read_exact_at(&mut buffer, offset)?;
        checksum.update(&buffer);
    }
    Ok(checksum.finish())
}

impl Source for DiskFile {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.read_ahead.lock().expect("no holder panics").read(&self.file.0, self.bytes, offset, len).map(Bytes::from)
    }
}
