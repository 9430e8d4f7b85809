//! The mark of a member that was restored offline together with others. It holds the
//! [provisional revision](quorate_member::boot::BumpOptions::provisional), and has no effect once the store has left it.

use std::{fs, io};

use quorate_core::Revision;

use super::DataDir;
use crate::file_disk::{sync_dir, write_atomically};

const PROVISIONAL: &str = "provisional-revision";

impl DataDir {
    /// Returns the revision in the mark, if there is a valid one.
    #[must_use]
    pub fn provisional_revision(&self) -> Option<Revision> {
        fs::read_to_string(self.member.join(PROVISIONAL)).ok()?.parse().ok().map(Revision)
    }

    /// Creates the mark durably.
    pub(crate) fn mark_provisional(&self, revision: Revision) -> io::Result<()> {
        write_atomically(&self.member, PROVISIONAL, &revision.to_string())?;
        sync_dir(&self.member)
    }
}
