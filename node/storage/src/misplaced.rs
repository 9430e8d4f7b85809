//! Finds signs that an empty data directory is the wrong one.

use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use quorate_core::entry::RecoveryState;
use quorate_core::{LogIndex, NodeId};

use crate::conversion::peek_log;
use crate::datadir::DataDirError;
use crate::file_disk::sync_dir;
use crate::offline::is_quorate;
use crate::offline::log::LogFiles;

/// The file that records that an etcd cluster has listed the member of this empty directory.
const CLUSTER_EXISTS: &str = "cluster-exists";

/// The search for data looks at this many entries of a directory.
const ENTRIES_MAX: usize = 100;

/// Checks that `path` is not the `member` directory of a data directory.
///
/// # Errors
/// It is, so its data would be ignored.
pub fn check_is_not_member_dir(path: &Path) -> Result<(), DataDirError> {
    let is_quorates = path.join("format").is_file() && path.join("kv").is_dir();
    if !is_quorates && !path.join("snap/db").is_file() {
        return Ok(());
    }
    let text = format!(
        "it holds a member's files, but they belong in its subdirectory {}. Move them there, or correct --data-dir. A \
         restore needs the same --data-dir as the server",
        path.join("member").display()
    );
    Err(DataDirError::refusal(path, text))
}

/// Checks the directory above `path` and two levels below it.
///
/// # Errors
/// One of them holds the data of `member`, or one below holds a restored backup that was never started.
pub fn check_surroundings(path: &Path, member: NodeId) -> Result<(), DataDirError> {
    let above = path.parent().filter(|above| owner(above).is_some_and(|(id, _)| id == member));
    let mut below = children(path.to_owned()).flat_map(|child| children(child.clone()).chain([child]));
    let is_meant = |other: &PathBuf| owner(other).is_some_and(|(id, is_restored)| id == member || is_restored);
    let Some(found) = above.map(Path::to_owned).or_else(|| below.find(is_meant)) else { return Ok(()) };
    let text = format!(
        "it has no data, but {} has. Correct --data-dir, or move that directory to {}. To start an empty cluster on \
         purpose, move it further away",
        found.join("member").display(),
        path.join("member").display()
    );
    Err(DataDirError::refusal(path, text))
}

/// Returns the subdirectories of `path`, except those of an interrupted restore or conversion, which the start handles.
fn children(path: PathBuf) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().take(ENTRIES_MAX).flatten().map(|entry| entry.path());
    entries
        .filter(|child| child.is_dir() && !child.ends_with(crate::datadir::RESTORING) && !child.ends_with("takeover"))
}

/// Returns the member whose data directory is at `path`, and whether the data was restored and never started.
fn owner(path: &Path) -> Option<(NodeId, bool)> {
    if !is_quorate(path) {
        return peek_log(path).map(|log| (log.member, log.is_restored()));
    }
    let log = LogFiles::current(&path.join("member/wal")).ok()?.read().ok()?.recovered;
    let is_restored = log.identity.recovery_state == RecoveryState::Bootstrapping && log.start_index > LogIndex(0);
    Some((log.identity.member, is_restored))
}

/// Durably records that an etcd cluster lists the member of the empty directory `path`. A supervisor restarts the
/// member until the last etcd has been replaced, and then no other evidence is left.
///
/// # Errors
/// The file system failed.
pub fn remember_cluster(path: &Path) -> Result<(), DataDirError> {
    let record = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        File::create(path.join(CLUSTER_EXISTS))?.sync_all()?;
        sync_dir(path)
    };
    record().map_err(|error| DataDirError::Io { path: path.to_owned(), error })
}

/// Removes the record of [`remember_cluster`], if there is one.
pub fn forget_cluster(path: &Path) {
    let _ = fs::remove_file(path.join(CLUSTER_EXISTS));
}

/// Checks that [`remember_cluster`] was not called for `path`.
///
/// # Errors
/// It was, in this process or an earlier one.
pub fn check_no_cluster(path: &Path) -> Result<(), DataDirError> {
    let record = path.join(CLUSTER_EXISTS);
    if !record.exists() {
        return Ok(());
    }
    let text = format!(
        "it has no data, but this member has already been bootstrapped in an etcd cluster. Set --data-dir to etcd's \
         directory. If that is lost, remove the member, add it again, and set --initial-cluster-state=existing. To \
         start an empty cluster on purpose, stop every etcd and delete {}",
        record.display()
    );
    Err(DataDirError::refusal(path, text))
}
