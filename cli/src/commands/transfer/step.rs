//! The work for one key, and the queue that divides such steps into rounds of transactions.

use std::collections::VecDeque;

use quorate_api::mvccpb::KeyValue;

use super::Entry;
use crate::failure::Result;
use crate::guarded::TXN_BYTES;

/// The intended size of the cluster's values for one round.
pub(super) const READ_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Action {
    /// The key already has the value and the lease.
    None = 0,
    Create = 1,
    Overwrite = 2,
    /// `--prune` deletes the key, because the source lacks it.
    Delete = 3,
    /// One transaction writes the key and deletes its origin.
    Move = 4,
    /// `--prune` keeps the key, because a lease shows that it belongs to a running client.
    KeepLeased = 5,
    /// `--prune` keeps the key, because its file would not have been read.
    KeepHidden = 6,
    /// The key has another value, and `--overwrite` is missing.
    SkipOtherValue = 7,
    /// The key has another lease, and `--overwrite` is missing.
    SkipOtherLease = 8,
    SkipEndedLease = 9,
    /// No comparison fits in a request beside the value.
    SkipTooLarge = 10,
    /// Another client has changed a key that was to be deleted or moved.
    SkipChanged = 11,
    /// The key has a lease in the source, so `--prune` does not copy it.
    OmitLeased = 12,
    /// The key has a lease in the cluster, so `--prune` replaces it only with `--overwrite`.
    SkipLeased = 13,
}

impl Action {
    pub(super) fn writes(self) -> bool {
        matches!(self, Self::Create | Self::Overwrite | Self::Delete | Self::Move)
    }

    /// Whether `--overwrite` would have let the key be written.
    pub(super) fn is_blocked_by_existing_key(self) -> bool {
        matches!(self, Self::SkipOtherValue | Self::SkipOtherLease | Self::SkipLeased)
    }
}

#[derive(Clone, prost::Message)]
pub(super) struct Step {
    #[prost(message, required, tag = "1")]
    pub(super) entry: Entry,
    #[prost(enumeration = "Action", tag = "2")]
    action: i32,
    /// The key's `mod_revision` when the action was chosen. It is 0 for a missing key, as in comparisons.
    #[prost(int64, tag = "3")]
    pub(super) guard: i64,
    /// The size of the key's value at that time.
    #[prost(uint64, tag = "4")]
    found_bytes: u64,
}

impl Step {
    pub(super) fn new(entry: Entry, action: Action, current: Option<&KeyValue>) -> Self {
        let guard = current.map_or(0, |kv| kv.mod_revision);
        Self { entry, action: action.into(), guard, found_bytes: current.map_or(0, |kv| kv.value.len() as u64) }
    }

    /// Returns the share of [`TXN_BYTES`] that the step needs. Each key is in both a comparison and a write.
    pub(super) fn txn_bytes(&self) -> usize {
        2 * (self.entry.key.len() + self.entry.origin.len()) + self.entry.value.len()
    }
}

/// Divides steps into *rounds*, each of which has the transactions that are sent at the same time.
pub(super) struct Rounds<I> {
    queue: VecDeque<Step>,
    rest: I,
}

impl<I: Iterator<Item = Result<Step>>> Rounds<I> {
    pub(super) fn new(steps: I) -> Self {
        Self { queue: VecDeque::new(), rest: steps }
    }

    /// Returns up to `max_keys` steps, which exceed [`TXN_BYTES`] only if there is just one. It is empty at the end.
    /// `found_bytes_max` limits the old values, which are read again if the round fails.
    pub(super) fn take(&mut self, max_keys: usize, found_bytes_max: usize) -> Result<Vec<Step>> {
        let mut round = Vec::new();
        let mut bytes = 0;
        let mut found_bytes = 0;
        while round.len() < max_keys {
            let Some(step) = self.queue.pop_front().map(Ok).or_else(|| self.rest.next()).transpose()? else { break };
            bytes += step.txn_bytes();
            found_bytes += step.found_bytes as usize;
            if (bytes > TXN_BYTES || found_bytes > found_bytes_max) && !round.is_empty() {
                self.queue.push_front(step);
                break;
            }
            round.push(step);
        }
        Ok(round)
    }

    /// Makes `steps` the start of the next round.
    pub(super) fn put_back(&mut self, steps: Vec<Step>) {
        for step in steps.into_iter().rev() {
            self.queue.push_front(step);
        }
    }
}
