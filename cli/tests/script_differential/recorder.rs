//! A gRPC endpoint that records transactions and watch creations. A real server's replies would hide most differences
//! between two requests.

use std::convert::Infallible;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{HeaderMap, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// A request that a client sent.
#[derive(Debug, PartialEq)]
pub(super) enum Sent {
    Txn(TxnRequest),
    Watch(WatchCreateRequest),
}

/// Serves until it is dropped.
pub(super) struct Recorder {
    pub(super) endpoint: String,
    pub(super) requests: UnboundedReceiver<Sent>,
    _server: JoinSet<()>,
}

impl Recorder {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let (record, requests) = mpsc::unbounded_channel();
        let service = hyper::service::service_fn(move |request| {
            let (reply, frames) = mpsc::unbounded_channel();
            tokio::spawn(answer(request, record.clone(), reply));
            let body = StreamBody::new(UnboundedReceiverStream::new(frames).map(Ok::<_, Infallible>));
            std::future::ready(Response::builder().header("content-type", "application/grpc").body(body))
        });
        let mut server = JoinSet::new();
        server.spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
            }
        });
        Self { endpoint, requests, _server: server }
    }
}

/// Records and answers the messages of one call. Sending fails only after the client or the test has finished.
async fn answer(request: Request<Incoming>, record: UnboundedSender<Sent>, reply: UnboundedSender<Frame<Bytes>>) {
    let (head, mut body) = request.into_parts();
    let (mut buffer, mut watch_id) = (BytesMut::new(), 0);
    let header = Some(ResponseHeader { revision: 1, ..Default::default() });
    while let Some(Ok(frame)) = body.frame().await {
        buffer.extend(frame.into_data());
        while let Some(length) = buffer.get(1..5).map(|mut digits| digits.get_u32() as usize)
            && buffer.len() >= 5 + length
        {
            let message = buffer.split_to(5 + length).split_off(5);
            if head.uri.path() == "/etcdserverpb.KV/Txn" {
                let _ = record.send(Sent::Txn(TxnRequest::decode(message).unwrap()));
                let _ = reply.send(framed(&TxnResponse { header, ..Default::default() }));
            } else if let Some(RequestUnion::CreateRequest(watch)) =
                WatchRequest::decode(message).unwrap().request_union
            {
                watch_id += 1;
                let _ = record.send(Sent::Watch(watch));
                let _ = reply.send(framed(&WatchResponse { header, watch_id, created: true, ..Default::default() }));
            }
        }
    }
    let status = ("grpc-status".parse().unwrap(), HeaderValue::from(0));
    let _ = reply.send(Frame::trailers(HeaderMap::from_iter([status])));
}

fn framed(message: &impl Message) -> Frame<Bytes> {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    Frame::data([&[0], &length[..], &message.encode_to_vec()].concat().into())
}
