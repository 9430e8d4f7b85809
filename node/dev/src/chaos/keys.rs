//! The keys that a request reads, compares, watches or writes.

use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb::request_op::Request as Operation;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, WatchRequest};
use quorate_api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_member::rpc::Rpc;

/// The keys of a request. There are none if the method has no keys, or if the request could not be decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Keys {
    read: Vec<KeyRange>,
    written: Vec<KeyRange>,
    /// Whether a read or a watch names its revision. A delay then does not change what it returns.
    pub(super) has_revision: bool,
}

/// A range as in etcd's API. An empty `end` means only `key`, and a zero byte means all keys from `key` on.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyRange {
    key: Bytes,
    end: Bytes,
}

/// The form of a request's keys, which tells apart different calls with the same method and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Form {
    reads: usize,
    writes: usize,
    has_range: bool,
    has_revision: bool,
}

impl Keys {
    pub(super) fn decode(rpc: Rpc, message: &[u8]) -> Option<Self> {
        let mut keys = Self::default();
        match rpc {
            Rpc::Range => keys.add(Operation::RequestRange(RangeRequest::decode(message).ok()?)),
            Rpc::Put => keys.add(Operation::RequestPut(PutRequest::decode(message).ok()?)),
            Rpc::DeleteRange => keys.add(Operation::RequestDeleteRange(DeleteRangeRequest::decode(message).ok()?)),
            Rpc::Txn => keys.add(Operation::RequestTxn(TxnRequest::decode(message).ok()?)),
            Rpc::Watch => {
                let RequestUnion::CreateRequest(watch) = WatchRequest::decode(message).ok()?.request_union? else {
                    return None;
                };
                keys.has_revision = watch.start_revision > 0;
                keys.read.push(KeyRange { key: watch.key, end: watch.range_end });
            }
            Rpc::Lock => keys.written.push(KeyRange::queue(&LockRequest::decode(message).ok()?.name)),
            Rpc::Unlock => keys.written.push(KeyRange::single(UnlockRequest::decode(message).ok()?.key)),
            Rpc::Campaign => keys.written.push(KeyRange::queue(&CampaignRequest::decode(message).ok()?.name)),
            Rpc::Proclaim => keys.written.push(KeyRange::queue(&ProclaimRequest::decode(message).ok()?.leader?.name)),
            Rpc::Resign => keys.written.push(KeyRange::queue(&ResignRequest::decode(message).ok()?.leader?.name)),
            Rpc::Leader | Rpc::Observe => keys.read.push(KeyRange::queue(&LeaderRequest::decode(message).ok()?.name)),
            _ => {}
        }
        Some(keys)
    }

    /// Returns the keys of a call that only reads `key`.
    pub(super) fn reading(key: Bytes) -> Self {
        Self { read: vec![KeyRange::single(key)], ..Self::default() }
    }

    fn add(&mut self, operation: Operation) {
        match operation {
            Operation::RequestRange(range) => {
                self.has_revision |= range.revision > 0;
                self.read.push(KeyRange { key: range.key, end: range.range_end });
            }
            Operation::RequestPut(put) => self.written.push(KeyRange::single(put.key)),
            Operation::RequestDeleteRange(it) => self.written.push(KeyRange { key: it.key, end: it.range_end }),
            Operation::RequestTxn(txn) => {
                self.read.extend(txn.compare.into_iter().map(|it| KeyRange { key: it.key, end: it.range_end }));
                txn.success.into_iter().chain(txn.failure).filter_map(|it| it.request).for_each(|it| self.add(it));
            }
        }
    }

    /// Returns the first written key, or else the first read one.
    pub(super) fn first(&self) -> Option<&Bytes> {
        self.all().next().map(|range| &range.key)
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.written.is_empty() && !self.read.is_empty()
    }

    pub(super) fn is_write_only(&self) -> bool {
        self.read.is_empty() && !self.written.is_empty()
    }

    pub(super) fn has_range(&self) -> bool {
        self.all().any(|range| !range.end.is_empty())
    }

    pub(super) fn form(&self) -> Form {
        Form {
            reads: self.read.len(),
            writes: self.written.len(),
            has_range: self.has_range(),
            has_revision: self.has_revision,
        }
    }

    /// Returns whether `other` writes any of these keys.
    pub(super) fn are_written_by(&self, other: &Self) -> bool {
        self.overlap(&other.written)
    }

    /// Returns whether `other` reads any of these keys.
    pub(super) fn are_read_by(&self, other: &Self) -> bool {
        self.overlap(&other.read)
    }

    fn overlap(&self, others: &[KeyRange]) -> bool {
        self.all().any(|own| others.iter().any(|other| own.contains(&other.key) || other.contains(&own.key)))
    }

    fn all(&self) -> impl Iterator<Item = &KeyRange> {
        self.written.iter().chain(&self.read)
    }
}

impl KeyRange {
    fn single(key: Bytes) -> Self {
        Self { key, end: Bytes::new() }
    }

    /// Returns the keys of the lock or election `name`. '0' is the byte after '/'.
    fn queue(name: &[u8]) -> Self {
        Self { key: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
    }

    fn contains(&self, key: &Bytes) -> bool {
        match self.end[..] {
            [] => self.key == *key,
            [0] => self.key <= *key,
            _ => self.key <= *key && *key < self.end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_concerns_exactly_the_ranges_that_it_overlaps() {
        let range = |(key, end): (&'static str, &'static str)| vec![KeyRange { key: key.into(), end: end.into() }];
        for (read, written, overlaps) in [
            (("b", ""), ("b", ""), true),
            (("b", ""), ("bb", ""), false),
            (("b", "d"), ("c", ""), true),
            (("b", "d"), ("d", ""), false),
            (("b", "\0"), ("z", ""), true),
            (("b", "\0"), ("a", "b"), false),
            (("b", ""), ("a", "c"), true),
        ] {
            let read = Keys { read: range(read), ..Keys::default() };
            let write = Keys { written: range(written), ..Keys::default() };
            assert_eq!(read.are_written_by(&write), overlaps, "{read:?} {write:?}");
            assert!(!write.are_written_by(&read));
        }
    }
}
