//! The Lock and Election services. This module is internal to Quorate's packages. (etcd: `v3lockpb`, `v3electionpb`)
//!
//! Each method is a [`Recipe`]: a state machine that makes ordinary calls and watches keys on behalf of its client. The
//! server and the simulator perform each [`Step`], and pass its result to [`Recipe::advance`].

mod election;
mod lock;
mod observe;
mod queue;
#[cfg(test)]
mod tests;

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;

pub use self::election::Campaign;
pub use self::lock::Lock;
pub use self::observe::Observe;
use crate::status::{Code, Reason, Status, is_etcd_error};

/// A call that a recipe makes with its client's credentials.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Request {
    Range(pb::RangeRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Grant(pb::LeaseGrantRequest),
}

/// The next action of a recipe whose replies have the type `R`.
#[derive(Clone, Debug, PartialEq)]
pub enum Step<R> {
    /// Make this call, and pass on its reply.
    Call(Request),
    /// Replace the recipe's watcher, and continue as for [`Step::AwaitChanges`].
    Watch(pb::WatchCreateRequest),
    /// Wait until the watcher has events or is canceled; then [`Event::Watched`]. A stopping member ends the wait,
    /// and so does the loss of a permission.
    AwaitChanges,
    /// Check that the client may read the watcher's keys; then [`Event::Ready`].
    Authorize,
    /// Send this reply of a stream; then [`Event::Ready`].
    Send(R),
    /// End the call with this reply.
    Reply(R),
}

/// The result of the last [`Step`].
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Event {
    /// The call has arrived, or a step without a result has succeeded.
    Ready,
    Range(pb::RangeResponse),
    Deleted(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Granted(pb::LeaseGrantResponse),
    Watched(pb::WatchResponse),
}

/// A call of the Lock or Election service.
pub trait Recipe {
    /// The reply message.
    type Reply: prost::Message;

    /// Handles the result of the last step, and returns the next step or the status for the client.
    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<Self::Reply>, Status>;

    /// Returns the key that the client has put into a queue. It may wait only while it has the permission to write that key.
    fn queued_key(&self) -> Option<bytes::Bytes> {
        None
    }

    /// Returns the transaction to run if the call ends now, because it failed or its client left. It must finish
    /// before the client gets the error. Otherwise it could delete the key with which a retry has acquired the lock.
    fn cleanup(&self) -> Option<pb::TxnRequest> {
        None
    }
}

/// Replaces the code of an internal call's error with `Unknown`. etcd makes these calls through its client library,
/// which keeps only the message. Errors caused by a stop keep their code, because clients fail over only after
/// `Unavailable`.
fn without_code(status: Status) -> Status {
    let keeps_code = matches!(Reason::of(&status.message), Reason::Error(Error::TimeoutWaitApplied | Error::Stopped));
    let known = is_etcd_error(&status.message) && !keeps_code;
    if known { Status { code: Code::Unknown, ..status } } else { status }
}

fn revision_of(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
