//! Finds the keys of a range that pass its filters, from the index. The subtrees that cannot contain a wanted key are
//! skipped, so deleted keys and keys outside the create revision filters cost almost nothing.

use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::allowance::{Allowance, PAIR_BYTES};
use super::index::{Index, Meta, Versions};
use super::range::key_value;
use super::revisions::Rev;
use super::values::Values;
use crate::request::{KeyValue, RangeRequest};
use crate::tree::{Key, Order, Summary};
use crate::{Blob, Revision};

/// The keys of one range request at one revision.
pub(super) struct Selection<'a> {
    pub(super) index: &'a Index,
    pub(super) values: &'a Values<'a>,
    pub(super) request: &'a RangeRequest,
    /// The past revision to read at, or `None` for the newest state.
    pub(super) at: Option<Revision>,
    /// The compacted revision.
    pub(super) floor: Revision,
}

/// A key that a [`Selection`] has found. It borrows from the index, so finding a key allocates nothing.
#[derive(Clone, Copy)]
pub(super) struct Found<'a> {
    pub(super) key: Key<'a>,
    pub(super) rev: Rev,
    /// The metadata, or `None` if it must still be read from the backend.
    meta: Option<Meta>,
}

/// The lowest and highest create revision that a search is still interested in.
pub(super) type Created = Cell<(Revision, Revision)>;

impl Found<'_> {
    /// The bytes that the key takes in a reply, with or without its value.
    pub(super) fn bytes(&self, with_value: bool) -> u64 {
        PAIR_BYTES + self.key.len() as u64 + if with_value { u64::from(self.rev.value_bytes()) } else { 0 }
    }
}

impl<'a> Selection<'a> {
    /// Returns the create revisions that the request's filters allow.
    pub(super) fn created(&self) -> Created {
        let max = self.request.max_create_revision;
        Cell::new((self.request.min_create_revision, if max.0 == 0 { Revision(i64::MAX) } else { max }))
    }

    /// Calls `visit` for the keys that pass the filters, until it returns `Break` or the allowance is exhausted. Keys
    /// whose create revision is outside `created` may be left out.
    pub(super) fn each(
        &self,
        order: Order,
        created: &Created,
        allowance: &mut Allowance,
        mut visit: impl FnMut(Found<'a>, &mut Allowance) -> ControlFlow<()>,
    ) {
        let skips = |Summary { weight, oldest, since, .. }| {
            // A summary describes the newest state. It holds for a past revision if no key was created or deleted since.
            let (min, max) = created.get();
            self.at.is_none_or(|at| since <= at) && (weight == 0 || since < min || max < oldest)
        };
        let is_filtered = self.request.is_filtered();
        self.index.search(&self.request.range, order, skips, |key, versions| {
            if !allowance.work(1) {
                return ControlFlow::Break(());
            }
            let Some(mut found) = self.version(key, versions) else { return ControlFlow::Continue(()) };
            if is_filtered && !self.passes(&mut found, allowance) {
                return ControlFlow::Continue(());
            }
            visit(found, allowance)
        });
    }

    /// Returns the key as of the selection's revision, if it existed then.
    fn version(&self, key: Key<'a>, versions: Versions<'_>) -> Option<Found<'a>> {
        let Some(at) = self.at else {
            return versions.live().map(|(rev, meta)| Found { key, rev, meta: Some(meta) });
        };
        versions.with_meta_at(at).map(|(rev, meta)| Found { key, rev, meta })
    }

    fn passes(&self, found: &mut Found<'_>, allowance: &mut Allowance) -> bool {
        let request = self.request;
        let min = |bound: Revision, revision: Revision| bound.0 == 0 || bound <= revision;
        let max = |bound: Revision, revision: Revision| bound.0 == 0 || revision <= bound;
        let (modified, created) = (found.rev.main(), self.meta(found, allowance).create);
        min(request.min_mod_revision, modified)
            && max(request.max_mod_revision, modified)
            && min(request.min_create_revision, created)
            && max(request.max_create_revision, created)
    }

    /// Returns the metadata of `found`. The result is meaningless if reading it would block an inline attempt.
    pub(super) fn meta(&self, found: &mut Found<'_>, allowance: &mut Allowance) -> Meta {
        let Found { key, rev, meta } = found;
        *meta.get_or_insert_with(|| {
            if allowance.block() { self.values.meta(&key.to_vec(), rev.main(), rev.sub()) } else { Meta::TOMBSTONE }
        })
    }

    /// Converts `found` to pairs without values, each with its sub revision. All keys share one allocation.
    pub(super) fn pairs(&self, mut found: Vec<Found<'_>>, allowance: &mut Allowance) -> Vec<(KeyValue, u32)> {
        // Records are stored in revision order, so consecutive reads in this order often hit the same block.
        let mut unknown = Vec::from_iter(found.iter_mut().filter(|found| found.meta.is_none()));
        unknown.sort_unstable_by_key(|found| found.rev);
        for found in unknown {
            self.meta(found, allowance);
        }
        let mut keys = Vec::with_capacity(found.iter().map(|found| found.key.len()).sum());
        found.iter().for_each(|found| found.key.append_to(&mut keys));
        let mut keys = Bytes::from(keys);
        let pair = |mut found: Found<'_>| {
            let key = Blob(keys.split_to(found.key.len()));
            (key_value(key, found.rev, self.meta(&mut found, allowance)), found.rev.sub())
        };
        found.into_iter().map(pair).collect()
    }
}
