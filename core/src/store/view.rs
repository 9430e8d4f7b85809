//! Reads of the published state.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::hash::StateHasher;
use super::txn::{Done, execute};
use super::values::Values;
use super::{LeaseRecord, Members, View};
use crate::error::Error;
use crate::request::{RangeRequest, RangeResult, RequestOp, ResponseOp, TxnRequest, TxnResult};
use crate::rows::Rows;
use crate::{FeatureLevel, LeaseId, Revision};

impl View {
    /// The store's revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compaction floor; -1 before the first compaction.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.floor
    }

    /// The cluster's feature level. Every member supports the commands of this level, and none above it are proposed.
    /// An entry raises it; it is never lowered.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Answers a range. (etcd: Range) `rows` is the backend as published with this view, or later, if no row that this
    /// view needs was removed since.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`].
    ///
    /// # Panics
    /// If a row is missing: the backend is corrupt.
    pub fn range(&self, rows: &dyn Rows, request: &RangeRequest) -> Result<RangeResult, Error> {
        self.check_readable(request.revision)?;
        Ok(self.read(&Values::stored(rows), request, self.revision))
    }

    /// Executes a txn that only reads.
    ///
    /// # Errors
    /// As [`View::range`].
    ///
    /// # Panics
    /// If it may write; and as [`View::range`].
    pub fn txn(&self, rows: &dyn Rows, request: &TxnRequest) -> Result<TxnResult, Error> {
        let values = Values::stored(rows);
        let path = self.decide(&values, request, &mut StateHasher::default());
        self.check_txn(request, &path)?;
        Ok(execute(request, &path, &mut |op| {
            let response = op.map(|op| match op {
                RequestOp::Range(range) => ResponseOp::Range(self.read(&values, range, self.revision)),
                op => panic!("a txn that writes goes through the log: {op:?}"),
            });
            Done { response, revision: self.revision }
        }))
    }

    /// A lease with its attached keys in order. (etcd: LeaseTimeToLive's keys)
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<(LeaseRecord, Vec<crate::Blob>)> {
        let record = self.leases.get(id)?.clone();
        Some((record, self.leases.keys(id)))
    }

    /// All leases' IDs, ascending. (etcd: LeaseLeases)
    #[must_use]
    pub fn lease_ids(&self) -> Vec<LeaseId> {
        self.leases.iter().map(|record| record.lease.id).collect()
    }

    /// The members.
    #[must_use]
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// Users, roles and permissions.
    #[must_use]
    pub fn auth(&self) -> &super::Auth {
        &self.auth
    }

    /// How many keys exist.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.index.len()
    }

    /// The logical size of all kept history and all leases, which the quota limits.
    #[must_use]
    pub fn logical_bytes(&self) -> u64 {
        self.logical_bytes
    }
}

/// Any thread may read a view while the next batch is applied.
const _: fn() = || {
    fn shared<T: Send + Sync>() {}
    shared::<View>();
};
