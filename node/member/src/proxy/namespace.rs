//! Confines clients to a part of the key space by adding a prefix to all their keys. (etcd: `--namespace`)

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::mvccpb::KeyValue;
use quorate_api::quorate::usage::v1::{UsageRequest, UsageResponse};

use crate::wire::request::prefix_end;

/// The key prefix, which is empty if no namespace is set.
#[derive(Clone, Debug, Default)]
pub struct Namespace(Vec<u8>);

impl Namespace {
    /// The namespace of the keys that begin with `prefix`.
    pub fn new(prefix: &str) -> Self {
        Self(prefix.as_bytes().to_vec())
    }

    /// Returns whether no namespace is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.0)
    }

    /// Adds the prefix to the beginning of a client's keys, which may be empty.
    pub(super) fn enter_prefix(&self, prefix: &mut Bytes) {
        *prefix = [&self.0, &prefix[..]].concat().into();
    }

    /// Adds the prefix to a client's key. An empty key stays empty, so that the member rejects it.
    pub(super) fn enter_key(&self, key: &mut Bytes) {
        if !self.is_empty() && !key.is_empty() {
            self.enter_prefix(key);
        }
    }

    /// Adds the prefix to a client's range.
    pub(crate) fn enter_range(&self, key: &mut Bytes, end: &mut Bytes) {
        if self.is_empty() || key.is_empty() {
            return;
        }
        self.enter_key(key);
        match &end[..] {
            [] => {}
            // All keys from there on: up to the end of the namespace.
            [0] => *end = prefix_end(&self.0),
            _ => self.enter_key(end),
        }
    }

    /// Removes the prefix from a key that a member returned.
    pub(crate) fn leave_key(&self, key: &mut Bytes) {
        if !self.is_empty() && key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    /// Removes the prefix from the keys of `kvs`.
    pub fn leave_kvs<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        kvs.into_iter().for_each(|kv| self.leave_key(&mut kv.key));
    }

    /// Keeps only the keys of a lease that are in the namespace, and removes their prefix.
    pub fn leave_keys(&self, keys: &mut Vec<Bytes>) {
        keys.retain(|key| self.contains(key));
        keys.iter_mut().for_each(|key| self.leave_key(key));
    }

    /// Adds the prefix to the range of `request`.
    pub fn enter_range_request(&self, request: &mut pb::RangeRequest) {
        self.enter_range(&mut request.key, &mut request.range_end);
    }

    /// Adds the prefix to the key of `request`.
    pub fn enter_put(&self, request: &mut pb::PutRequest) {
        self.enter_key(&mut request.key);
    }

    /// Adds the prefix to the range of `request`.
    pub fn enter_delete(&self, request: &mut pb::DeleteRangeRequest) {
        self.enter_range(&mut request.key, &mut request.range_end);
    }

    /// Adds the prefix to the prefix of `request`, which may be empty.
    pub fn enter_usage(&self, request: &mut UsageRequest) {
        self.enter_prefix(&mut request.prefix);
    }

    /// Removes the prefix from all names in `reply`.
    pub fn leave_usage(&self, reply: &mut UsageResponse) {
        let lists = [&mut reply.prefixes, &mut reply.largest_keys, &mut reply.most_rewritten_keys];
        lists.into_iter().flatten().chain(&mut reply.total).for_each(|entry| self.leave_key(&mut entry.name));
    }

    /// Adds the prefix to all comparisons and operations of `request`.
    pub fn enter_txn(&self, request: &mut pb::TxnRequest) {
        if self.is_empty() {
            return;
        }
        request.compare.iter_mut().for_each(|compare| self.enter_range(&mut compare.key, &mut compare.range_end));
        request.success.iter_mut().chain(&mut request.failure).for_each(|op| self.enter_op(op));
    }

    /// Adds the prefix to one operation of a transaction.
    pub(super) fn enter_op(&self, op: &mut pb::RequestOp) {
        use pb::request_op::Request;
        match &mut op.request {
            Some(Request::RequestRange(range)) => self.enter_range_request(range),
            Some(Request::RequestPut(put)) => self.enter_put(put),
            Some(Request::RequestDeleteRange(delete)) => self.enter_delete(delete),
            Some(Request::RequestTxn(txn)) => self.enter_txn(txn),
            None => {}
        }
    }

    /// Removes the prefix from all keys in `reply`.
    pub fn leave_txn(&self, reply: &mut pb::TxnResponse) {
        use pb::response_op::Response;
        if self.is_empty() {
            return;
        }
        for op in &mut reply.responses {
            match &mut op.response {
                Some(Response::ResponseRange(range)) => self.leave_kvs(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.leave_kvs(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => self.leave_kvs(&mut delete.prev_kvs),
                Some(Response::ResponseTxn(txn)) => self.leave_txn(txn),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entered(prefix: &str, key: &'static str, end: &'static str) -> (Bytes, Bytes) {
        let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
        Namespace::new(prefix).enter_range(&mut key, &mut end);
        (key, end)
    }

    #[test]
    fn ranges_stay_in_the_namespace() {
        assert_eq!(entered("n/", "k", ""), ("n/k".into(), "".into()));
        assert_eq!(entered("n/", "k", "m"), ("n/k".into(), "n/m".into()));
        assert_eq!(entered("n/", "k", "\0"), ("n/k".into(), "n0".into()));
        assert_eq!(entered("n/", "", ""), ("".into(), "".into()));
        assert_eq!(entered("", "k", "\0"), ("k".into(), "\0".into()));
        assert_eq!(prefix_end(&[1, 255, 255]), Bytes::from_static(&[2]));
        assert_eq!(prefix_end(&[255]), Bytes::from_static(&[0]));
    }

    #[test]
    fn transactions_are_translated_at_every_depth() {
        let namespace = Namespace::new("n/");
        let op = |request| pb::RequestOp { request: Some(request) };
        let put = op(pb::request_op::Request::RequestPut(pb::PutRequest { key: "k".into(), ..Default::default() }));
        let inner = pb::TxnRequest { success: vec![put], ..Default::default() };
        let mut txn = pb::TxnRequest {
            compare: vec![pb::Compare { key: "k".into(), ..Default::default() }],
            failure: vec![op(pb::request_op::Request::RequestTxn(inner))],
            ..Default::default()
        };
        namespace.enter_txn(&mut txn);
        assert_eq!(txn.compare[0].key, "n/k");
        let Some(pb::request_op::Request::RequestTxn(inner)) = &txn.failure[0].request else { panic!("{txn:?}") };
        let Some(pb::request_op::Request::RequestPut(put)) = &inner.success[0].request else { panic!("{txn:?}") };
        assert_eq!(put.key, "n/k");
    }
}
