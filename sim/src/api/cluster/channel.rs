//! The application's end of the gRPC calls: a tower service that turns HTTP requests into calls on simulated members.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use madsim::net::{Endpoint, Receiver, Sender};
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_member::client::Kind;
use quorate_member::rpc::{Rpc, Shape};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::codegen::tokio_stream::Stream as _;
use tower::util::BoxCloneSyncService;

use super::{Cluster, gateway};
use crate::actors::grpc_calls::{Head, Input, Output};
use crate::api::observer::{CallObserver, Observe};
use crate::plan::call::CallError;

/// A tower service that speaks gRPC to the members of a [`Cluster`]. It fits `etcd_client::Channel::Custom`, and the
/// clients that tonic generates.
pub type Channel = BoxCloneSyncService<Request<Body>, Response<Body>, tower::BoxError>;

/// A message begins with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// The pause between attempts to connect doubles from 1 ms, so these attempts take about 4 s.
const CONNECT_ATTEMPTS: u32 = 12;

impl Cluster {
    /// Creates a gRPC channel. Like tonic's balancer, it sends each call to a random member, and never retries.
    ///
    /// Calls cross madsim's network, so the calling node needs an IP address. [`simulate`](super::simulate) gives one to
    /// its main node. The calls that change members, alarms or versions, and `Snapshot`, fail with `Unimplemented`.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.channel_of(self.clients.fetch_add(1, Ordering::Relaxed), Arc::new(|_, _| Box::new(())))
    }

    /// Creates a channel that the timeline shows as `client`.
    pub(crate) fn channel_of(&self, client: usize, observe: Observe) -> Channel {
        let caller = Caller { address: gateway::address(&self.exchange), members: self.members, client, observe };
        Channel::new(tower::service_fn(move |request| {
            let caller = caller.clone();
            async move { Ok(caller.call(request).await.unwrap_or_else(Status::into_http)) }
        }))
    }
}

#[derive(Clone)]
struct Caller {
    address: SocketAddr,
    members: usize,
    client: usize,
    observe: Observe,
}

/// The sending side of a call, which its request and its response share.
struct Connection {
    sender: Arc<Sender>,
    observer: Box<dyn CallObserver>,
}

impl Caller {
    /// Begins a call, and returns once the member has accepted or answered it.
    async fn call(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let head = self.head(request.uri().path(), request.headers())?;
        let (rpc, client) = (head.rpc, self.client);
        let observer = (self.observe)(head.member, rpc.row().shape != Shape::Unary);
        let (sender, receiver) = connect(self.address).await?;
        sender.send(Box::new(head)).await.map_err(|_| status(CallError::Refused))?;
        let sender = Arc::new(sender);
        observer.connected(&sender);
        let connection = Arc::new(Connection { sender, observer });
        madsim::task::spawn(send_messages(request.into_body(), connection.clone()));
        let mut replies = Replies { connection: Some((connection, receiver)), first: None, rpc, client };
        match poll_fn(|context| replies.poll_output(context)).await {
            Some(Output::End(Err(error))) => Err(status(error)),
            first => Ok(Response::new(Body::new(Replies { first, ..replies }))),
        }
    }

    fn head(&self, path: &str, headers: &HeaderMap) -> Result<Head, Status> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let Some(rpc) = Rpc::at(path).filter(|rpc| is_simulated(*rpc)) else {
            return Err(Status::unimplemented(format!("the simulated cluster does not serve {path}")));
        };
        if text("grpc-encoding").is_some_and(|encoding| encoding != "identity") {
            return Err(Status::unimplemented("the simulated cluster does not accept compressed requests"));
        }
        let token = text("token").or_else(|| text("authorization").map(|it| it.trim_start_matches("Bearer ")));
        Ok(Head {
            client: self.client,
            member: usize::from(madsim::rand::random::<u16>()) % self.members,
            rpc,
            token: token.map(Into::into),
            wants_leader: text("hasleader") == Some("true"),
        })
    }
}

fn is_simulated(rpc: Rpc) -> bool {
    let service = rpc.service().rsplit('.').next();
    matches!(service, Some("KV" | "Watch" | "Lease" | "Auth" | "Lock" | "Election"))
        || matches!(rpc, Rpc::MemberList | Rpc::Status | Rpc::Hash | Rpc::HashKv | Rpc::Defragment | Rpc::MoveLeader)
}

/// Connects to the cluster. madsim refuses a connection across a partition at once, but a real attempt would hang.
async fn connect(address: SocketAddr) -> Result<(Sender, Receiver), Status> {
    let endpoint = Endpoint::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))).await?;
    for attempt in 0..CONNECT_ATTEMPTS {
        if let Ok(connection) = endpoint.connect1(address).await {
            return Ok(connection);
        }
        madsim::time::sleep(Duration::from_millis(1 << attempt)).await;
    }
    Err(Status::unavailable("tcp connect error: this madsim node is cut off, or has no IP address"))
}

/// Splits a request's body into messages, and sends them until the body or the call ends.
async fn send_messages(mut body: Body, connection: Arc<Connection>) -> std::io::Result<()> {
    let (sender, mut buffer) = (&connection.sender, BytesMut::new());
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let Ok(frame) = frame else { return sender.send(Box::new(Input::Cancel)).await };
        buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
        while let Some(message) = split_message(&mut buffer) {
            sender.send(Box::new(Input::Message(message))).await?;
        }
    }
    sender.send(Box::new(Input::HalfClose)).await
}

/// Removes the first message from `buffer`, if it is complete.
fn split_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let end = PREFIX_BYTES + buffer.get(1..PREFIX_BYTES)?.get_u32() as usize;
    (buffer.len() >= end).then(|| buffer.split_to(end).freeze().slice(PREFIX_BYTES..))
}

/// Returns the status that tonic reports for an error.
fn status(error: CallError) -> Status {
    match error {
        CallError::Status(status) => Status::new(tonic::Code::from_i32(status.code as i32), status.message),
        CallError::Refused => Status::unavailable("tcp connect error"),
        CallError::Broken => Status::unknown("transport error"),
    }
}

/// The body of a response. As in HTTP/2, the call is canceled once this is dropped and the request's body has ended.
struct Replies {
    /// `None` after the end of the call.
    connection: Option<(Arc<Connection>, Receiver)>,
    /// The output that arrived before the response was returned.
    first: Option<Output>,
    rpc: Rpc,
    client: usize,
}

impl Replies {
    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<Option<Output>> {
        let (None, Some((connection, receiver))) = (&self.first, &mut self.connection) else {
            return Poll::Ready(self.first.take());
        };
        let output = ready!(Pin::new(receiver).poll_next(context)).and_then(|it| it.ok()?.downcast::<Output>().ok());
        let Connection { sender, observer } = &**connection;
        let output = match output.filter(|_| self.rpc.row().kind == Kind::Read || !observer.loses_reply(self.client)) {
            Some(output) => *output,
            None => {
                gateway::send_now(sender, Input::Cancel);
                Output::End(Err(CallError::Broken))
            }
        };
        if reports_compaction(self.rpc, &output) {
            observer.compacted();
        }
        if let Output::End(_) = output {
            observer.close();
            self.connection = None;
        }
        Poll::Ready(Some(output))
    }
}

fn reports_compaction(rpc: Rpc, output: &Output) -> bool {
    match output {
        Output::Message(bytes) if rpc == Rpc::Watch => {
            pb::WatchResponse::decode(bytes.clone()).is_ok_and(|response| response.compact_revision > 0)
        }
        Output::End(Err(CallError::Status(status))) => status.message.ends_with("revision has been compacted"),
        _ => false,
    }
}

impl http_body::Body for Replies {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(match ready!(self.poll_output(context)) {
            None => None,
            Some(Output::Accepted) => return self.poll_frame(context),
            Some(Output::Message(message)) => {
                let length = u32::try_from(message.len()).expect("a reply is smaller than 4 GiB");
                Some(Ok(Frame::data([&[0], &length.to_be_bytes()[..], &message].concat().into())))
            }
            Some(Output::End(result)) => {
                let mut trailers = HeaderMap::new();
                let status = result.map_or_else(status, |()| Status::ok(""));
                Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)))
            }
        })
    }
}
