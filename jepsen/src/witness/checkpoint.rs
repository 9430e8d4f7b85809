//! The state that is kept from the checked and truncated part of a history.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use quorate_core::Revision;

use super::footprint::may_write;
use super::leases::Leases;
use crate::history::{History, OpId, Operation, Status};
use crate::model::Kv;

/// No compaction.
pub(super) const NEVER: Revision = Revision(-1);

/// The store at some revision up to which everything was explained, and what else later answers depend on.
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    /// The store at that revision. It has earlier revisions only as far as somebody may still mention them.
    pub(super) kv: Kv,
    /// The oldest revision that somebody may still mention.
    pub(super) oldest_revision: Revision,
    pub(super) leases: Leases,
    /// The newest revision at which an answered compaction took place, which one, and the event index of its answer.
    pub(super) compacted: Option<(Revision, OpId, u32)>,
    /// The newest revision at which a compaction may have taken place.
    pub(super) compacted_max: Revision,
    /// The operations from before the checkpoint that the history has retained.
    pub(super) retained: BTreeMap<OpId, Retained>,
}

/// What was known of an operation that outlives the truncation of its time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retained {
    /// The newest revision known when it was invoked.
    pub(super) known: Revision,
    /// The newest revision that had surely been compacted then.
    pub(super) compacted: Revision,
    /// Whether it is explained, and retained only because its answer came after the truncation point.
    pub(super) is_explained: bool,
}

impl Default for Checkpoint {
    fn default() -> Self {
        Self {
            kv: Kv::default(),
            oldest_revision: Revision(1),
            leases: Leases::default(),
            compacted: None,
            compacted_max: NEVER,
            retained: BTreeMap::new(),
        }
    }
}

impl Checkpoint {
    /// The revision up to which everything is explained.
    pub(super) fn revision(&self) -> Revision {
        self.kv.revision()
    }

    /// Whether the operation is already explained.
    pub(super) fn is_explained(&self, id: OpId) -> bool {
        self.retained.get(&id).is_some_and(|retained| retained.is_explained)
    }

    /// The operations that are not explained yet, in the order of invocation.
    pub(super) fn unexplained<'h>(&self, history: &'h History) -> impl Iterator<Item = (OpId, &'h Operation)> {
        history.operations().filter(|(id, _)| !self.is_explained(*id))
    }

    /// Those of them that are pending and may write.
    pub(super) fn pending_writes<'h>(&self, history: &'h History) -> impl Iterator<Item = (OpId, &'h Operation)> {
        self.unexplained(history)
            .filter(|(_, operation)| operation.status == Status::Pending && may_write(&operation.op))
    }

    /// One value for each operation of `history`: `of` for the retained ones, `other` for the others.
    pub(super) fn by_operation(
        &self,
        history: &History,
        of: impl Fn(&Retained) -> Revision,
        other: Revision,
    ) -> ByOperation<Revision> {
        let retained = self.retained.iter().map(|(id, retained)| (*id, of(retained))).collect();
        ByOperation { first: history.first_id(), retained, others: vec![other; history.len_since_truncation()] }
    }
}

/// A value for each operation that a history has.
#[derive(Clone, Debug)]
pub(super) struct ByOperation<T> {
    /// The operation to which the first of `others` belongs. From here on no operation is missing.
    first: OpId,
    retained: BTreeMap<OpId, T>,
    others: Vec<T>,
}

impl<T> ByOperation<T> {
    pub(super) fn map<U>(self, each: impl Fn(T) -> U) -> ByOperation<U> {
        let Self { first, retained, others } = self;
        let retained = retained.into_iter().map(|(id, value)| (id, each(value))).collect();
        ByOperation { first, retained, others: others.into_iter().map(each).collect() }
    }
}

impl<T> Index<OpId> for ByOperation<T> {
    type Output = T;

    fn index(&self, id: OpId) -> &T {
        match id.0.checked_sub(self.first.0) {
            Some(position) => &self.others[position as usize],
            None => &self.retained[&id],
        }
    }
}

impl<T> IndexMut<OpId> for ByOperation<T> {
    fn index_mut(&mut self, id: OpId) -> &mut T {
        match id.0.checked_sub(self.first.0) {
            Some(position) => &mut self.others[position as usize],
            None => self.retained.get_mut(&id).expect("a retained operation"),
        }
    }
}
