//! Counts each call that can stay open as a stream of its client, as a member does.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use quorate_member::budget::Client;
use quorate_member::memory::Holdings;
use quorate_member::rpc::{Rpc, Shape};

use crate::grpc::holding;
use crate::telemetry::metrics::refusals::count_refusal;

/// Refuses a stream, a lock or a campaign if memory is short and its client is among the largest holders.
pub(super) async fn admit(State(holdings): State<Holdings>, request: Request, next: Next) -> Response {
    let stays_open = |rpc: Rpc| rpc.row().shape != Shape::Unary || matches!(rpc, Rpc::Lock | Rpc::Campaign);
    let client = request.extensions().get::<Client>().filter(|_| Rpc::at(request.uri().path()).is_some_and(stays_open));
    match client.map(|client| holdings.open_stream(client)) {
        None => next.run(request).await,
        Some(Ok(hold)) => next.run(request).await.map(|body| holding(body, hold)),
        Some(Err(status)) => {
            count_refusal(status.limit);
            tonic::Status::from(status).into_http()
        }
    }
}
