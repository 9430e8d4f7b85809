//! The routes of unary methods.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::post_service;
use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_core::rows::Rows;
use quorate_member::service::Method;
use quorate_member::service::call::MethodCall;
use quorate_member::service::subject::Subject;
use quorate_member::status::{Code, Status};

use super::any_call::{AnyCall, decode};
use super::message::Reply;
use super::status::transport_error;
use super::{Caller, METHODS, Server, exchange, method_index, wants_leader};
use crate::listener::deadline::Deadline;
use crate::telemetry::metrics::MethodMetrics;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Decodes a request into a call and its summary for the log. The second argument is whether the caller is anonymous.
type Decode = fn(Bytes, bool) -> Result<(Box<dyn AnyCall>, Subject), Status>;

/// Adds the route of `M`.
pub(super) fn route<M: Method, S: Rows + Send + Sync + 'static>(router: Router, server: &Arc<Server<S>>) -> Router {
    let decode: Decode = |request, is_anonymous| {
        let request: M = decode(request)?;
        let subject = request.subject();
        Ok((Box::new(MethodCall::new(request, is_anonymous)), subject))
    };
    route_to(router, server, const { method_index(M::PATH) }, decode)
}

/// Adds the route of the method at index `method` in [`METHODS`].
pub(super) fn route_to<S: Rows + Send + Sync + 'static>(
    router: Router,
    server: &Arc<Server<S>>,
    method: usize,
    decode: Decode,
) -> Router {
    let path = METHODS[method].0;
    let unary = Unary { server: Arc::clone(server), metrics: server.metrics.method(path), method, decode };
    router.route(path, post_service(tower::service_fn(move |request| unary.clone().serve(request).map(Ok).boxed())))
}

/// The handler of a unary method. It is not generic over the method, because a copy per method would make up a tenth of
/// the server's code.
struct Unary<S> {
    server: Arc<Server<S>>,
    metrics: Arc<MethodMetrics>,
    method: usize,
    decode: Decode,
}

impl<S> Clone for Unary<S> {
    fn clone(&self) -> Self {
        let Self { server, metrics, method, decode } = self;
        Self { server: Arc::clone(server), metrics: Arc::clone(metrics), method: *method, decode: *decode }
    }
}

impl<S: Rows + Send + Sync + 'static> Unary<S> {
    async fn serve(self, request: Request) -> Response {
        let bytes_max = self.server.message_bytes_max();
        self.server.metrics.client_versions.count(request.headers(), false);
        let metrics = Arc::clone(&self.metrics);
        let started = metrics.start(Deadline::from_extensions(request.extensions()));
        let response = exchange::answer(self, request, bytes_max).await;
        // Only a failed call has its status in the headers.
        let Some(status) = tonic::Status::from_header_map(response.headers()) else {
            started.handled(Code::Ok);
            return response;
        };
        match transport_error(&status) {
            Some(status) => {
                started.handled(status.code);
                tonic::Status::from(status).into_http::<axum::body::Body>()
            }
            None => {
                started.handled(Code::from(status.code()));
                response
            }
        }
    }
}

impl<S: Rows + Send + Sync + 'static> tonic::server::UnaryService<Bytes> for Unary<S> {
    type Response = Box<dyn Reply>;
    type Future = Boxed<Result<tonic::Response<Box<dyn Reply>>, tonic::Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let Self { server, metrics, method, decode } = self.clone();
        Box::pin(async move {
            let caller = Caller::from(&request);
            let admitted = server.pass_gate(wants_leader(request.metadata().as_ref())).await;
            let request = request.into_inner();
            metrics.received(request.len());
            admitted.map_err(Status::from)?;
            let (call, subject) = decode(request, caller.is_anonymous())?;
            let reply = server.answer(&caller, method, subject, call).await?;
            metrics.sent(reply.encoded_len());
            Ok(tonic::Response::new(reply))
        })
    }
}
