//! Rejects streams, locks, elections and health checks that this member cannot currently serve. (etcd: interceptors)
//!
//! Unary calls make the same check in their first step. See [`service::call`].

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use quorate_core::error::Error;
use quorate_core::rows::Rows;
use quorate_member::rpc::Rpc;
use quorate_member::service;
use quorate_member::status::Status;

use super::{Server, health, wants_leader};

/// Wraps `routes` so that each call must pass [`service::admit`].
pub(super) fn admitted<S: Rows + Send + Sync + 'static>(routes: Router, server: &Arc<Server<S>>) -> Router {
    let server = Arc::clone(server);
    routes.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let server = Arc::clone(&server);
        let (uri, wants_leader) = (request.uri().clone(), wants_leader(request.headers()));
        async move {
            match server.admit(uri.path(), wants_leader).await {
                Err(error) => tonic::Status::from(Status::from(error)).into_http(),
                Ok(()) => next.run(request).await,
            }
        }
    }))
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    async fn admit(&self, path: &str, wants_leader: bool) -> Result<(), Error> {
        // A health check must report that the member is starting. All other calls wait, because the state may be stale.
        if path.starts_with(health::PREFIX) && self.catch_up.gate().holds_connections() {
            return Ok(());
        }
        self.pass_gate(wants_leader).await?;
        let is_for_learners =
            [Rpc::Snapshot.path(), Rpc::Sample.path()].contains(&path) || self.migration.flags.learner_serves_all;
        service::admit(is_for_learners, &self.snapshot().state())
    }
}
