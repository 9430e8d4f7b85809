//! The log of a model etcd, in memory or on its disk.

use std::collections::VecDeque;

use quorate_etcd::etcd_dir::RawEntry;

/// The entries after the last compaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    /// The index and the term of the entry before `entries`.
    pub(crate) start: (u64, u64),
    pub(crate) entries: VecDeque<RawEntry>,
}

impl Log {
    pub(crate) fn last(&self) -> u64 {
        self.start.0 + self.entries.len() as u64
    }

    /// Returns the term and the index of the last entry, in the order in which elections compare them.
    pub(crate) fn position(&self) -> (u64, u64) {
        (self.entries.back().map_or(self.start.1, |entry| entry.term), self.last())
    }

    pub(crate) fn get(&self, index: u64) -> Option<&RawEntry> {
        self.entries.get(index.checked_sub(self.start.0 + 1)? as usize)
    }

    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.start.0 { Some(self.start.1) } else { self.get(index).map(|entry| entry.term) }
    }

    /// Returns the entries from `index` on.
    pub(crate) fn tail(&self, index: u64) -> impl Iterator<Item = &RawEntry> {
        (index..).map_while(|index| self.get(index))
    }

    /// Appends `entry`, after dropping the entries from its index on.
    pub(crate) fn put(&mut self, entry: RawEntry) {
        assert!(self.start.0 < entry.index && entry.index <= self.last() + 1, "entry {} leaves a gap", entry.index);
        self.entries.truncate((entry.index - self.start.0 - 1) as usize);
        self.entries.push_back(entry);
    }

    /// Drops the entries up to `index`.
    pub(crate) fn compact(&mut self, index: u64) {
        while self.start.0 < index
            && let Some(entry) = self.entries.pop_front()
        {
            self.start = (entry.index, entry.term);
        }
    }

    /// Returns the last index up to `index` whose term is at most `term`, or is compacted.
    pub(crate) fn find_by_term(&self, index: u64, term: u64) -> u64 {
        let is_possible = |index: &u64| self.term(*index).is_none_or(|own| own <= term);
        (0..=index.min(self.last())).rev().find(is_possible).unwrap_or(0)
    }
}
