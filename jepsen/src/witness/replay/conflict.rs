//! Describes a contradiction in the replay, and the keys on which it depends.

use quorate_core::request::KeyRange;

use super::super::Violation;
use super::super::footprint::{overlap, ranges};
use crate::history::Op;

/// A contradiction at the revision being replayed.
#[derive(Debug)]
pub(super) struct Conflict {
    pub(super) violation: Violation,
    pub(super) keys: ConflictKeys,
}

/// The keys on which a contradiction depends: only another author of a revision that changed one of them can resolve
/// it.
#[derive(Clone, Debug, Default)]
pub(super) struct ConflictKeys {
    /// It may depend on any key.
    pub(super) all: bool,
    pub(super) ranges: Vec<KeyRange>,
}

impl ConflictKeys {
    pub(super) const ALL: Self = Self { all: true, ranges: Vec::new() };

    /// Those that decide what `op` does and answers.
    pub(super) fn of(op: &Op) -> Self {
        let mut keys = Self::default();
        keys.include(op);
        keys
    }

    pub(super) fn include(&mut self, op: &Op) {
        self.all |= matches!(op, Op::LeaseRevoke(_));
        if !self.all {
            ranges(op, &mut |range| {
                if !self.ranges.contains(range) {
                    self.ranges.push(range.clone());
                }
            });
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.all |= other.all;
        self.ranges.extend(other.ranges);
    }

    pub(super) fn overlap(&self, range: &KeyRange) -> bool {
        self.ranges.iter().any(|own| overlap(own, range))
    }
}
