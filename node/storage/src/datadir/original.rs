//! Records in which directory the member last started, so that a copy of its files can be recognized.

use std::os::unix::fs::MetadataExt as _;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use tracing::warn;

use super::DataDir;
use crate::file_disk::{sync_dir, write_atomically};

const ORIGINAL: &str = "original";

impl DataDir {
    /// Returns whether the files were copied into this directory after the member's last start. It does not detect a
    /// snapshot of the whole file system.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.is_original() == Some(false)
    }

    /// Records this directory as the original, after marking a copy for its peers. A failure is only logged, because a
    /// member must be able to start on a full disk.
    pub(super) fn mark_original(&self) {
        if self.is_original() == Some(true) {
            return;
        }
        let marked = self.place_files().write(&self.place_marks());
        let written =
            marked.and_then(|()| self.inode()).and_then(|inode| write_atomically(&self.member, ORIGINAL, &inode));
        if let Err(error) = written.and_then(|()| sync_dir(&self.member)) {
            warn!(error = error.to_string(), "cannot record the identity of the data directory");
        }
    }

    fn is_original(&self) -> Option<bool> {
        Some(fs::read_to_string(self.member.join(ORIGINAL)).ok()? == self.inode().ok()?)
    }

    /// Returns the number and the creation time of the directory's inode. A rename or another mount point keeps both.
    pub(super) fn inode(&self) -> io::Result<String> {
        let metadata = self.member.metadata()?;
        let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(format!("{} {}", metadata.ino(), created.unwrap_or_default().as_nanos()))
    }
}
