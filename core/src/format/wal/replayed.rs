//! The entries that a recovery has replayed and keeps in memory.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::LogIndex;
use crate::entry::{Entry, Payload};

/// The newest entries of a log, and all its configuration entries.
#[derive(Debug, Default)]
pub(super) struct Replayed {
    /// The configuration entries before `newest`.
    configs: Vec<Entry>,
    newest: VecDeque<Entry>,
    /// The memory that `newest` uses.
    bytes: u64,
}

fn memory(entry: &Entry) -> u64 {
    /// Approximates the size of an [`Entry`], so that simulations behave alike on all platforms.
    const ENTRY_BYTES: u64 = 96;
    ENTRY_BYTES + if let Payload::Command(command) = &entry.payload { command.len() as u64 } else { 0 }
}

impl Replayed {
    /// Adds `entry`, which replaces the entries at and after its index.
    pub(super) fn push(&mut self, entry: Entry) {
        self.configs.truncate(self.configs.partition_point(|it| it.index < entry.index));
        while self.newest.back().is_some_and(|it| it.index >= entry.index) {
            reach!(EntriesReplacedInLog);
            self.bytes -= memory(&self.newest.pop_back().expect("checked above"));
        }
        self.bytes += memory(&entry);
        self.newest.push_back(entry);
    }

    /// Discards the entries up to and including `index`.
    pub(super) fn compact(&mut self, index: LogIndex) {
        self.configs.retain(|it| it.index > index);
        let count = self.newest.partition_point(|it| it.index <= index);
        self.bytes -= self.newest.drain(..count).map(|it| memory(&it)).sum::<u64>();
    }

    /// Omits the oldest entries before `commit` until the rest fit into `bytes_max`. The last entry always stays.
    pub(super) fn abridge(&mut self, commit: LogIndex, bytes_max: u64) {
        while self.bytes > bytes_max && self.newest.len() > 1 && self.newest[0].index < commit {
            let entry = self.newest.pop_front().expect("checked above");
            self.bytes -= memory(&entry);
            self.configs.extend(matches!(entry.payload, Payload::Config(_)).then_some(entry));
        }
    }

    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.configs.into_iter().chain(self.newest).collect()
    }
}
