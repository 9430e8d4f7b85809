//! This process's proposals that clients are waiting for.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::{Blob, RequestId};

#[derive(Clone, Debug, Default)]
pub(super) struct Awaited {
    /// The request and the command of each sequence number.
    proposals: BTreeMap<u64, (RequestId, Blob)>,
    /// The sequence number of each request in `proposals`.
    sequences: BTreeMap<RequestId, u64>,
    /// The requests in `proposals` whose clients have cancelled. They count against the limits while they may be on their
    /// way to the leader.
    abandoned: BTreeSet<RequestId>,
    /// The total size of the commands in `proposals`.
    bytes: u64,
}

crate::at_rest! {
    Awaited {
        temporary: proposals, sequences, abandoned, bytes;
    }
}

impl Awaited {
    pub(super) fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn sequence(&self, id: RequestId) -> Option<u64> {
        self.sequences.get(&id).copied()
    }

    /// Returns the size of the command with this sequence number, or 0 if nobody waits for it.
    pub(super) fn size(&self, sequence: u64) -> usize {
        self.proposals.get(&sequence).map_or(0, |(_, command)| command.len())
    }

    /// Returns the commands in the order of their sequence numbers.
    pub(super) fn commands(&self) -> impl Iterator<Item = (u64, &Blob)> {
        self.proposals.iter().map(|(sequence, (_, command))| (*sequence, command))
    }

    /// Returns the requests with a sequence number up to `last`.
    pub(super) fn requests_through(&self, last: u64) -> Vec<RequestId> {
        self.proposals.range(..=last).map(|(_, (id, _))| *id).collect()
    }

    pub(super) fn abandoned(&self) -> Vec<RequestId> {
        self.abandoned.iter().copied().collect()
    }

    pub(super) fn insert(&mut self, sequence: u64, id: RequestId, command: Blob) {
        self.bytes += command.len() as u64;
        self.proposals.insert(sequence, (id, command));
        self.sequences.insert(id, sequence);
    }

    pub(super) fn abandon(&mut self, id: RequestId) {
        self.abandoned.insert(id);
    }

    /// Removes the proposal with this sequence number, and returns its request.
    pub(super) fn remove(&mut self, sequence: u64) -> Option<RequestId> {
        let (id, command) = self.proposals.remove(&sequence)?;
        self.bytes -= command.len() as u64;
        self.sequences.remove(&id);
        self.abandoned.remove(&id);
        Some(id)
    }

    /// Checks in O(n) time that the fields agree.
    pub(super) fn check_deep(&self) {
        assert_eq!(
            self.bytes,
            self.commands().map(|(_, command)| command.len() as u64).sum::<u64>(),
            "the awaited bytes"
        );
        assert_eq!(self.sequences.len(), self.proposals.len(), "each awaited proposal has one request");
        assert!(
            self.abandoned.iter().all(|id| self.sequences.contains_key(id)),
            "an abandoned request has no proposal"
        );
    }
}
