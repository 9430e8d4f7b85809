//! Executes puts, deletes and txns. A put or delete cannot fail here, because it has already passed all checks.

use alloc::vec::Vec;
use core::mem;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::Event;
use super::allowance::{Allowance, PAIR_BYTES};
use super::apply::Builder;
use super::range::{key_value, unread};
use super::revisions::Rev;
use super::txn::{Done, execute};
use crate::Blob;
use crate::error::Error;
use crate::request::{
    DeleteRangeRequest, DeleteRangeResult, KeyRange, KeyValue, PutRequest, PutResult, RangeRequest, RangeResult,
    RequestOp, ResponseOp, TxnRequest, TxnResult,
};
use crate::tree::{Order, Summary};

/// A delete takes keys from the index in groups of about this many bytes. The keys of a group share one allocation,
/// which is small because a single event for a watcher keeps it alive.
const DELETE_GROUP_BYTES: usize = 2048;
/// The approximate size of an entry with one put, without its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

impl Builder<'_> {
    pub(super) fn put(&mut self, request: &PutRequest) -> PutResult {
        // Write buffers count only the size of a value, but a slice would keep its whole entry in memory.
        let fills_entry = self.entry_bytes <= 2 * request.value.len() + request.key.len() + ENTRY_OVERHEAD_BYTES;
        let keep = |blob: &Blob| if fills_entry { blob.clone() } else { Blob::copy(blob) };
        let PutRequest { key, .. } = request;
        let (mut value, mut lease) = (keep(&request.value), request.lease);
        let keeps = request.ignore_value || request.ignore_lease;
        if let Some((rev, meta)) = keeps.then(|| self.store.view.index.live(key)).flatten() {
            if request.ignore_value {
                value = self.values().value(key, rev.main(), rev.sub());
            }
            if request.ignore_lease {
                lease = meta.lease;
            }
        }
        let (main, sub) = (self.next_revision(), self.sub());
        let rev = Rev::put(main, sub, value.len());
        let (meta, previous) = self.store.view.index.put(key, rev, lease);
        self.store.logical_size.put(key.len(), value.len());
        let mut prev_kv = None;
        if let Some((rev, meta)) = previous {
            self.store.logical_size.supersede(key.len(), rev.value_bytes());
            let bytes = PAIR_BYTES + key.len() as u64 + u64::from(rev.value_bytes());
            if request.prev_kv && self.builds_reply && self.allowance.take(bytes) {
                let value = self.values().value(key, rev.main(), rev.sub());
                prev_kv = Some(KeyValue { value, ..key_value(key.clone(), rev, meta) });
            }
        }
        self.store.view.leases.move_key(key, previous.and_then(|(_, meta)| meta.lease), lease);
        let kv = KeyValue { value, ..key_value(keep(key), rev, meta) };
        self.current.push(Event::of(kv, false, sub, previous.map(|(rev, _)| rev)));
        PutResult { revision: main, prev_kv }
    }

    pub(super) fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResult {
        let prev_kvs =
            if request.prev_kv { self.range(&RangeRequest::new(request.range.clone())).kvs } else { Vec::new() };
        let count = self.store.view.index.count(&request.range);
        let count = usize::try_from(count).expect("keys fit in memory");
        self.current.reserve(count);
        let end = self.current.len() + count;
        while self.current.len() < end {
            self.delete_group(&request.range);
        }
        let deleted = i64::try_from(count).expect("keys fit in memory");
        DeleteRangeResult { revision: self.current_revision(), deleted, prev_kvs }
    }

    /// Deletes the first few keys of `range`, which must not be empty.
    fn delete_group(&mut self, range: &KeyRange) {
        let (mut keys, mut lengths) = (Vec::new(), Vec::new());
        let is_deleted = |subtree: Summary| subtree.weight == 0;
        self.store.view.index.search(range, Order::Ascending, is_deleted, |key, versions| {
            if versions.live().is_some() {
                key.append_to(&mut keys);
                lengths.push(key.len());
            }
            if keys.len() < DELETE_GROUP_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert!(!lengths.is_empty(), "the index has counted keys in {range:?} that it does not contain");
        let mut keys = Bytes::from(keys.into_boxed_slice());
        for length in lengths {
            self.delete(Blob(keys.split_to(length)));
        }
    }

    /// Reads a range for the reply of the current entry. Reads nothing if that reply will not be sent.
    fn range(&mut self, request: &RangeRequest) -> RangeResult {
        if !self.builds_reply || self.allowance.shortfall().is_some() {
            return unread(self.current_revision());
        }
        let mut allowance = self.allowance.clone();
        let result = self.store.view.read(&self.values(), request, self.current_revision(), &mut allowance);
        self.allowance = allowance;
        result
    }

    /// Deletes one key, which must exist.
    pub(super) fn delete(&mut self, key: Blob) {
        let (main, sub) = (self.next_revision(), self.sub());
        let (rev, meta) = self.store.view.index.delete(&key, Rev::tombstone(main, sub));
        self.store.logical_size.supersede(key.len(), rev.value_bytes());
        self.store.view.leases.move_key(&key, meta.lease, None);
        let kv = super::tombstone(key, main);
        self.current.push(Event::of(kv, true, sub, Some(rev)));
    }

    pub(super) fn txn(&mut self, request: &TxnRequest) -> Result<TxnResult, Error> {
        let mut hasher = mem::take(&mut self.hasher);
        // The branch is part of the replicated state, so it must not depend on this member's allowance.
        let path = self.store.view.decide(&self.values(), request, &mut hasher, &mut Allowance::unlimited());
        self.hasher = hasher;
        self.store.view.check_txn(request, &path)?;
        Ok(execute(request, &path, &mut |op| {
            let response = op.map(|op| self.operation(op));
            Done { response, revision: self.current_revision() }
        }))
    }

    fn operation(&mut self, op: &RequestOp) -> ResponseOp {
        match op {
            RequestOp::Range(range) => ResponseOp::Range(self.range(range)),
            RequestOp::Put(put) => ResponseOp::Put(self.put(put)),
            RequestOp::DeleteRange(delete) => ResponseOp::DeleteRange(self.delete_range(delete)),
            RequestOp::Txn(_) => unreachable!("nested txns are executed by their path"),
        }
    }

    /// The sub revision of the next change.
    fn sub(&self) -> u32 {
        u32::try_from(self.current.len()).expect("a request changes fewer than 2^32 keys")
    }
}
