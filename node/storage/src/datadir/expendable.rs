//! Deletes the data of an excluded incarnation, instead of keeping it, if the member has asked for its exclusion in order
//! to make room.
//!
//! The request is recorded on disk, because the member may restart before it learns of its exclusion. The mark is a
//! directory, into which one rename moves the state. A later start can therefore finish an interrupted deletion.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::Generation;
use tracing::warn;

use super::{DataDir, names};
use crate::file_disk::sync_dir;

/// The mark that a member's data may be deleted once its incarnation has ended.
#[doc(hidden)]
#[derive(Debug)]
pub struct ExpendableMark(PathBuf);

impl ExpendableMark {
    /// Creates the mark durably, unless it exists.
    ///
    /// # Errors
    /// The file system failed.
    pub fn set(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        self.0.parent().map_or(Ok(()), sync_dir)
    }

    /// Removes the mark if it exists.
    ///
    /// # Errors
    /// The file system failed.
    pub fn clear(&self) -> io::Result<()> {
        if self.0.exists() { fs::remove_dir_all(&self.0) } else { Ok(()) }
    }
}

impl DataDir {
    /// Returns the mark of this directory, whether or not it is set.
    #[doc(hidden)]
    #[must_use]
    pub fn expendable_mark(&self) -> ExpendableMark {
        ExpendableMark(self.member.join("expendable"))
    }

    /// If the mark is set and a new log continues `generation`, deletes the former state and the former log.
    pub(super) fn delete_expendable(&self, generation: Generation) -> io::Result<()> {
        let mark = self.expendable_mark();
        let doomed = mark.0.join("kv");
        if mark.0.exists() && !doomed.exists() && self.has_old_kv(generation)? {
            fs::rename(self.kv(), &doomed)?;
            sync_dir(&self.member)?;
        }
        if doomed.exists() {
            warn!("deleting the data of the earlier incarnation, to make room for the leader's snapshot");
            delete_former_log(&self.member.join("wal"))?;
            mark.clear()?;
        }
        Ok(())
    }
}

/// Deletes the log that was moved aside last. An operator may want to keep earlier ones.
fn delete_former_log(log_dir: &Path) -> io::Result<()> {
    let names = names(log_dir)?;
    let number = |name: &String| name.rsplit_once(".damaged-")?.1.parse::<u64>().ok();
    let Some(last) = names.iter().filter_map(number).max() else { return Ok(()) };
    names.iter().filter(|name| number(name) == Some(last)).try_for_each(|name| fs::remove_file(log_dir.join(name)))
}
