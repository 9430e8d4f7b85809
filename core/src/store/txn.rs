//! Transactions. The compares select a branch, and the operations of that branch are executed. (etcd: Txn)
//!
//! A txn runs in three passes:
//!
//! 1. Evaluate the compares, including those of nested txns, against the state before the txn.
//! 2. Check every operation in the selected branches that could fail.
//! 3. Execute the operations in order. Each one sees the effects of the earlier ones.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::View;
use super::allowance::Allowance;
use super::hash::{Effect, StateHasher, digest};
use super::index::Meta;
use super::values::Values;
use crate::Revision;
use crate::error::Error;
use crate::request::{Compare, CompareResult, CompareTarget, PutRequest, RequestOp, ResponseOp, TxnRequest, TxnResult};
use crate::tree::{Order, Summary};

/// Comparing this many bytes of a value counts as one [step](Allowance::work).
const STEP_BYTES: u32 = 512;

/// The branch that a txn takes, and the paths of the nested txns in it, in order.
pub(super) struct Path {
    succeeded: bool,
    nested: Vec<Path>,
}

impl Path {
    fn ops<'a>(&self, txn: &'a TxnRequest) -> &'a [RequestOp] {
        if self.succeeded { &txn.success } else { &txn.failure }
    }

    /// Returns the selected operations. A nested txn is paired with its path.
    fn steps<'a>(&'a self, txn: &'a TxnRequest) -> impl Iterator<Item = (&'a RequestOp, Option<&'a Path>)> {
        let mut nested = self.nested.iter();
        self.ops(txn).iter().map(move |op| match op {
            RequestOp::Txn(_) => (op, nested.next()),
            _ => (op, None),
        })
    }
}

/// Executes the selected operations in order. `leaf` executes one operation that is not a txn. Called with `None`, it
/// only returns the store's revision.
pub(super) fn execute(txn: &TxnRequest, path: &Path, leaf: &mut dyn FnMut(Option<&RequestOp>) -> Done) -> TxnResult {
    let mut responses = Vec::with_capacity(path.ops(txn).len());
    for (op, nested) in path.steps(txn) {
        responses.push(match (op, nested) {
            (RequestOp::Txn(txn), Some(path)) => ResponseOp::Txn(execute(txn, path, leaf)),
            _ => leaf(Some(op)).response.expect("every operation is answered"),
        });
    }
    TxnResult { revision: leaf(None).revision, succeeded: path.succeeded, responses }
}

/// The result of the `leaf` callback of [`execute`].
pub(super) struct Done {
    pub(super) response: Option<ResponseOp>,
    /// The store's revision after the operation.
    pub(super) revision: Revision,
}

impl View {
    /// Evaluates the compares and returns the branches that `txn` takes. They are meaningless if `allowance` falls short.
    pub(super) fn decide(
        &self,
        values: &Values,
        txn: &TxnRequest,
        hasher: &mut StateHasher,
        allowance: &mut Allowance,
    ) -> Path {
        let succeeded = txn.compare.iter().all(|compare| self.holds(values, compare, hasher, allowance));
        hasher.effect(Effect::Branch).u64(u64::from(succeeded));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let nested = ops.iter().filter_map(|op| match op {
            RequestOp::Txn(txn) => Some(self.decide(values, txn, hasher, allowance)),
            _ => None,
        });
        let nested = nested.collect();
        Path { succeeded, nested }
    }

    /// Returns the error of the first selected operation that would fail. This matches etcd 3.7; older versions check
    /// all puts before the ranges.
    pub(super) fn check_txn(&self, txn: &TxnRequest, path: &Path) -> Result<(), Error> {
        path.steps(txn).try_for_each(|(op, nested)| match (op, nested) {
            (RequestOp::Txn(txn), Some(path)) => self.check_txn(txn, path),
            (RequestOp::Put(put), _) => self.check_put(put),
            (RequestOp::Range(range), _) => self.check_readable(range.revision),
            _ => Ok(()),
        })
    }

    /// Returns an error if a put needs a lease or key that does not exist. Applies inside and outside of txns.
    pub(super) fn check_put(&self, put: &PutRequest) -> Result<(), Error> {
        self.check_lease(put)?;
        self.check_kept(put)
    }

    /// With `ignore_value` or `ignore_lease` the key must exist.
    fn check_kept(&self, put: &PutRequest) -> Result<(), Error> {
        let keeps = put.ignore_value || put.ignore_lease;
        if keeps && self.index.live(&put.key).is_none() { Err(Error::KeyNotFound) } else { Ok(()) }
    }

    /// The lease to attach must exist.
    fn check_lease(&self, put: &PutRequest) -> Result<(), Error> {
        match put.lease {
            Some(lease) if !self.leases.contains(lease) => Err(Error::LeaseNotFound),
            _ => Ok(()),
        }
    }

    /// Whether every key in the compare's range satisfies the compare. An empty range fails a value compare, and
    /// otherwise counts as one key whose version, revisions and lease are 0.
    fn holds(&self, values: &Values, compare: &Compare, hasher: &mut StateHasher, allowance: &mut Allowance) -> bool {
        if !allowance.work(1) {
            return false;
        }
        let (mut verdict, mut buffer) = (None, Vec::new());
        let is_deleted = |subtree: Summary| subtree.weight == 0;
        self.index.search(&compare.range, Order::Ascending, is_deleted, |key, versions| {
            if !allowance.work(1) {
                return ControlFlow::Break(());
            }
            let Some((rev, meta)) = versions.live() else { return ControlFlow::Continue(()) };
            let ordering = match &compare.target {
                CompareTarget::Value(_) if !allowance.work((rev.value_bytes() / STEP_BYTES).into()) => {
                    return ControlFlow::Break(());
                }
                CompareTarget::Value(wanted) => {
                    key.copy_into(&mut buffer);
                    let value = values.value_within(&buffer, rev.main(), rev.sub(), allowance);
                    hasher.effect(Effect::Read).u64(digest(&value));
                    value.cmp(wanted)
                }
                other => counters(other, rev.main(), meta),
            };
            let is_satisfied = *verdict.insert(satisfies(compare.result, ordering));
            if is_satisfied { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if let Some(verdict) = verdict {
            return verdict;
        }
        match &compare.target {
            CompareTarget::Value(_) => false,
            other => {
                let nothing = Meta { create: Revision(0), version: 0, lease: None };
                satisfies(compare.result, counters(other, Revision(0), nothing))
            }
        }
    }
}

fn counters(target: &CompareTarget, modified: Revision, meta: Meta) -> core::cmp::Ordering {
    match target {
        CompareTarget::Version(wanted) => meta.version.cmp(wanted),
        CompareTarget::Create(wanted) => meta.create.cmp(wanted),
        CompareTarget::Mod(wanted) => modified.cmp(wanted),
        CompareTarget::Lease(wanted) => meta.lease.map_or(0, |lease| lease.0).cmp(wanted),
        CompareTarget::Value(_) => unreachable!("values are compared where they are read"),
        CompareTarget::Unknown => core::cmp::Ordering::Equal,
    }
}

fn satisfies(result: CompareResult, ordering: core::cmp::Ordering) -> bool {
    match result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::Unknown => true,
    }
}
