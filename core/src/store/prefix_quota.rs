//! Stores the [rules of the prefix quotas](crate::quota), and measures the groups of keys that they limit.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::ControlFlow;

use super::apply::Builder;
use super::hash::Effect;
use super::quota::cost;
use super::{View, rows};
use crate::Blob;
use crate::format::codec;
use crate::quota::{Command, Group, HISTORY_FACTOR, Rejection, Rules, Scope};
use crate::request::KeyRange;
use crate::tree::{Order, Summary};

/// The logical size of a group of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSize {
    /// The size of the group's revisions in this member's index.
    pub bytes: u64,
    /// Whether `bytes` still includes revisions that physical compaction is about to remove.
    pub is_shrinking: bool,
    /// The size of the current revisions of the keys that exist.
    pub live_bytes: u64,
}

/// Returns the usage that a limit is compared with: the live bytes, or the corresponding part of all bytes if that is more.
fn used_bytes(live_bytes: u64, stored_bytes: u64) -> u64 {
    live_bytes.max(stored_bytes.div_ceil(HISTORY_FACTOR))
}

/// The effect of a put on the groups that contain its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// The logical size that the put adds.
    pub bytes: u64,
    /// Whether the put creates its key.
    pub creates: bool,
}

impl View {
    /// Returns the rules of the prefix quotas.
    #[must_use]
    pub fn quotas(&self) -> &Rules {
        &self.quotas
    }

    /// Returns the size of `group`, in O(log n).
    #[must_use]
    pub fn size_of(&self, group: Group<'_>) -> GroupSize {
        let summary = self.index.summary(group.name(), group.end().as_deref(), 0);
        GroupSize {
            bytes: summary.stored_bytes,
            is_shrinking: summary.due <= self.floor,
            live_bytes: summary.live_bytes,
        }
    }

    /// Returns true only if the live keys of `group` take at most `bytes`, and all its revisions at most [`HISTORY_FACTOR`] times
    /// as much. It may return false from three quarters of that on, but is several times faster than [`View::size_of`].
    #[must_use]
    pub fn is_well_within(&self, group: Group<'_>, bytes: u64) -> bool {
        let summary = self.index.summary(group.name(), group.end().as_deref(), bytes / 8);
        used_bytes(summary.live_bytes, summary.stored_bytes) <= bytes
    }

    /// Returns the effect of putting a value of `value_len` bytes. `None` stands for the key's current value.
    #[must_use]
    pub fn growth_by_put(&self, key: &[u8], value_len: Option<usize>) -> Growth {
        let current_len = self.index.live(key).map(|(rev, _)| rev.value_bytes() as usize);
        Growth { bytes: cost(key.len(), value_len.or(current_len).unwrap_or(0)), creates: current_len.is_none() }
    }

    /// Returns the name and the usage of the fullest group in `scope`, or the prefix if the scope is empty. The usage is the
    /// size of the live keys, or the size with history divided by [`HISTORY_FACTOR`] if that is more. This can take one lookup
    /// for each group.
    #[must_use]
    pub fn largest_group(&self, scope: &Scope) -> (Vec<u8>, u64) {
        let mut largest = (scope.prefix.clone(), 0);
        let mut from = Some(scope.prefix.clone());
        // A group that lies within the skipped keys cannot be larger.
        while let Some(key) = from.and_then(|from| self.key_after_skipping(from, largest.1))
            && key.starts_with(&scope.prefix)
        {
            let group = scope.group_of(&key);
            let size = self.size_of(group);
            let bytes = used_bytes(size.live_bytes, size.bytes);
            if bytes > largest.1 {
                largest = (group.name().to_vec(), bytes);
            }
            from = group.end();
        }
        largest
    }

    /// Returns a key at or after `from`, after skipping keys whose total usage is at most `bytes`.
    fn key_after_skipping(&self, from: Vec<u8>, bytes: u64) -> Option<Vec<u8>> {
        let (left, mut found) = (Cell::new(bytes), None);
        let skips = |bytes: u64| left.get().checked_sub(bytes).map(|rest| left.set(rest)).is_some();
        let range = KeyRange::From(Blob::from(from));
        let skips_subtree = |subtree: Summary| skips(used_bytes(subtree.live_bytes, subtree.stored_bytes));
        self.index.search(&range, Order::Ascending, skips_subtree, |key, versions| {
            if skips(used_bytes(versions.live_bytes(key.len()), versions.stored_bytes(key.len()))) {
                return ControlFlow::Continue(());
            }
            found = Some(key.to_vec());
            ControlFlow::Break(())
        });
        found
    }
}

impl Builder<'_> {
    pub(super) fn quota_command(&mut self, command: Command) -> Result<(), Rejection> {
        let rules = Arc::make_mut(&mut self.store.view.quotas);
        self.hasher.effect(Effect::Quota).encoded(&command);
        let result = rules.apply(command);
        self.hasher.u64(rules.all().len() as u64);
        if result.is_ok() {
            self.writes.push(rows::write(rows::quotas(), codec::encode(rules)));
        }
        result
    }
}
