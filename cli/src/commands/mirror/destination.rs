//! Writes to the destination of `make-mirror`.
//!
//! The destination may apply a transaction with an unknown outcome at any later time, and so undo newer changes. Each
//! transaction therefore requires that the key [`FENCE`] is unchanged. After an unknown outcome the mirror writes that key,
//! which settles the outcome, and then reads whether the changes are there. The mirrored keys cannot serve as the
//! condition, because a deleted key compares like a key that never existed.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use quorate_api::mvccpb::KeyValue;
use quorate_member::client::backoff;
use tonic::{Code, Status};

use crate::cause::why_none;
use crate::client::{Client, is_not_executed, may_pass};
use crate::failure::{Failure, status_text};
use crate::progress::Progress;
use crate::{session, terminal};

/// The key whose change invalidates all transactions in flight. All mirrors to a cluster share it.
pub(super) const FENCE: &str = "__quoratectl/mirror-fence";

/// A change of one key at the destination.
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

impl Change {
    /// The bytes that the change adds to a transaction.
    pub(super) fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    fn write(&self) -> RequestOp {
        let key = self.key.clone();
        let request = match self.value.clone() {
            Some(value) => Request::RequestPut(PutRequest { key, value, ..Default::default() }),
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        RequestOp { request: Some(request) }
    }
}

/// The cluster that receives the copies. Its methods wait while the cluster is unavailable.
pub(super) struct Destination<'a> {
    pub(super) client: Client,
    progress: &'a Progress,
    /// The last known `mod_revision` of [`FENCE`]. etcd compares a missing key as revision 0.
    fence: AtomicI64,
    may_read_fence: AtomicBool,
}

impl<'a> Destination<'a> {
    pub(super) fn new(client: Client, progress: &'a Progress) -> Self {
        Self { client, progress, fence: AtomicI64::new(0), may_read_fence: AtomicBool::new(true) }
    }

    pub(super) async fn status(&self) -> Result<StatusResponse, Status> {
        self.until_answered(may_pass, || self.client.status(StatusRequest {})).await
    }

    /// Writes `changes` in one transaction.
    pub(super) async fn commit(&self, changes: &[Change]) -> Result<(), Failure> {
        let mut failures = 0;
        while self.may_read_fence.load(Ordering::Relaxed) {
            match self.send(is_not_executed, self.fenced(changes)).await {
                Ok(response) if response.succeeded => return Ok(()),
                Ok(response) => {
                    self.fence.store(found(&response, 0).map_or(0, |kv| kv.mod_revision), Ordering::Relaxed);
                }
                Err(status) if may_pass(&status) => {
                    if self.settle(changes).await.map_err(|it| unsettled(&it, it.code() == Code::PermissionDenied))? {
                        return Ok(());
                    }
                }
                Err(status) => match status.code() {
                    Code::PermissionDenied => self.may_read_fence.store(false, Ordering::Relaxed),
                    // The condition may have made the request too large.
                    Code::InvalidArgument | Code::ResourceExhausted => break,
                    _ => return Err(status.into()),
                },
            }
            tokio::time::sleep(backoff(failures)).await;
            failures += 1;
        }
        match self.send(is_not_executed, unconditional(changes)).await {
            Ok(_) => Ok(()),
            Err(status) if may_pass(&status) => Err(unsettled(&status, !self.may_read_fence.load(Ordering::Relaxed))),
            Err(status) => Err(status.into()),
        }
    }

    /// Invalidates the transaction in flight, and returns whether the destination has all of its `changes`.
    async fn settle(&self, changes: &[Change]) -> Result<bool, Status> {
        // This write invalidates its own repetitions. If its condition fails, the fence has changed already.
        self.send(may_pass, self.fenced(&[Change { key: FENCE.into(), value: Some(Bytes::new()) }])).await?;
        let success = changes.iter().map(|change| read(&change.key)).collect();
        let response = self.send(may_pass, TxnRequest { success, ..Default::default() }).await?;
        Ok(changes.iter().enumerate().all(|(position, change)| {
            found(&response, position).map(|kv| (&kv.value, kv.lease)) == change.value.as_ref().map(|value| (value, 0))
        }))
    }

    /// A transaction that makes `changes` if [`FENCE`] is unchanged, and otherwise reads that key.
    fn fenced(&self, changes: &[Change]) -> TxnRequest {
        let unchanged = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: FENCE.into(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::ModRevision(self.fence.load(Ordering::Relaxed))),
        };
        TxnRequest { failure: vec![read(&unchanged.key)], compare: vec![unchanged], ..unconditional(changes) }
    }

    async fn send(&self, is_repeated: fn(&Status) -> bool, txn: TxnRequest) -> Result<TxnResponse, Status> {
        self.until_answered(is_repeated, || self.client.txn(txn.clone())).await
    }

    /// Repeats `call` for as long as it fails with a status that `is_repeated` accepts.
    pub(super) async fn until_answered<T, F: Future<Output = Result<T, Status>>>(
        &self,
        is_repeated: fn(&Status) -> bool,
        call: impl Fn() -> F,
    ) -> Result<T, Status> {
        let mut failures = 0;
        loop {
            match call().await {
                Err(status) if is_repeated(&status) => {
                    if failures == 0 && terminal::is_enabled() {
                        let why = why_none(self.client.config()).await;
                        let why = why
                            .unwrap_or_else(|| format!("the destination does not respond: {}", status_text(&status)));
                        self.progress.note(&format!("Waiting: {why}."));
                    }
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
                answer => return answer,
            }
        }
    }
}

fn unconditional(changes: &[Change]) -> TxnRequest {
    TxnRequest { success: changes.iter().map(Change::write).collect(), ..Default::default() }
}

fn read(key: &Bytes) -> RequestOp {
    RequestOp { request: Some(Request::RequestRange(session::read(key))) }
}

/// Returns the key that the read at `position` has found.
fn found(response: &TxnResponse, position: usize) -> Option<&KeyValue> {
    let Some(Response::ResponseRange(range)) = &response.responses.get(position)?.response else { return None };
    range.kvs.first()
}

fn unsettled(status: &Status, lacks_permission: bool) -> Failure {
    let mut text = format!("a write to the destination has an unknown outcome ({})", status_text(status));
    if lacks_permission {
        text += ". To continue after such a write, make-mirror needs permission to read and write both the mirrored keys and ";
        text += FENCE;
    }
    Failure::error(text).because(status.clone())
}
