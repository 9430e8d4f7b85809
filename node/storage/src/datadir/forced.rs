//! The mark that `--force-new-cluster` is [spent](quorate_member::boot::Storage::is_force_spent). Its text identifies the
//! directory, so that a forced copy can be told from its original.

use std::path::PathBuf;
use std::{fs, io};

use super::DataDir;
use crate::file_disk::{sync_dir, write_atomically};

pub(super) const FORCED: &str = "forced";

impl DataDir {
    /// Returns the path of the mark, whether or not it exists.
    pub(super) fn forced_mark(&self) -> PathBuf {
        self.member.join(FORCED)
    }

    /// Returns whether the previous start had `--force-new-cluster`, and the directory has not been copied since.
    #[must_use]
    pub fn was_forced_here(&self) -> bool {
        fs::read_to_string(self.forced_mark()).is_ok_and(|mark| self.place().is_ok_and(|place| place == mark))
    }

    /// Creates or removes the mark durably. It writes nothing if the mark is already right, because the disk may be full.
    pub(crate) fn mark_forced(&self, is_forced: bool) -> io::Result<()> {
        match is_forced {
            true if !self.was_forced_here() => write_atomically(&self.member, FORCED, &self.place()?)?,
            false if self.forced_mark().exists() => fs::remove_file(self.forced_mark())?,
            _ => return Ok(()),
        }
        sync_dir(&self.member)
    }

    /// Returns a text that differs for a copy of this directory, unless the whole machine was cloned.
    fn place(&self) -> io::Result<String> {
        let machine = fs::read_to_string("/etc/machine-id").unwrap_or_default();
        Ok(format!("{} {} {machine}", self.member.canonicalize()?.display(), self.inode()?))
    }
}
