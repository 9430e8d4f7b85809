//! Reads the files of a write-ahead log without changing them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::format::wal::{Damage, LogContents, Recovery, sequence};
use quorate_member::wal::{WalError, begins_log};

use crate::datadir::names;

/// Separates the name of a segment that was set aside from the number of its log.
const ASIDE: &str = ".damaged-";

/// The segments of one log, by sequence number.
#[derive(Default)]
pub(crate) struct LogFiles(BTreeMap<u64, PathBuf>);

impl LogFiles {
    /// Returns the log that a member would use, which has no segments if there is none.
    pub(crate) fn current(folder: &Path) -> io::Result<Self> {
        let mut segments = BTreeMap::new();
        for name in names(folder)?.into_iter().filter(|name| begins_log(name)) {
            match sequence(&name) {
                Some(sequence) => segments.insert(sequence, folder.join(name)),
                // The member was interrupted while it replaced its log by this one.
                None => return Ok(Self([(1, folder.join(name))].into())),
            };
        }
        Ok(Self(segments))
    }

    /// Returns the log that was set aside last.
    pub(super) fn set_aside(folder: &Path) -> io::Result<Self> {
        let mut logs: BTreeMap<u64, Self> = BTreeMap::new();
        for name in names(folder)? {
            if let Some((segment, number)) = name.split_once(ASIDE)
                && let (Some(sequence), Ok(number)) = (sequence(segment), number.parse())
            {
                logs.entry(number).or_default().0.insert(sequence, folder.join(&name));
            }
        }
        Ok(logs.into_values().next_back().unwrap_or_default())
    }

    /// Leaves out the newest segment, and returns its path.
    pub(super) fn pop(&mut self) -> Option<PathBuf> {
        self.0.pop_last().map(|(_, path)| path)
    }

    /// Reads the whole log.
    pub(crate) fn read(&self) -> Result<LogContents, WalError> {
        let mut recovery = Recovery::new();
        self.replay(&mut recovery)?;
        Ok(recovery.finish()?)
    }

    /// Reads the log, but keeps few of its committed entries. See [`Recovery::abridged`].
    pub(super) fn read_abridged(&self) -> Result<LogContents, WalError> {
        const ENTRY_BYTES_MAX: u64 = 1 << 20;
        let mut recovery = Recovery::abridged(ENTRY_BYTES_MAX);
        self.replay(&mut recovery)?;
        Ok(recovery.finish()?)
    }

    /// Reads the records before the first damage. Returns `None` if they do not form a log.
    pub(super) fn read_intact_part(&self) -> Result<Option<LogContents>, WalError> {
        let mut recovery = Recovery::new();
        match self.replay(&mut recovery) {
            Err(error @ (WalError::Io(_) | WalError::Damage(Damage::Newer { .. }))) => Err(error),
            Ok(()) | Err(WalError::Damage(_)) => Ok(recovery.finish().ok()),
        }
    }

    /// Replays the newest gapless run of segments. Older segments were deleted, and came back after a power loss.
    fn replay(&self, recovery: &mut Recovery) -> Result<(), WalError> {
        let is_first = |sequence: &&u64| sequence.checked_sub(1).is_none_or(|previous| !self.0.contains_key(&previous));
        let Some(first) = self.0.keys().rfind(is_first) else { return Ok(()) };
        let mut segments = self.0.range(first..).peekable();
        while let Some((sequence, path)) = segments.next() {
            recovery.segment(*sequence, &fs::read(path)?, segments.peek().is_none())?;
        }
        Ok(())
    }
}
