//! Opens, locks and verifies snapshot files and etcd databases.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_etcd::bolt::Source;
use quorate_etcd::go;
use quorate_etcd::snapshot::{CHECKSUM_BYTES, has_checksum};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use crate::datadir::FlockGuard;

/// A bbolt database on disk, without the checksum that may follow it.
#[derive(Debug)]
pub struct DiskFile {
    file: FlockGuard,
    bytes: u64,
    checksum: Option<[u8; CHECKSUM_BYTES]>,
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
    pub fn open_alone(path: &Path) -> Result<Self, FileError> {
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
        Ok(Self { file: FlockGuard(file), bytes, checksum })
    }

    /// Opens the file at `path` and verifies its checksum.
    ///
    /// # Errors
    /// The file cannot be read, or its checksum is missing or wrong.
    pub fn open_checked(path: &Path) -> Result<Self, FileError> {
        let mut opened = Self::open(path)?;
        let Some(expected) = opened.checksum else { return Err(FileError::Unchecked) };
        let found = opened.digest().map_err(|error| FileError::Io { path: path.to_owned(), error })?;
        if found == expected { Ok(opened) } else { Err(FileError::Checksum { expected, found }) }
    }

    fn digest(&mut self) -> io::Result<[u8; CHECKSUM_BYTES]> {
        let (mut digest, mut buffer) = (Sha256::new(), vec![0; 1 << 20]);
        self.file.0.rewind()?;
        let mut rest = (&self.file.0).take(self.bytes);
        loop {
            match rest.read(&mut buffer)? {
                0 => return Ok(digest.finalize().into()),
                read => digest.update(&buffer[..read]),
            }
        }
    }
}

impl Source for DiskFile {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.file.0.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }
}
