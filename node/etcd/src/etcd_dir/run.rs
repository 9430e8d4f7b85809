//! Positions in etcd's log, and runs of consecutive entries.

use crate::raftpb::RawEntry;

/// The term and the index of an entry. Positions are ordered as elections order logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Position {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

impl Position {
    /// Returns the position of entry `index` of `term`.
    #[must_use]
    pub fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }

    pub(crate) fn of(entry: &RawEntry) -> Self {
        Self::new(entry.term, entry.index)
    }

    /// Returns whether a log that ends at `end` may contain this position.
    pub(crate) fn may_be_within(self, end: Self) -> bool {
        self.term <= end.term && self.index <= end.index
    }
}

/// Consecutive entries of one log, and the position before them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Run {
    #[prost(message, required, tag = "1")]
    pub(crate) after: Position,
    #[prost(message, repeated, tag = "2")]
    pub(crate) entries: Vec<RawEntry>,
}

impl Run {
    /// Creates a run whose first entry follows `after`.
    #[must_use]
    pub fn new(after: Position, entries: Vec<RawEntry>) -> Self {
        Self { after, entries }
    }

    /// Returns the position of the last of the first `count` entries.
    pub(crate) fn position_after(&self, count: usize) -> Position {
        self.entries[..count].last().map_or(self.after, Position::of)
    }
}
