//! Reads a range of keys, with the same limits, sorting and filters as etcd. (etcd: Range)

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::View;
use super::allowance::Allowance;
use super::index::Meta;
use super::revisions::Rev;
use super::select::{Found, Selection};
use super::values::Values;
use crate::error::Error;
use crate::request::{KeyRange, KeyValue, RangeRequest, RangeResult, SortOrder, SortTarget};
use crate::tree::Order;
use crate::{Blob, Revision};

impl View {
    /// Returns an error if `revision` is compacted or in the future. As in etcd, 0 means the current revision. A
    /// negative revision, which is possible only in a txn, also means the current revision unless it is below the
    /// floor.
    pub(super) fn check_readable(&self, revision: Option<Revision>) -> Result<(), Error> {
        match revision.filter(|revision| revision.0 != 0) {
            Some(revision) if revision > self.revision => Err(Error::FutureRevision),
            Some(revision) if revision < self.floor => Err(Error::Compacted { oldest: self.floor }),
            _ => Ok(()),
        }
    }

    /// Executes a range that has passed [`View::check_readable`]. `now` is the revision for the response header: the
    /// store's revision, or the next one if the enclosing txn has already changed a key. The result is incomplete if
    /// `allowance` falls short.
    pub(super) fn read(
        &self,
        values: &Values,
        request: &RangeRequest,
        now: Revision,
        allowance: &mut Allowance,
    ) -> RangeResult {
        let selection = self.select(values, request, now);
        let (kvs, more) = if request.count_only { (Vec::new(), false) } else { selection.read(allowance) };
        let has_all_keys = !more && !request.count_only && !request.is_filtered();
        let count = if has_all_keys { kvs.len() as u64 } else { selection.count(allowance) };
        RangeResult { revision: now, kvs, more, count: i64::try_from(count).expect("keys fit in memory") }
    }

    /// Returns the keys that `request` addresses. `now` is the revision of the newest state.
    pub(super) fn select<'a>(&'a self, values: &'a Values, request: &'a RangeRequest, now: Revision) -> Selection<'a> {
        let at = request.revision.filter(|revision| revision.0 > 0 && *revision < now);
        Selection { index: &self.index, values, request, at, floor: self.floor }
    }
}

impl<'a> Selection<'a> {
    /// Returns the pairs of the reply, and whether the limit has left out any.
    pub(super) fn read(&self, allowance: &mut Allowance) -> (Vec<KeyValue>, bool) {
        let request = self.request;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let (found, more) = match request.sort_target {
            SortTarget::Key => self.first_by_key(limit, allowance),
            SortTarget::Value => return self.best_by_value(limit, allowance),
            SortTarget::Version | SortTarget::Create | SortTarget::Mod => self.best_by_number(limit, allowance),
        };
        if allowance.shortfall().is_some() {
            return (Vec::new(), false);
        }
        let bytes = found.iter().map(|found| found.bytes(true)).sum();
        let mut pairs = self.pairs(found, allowance);
        // Differs from etcd: 3.7 drops the lease from a keys-only range. Earlier versions keep it, and Vitess needs it.
        if !request.keys_only {
            if allowance.is_inline() {
                for (kv, sub) in &mut pairs {
                    kv.value = self.values.value_within(&kv.key, kv.mod_revision, *sub, allowance);
                }
            } else {
                self.values.fill_in_jobs(&mut pairs, bytes, self.floor);
            }
        }
        (pairs.into_iter().map(|(kv, _)| kv).collect(), more)
    }

    /// Returns the first `limit` keys in ascending or descending key order, and whether there are more.
    fn first_by_key(&self, limit: usize, allowance: &mut Allowance) -> (Vec<Found<'a>>, bool) {
        let order = if self.request.sort_order == SortOrder::Descend { Order::Descending } else { Order::Ascending };
        let (mut first, mut seen, mut more) = (Vec::new(), 0, false);
        self.each(order, &self.created(), allowance, |found, allowance| {
            if seen == limit {
                more = true;
                return ControlFlow::Break(());
            }
            seen += 1;
            if allowance.take(found.bytes(!self.request.keys_only)) {
                first.push(found);
            }
            ControlFlow::Continue(())
        });
        (first, more)
    }

    /// Returns the number of keys in the range, ignoring the limit and the filters.
    fn count(&self, allowance: &mut Allowance) -> u64 {
        let range = &self.request.range;
        match self.at {
            None => self.index.count(range),
            // This visits the keys that were created or deleted since that revision, which may be many.
            Some(at) if matches!(range, KeyRange::Key(_)) || allowance.block() => self.index.count_at(range, at),
            Some(_) => 0,
        }
    }
}

/// Returns the result that stands in for a range of a txn whose reply is not sent.
pub(super) fn unread(revision: Revision) -> RangeResult {
    RangeResult { revision, kvs: Vec::new(), more: false, count: 0 }
}

/// Builds a key-value pair with an empty value.
pub(super) fn key_value(key: Blob, rev: Rev, meta: Meta) -> KeyValue {
    KeyValue {
        key,
        create_revision: meta.create,
        mod_revision: rev.main(),
        version: meta.version,
        value: Blob::EMPTY,
        lease: meta.lease,
    }
}
