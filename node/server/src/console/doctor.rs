//! Serves `POST /console/doctor`, which runs the checks of `quoratectl doctor` on the replies that the page has collected.
//!
//! The browser contacts the members with the user's login, so this server needs no credentials and dials nobody.

mod survey;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use quorate_api::quorate::archive::v1::ArchivePolicyRequest;
use quorate_doctor::archive::Policy;
use quorate_doctor::expiry;
use quorate_member::status::{Code, Status};
use tokio::time::timeout;

use self::survey::Survey;
use super::{Site, compute};
use crate::grpc::{Caller, Server};

/// The page sends about 35 kB for each member.
const BODY_BYTES_MAX: usize = 1 << 20;
const POLICY_TIMEOUT: Duration = Duration::from_secs(3);
const NO_QUORUM: &str = "the member cannot check your login without a quorum";

/// Returns the route.
pub(super) fn route(site: &Arc<Site>) -> Router {
    Router::new().route("/console/doctor", post(serve)).with_state(Arc::clone(site))
}

/// Reads the archive's policy as `caller`, because the JSON gateway does not offer it. Fails if `caller` must log in.
pub(super) async fn policy(server: &Server, caller: &Caller) -> Result<Policy, Status> {
    let read = async {
        // Authentication may still be disabled in the state of a member that has not caught up.
        server.pass_gate(false).await?;
        server.call(caller, ArchivePolicyRequest {}).await
    };
    let status: Status = match timeout(POLICY_TIMEOUT, read).await {
        Ok(Ok(reply)) => return Ok(reply.into()),
        Ok(Err(status)) => status,
        Err(_) => Status::new(Code::DeadlineExceeded, NO_QUORUM),
    };
    let needs_login = server.snapshot().state().view.auth().is_enabled();
    if needs_login && !is_about_login(&status) && !server.identity(caller).starts_with("user:") {
        return Err(Status::new(Code::Unauthenticated, NO_QUORUM));
    }
    Err(status)
}

fn is_about_login(status: &Status) -> bool {
    matches!(status.code, Code::Unauthenticated | Code::InvalidArgument | Code::PermissionDenied)
}

async fn serve(State(site): State<Arc<Site>>, request: Request) -> Response {
    let caller = compute::caller(&request);
    let policy = match (site.policy)(caller).await {
        Ok(policy) => policy,
        Err(status) if is_about_login(&status) => return compute::respond(Err(status)),
        // The checks are most useful while this member has a problem.
        Err(status) => Policy::Unknown(status.message),
    };
    let check = move |text: &[u8], _| Survey::parse(text).map(|survey| survey.check(policy, expiry::now()));
    compute::respond(compute::run(&site.resources, request, BODY_BYTES_MAX, check).await)
}
