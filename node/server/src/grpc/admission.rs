//! Rejects streams, locks, elections and health checks that this member cannot currently serve. (etcd: interceptors)
//!
//! Unary calls make the same check in their first step. See [`service::call`].

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::middleware::{self, Next};
use http_body_util::BodyExt as _;
use quorate_core::error::Error;
use quorate_member::memory::Hold;
use quorate_member::rpc::Rpc;
use quorate_member::service;
use quorate_member::status::Status;
use tonic::metadata::MetadataMap;

use super::{Caller, Server, health, wants_leader};

/// Wraps `routes` so that each call must pass [`service::admit`], and counts as a stream of its client.
pub(super) fn admitted(routes: Router, server: &Arc<Server>) -> Router {
    let server = Arc::clone(server);
    routes.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let server = Arc::clone(&server);
        let (uri, wants_leader) = (request.uri().clone(), wants_leader(request.headers()));
        let caller = Caller::of(&MetadataMap::from_headers(request.headers().clone()), request.extensions());
        async move {
            let admitted = server.admit(uri.path(), wants_leader).await.map_err(Status::from);
            match admitted.and_then(|()| server.hold_stream(&caller)) {
                Err(status) => tonic::Status::from(status).into_http(),
                Ok(hold) => next.run(request).await.map(|body| holding(body, hold)),
            }
        }
    }))
}

/// Returns a body that keeps `hold` until it is dropped.
pub(crate) fn holding(body: Body, hold: Hold) -> Body {
    Body::new(body.map_err(move |error| {
        let _hold = &hold;
        error
    }))
}

impl Server {
    async fn admit(&self, path: &str, wants_leader: bool) -> Result<(), Error> {
        // A health check must report that the member is starting. All other calls wait, because the state may be stale.
        let gate = self.catch_up.gate();
        if path.starts_with(health::PREFIX) && (gate.holds_connections() || gate.withholds_data()) {
            return Ok(());
        }
        self.pass_gate(wants_leader).await?;
        if self.member.published().view.restore().is_paused() {
            // This member may be behind. No call may be refused after the restore has returned.
            self.try_read_index().await;
        }
        match service::check_restored(&self.member.published().view) {
            // The restore saves the paused state.
            Err(Error::PausedForRestore) if path == Rpc::Snapshot.path() => {}
            checked => checked?,
        }
        let is_for_learners = [Rpc::Snapshot.path(), Rpc::Sample.path(), Rpc::ListFlags.path()].contains(&path)
            || self.migration.flags.learner_serves_all;
        if path == Rpc::LeaseKeepAlive.path() {
            // Each renewal decides whether it must wait for the index.
            return service::admit_without_index(is_for_learners, &self.snapshot().state());
        }
        self.member.loaded().await;
        service::admit(is_for_learners, &self.snapshot().state())
    }
}
