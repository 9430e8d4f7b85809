//! The workloads that clients run. `quorate_jepsen::witness` checks every response against the revisions of all others,
//! so a workload needs no checker of its own. It only has to create situations in which bugs become visible.

mod bank;
mod kubernetes;
mod lease;
mod list;
mod lock;
mod queue;
mod register;
mod set;
pub(crate) mod watch;

use clap::ValueEnum;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest,
    RangeResult, RequestOp, SortOrder, SortTarget, TxnRequest, TxnResult,
};
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Op, Response};

use crate::run::client::{Client, Unanswered};

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Workload {
    /// Reads, writes and compare-and-swap on a few keys
    Register,
    /// Lists that txns read and append to
    List,
    /// Elements that are added once, and read all together
    Set,
    /// A queue whose items are each dequeued once
    Queue,
    /// A lock with fencing: writes are guarded by the lock's revision, so only its holder can write
    Lock,
    /// An election whose leader proclaims values
    Election,
    /// Watchers of all keys that resume after each interruption
    Watch,
    /// Keys with leases that are renewed, abandoned and revoked
    Lease,
    /// Transfers between accounts whose sum never changes
    Bank,
    /// Kubernetes' access pattern: guarded updates, paginated lists and watches
    Kubernetes,
}

/// The last key that a run writes.
pub(crate) const LAST_KEY: &str = "the-end";

/// Why a client's step ended early. The client then starts another step.
type Step<T> = Result<T, Unanswered>;

impl Workload {
    /// Runs steps of the workload until the task is aborted.
    pub(crate) async fn run(self, mut client: Client) {
        loop {
            // The result of a step is ignored, because the checker sees every response.
            let _ = self.step(&mut client).await;
        }
    }

    async fn step(self, client: &mut Client) -> Step<()> {
        match self {
            Self::Register | Self::Watch => register::step(client).await,
            Self::List => list::step(client).await,
            Self::Set => set::step(client).await,
            Self::Queue => queue::step(client).await,
            Self::Lock => lock::step(client, "lock").await,
            Self::Election => lock::step(client, "election").await,
            Self::Lease => lease::step(client).await,
            Self::Bank => bank::step(client).await,
            Self::Kubernetes => kubernetes::step(client).await,
        }
    }
}

impl Client {
    fn draw(&mut self, below: u64) -> u64 {
        self.rng.below(below)
    }

    /// Returns a value that no other write uses.
    fn unique(&mut self) -> String {
        format!("{}.{:x}", self.number, self.rng.next_u64())
    }

    pub(crate) async fn put(&mut self, key: &str, value: String, lease: Option<LeaseId>) -> Step<Revision> {
        self.execute(Op::Put(put(key, value, lease))).await.map(|response| response.revision())
    }

    async fn get(&mut self, key: &str) -> Step<Option<KeyValue>> {
        Ok(self.range(RangeRequest::new(key_of(key))).await?.kvs.into_iter().next())
    }

    /// Returns the key under `prefix` that was created first.
    async fn oldest(&mut self, prefix: &str) -> Step<Option<KeyValue>> {
        let (sort_order, sort_target) = (SortOrder::Ascend, SortTarget::Create);
        let request = RangeRequest { limit: 1, sort_order, sort_target, ..RangeRequest::new(prefix_of(prefix)) };
        Ok(self.range(request).await?.kvs.into_iter().next())
    }

    pub(crate) async fn grant(&mut self, ttl: Ttl) -> Step<LeaseId> {
        match self.execute(Op::LeaseGrant { id: None, ttl }).await? {
            Response::LeaseGrant(lease, _) => Ok(lease.id),
            _ => unreachable!("the response of a grant"),
        }
    }

    pub(crate) async fn range(&mut self, request: RangeRequest) -> Step<RangeResult> {
        match self.execute(Op::Range(request)).await? {
            Response::Range(result) => Ok(result),
            _ => unreachable!("the response of a range"),
        }
    }

    /// Executes `then` if none of the `guards` has changed. A revision of 0 stands for a key that does not exist.
    async fn guarded(&mut self, guards: &[(&str, Revision)], then: Vec<RequestOp>) -> Step<TxnResult> {
        let compare = |(key, revision): &(&str, Revision)| Compare {
            range: key_of(key),
            result: CompareResult::Equal,
            target: CompareTarget::Mod(*revision),
        };
        let failure = guards.iter().map(|(key, _)| RequestOp::Range(RangeRequest::new(key_of(key)))).collect();
        let txn = TxnRequest { compare: guards.iter().map(compare).collect(), success: then, failure };
        match self.execute(Op::Txn(txn)).await? {
            Response::Txn(result) => Ok(result),
            _ => unreachable!("the response of a txn"),
        }
    }
}

fn blob(text: &str) -> Blob {
    Blob::from(text.as_bytes().to_vec())
}

fn key_of(key: &str) -> KeyRange {
    KeyRange::Key(blob(key))
}

/// Returns the range of all keys that begin with `prefix`, which ends in a slash.
fn prefix_of(prefix: &str) -> KeyRange {
    let end = prefix.strip_suffix('/').expect("prefixes end in a slash").to_owned() + "0";
    KeyRange::Bounded { start: blob(prefix), end: blob(&end) }
}

fn put(key: &str, value: String, lease: Option<LeaseId>) -> PutRequest {
    PutRequest { lease, ..PutRequest::new(blob(key), blob(&value)) }
}

fn delete(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { range: key_of(key), prev_kv: true }
}

fn text(bytes: &Blob) -> String {
    String::from_utf8_lossy(&bytes.0).into_owned()
}

/// Returns the revision of a key for use as a guard, or 0 if the key does not exist.
fn guard(found: Option<&KeyValue>) -> Revision {
    found.map_or(Revision(0), |kv| kv.mod_revision)
}
