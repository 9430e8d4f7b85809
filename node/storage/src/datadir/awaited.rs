//! The mark that a member has found its cluster's history in the archive. It acts as `--await-restore` at later starts,
//! which do not look at the archive.

use std::io;

use super::DataDir;
use crate::file_disk::{sync_dir, write_atomically};

const AWAITS_RESTORE: &str = "awaits-restore";

impl DataDir {
    /// Returns whether the mark exists.
    #[must_use]
    pub fn awaits_restore(&self) -> bool {
        self.member.join(AWAITS_RESTORE).exists()
    }

    /// Creates the mark durably. Call this before the log is created.
    ///
    /// # Errors
    /// The file system failed.
    pub fn mark_awaits_restore(&self) -> io::Result<()> {
        write_atomically(&self.member, AWAITS_RESTORE, "")?;
        sync_dir(&self.member)
    }
}
