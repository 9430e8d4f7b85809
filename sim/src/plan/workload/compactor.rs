//! A client that compacts the store, as an API server does. Once per interval it writes the store's revision to one
//! key, guarded by that key's version. The compactor whose write succeeds compacts at the revision that it saw an
//! interval ago. (kube-apiserver: storage/etcd3/compact.go)

use quorate_core::request::{
    Compare, CompareResult, CompareTarget, KeyRange, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
    TxnResult,
};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Revision};
use quorate_jepsen::history::{Op, Response};

use super::caller::Caller;
use super::contender::Outcome;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};

/// The key whose version counts the compactions. (Kubernetes)
pub(crate) const COUNTER: &str = "compact_rev_key";

/// A client that compacts.
#[derive(Clone, Debug)]
pub(crate) struct Compactor {
    rng: Rng,
    interval: Nanos,
    /// The member that it talks to, and its request in flight.
    pub caller: Caller,
    /// The version of [`COUNTER`], as far as the client knows.
    version: i64,
    /// The revision of the store in the last answer.
    revision: Option<Revision>,
    /// The revision to compact at, if it is this client's turn.
    target: Option<Revision>,
}

impl Compactor {
    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(rng: Rng, interval: Nanos, member: usize) -> Self {
        Self { rng, interval, caller: Caller::new(member), version: 0, revision: None, target: None }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// The next request.
    #[must_use]
    pub(crate) fn next(&self) -> Op {
        if let Some(target) = self.target {
            return Op::Compact(target);
        }
        let key = || KeyRange::Key(COUNTER.into());
        let value = Blob::from(self.revision.unwrap_or(Revision(0)).to_string().into_bytes());
        let (ignore_value, ignore_lease) = (false, false);
        let put = PutRequest { key: COUNTER.into(), value, lease: None, prev_kv: false, ignore_value, ignore_lease };
        let target = CompareTarget::Version(self.version);
        Op::Txn(TxnRequest {
            compare: vec![Compare { range: key(), result: CompareResult::Equal, target }],
            success: vec![RequestOp::Put(put)],
            failure: vec![RequestOp::Range(RangeRequest::new(key()))],
        })
    }

    /// Handles the outcome of its request. Returns how long to wait until the next one.
    pub(crate) fn handle_outcome(&mut self, outcome: Outcome) -> Nanos {
        self.target = None;
        if let Outcome::Answered(Response::Txn(TxnResult { revision, succeeded, responses })) = outcome {
            let before = self.revision.replace(revision);
            if succeeded {
                self.version += 1;
                self.target = before;
            } else if let [ResponseOp::Range(found)] = &responses[..] {
                self.version = found.kvs.first().map_or(0, |kv| kv.version);
            }
        }
        if self.target.is_some() { MILLI } else { self.interval / 2 + self.rng.below(self.interval) }
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        SECOND + self.rng.below(4 * SECOND)
    }

    /// Chooses one of these members; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: &[usize]) {
        self.caller.switch_member(&mut self.rng, members);
    }
}
