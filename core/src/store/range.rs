//! Reads a range of keys, with the same limits, sorting and filters as etcd. (etcd: Range)

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::View;
use super::index::Meta;
use super::revisions::Rev;
use super::values::Values;
use crate::error::Error;
use crate::request::{KeyValue, RangeRequest, RangeResult, SortOrder, SortTarget};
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
    /// store's revision, or the next one if the enclosing txn has already changed a key.
    pub(super) fn read(&self, values: &Values, request: &RangeRequest, now: Revision) -> RangeResult {
        let at = request.revision.filter(|revision| revision.0 > 0 && *revision < now);
        if request.count_only {
            let count = self.count(request, at);
            return RangeResult { revision: now, kvs: Vec::new(), more: false, count };
        }
        let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
        // With a limit and no sort order, etcd takes the first keys in key order, whatever the sort target.
        let needs_all = request.sort_order != SortOrder::None || request.is_filtered() || limit == 0;
        let fetch = if needs_all { usize::MAX } else { limit + 1 };
        let (mut found, count) = self.find(values, request, at, fetch);
        found.retain(|(kv, _)| passes(request, kv));
        let by_value = request.sort_target == SortTarget::Value;
        if by_value {
            values.fill(&mut found);
        }
        sort(request, &mut found);
        let more = limit > 0 && found.len() > limit;
        if more {
            found.truncate(limit);
        }
        if !by_value && !request.keys_only {
            values.fill(&mut found);
        }
        let mut kvs: Vec<KeyValue> = found.into_iter().map(|(kv, _)| kv).collect();
        if request.keys_only {
            for kv in &mut kvs {
                kv.value = Blob::EMPTY;
                // etcd serves keys-only ranges from its index, which does not store leases.
                kv.lease = kv.lease.filter(|_| by_value);
            }
        }
        RangeResult { revision: now, kvs, more, count }
    }

    /// Returns up to `fetch` keys of the range, with their sub revisions but without values, and the total number of
    /// keys in the range.
    fn find(
        &self,
        values: &Values,
        request: &RangeRequest,
        at: Option<Revision>,
        fetch: usize,
    ) -> (Vec<(KeyValue, u32)>, i64) {
        let mut found = Vec::new();
        for (key, versions) in self.index.iter(&request.range) {
            if found.len() == fetch {
                return (found, self.count(request, at));
            }
            let (rev, meta) = match at {
                None => match versions.live() {
                    Some(live) => live,
                    None => continue,
                },
                Some(at) => match versions.at(at) {
                    Some(rev) if rev == versions.last() => (rev, versions.meta()),
                    Some(rev) => {
                        let known = versions.former_meta(rev.main(), rev.sub());
                        (rev, known.unwrap_or_else(|| values.meta(&key.to_blob(), rev.main(), rev.sub())))
                    }
                    None => continue,
                },
            };
            found.push((key_value(key.to_blob(), rev, meta), rev.sub()));
        }
        let count = i64::try_from(found.len()).expect("keys fit in memory");
        (found, count)
    }

    fn count(&self, request: &RangeRequest, at: Option<Revision>) -> i64 {
        let count = match at {
            None => self.index.count(&request.range),
            Some(at) => self.index.count_at(&request.range, at),
        };
        i64::try_from(count).expect("keys fit in memory")
    }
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

fn passes(request: &RangeRequest, kv: &KeyValue) -> bool {
    let min = |bound: Revision, revision: Revision| bound.0 == 0 || bound <= revision;
    let max = |bound: Revision, revision: Revision| bound.0 == 0 || revision <= bound;
    let (modified, created) = (kv.mod_revision, kv.create_revision);
    min(request.min_mod_revision, modified)
        && max(request.max_mod_revision, modified)
        && min(request.min_create_revision, created)
        && max(request.max_create_revision, created)
}

/// Sorts `found` as requested. Ties stay in key order; etcd does not specify their order.
fn sort(request: &RangeRequest, found: &mut [(KeyValue, u32)]) {
    let compare = |a: &KeyValue, b: &KeyValue| match request.sort_target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    match request.sort_order {
        SortOrder::None | SortOrder::Ascend if request.sort_target == SortTarget::Key => {}
        SortOrder::None | SortOrder::Ascend => found.sort_by(|(a, _), (b, _)| compare(a, b)),
        SortOrder::Descend => found.sort_by(|(a, _), (b, _)| match compare(a, b) {
            Ordering::Less => Ordering::Greater,
            Ordering::Equal => Ordering::Equal,
            Ordering::Greater => Ordering::Less,
        }),
    }
}
