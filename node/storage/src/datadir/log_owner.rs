//! Tells a data directory from its copies, whose link `member/wal` still points to the original's `--wal-dir`.
//!
//! The file `member/wal-owner` holds the inode number and the path of `member`. A renamed directory keeps its inode
//! number. So does a snapshot of the file system, but the original is then still at the recorded path.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tracing::warn;

use super::{DataDir, DataDirError, write_atomically};

const OWNER: &str = "wal-owner";

impl DataDir {
    /// Records that the linked log belongs to this directory. A failure is only logged, because a member must be able
    /// to start on a full disk.
    pub(super) fn record_log_owner(&self) {
        let record = || {
            let (inode, path) = (fs::metadata(&self.member)?.ino(), self.member.canonicalize()?);
            write_atomically(&self.member, OWNER, &format!("{inode} {}", path.display()))
        };
        if let Err(error) = record() {
            warn!(error = error.to_string(), "cannot record which data directory the write-ahead log belongs to");
        }
    }

    /// Checks that a member may write to the log that `member/wal` links to, although no `--wal-dir` names it.
    ///
    /// # Errors
    /// This directory is a copy, and the original still links to the same log.
    pub fn check_log_is_not_shared(&self) -> Result<(), DataDirError> {
        let log = |member: &Path| member.join("wal").canonicalize().ok();
        match self.original() {
            Some(original) if log(&self.member).is_some() && log(original.as_ref()) == log(&self.member) => {
                self.check_log_is_own()
            }
            _ => Ok(()),
        }
    }

    /// Refuses a copy whose link `member/wal` leads out of it.
    pub(crate) fn check_log_is_own(&self) -> Result<(), DataDirError> {
        let Some(original) = self.original() else { return Ok(()) };
        let text = format!(
            "it is a copy of {original}, and its link member/wal points to the original's log in {}. Replace the \
             link by a copy of that log, or name the log with --wal-dir of the server, `snapshot export` or \
             `survivor report`",
            self.log_path().display()
        );
        Err(DataDirError::refusal(self.path(), text))
    }

    /// Returns the path of the original, if this directory is a copy and its log is outside. Earlier releases record
    /// no owner, so their directories count as originals.
    fn original(&self) -> Option<String> {
        let (link, root) = (self.member.join("wal"), self.path().canonicalize().ok()?);
        if !link.is_symlink() || link.canonicalize().is_ok_and(|log| log.starts_with(root)) {
            return None;
        }
        let text = fs::read_to_string(self.member.join(OWNER)).ok()?;
        let (inode, path) = text.split_once(' ')?;
        let (inode, own): (u64, _) = (inode.parse().ok()?, fs::metadata(&self.member).ok()?);
        let is_original = match fs::metadata(path) {
            Ok(there) if (there.dev(), there.ino()) == (own.dev(), own.ino()) => true,
            Ok(there) if there.ino() == inode => false,
            _ => own.ino() == inode,
        };
        (!is_original).then(|| path.to_owned())
    }
}
