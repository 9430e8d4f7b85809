//! Predicts the memory that deletes need while readers still have the previous [`View`].
//!
//! A change copies its leaf of the index if a view shares that leaf. A command of a few bytes can change every leaf.

use super::View;
use crate::LeaseId;
use crate::command::Command;
use crate::entry::{Entry, Payload};
use crate::format::codec;
use crate::operation::{Operation, Proposal};
use crate::request::{KeyRange, RequestOp, TxnRequest};

/// The typical size of a leaf's copy, with its share of the inner nodes. A copy shares the keys of the original.
const LEAF_COPY_BYTES: u64 = 512;

impl View {
    /// Returns whether the range deletes and lease revocations in `entries` may copy more than `bytes` of this view's index.
    /// Both branches of a txn count.
    #[must_use]
    pub fn deletes_copy_more_than(&self, entries: &[Entry], bytes: u64) -> bool {
        let mut copies = Copies { view: self, bytes: 0, bytes_max: bytes };
        let mut has_auth_changed = false;
        for entry in entries {
            let Payload::Command(encoded) = &entry.payload else { continue };
            // Applying the entry reports the error.
            let Ok(Proposal { operation, author, .. }) = codec::decode(encoded.0.clone()) else { break };
            let Operation::V3(command) = &operation else { continue };
            let is_allowed = || has_auth_changed || self.authorize(&author, &operation.need()).is_ok();
            match command {
                Command::DeleteRange(delete) if is_allowed() => copies.add_range(&delete.range),
                Command::Txn(txn) if is_allowed() => copies.add_txn(txn),
                Command::LeaseRevoke(id) if is_allowed() => copies.add_lease(*id),
                Command::LeaseExpire(ids) => ids.iter().for_each(|id| copies.add_lease(*id)),
                Command::Auth(_) => has_auth_changed = true,
                _ => {}
            }
        }
        copies.is_exceeded()
    }
}

struct Copies<'a> {
    view: &'a View,
    bytes: u64,
    bytes_max: u64,
}

impl Copies<'_> {
    fn is_exceeded(&self) -> bool {
        self.bytes > self.bytes_max
    }

    fn add_range(&mut self, range: &KeyRange) {
        if self.is_exceeded() {
            return;
        }
        let leaves = match range {
            // The delete of a single key costs no more than a put.
            KeyRange::Key(_) => 0,
            KeyRange::Bounded { start, end } => self.view.index.select(start, Some(end)).len(),
            KeyRange::From(start) => self.view.index.select(start, None).len(),
        };
        self.bytes += leaves as u64 * LEAF_COPY_BYTES;
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::DeleteRange(delete) => self.add_range(&delete.range),
                RequestOp::Txn(txn) => self.add_txn(txn),
                RequestOp::Range(_) | RequestOp::Put(_) => {}
            }
        }
    }

    /// Counts a leaf for each key, because the keys of a lease can be scattered.
    fn add_lease(&mut self, id: LeaseId) {
        self.bytes += self.view.leases.key_count(id) * LEAF_COPY_BYTES;
    }
}
