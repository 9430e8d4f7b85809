//! The data directory of a model etcd.

use std::rc::Rc;

use quorate_core::NodeId;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::rows::MemRows;
use quorate_etcd::etcd_dir::RawEntry;

use super::log::Log;
use super::request;
use crate::env::migration::Database;
use crate::plan::migration::addition;

/// Everything that survives a power cut.
pub(crate) struct Disk {
    /// The term, the vote or 0, and a lower bound of the commit index.
    pub(crate) hard_state: (u64, u64, u64),
    pub(crate) log: Log,
    /// The database. Its applied index is within `log`.
    pub(crate) rows: Database,
}

/// The changes that one sync makes durable.
pub(super) struct Write {
    pub(super) hard_state: (u64, u64, u64),
    /// A received snapshot, with its index and term. It replaces the log and the database.
    pub(super) snapshot: Option<((u64, u64), Database)>,
    pub(super) entries: Vec<RawEntry>,
}

impl Default for Disk {
    fn default() -> Self {
        Self { hard_state: (0, 0, 0), log: Log::default(), rows: Rc::new(MemRows::default()) }
    }
}

impl Disk {
    /// Returns the directory with which each member of a new cluster of `voters` starts. Its log adds them all.
    pub(crate) fn of_founder(voters: u64) -> Self {
        let mut disk = Self { hard_state: (1, 0, voters), ..Self::default() };
        for index in 1..=voters {
            let entry = request::encode(0, Command::Members(addition(NodeId(index), false)), &Author::Member);
            disk.log.put(RawEntry { term: 1, index, ..entry });
        }
        disk
    }

    pub(super) fn store(&mut self, write: Write) {
        self.hard_state = write.hard_state;
        if let Some((start, rows)) = write.snapshot {
            (self.log, self.rows) = (Log { start, ..Log::default() }, rows);
        }
        write.entries.into_iter().for_each(|entry| self.log.put(entry));
    }
}
