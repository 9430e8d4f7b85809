//! Calls with encoded messages, over gRPC or the JSON gateway, with or without a token.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use prost::Message;
use quorate_api::encoded::Encoded;
use quorate_api::etcdserverpb as pb;
use tokio::sync::oneshot;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Status};

use crate::api::{Method, authenticated};
use crate::run::auth::{Session, is_stale_token};
use crate::run::gateway::Gateway;

pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// How long an attempt to connect may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The encoded replies of a streaming call.
pub(crate) type Replies = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// A way to reach one member or proxy.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    Grpc(Channel),
    Json(Arc<Gateway>),
}

impl Route {
    /// Returns a route to the gRPC server at `host:port`. It connects on first use, and reconnects by itself.
    pub(crate) fn grpc(address: &str) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        Ok(Self::Grpc(endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy()))
    }

    async fn call(&self, path: &'static str, request: Bytes, token: Option<&str>) -> Result<Bytes, Status> {
        match self {
            Self::Json(gateway) => gateway.call(path, request, token).await,
            Self::Grpc(channel) => {
                let (request, path) = (authenticated(token, request), PathAndQuery::from_static(path));
                Ok(ready(channel).await?.unary(request, path, Encoded).await?.into_inner())
            }
        }
    }

    async fn stream(&self, path: &'static str, request: Bytes, token: Option<&str>) -> Result<Replies, Status> {
        match self {
            Self::Json(gateway) => gateway.stream(path, request, token).await,
            Self::Grpc(channel) => {
                // A watch keeps its sending side open, as client libraries do.
                // It closes that side when the replies are dropped. Otherwise the stream would stay open on the server.
                let (guard, dropped) = oneshot::channel::<()>();
                let open = stream::pending().take(usize::from(path == WATCH)).take_until(dropped);
                let requests = stream::iter([request]).chain(open);
                let (requests, path) = (authenticated(token, requests), PathAndQuery::from_static(path));
                let replies = ready(channel).await?.streaming(requests, path, Encoded).await?.into_inner();
                Ok(Box::pin(replies.inspect(move |_| {
                    let _ = &guard;
                })))
            }
        }
    }
}

async fn ready(channel: &Channel) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    Ok(grpc)
}

/// A route, and the user who calls over it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) route: Route,
    /// `None` calls without a token.
    pub(crate) session: Option<Arc<Session>>,
}

impl Connection {
    /// Makes a unary call once.
    pub(crate) async fn call(&self, path: &'static str, request: Bytes) -> Result<Bytes, Status> {
        let token = self.token().await?;
        self.route.call(path, request, token.as_deref()).await.inspect_err(|status| self.refused(status.message()))
    }

    /// Starts a streaming call with one request.
    pub(crate) async fn stream(&self, path: &'static str, request: impl Message) -> Result<Replies, Status> {
        let (token, connection) = (self.token().await?, self.clone());
        let replies = self.route.stream(path, request.encode_to_vec().into(), token.as_deref()).await;
        let replies = replies.inspect_err(|status| self.refused(status.message()))?;
        Ok(Box::pin(replies.map(move |reply| reply.inspect_err(|status| connection.refused(status.message())))))
    }

    /// Makes a unary call that is not recorded. It is retried once if the token has expired.
    pub(crate) async fn ask<Q: Method>(&self, request: Q, timeout: Duration) -> anyhow::Result<Q::Reply> {
        self.ask_encoded(Q::PATH, request.encode_to_vec().into(), timeout).await
    }

    /// Does what [`Connection::ask`] does, for a request that is already encoded.
    pub(crate) async fn ask_encoded<R: Message + Default>(
        &self,
        path: &'static str,
        request: Bytes,
        timeout: Duration,
    ) -> anyhow::Result<R> {
        let call = async {
            match self.call(path, request.clone()).await {
                Err(status) if is_stale_token(status.message()) => self.call(path, request).await,
                answer => answer,
            }
        };
        Ok(R::decode(tokio::time::timeout(timeout, call).await??)?)
    }

    /// Forgets the token if `reason` says that it is no longer valid, so that the next call logs in again.
    pub(crate) fn refused(&self, reason: &str) {
        if let Some(session) = self.session.as_ref().filter(|_| is_stale_token(reason)) {
            session.set_token(None);
        }
    }

    /// Returns the session's token, after logging in if it has none.
    async fn token(&self) -> Result<Option<String>, Status> {
        let Some(session) = &self.session else { return Ok(None) };
        if let Some(token) = session.token() {
            return Ok(Some(token));
        }
        let credentials = session.credentials().encode_to_vec().into();
        let reply = self.route.call(pb::AuthenticateRequest::PATH, credentials, None).await;
        let reply = reply.map_err(|status| never_sent(format!("cannot log in: {}", status.message())))?;
        let token = quorate_jepsen::wire::message::<pb::AuthenticateResponse>(reply).token;
        session.set_token(Some(token.clone()));
        Ok(Some(token))
    }
}

/// Returns the status of a call that certainly did not reach a server.
pub(crate) fn never_sent(reason: String) -> Status {
    let mut status = Status::unavailable(&reason);
    status.set_source(Arc::new(ConnectError(reason.into())));
    status
}

/// Returns whether the call with this status certainly did not reach a server.
pub(crate) fn was_never_sent(status: &Status) -> bool {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
        .any(|error| error.is::<ConnectError>())
}
