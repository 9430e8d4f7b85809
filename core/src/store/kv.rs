//! Executes puts, deletes and txns. A put or delete cannot fail here, because it has already passed all checks.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::allowance::{Allowance, PAIR_BYTES};
use super::apply::Builder;
use super::range::{key_value, unread};
use super::revisions::Rev;
use super::tombstones::Group;
use super::txn::{Done, execute};
use super::{Event, Store};
use crate::Blob;
use crate::error::Error;
use crate::request::{
    DeleteRangeRequest, DeleteRangeResult, KeyRange, KeyValue, PutRequest, PutResult, RangeRequest, RangeResult,
    RequestOp, ResponseOp, TxnRequest, TxnResult,
};
use crate::tree::Selection;

/// The approximate size of an event without its key and value.
const EVENT_BYTES: u64 = 128;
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
        let (main, sub) = (self.next_revision(), self.take_sub());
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
        let before = self.changes;
        match &request.range {
            KeyRange::Key(key) if self.store.view.index.live(key).is_some() => self.delete(Blob::copy(key)),
            KeyRange::Key(_) => {}
            KeyRange::Bounded { start, end } => self.delete_all(self.store.view.index.select(start, Some(end))),
            KeyRange::From(start) => self.delete_all(self.store.view.index.select(start, None)),
        }
        DeleteRangeResult { revision: self.current_revision(), deleted: (self.changes - before).into(), prev_kvs }
    }

    /// Deletes keys that exist. They get events only if the batch has room for all of them.
    pub(super) fn delete_all(&mut self, selections: Vec<Selection>) {
        let bytes = selections.iter().map(|keys| keys.key_bytes() as u64 + EVENT_BYTES * u64::from(keys.len())).sum();
        let Some(left) = self.delete_bytes_left.checked_sub(bytes) else {
            return self.delete_without_events(selections);
        };
        self.delete_bytes_left = left;
        self.current.reserve(selections.iter().map(|keys| keys.len() as usize).sum());
        for keys in selections {
            // Only a few keys share an allocation, because a single event for a watcher keeps it alive.
            let mut buffer = Vec::with_capacity(keys.key_bytes());
            keys.iter().for_each(|key| key.append_to(&mut buffer));
            let mut buffer = Bytes::from(buffer);
            keys.iter().for_each(|key| self.delete(Blob(buffer.split_to(key.len()))));
        }
    }

    fn delete_without_events(&mut self, selections: Vec<Selection>) {
        let group = Group::new(self.store.view.bank(), self.next_revision(), self.changes, selections);
        let Store { view, logical_size, .. } = &mut *self.store;
        view.index.delete_many(group.keys(), group.main, group.subs.start, |key, (put, meta)| {
            logical_size.delete(key.len(), put.value_bytes());
            view.leases.move_key(key, meta.lease, None);
        });
        self.changes = group.subs.end;
        self.tombstones.push(group);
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
    fn delete(&mut self, key: Blob) {
        let (main, sub) = (self.next_revision(), self.take_sub());
        let (put, meta) = self.store.view.index.delete(&key, Rev::tombstone(main, sub));
        self.store.logical_size.delete(key.len(), put.value_bytes());
        self.store.view.leases.move_key(&key, meta.lease, None);
        self.current.push(Event::of(super::tombstone(key, main), true, sub, Some(put)));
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

    /// Counts a change, and returns its sub revision.
    fn take_sub(&mut self) -> u32 {
        let changes = self.changes.checked_add(1).expect("a request changes fewer than 2^32 keys");
        mem::replace(&mut self.changes, changes)
    }
}
