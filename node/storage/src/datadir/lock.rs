//! Keeps other processes out of a data directory.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use super::DataDirError;

/// The file that is locked.
pub(super) const LOCK: &str = "lock";

/// Two locks that keep other processes out of a data directory. Both are released when the process exits.
#[derive(Debug)]
pub(super) struct Lock {
    /// The file `member/lock`, locked by `fcntl`, which NFS passes on to the server and so to other hosts. It is closed
    /// first, because closing it would also release the lock of this process's next `Lock`. A reader does
    /// without it if the file is missing.
    _file: Option<File>,
    /// The `member` directory, locked with `flock`. NFS does not send directory locks to the server, so this lock
    /// excludes only processes on the same host. These include older versions that take no other lock.
    _folder: FlockGuard,
}

/// Releases an `flock` when dropped. Closing the file is not enough, because a child process that another thread is
/// starting shares the lock until it executes its program.
#[derive(Debug)]
pub(crate) struct FlockGuard(pub(crate) File);

impl Drop for FlockGuard {
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl Lock {
    pub(super) fn take(path: &Path, member: &Path) -> Result<Self, DataDirError> {
        Self::new(path, member, FlockOperation::NonBlockingLockExclusive)
    }

    /// Takes locks that exclude writers only. This works on a read-only file system.
    pub(super) fn share(path: &Path, member: &Path) -> Result<Self, DataDirError> {
        Self::new(path, member, FlockOperation::NonBlockingLockShared)
    }

    fn new(path: &Path, member: &Path, operation: FlockOperation) -> Result<Self, DataDirError> {
        let io = |path: &Path, error| DataDirError::Io { path: path.to_owned(), error };
        let check = |name: &Path, locked| match locked {
            Ok(()) => Ok(()),
            Err(Errno::AGAIN | Errno::ACCESS) => Err(DataDirError::Locked(path.to_owned())),
            Err(error) => Err(io(name, error.into())),
        };
        // The directory comes first. A lock of `fcntl` belongs to the process, which would lose it by opening and closing
        // the file a second time.
        let folder = File::open(member).map_err(|error| io(member, error))?;
        check(member, flock(&folder, operation))?;
        let folder = FlockGuard(folder);
        let name = member.join(LOCK);
        let file = match operation {
            FlockOperation::NonBlockingLockShared if !name.exists() => {
                return Ok(Self { _folder: folder, _file: None });
            }
            FlockOperation::NonBlockingLockShared => File::open(&name),
            _ => File::options().write(true).create(true).truncate(false).mode(0o600).open(&name),
        };
        let file = file.map_err(|error| io(&name, error))?;
        check(&name, fcntl_lock(&file, operation))?;
        Ok(Self { _folder: folder, _file: Some(file) })
    }
}
