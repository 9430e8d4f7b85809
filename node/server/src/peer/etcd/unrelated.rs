//! Hides a member that does not follow etcd from an etcd cluster that still lists its peer URL, for example because the
//! member is a canary that was forced or restored.
//!
//! An etcd that joins asks each listed URL for `/members` and `/version`. It exits if the answer does not fit its cluster,
//! but skips a member that returns an error.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::USER_AGENT;
use axum::middleware::{Next, from_fn};
use quorate_etcd::peer::http::path;

use super::QUORATE;
use crate::listener::fallback::plain_text;
use crate::migration::Migration;

/// How long the member stays hidden after a request from an etcd. etcd dials its members ten times per second.
const HIDDEN_FOR: Duration = Duration::from_secs(10);
/// The start of etcd's user agent. Its requests for the two pages have no other mark.
const GO: &[u8] = b"Go-http-client/";

/// Returns the `routes` of the peer port, which refuse both pages to Go's HTTP client while an etcd dials this member.
pub(crate) fn hide_from_unrelated_etcd(routes: Router, migration: &Arc<Migration>) -> Router {
    let (migration, dialled) = (Arc::clone(migration), Arc::new(Mutex::new(None)));
    routes.layer(from_fn(move |request: Request, next: Next| {
        let is_hidden = is_from_etcd(&request, &dialled) && !migration.follows_etcd();
        async move {
            match is_hidden {
                true => plain_text(StatusCode::SERVICE_UNAVAILABLE, "this member does not follow etcd\n"),
                false => next.run(request).await,
            }
        }
    }))
}

/// Returns whether `request` may be an etcd's request for one of the two pages. Updates the time of etcd's last dial.
fn is_from_etcd(request: &Request, dialled: &Mutex<Option<Instant>>) -> bool {
    let (page, mut dialled) = (request.uri().path(), dialled.lock().expect("no holder panics"));
    if page.starts_with(path::MESSAGE_STREAM) && !request.headers().contains_key(QUORATE) {
        *dialled = Some(Instant::now());
    }
    [path::MEMBERS, path::VERSION].contains(&page)
        && request.headers().get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(GO))
        && dialled.is_some_and(|at| at.elapsed() < HIDDEN_FOR)
}
