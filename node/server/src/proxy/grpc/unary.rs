//! Answers the unary calls whose messages the proxy understands, within its memory budget. Large replies are decoded and
//! encoded on the thread pool.

use std::future::Future;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_member::budget::{Charge, Cost};
use quorate_member::proxy::wide::is_wide;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::Proxy;
use super::share::CallShare;
use crate::grpc::{Format, decode, exchange, transport_error};

/// A request that the proxy can read.
pub(super) trait Parse: Sized {
    fn parse(message: Bytes) -> Result<Self, Status>;
}

impl<M: Message + Default> Parse for M {
    fn parse(message: Bytes) -> Result<Self, Status> {
        Ok(decode(message)?)
    }
}

/// The request of a unary call.
pub(super) trait Unary: Parse + Send + 'static {
    /// Whether the reply may hold any number of keys.
    fn is_unbounded(&self) -> bool {
        false
    }

    /// Whether the call changes nothing.
    fn is_read(&self) -> bool {
        true
    }
}

impl Unary for pb::LeaseTimeToLiveRequest {}
impl Unary for pb::MemberListRequest {}

impl Unary for pb::RangeRequest {
    fn is_unbounded(&self) -> bool {
        !self.range_end.is_empty()
    }
}

impl Unary for pb::PutRequest {
    fn is_read(&self) -> bool {
        false
    }
}

impl Unary for pb::DeleteRangeRequest {
    fn is_unbounded(&self) -> bool {
        self.prev_kv && !self.range_end.is_empty()
    }

    fn is_read(&self) -> bool {
        false
    }
}

impl Unary for pb::TxnRequest {
    fn is_unbounded(&self) -> bool {
        use pb::request_op::Request;
        /// Each operation may return a value of the maximum size.
        const OPS_MAX: usize = 4;
        let is_unbounded = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestRange(range)) => range.is_unbounded(),
            Some(Request::RequestDeleteRange(delete)) => delete.is_unbounded(),
            Some(Request::RequestTxn(_)) => true,
            Some(Request::RequestPut(_)) | None => false,
        };
        [&self.success, &self.failure].iter().any(|ops| ops.len() > OPS_MAX || ops.iter().any(is_unbounded))
    }

    fn is_read(&self) -> bool {
        let is_range = |op: &pb::RequestOp| matches!(op.request, Some(pb::request_op::Request::RequestRange(_)));
        self.success.iter().chain(&self.failure).all(is_range)
    }
}

/// The request of a `Txn` call.
pub(super) enum Txn {
    Decoded(pb::TxnRequest),
    /// A transaction that would need too much memory if it were decoded. See [`quorate_member::proxy::wide`].
    Wide(Bytes),
}

impl Parse for Txn {
    fn parse(message: Bytes) -> Result<Self, Status> {
        Ok(if is_wide(&message) { Self::Wide(message) } else { Self::Decoded(decode(message)?) })
    }
}

impl Unary for Txn {
    fn is_unbounded(&self) -> bool {
        if let Self::Decoded(txn) = self { txn.is_unbounded() } else { true }
    }

    fn is_read(&self) -> bool {
        matches!(self, Self::Decoded(txn) if txn.is_read())
    }
}

/// Calls `answer` with the message in `request`, which may have up to `bytes_max` bytes, and encodes the reply.
pub(super) async fn unary<Q, R, F>(
    proxy: Arc<Proxy>,
    request: Request,
    bytes_max: usize,
    answer: impl FnOnce(Arc<Proxy>, Caller, Q) -> F + Send,
) -> Response
where
    Q: Unary,
    R: Message + 'static,
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    let format = Format::of(request.headers(), request.extensions());
    let status = match exchange::receive(request, bytes_max, Some(&proxy.resources)).await {
        Ok((request, charge)) => match respond(proxy, request, charge, format, answer).await {
            Ok(response) => return response,
            Err(status) => status,
        },
        Err(refusal) => Status::from_header_map(refusal.headers()).expect("a refusal has a status"),
    };
    transport_error(&status).map_or(status, Status::from).into_http()
}

/// The origin of a call.
pub(super) struct Caller {
    /// The client's metadata, such as its token and its deadline.
    pub(super) metadata: MetadataMap,
    pub(super) share: CallShare,
}

impl Proxy {
    /// Returns the origin of a call that the proxy makes for itself.
    pub(super) fn own_caller(&self, request: &impl Unary) -> Caller {
        let share = self.share(&self.resources.own_client, &Format::Plain, request.is_read(), None);
        Caller { metadata: MetadataMap::new(), share }
    }
}

async fn respond<Q, R, F>(
    proxy: Arc<Proxy>,
    request: tonic::Request<Bytes>,
    charge: Option<Charge>,
    format: Format,
    answer: impl FnOnce(Arc<Proxy>, Caller, Q) -> F + Send,
) -> Result<Response, Status>
where
    Q: Unary,
    R: Message + 'static,
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    let (metadata, extensions, message) = request.into_parts();
    let (workers, client) = (&proxy.resources.workers, proxy.resources.client(&extensions));
    let message = Q::parse(message)?;
    let (share, is_unbounded) = (proxy.share(client, &format, message.is_read(), charge), message.is_unbounded());
    let answered = answer(Arc::clone(&proxy), Caller { metadata, share: share.clone() }, message);
    let reply =
        if is_unbounded { workers.drive(client, Cost::Long, Box::pin(answered)).await } else { answered.await }?;
    let bytes = reply.encoded_len();
    let charge = share.settle(bytes).await?;
    let cost = format.cost(bytes as u64);
    let encode = move || format.respond(Box::new(reply), charge);
    Ok(match cost {
        Some(cost) => workers.run(client, cost, encode).await,
        None => encode(),
    }?)
}
