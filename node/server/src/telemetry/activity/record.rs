//! The description of a call, which is the same for all APIs. It never holds a value, a password or a token.

use std::time::{Duration, Instant};

use quorate_core::auth::Author;
use quorate_core::command::Outcome;
use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{ResponseOp, TxnResult};
use quorate_core::restore;
use quorate_core::v2;
use quorate_member::status::{Code, Status};
use serde::Serialize;
use serde_json::Value;

/// A write that reads or deletes this many keys spends most of its wait for consensus on its own execution.
const SCAN_KEYS_MIN: i64 = 1000;

/// One call of a client.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// `grpc`, `json` or `v2`.
    pub(crate) api: &'static str,
    pub(crate) method: &'static str,
    pub(crate) kind: Kind,
    /// Whether the request equals the probe with which Quorate's clients choose a member.
    pub(crate) is_probe: bool,
    /// The identity, such as `user:alice`.
    pub(crate) client: String,
    pub(crate) address: String,
    /// The name in a login. It may be a misplaced password, so it is logged only if such a user exists.
    pub(crate) login: Option<String>,
    pub(crate) keys: Vec<Key>,
    /// The keys of a txn. They move to `keys` when its result is known, or when the call ends.
    pub(crate) txn: Option<Txn>,
    /// The fields that depend on the method.
    pub(crate) details: Vec<(&'static str, Value)>,
    /// How the call would count if it ended now.
    pub(crate) result: Verdict,
    pub(crate) error: Option<String>,
    pub(crate) received_bytes: usize,
    pub(crate) sent_bytes: usize,
    /// The time that the member has worked on the call, apart from the jobs of the thread pool.
    pub(crate) server_time: Duration,
    /// When the call last submitted a write to consensus.
    pub(crate) submitted: Option<Instant>,
}

/// Decides when a call is audited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A call that is audited only if it is denied.
    #[default]
    Read,
    /// A call that changes no data but is always audited, such as a login or a backup.
    Sensitive,
    /// A call that may change keys, leases or settings.
    Write,
}

/// The result of a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Ok,
    /// The caller lacks valid credentials or a permission.
    Denied,
    /// The call had no effect.
    #[default]
    Failed,
    /// The call may have taken effect, or may still do so.
    Unknown,
}

/// A key or a range that a call names. The bytes are copies, because a slice would keep the request's values in memory.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) op: Op,
    pub(crate) key: Vec<u8>,
    pub(crate) range_end: Vec<u8>,
    /// The lease of a put, as in its request.
    pub(crate) lease: i64,
    /// The number of keys that a delete has removed.
    pub(crate) deleted: Option<i64>,
}

/// The use that a call makes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Op {
    Read,
    Put,
    Delete,
    /// The range is that of a role's permission.
    Permission,
}

/// The keys of a txn, by branch.
#[derive(Debug, Default)]
pub(crate) struct Txn {
    pub(crate) compared: Vec<Key>,
    pub(crate) success: Vec<TxnOp>,
    pub(crate) failure: Vec<TxnOp>,
}

/// An operation in a branch of a [`Txn`].
#[derive(Debug)]
pub(crate) enum TxnOp {
    Key(Key),
    Txn(Txn),
}

impl Key {
    pub(crate) fn new(op: Op, key: &[u8], range_end: &[u8]) -> Self {
        Self { op, key: key.to_vec(), range_end: range_end.to_vec(), lease: 0, deleted: None }
    }
}

impl Txn {
    /// Returns whether any branch writes.
    pub(crate) fn can_write(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            TxnOp::Key(key) => key.op != Op::Read,
            TxnOp::Txn(txn) => txn.can_write(),
        })
    }

    /// Appends the keys of the executed branches to `keys`, or those of all branches if there is no `result`.
    fn flatten(self, result: Option<&TxnResult>, keys: &mut Vec<Key>) {
        let branches = [(true, self.success), (false, self.failure)].into_iter();
        let executed = branches.filter(|(branch, _)| result.is_none_or(|result| result.succeeded == *branch));
        for (index, op) in executed.flat_map(|(_, ops)| ops).enumerate() {
            match (op, result.and_then(|result| result.responses.get(index))) {
                (TxnOp::Key(key), Some(ResponseOp::DeleteRange(delete))) => {
                    keys.push(Key { deleted: Some(delete.deleted), ..key });
                }
                (TxnOp::Key(key), _) => keys.push(key),
                (TxnOp::Txn(txn), Some(ResponseOp::Txn(result))) => txn.flatten(Some(result), keys),
                (TxnOp::Txn(txn), _) => txn.flatten(None, keys),
            }
        }
        keys.extend(self.compared);
    }
}

impl Record {
    pub(super) fn is_audited(&self) -> bool {
        self.kind != Kind::Read || self.result == Verdict::Denied
    }

    /// Adds or replaces a field.
    pub(crate) fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        self.details.retain(|(other, _)| *other != name);
        self.details.push((name, value.into()));
    }

    /// Cuts the name of an unknown user at its colon. `user add` accepts `NAME:PASSWORD`, so people try that form with
    /// other commands, such as `user passwd`, which send all of it as the name.
    pub(crate) fn hide_password(&mut self, is_user: impl FnOnce(&str) -> bool) {
        if let Some((_, Value::String(name))) = self.details.iter_mut().find(|(field, _)| *field == "user")
            && let Some((start, _)) = name.split_once(':')
            && !is_user(name)
        {
            *name = format!("{start}:...");
        }
    }

    /// Notes that `request` goes to consensus. From then on, the call can take effect even if its client leaves.
    pub(crate) fn asks(&mut self, request: &Request) {
        // The member's own command raises an alarm instead of the write.
        if !matches!(request, Request::ReadIndex | Request::TryReadIndex | Request::CommandBy(Author::Member, _)) {
            self.result = Verdict::Unknown;
            self.submitted = Some(Instant::now());
        }
    }

    /// Notes the answer of consensus. An applied write counts as successful even if its reply fails later.
    pub(crate) fn answered(&mut self, answer: &Result<Response, Status>) {
        match answer {
            Ok(Response::Outcome(OperationResult::V3(outcome))) => self.applied(outcome),
            Ok(Response::Outcome(OperationResult::V2(reply))) => match (&**reply, self.keys.first_mut()) {
                (v2::Reply::Written(Ok(event), index), Some(key)) => {
                    // The request of an in-order key names only its directory.
                    key.key = event.node.path.to_string().into();
                    self.set("index", *index);
                    self.result = Verdict::Ok;
                }
                (v2::Reply::Auth(Ok(_)), _) => self.result = Verdict::Ok,
                _ => self.result = Verdict::Failed,
            },
            Ok(Response::Outcome(OperationResult::Quota(result))) => {
                self.result = if result.is_ok() { Verdict::Ok } else { Verdict::Failed };
            }
            Ok(Response::Outcome(OperationResult::Restore(status))) => match **status {
                restore::Status::Done { revision, .. } => {
                    self.set("revision", revision.0);
                    self.result = Verdict::Ok;
                }
                restore::Status::Checking | restore::Status::Staging { .. } | restore::Status::Paused => {
                    self.result = Verdict::Ok
                }
                restore::Status::Failed(restore::Failure::Aborted) => self.result = Verdict::Ok,
                restore::Status::Unknown | restore::Status::Failed(_) => self.result = Verdict::Failed,
            },
            Err(status) if !is_indefinite(status) => self.result = Verdict::Failed,
            _ => {}
        }
    }

    fn applied(&mut self, outcome: &Outcome) {
        // The applier times only whole batches, in which the victims of a scan would get a share of its time.
        if let Some(submitted) = self.submitted.filter(|_| keys_covered(outcome) >= SCAN_KEYS_MIN) {
            self.server_time += submitted.elapsed();
        }
        match outcome {
            Outcome::Put(put) => self.set_revision(put.revision.0),
            Outcome::DeleteRange(delete) => {
                self.keys.iter_mut().for_each(|key| key.deleted = Some(delete.deleted));
                self.set_revision(delete.revision.0);
            }
            Outcome::Txn(result) => {
                self.txn.take().unwrap_or_default().flatten(Some(result), &mut self.keys);
                self.set("succeeded", result.succeeded);
                self.set_revision(result.revision.0);
            }
            Outcome::LeaseGrant(lease, _) => self.set("lease", format!("{:016x}", lease.id.0)),
            // The outcome does not show whether the lease had keys, so this may be the revision of another call.
            Outcome::LeaseRevoke(revision) => self.set("store_revision", revision.0),
            Outcome::Compact(_) | Outcome::Members(_) => {}
            // A write that exceeds the quota raises an alarm and then fails, so only the reply decides.
            Outcome::Alarms(_) | Outcome::Done | Outcome::SessionOpened(_) => return,
        }
        self.result = Verdict::Ok;
    }

    /// Adds the revision if the call has created it. Otherwise an operator could undo another client's change.
    fn set_revision(&mut self, revision: i64) {
        if self.keys.iter().any(|key| key.op == Op::Put || key.deleted > Some(0)) {
            self.set("revision", revision);
        }
    }

    /// Notes that the client receives a successful reply of `bytes`.
    pub(crate) fn succeeded(&mut self, bytes: usize) {
        (self.result, self.error, self.sent_bytes) = (Verdict::Ok, None, bytes);
    }

    /// Notes that the client receives an error.
    pub(crate) fn failed(&mut self, status: &Status) {
        self.error = Some(status.message.clone());
        if self.result != Verdict::Ok && is_denial(status) {
            self.result = Verdict::Denied;
        }
    }

    /// Completes the record of a call that has ended.
    pub(crate) fn close(&mut self) {
        if let Some(txn) = self.txn.take() {
            txn.flatten(None, &mut self.keys);
        }
        if self.result != Verdict::Ok {
            self.error.get_or_insert_with(|| "the client has gone, or its deadline has passed".to_owned());
        }
    }
}

/// Returns the number of keys in the ranges that a write has read or deleted.
fn keys_covered(outcome: &Outcome) -> i64 {
    fn of_txn(txn: &TxnResult) -> i64 {
        let of_op = |op: &ResponseOp| match op {
            ResponseOp::Range(range) => range.count,
            ResponseOp::DeleteRange(delete) => delete.deleted,
            ResponseOp::Txn(txn) => of_txn(txn),
            ResponseOp::Put(_) => 0,
        };
        txn.responses.iter().map(of_op).sum()
    }
    match outcome {
        Outcome::DeleteRange(delete) => delete.deleted,
        Outcome::Txn(txn) => of_txn(txn),
        _ => 0,
    }
}

/// Returns whether a request to which consensus answers with `status` may still be applied.
fn is_indefinite(status: &Status) -> bool {
    matches!(status.code, Code::Unavailable | Code::Unknown) && *status != Error::TooManyRequests.into()
}

fn is_denial(status: &Status) -> bool {
    let without_own_code = [Error::UserEmpty, Error::AuthFailed, Error::NoPasswordUser, Error::AuthOldRevision];
    matches!(status.code, Code::PermissionDenied | Code::Unauthenticated)
        || without_own_code.into_iter().any(|error| *status == error.into())
}
