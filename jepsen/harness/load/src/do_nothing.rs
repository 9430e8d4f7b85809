//! A server that answers every put, txn and range at once and keeps nothing.
//!
//! It uses Quorate's listener, runtime and allocator, so a call costs only the sockets, HTTP/2 and gRPC. That is a lower bound
//! for any store on this stack.

use std::future::{Ready, ready};

use axum::Router;
use axum::extract::Request;
use axum::routing::post;
use clap::Args;
use quorate_api::etcdserverpb::PutResponse;
use quorate_cli::failure::Failure;
use quorate_server::grpc::{Reply, exchange};
use quorate_server::listener::{Security, Tuning, serve};
use tokio::net::TcpListener;
use tonic::server::UnaryService;

/// The flags of `quorate-load do-nothing`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// `host:port` for clients
    endpoint: String,
}

/// Serves until it is killed.
pub(crate) async fn do_nothing(Flags { endpoint }: &Flags) -> Result<(), Failure> {
    let listener = TcpListener::bind(endpoint).await.map_err(|e| Failure::error(format!("{endpoint}: {e}")))?;
    let answer = |request: Request| exchange::answer(Nothing, request, usize::MAX);
    let paths = ["Put", "Txn", "Range"].map(|method| format!("/etcdserverpb.KV/{method}"));
    let router = paths.iter().fold(Router::new(), |router, path| router.route(path, post(answer)));
    serve(listener, Security::new(None, true, false), Tuning::default(), router).await;
    Ok(())
}

struct Nothing;

impl UnaryService<bytes::Bytes> for Nothing {
    type Response = Box<dyn Reply>;
    type Future = Ready<Result<tonic::Response<Self::Response>, tonic::Status>>;

    /// An empty message is a valid answer of every method.
    fn call(&mut self, _: tonic::Request<bytes::Bytes>) -> Self::Future {
        ready(Ok(tonic::Response::new(Box::new(PutResponse::default()))))
    }
}
