//! Deletes the data of an excluded incarnation, instead of keeping it, if the member has asked for its exclusion in order
//! to make room.
//!
//! The request is recorded on disk, because the member may restart before it learns of its exclusion. The mark is a
//! directory, into which one rename moves the state. A later start can therefore finish an interrupted deletion.

use std::path::PathBuf;
use std::{fs, io};

use quorate_core::Generation;
use tracing::warn;

use super::{DataDir, names};
use crate::file_disk::{sync_dir, write_atomically};

/// The file in the mark that confirms it. It lists the log files that were moved aside earlier, which an operator may need.
const KEPT_LOGS: &str = "kept-logs";

/// The mark that a member's data may be deleted once its incarnation has ended.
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
    #[must_use]
    pub fn expendable_mark(&self) -> ExpendableMark {
        ExpendableMark(self.member.join("expendable"))
    }

    /// Lets the mark take effect, if it is set. Call this after an exclusion, and before the log is moved aside.
    ///
    /// # Errors
    /// The file system failed.
    pub fn confirm_expendable(&self) -> io::Result<()> {
        let ExpendableMark(mark) = self.expendable_mark();
        if !mark.exists() {
            return Ok(());
        }
        write_atomically(&mark, KEPT_LOGS, &self.logs_aside()?.join("\n"))?;
        sync_dir(&mark)
    }

    /// If the mark is confirmed and a new log continues `generation`, deletes the former state and the former log.
    pub(super) fn delete_expendable(&self, generation: Generation) -> io::Result<()> {
        let mark = self.expendable_mark();
        let kept = match fs::read_to_string(mark.0.join(KEPT_LOGS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            kept => kept?,
        };
        let doomed = mark.0.join("kv");
        if !doomed.exists() && self.has_old_kv(generation)? {
            fs::rename(self.kv(), &doomed)?;
            sync_dir(&self.member)?;
        }
        if doomed.exists() {
            warn!("deleting the data of the earlier incarnation, to make room for the leader's snapshot");
            for name in self.logs_aside()?.iter().filter(|name| kept.lines().all(|kept| kept != *name)) {
                fs::remove_file(self.member.join("wal").join(name))?;
            }
            fs::remove_dir_all(doomed)?;
            mark.clear()?;
        }
        Ok(())
    }

    /// Returns the names of the log files that were moved aside.
    fn logs_aside(&self) -> io::Result<Vec<String>> {
        Ok(names(&self.member.join("wal"))?.into_iter().filter(|name| name.contains(".damaged-")).collect())
    }
}
