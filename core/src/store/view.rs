//! The read operations of a [`View`].

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::allowance::{Allowance, PAIR_BYTES, Shortfall};
use super::hash::StateHasher;
use super::range::unread;
use super::txn::{Done, execute};
use super::{LeaseRecord, Members, View};
use crate::error::Error;
use crate::request::{RangeRequest, RangeResult, RequestOp, ResponseOp, TxnRequest, TxnResult};
use crate::rows::Rows;
use crate::{FeatureLevel, LeaseId, Revision, Term};

/// The memory that a key of a lease takes in a reply, in addition to the key's bytes.
const LEASE_KEY_BYTES: u64 = 64;

impl View {
    /// Returns the store's revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the term of the last applied entry.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the compacted revision, or -1 before the first compaction.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.floor
    }

    /// Returns the cluster's feature level. Every member supports the commands of this level, and commands of higher
    /// levels are not proposed. The level is raised through the log and is never lowered.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Executes a range request. (etcd: Range)
    ///
    /// `rows` is the backend snapshot that was published with this view. A later snapshot also works, provided that
    /// compaction has not deleted any row that this view needs.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`] if the requested revision is outside the retained history.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn range(&self, rows: &dyn Rows, request: &RangeRequest) -> Result<RangeResult, Error> {
        self.range_within(rows, request, &mut Allowance::unlimited()).map(|result| result.expect("it has no limit"))
    }

    /// Executes a range request as [`View::range`] does, unless the reply needs more than `allowance`.
    ///
    /// # Errors
    /// See [`View::range`].
    pub fn range_within(
        &self,
        rows: &dyn Rows,
        request: &RangeRequest,
        allowance: &mut Allowance,
    ) -> Result<Result<RangeResult, Shortfall>, Error> {
        self.check_readable(request.revision)?;
        let result = self.read(&self.values(rows), request, self.revision, allowance);
        Ok(allowance.check(result))
    }

    /// Executes a range request as [`View::range_within`] does, but leaves `count` at 0. Use it for the later pages of a
    /// list, because counting at a past revision visits the keys that were created or deleted since.
    ///
    /// # Errors
    /// See [`View::range`].
    pub fn page_within(
        &self,
        rows: &dyn Rows,
        request: &RangeRequest,
        allowance: &mut Allowance,
    ) -> Result<Result<RangeResult, Shortfall>, Error> {
        self.check_readable(request.revision)?;
        let (kvs, more) = self.select(&self.values(rows), request, self.revision).read(allowance);
        Ok(allowance.check(RangeResult { revision: self.revision, kvs, more, count: 0 }))
    }

    /// Executes a read-only txn. `rows` is the backend snapshot that was published with this view.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`] if a range asks for a revision outside the retained history.
    ///
    /// # Panics
    /// If the selected branch contains a write, or if a row is missing because the backend is corrupt.
    pub fn txn(&self, rows: &dyn Rows, request: &TxnRequest) -> Result<TxnResult, Error> {
        self.txn_within(rows, request, &mut Allowance::unlimited()).map(|result| result.expect("it has no limit"))
    }

    /// Executes a read-only txn as [`View::txn`] does, unless the reply needs more than `allowance`.
    ///
    /// # Errors
    /// See [`View::txn`].
    ///
    /// # Panics
    /// See [`View::txn`].
    pub fn txn_within(
        &self,
        rows: &dyn Rows,
        request: &TxnRequest,
        allowance: &mut Allowance,
    ) -> Result<Result<TxnResult, Shortfall>, Error> {
        let values = self.values(rows);
        let path = self.decide(&values, request, &mut StateHasher::default(), allowance);
        if let Some(shortfall) = allowance.shortfall() {
            return Ok(Err(shortfall));
        }
        self.check_txn(request, &path)?;
        let result = execute(request, &path, &mut |op| {
            // The response to an operation takes about as much memory as a pair.
            allowance.take(PAIR_BYTES);
            let is_wanted = allowance.work(1);
            let response = op.map(|op| match op {
                RequestOp::Range(range) if is_wanted => self.read(&values, range, self.revision, allowance),
                RequestOp::Range(_) => unread(self.revision),
                op => panic!("a txn that writes goes through the log: {op:?}"),
            });
            Done { response: response.map(ResponseOp::Range), revision: self.revision }
        });
        Ok(allowance.check(result))
    }

    /// Counts the keys that [`View::lease`] would return towards `allowance`, without collecting them.
    pub fn measure_lease(&self, id: LeaseId, allowance: &mut Allowance) {
        self.leases.each_key(id, &[], |key| {
            allowance.take(LEASE_KEY_BYTES + key.len() as u64);
            if allowance.work(1) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn lease_count(&self) -> u64 {
        self.leases.len()
    }

    /// Returns a lease and its attached keys in key order, or `None` if the lease does not exist.
    /// (etcd: LeaseTimeToLive)
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<(LeaseRecord, Vec<crate::Blob>)> {
        let record = self.leases.get(id)?.clone();
        Some((record, self.leases.keys(id)))
    }

    /// Returns the IDs of all leases in ascending order. (etcd: LeaseLeases)
    #[must_use]
    pub fn lease_ids(&self) -> Vec<LeaseId> {
        self.leases.iter().map(|record| record.lease.id).collect()
    }

    /// Returns the cluster's membership.
    #[must_use]
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// Returns the users, roles and permissions.
    #[must_use]
    pub fn auth(&self) -> &super::Auth {
        &self.auth
    }

    /// Returns the number of live keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.index.len()
    }

    /// Returns the logical size of the retained history, the leases and the v2 data, in bytes. The quota limits this size.
    #[must_use]
    pub fn logical_bytes(&self) -> u64 {
        self.logical_bytes
    }
}

/// Checks at compile time that any thread can read a view while the next batch is applied.
const _: fn() = || {
    fn shared<T: Send + Sync>() {}
    shared::<View>();
};
