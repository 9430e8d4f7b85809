//! Lists the parts of a data directory for [`quorate_member::boot`], and tells the operator how to resolve a conflict among them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_core::{Generation, Incarnation, LogIndex};
use quorate_etcd::etcd_dir;
use quorate_member::boot::{BootError, Conflict, Inventory, Stamp};
use tracing::warn;

use super::choice::{Choice, History};
use super::{DataDir, DataDirError, names, write_atomically};
use crate::file_disk::sync_dir;

/// The file that holds the [`Stamp`].
const STAMP: &str = "log-stamp";

impl DataDir {
    /// Lists the contents of the directory, apart from the log.
    ///
    /// # Errors
    /// The file system failed.
    pub fn inventory(&self) -> io::Result<Inventory> {
        let is_trace =
            |name: &String| name == STAMP || name.starts_with("kv.damaged-") || name.starts_with("wal.moved-");
        let has_leftovers = names(self.path())?.iter().any(|name| name.starts_with("member.etcd"))
            || names(&self.member)?.iter().any(is_trace)
            || names(&self.member.join("wal"))?.iter().any(|name| is_old_log(name));
        Ok(Inventory { generations: self.generations()?, stamp: self.read_stamp()?, has_leftovers })
    }

    /// The complete generations of applied state, oldest first.
    fn generations(&self) -> io::Result<Vec<Generation>> {
        let numbers = names(&self.kv())?.into_iter().filter_map(|name| name.parse().ok());
        let mut generations: Vec<Generation> = numbers.map(Generation).collect();
        generations.sort_unstable();
        Ok(generations)
    }

    pub(super) fn read_stamp(&self) -> io::Result<Option<Stamp>> {
        let path = self.member.join(STAMP);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let stamp = str::from_utf8(&bytes).ok().and_then(parse_stamp);
        if stamp.is_none() {
            // The stamp holds no data, so its loss is no reason for an outage.
            warn!(path = path.display().to_string(), "the file is damaged, so an outdated log may go undetected");
        }
        Ok(stamp)
    }

    /// Replaces the stamp. A failure is only logged, because a member must be able to start on a full disk.
    pub(super) fn write_stamp(&self, stamp: Stamp) {
        if !self.syncs_log {
            return; // After a power cut the stamp could be ahead of the log.
        }
        let text = format_stamp(stamp);
        if let Err(error) = write_atomically(&self.member, STAMP, &text).and_then(|()| sync_dir(&self.member)) {
            warn!(error = error.to_string(), "cannot record the position of the write-ahead log");
        }
    }

    /// Records that the log holds the committed entry `commit` durably, so that the next start detects a copy of the log
    /// that was made while the member ran.
    pub fn stamp_commit(&self, incarnation: Incarnation, commit: LogIndex) {
        if let Ok(Some(stamp)) = self.read_stamp()
            && let Some(stamp) = stamp.advanced(incarnation, commit)
        {
            self.write_stamp(stamp);
        }
    }

    /// Returns the error for a start that `error` prevents, with the paths involved and the ways out.
    #[must_use]
    pub fn refusal(&self, error: &BootError) -> DataDirError {
        const RECOVER: &str = "A member of a cluster with three or more voters recovers by itself if a quorum of the \
                               others is running and --initial-cluster lists them";
        let (log, state, stamp) = (self.log_path(), self.kv(), self.member.join(STAMP));
        let (log, state, stamp) = (log.display(), state.display(), stamp.display());
        let salvage = format!(
            "Otherwise restore a backup into a new directory. Without a backup, `quoratectl snapshot restore --skip-log {state}` \
             saves the applied state, which may lack recent writes"
        );
        let own = self.inventory().ok().and_then(|inventory| inventory.own_generation());
        let own = own.map_or(String::new(), |generation| format!(" (the subdirectory {generation})"));
        let advice = match error.conflict() {
            Some(Conflict::LogMissing) => format!(
                "If the disk of {log} is not mounted, mount it. If the log was moved, set --wal-dir to its new \
                 location. {RECOVER}. {salvage}. To start an empty cluster on purpose, move the data directory and the \
                 log's directory aside"
            ),
            Some(Conflict::LogOutdated { .. }) => format!(
                "Put the latest log back into {log}, or set --wal-dir to its location. {RECOVER}. Otherwise restore a \
                 backup, or move {stamp} aside to accept the loss of the later writes"
            ),
            Some(Conflict::StateOutdated { .. }) => format!(
                "Put the latest state back into {state}. {RECOVER}. Otherwise restore a backup into a new directory"
            ),
            Some(Conflict::Mixed) => format!(
                "Put this member's own log back into {log}, and keep only its own state{own} in {state}. To restore a \
                 backup, or to recover from the other members, first move the whole data directory and the log's \
                 directory aside"
            ),
            Some(Conflict::OtherMember { .. }) => {
                "Correct --data-dir and --wal-dir, or move both directories aside to recover from the other members"
                    .to_owned()
            }
            None => format!(
                "If {log} or {state} was replaced by a copy, put the latest one back. {RECOVER}. Otherwise restore a \
                 backup into a new directory, and keep this one until you have checked the result. `quoratectl snapshot \
                 export --salvage` saves the data that is still readable"
            ),
        };
        let reason = error.conflict().map_or_else(|| error.to_string(), Conflict::to_string);
        if error.conflict() == Some(&Conflict::Mixed) {
            let states =
                self.generations().into_iter().flatten().map(|it| History::State(self.kv().join(it.to_string())));
            let histories = [History::Log(self.log_path())].into_iter().chain(states).collect();
            return Choice { conflict: reason, histories, advice }.at(self.path());
        }
        DataDirError::refusal(self.path(), format!("{reason}. {advice}"))
    }

    /// The directory of the log, or the target of the link that stands in its place.
    pub(crate) fn log_path(&self) -> PathBuf {
        let wal = self.member.join("wal");
        fs::read_link(&wal).map_or(wal, |target| self.member.join(target))
    }

    pub(crate) fn path(&self) -> &Path {
        self.member.parent().expect("`member` is in the data directory")
    }
}

/// Whether a file of this name belongs to a log of etcd or to a log that was set aside.
fn is_old_log(name: &str) -> bool {
    name.contains(".wal.damaged-") || etcd_dir::sequence(name).is_some()
}

fn format_stamp(Stamp { incarnation, segment, commit }: Stamp) -> String {
    let checksum = incarnation.0 ^ segment ^ commit.0;
    format!("incarnation {}\nsegment {segment}\ncommit {}\nchecksum {checksum}\n", incarnation.0, commit.0)
}

/// Returns `None` unless [`format_stamp`] wrote `text`.
fn parse_stamp(text: &str) -> Option<Stamp> {
    let mut lines = text.lines();
    let mut number = |name: &str| lines.next()?.strip_prefix(name)?.parse::<u64>().ok();
    let (incarnation, segment, commit) = (number("incarnation ")?, number("segment ")?, number("commit ")?);
    let stamp = Stamp { incarnation: Incarnation(incarnation), segment, commit: LogIndex(commit) };
    (format_stamp(stamp) == text).then_some(stamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_with_a_flipped_bit_is_not_believed() {
        let stamp = Stamp { incarnation: Incarnation(0x1234_5678_9abc), segment: 12, commit: LogIndex(3456) };
        let text = format_stamp(stamp);
        assert_eq!(parse_stamp(&text), Some(stamp));
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(str::from_utf8(&bytes).ok().and_then(parse_stamp), None, "bit {bit}");
        }
    }
}
