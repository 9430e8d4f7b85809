//! The directory that `--data-dir` names. It holds each member's data and log, and a file with the number of members.
//!
//! That file also marks the directory as belonging to `quorate dev`. A directory with other contents is refused, because
//! the playground deletes members' data.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

pub(super) const MEMBERS_DEFAULT: usize = 3;
/// The sizes that a cluster can have.
pub(super) const SIZES: [usize; 4] = [1, 3, 5, 7];
const SIZE_FILE: &str = "dev-members";

/// A directory that cannot be used, and the reason.
#[derive(Debug, thiserror::Error)]
#[error("cannot use --data-dir {}: {problem}", .path.display())]
pub(super) struct DataDirError {
    path: PathBuf,
    problem: Problem,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("it is not empty, and 'quorate dev' did not create it.\nChoose a new or empty directory.")]
    Foreign,
    #[error(
        "it holds a cluster of size {found}, but --members is {wanted}.\n\
         Omit --members to reopen that cluster, or choose another directory."
    )]
    OtherSize { found: usize, wanted: usize },
    #[error("its file {SIZE_FILE} must contain the number of members: 1, 3, 5 or 7")]
    InvalidSize,
    #[error("another 'quorate dev' is using it")]
    Locked,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A data directory that this process has locked.
pub(super) struct DataDir {
    path: PathBuf,
    is_new: bool,
    _lock: File,
}

impl DataDir {
    /// Locks the directory for a cluster of `size` members, and creates it if necessary.
    pub(super) fn open(path: &Path, size: usize) -> Result<Self, DataDirError> {
        Self::lock(path, size).map_err(|problem| DataDirError { path: path.to_owned(), problem })
    }

    fn lock(path: &Path, size: usize) -> Result<Self, Problem> {
        quorate_system::private::create_directory(path)?;
        let lock = File::open(path)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Problem::Locked,
            TryLockError::Error(error) => error.into(),
        })?;
        let is_new = recorded_size(path, Some(size))?.is_none();
        // Only now is it known that the directory has nothing but a cluster's files.
        quorate_system::private::restrict_if_possible(&lock);
        if is_new {
            fs::write(path.join(SIZE_FILE), format!("{size}\n"))?;
            File::open(path.join(SIZE_FILE))?.sync_all()?;
            lock.sync_all()?;
        }
        Ok(Self { path: path.canonicalize()?, is_new, _lock: lock })
    }

    /// Returns the absolute path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory held no cluster before it was opened.
    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }
}

/// Returns the number of members to start in the directory, without changing it. `wanted` is the value of `--members`.
pub(super) fn cluster_size(path: &Path, wanted: Option<usize>) -> Result<usize, DataDirError> {
    let found = recorded_size(path, wanted).map_err(|problem| DataDirError { path: path.to_owned(), problem })?;
    Ok(found.or(wanted).unwrap_or(MEMBERS_DEFAULT))
}

/// Returns the size of the cluster in the directory, or `None` if the directory is missing or empty.
fn recorded_size(path: &Path, wanted: Option<usize>) -> Result<Option<usize>, Problem> {
    let text = match quorate_system::bounded::read(&path.join(SIZE_FILE), 1) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        bytes => String::from_utf8_lossy(&bytes?).into_owned(),
    };
    // The file is empty if an earlier start was killed while it wrote the file.
    if text.is_empty() {
        return if is_unused(path)? { Ok(None) } else { Err(Problem::Foreign) };
    }
    let found = text.trim().parse().ok().filter(|size| SIZES.contains(size)).ok_or(Problem::InvalidSize)?;
    match wanted {
        Some(wanted) if wanted != found => Err(Problem::OtherSize { found, wanted }),
        _ => Ok(Some(found)),
    }
}

fn is_unused(path: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().all(|entry| entry.file_name() == "lost+found" || entry.file_name() == SIZE_FILE))
}
