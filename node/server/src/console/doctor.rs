//! Serves `POST /console/doctor`, which runs the checks of `quoratectl doctor` on the replies that the page has collected.
//!
//! The browser contacts the members with the user's login, so this server needs no credentials and dials nobody.

mod survey;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use quorate_api::quorate::archive::v1::ArchivePolicyRequest;
use quorate_core::rows::Rows;
use quorate_doctor::archive::Policy;
use quorate_doctor::expiry;
use quorate_member::status::{Code, Status};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;

use self::survey::Survey;
use super::{Site, files};
use crate::grpc::{Caller, Server};
use crate::json_gateway::error_response;

/// The page sends about 20 kB for each member.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How long a request may take to get its turn and to arrive.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);
const POLICY_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the route.
pub(super) fn route(site: &Arc<Site>) -> Router {
    Router::new().route("/console/doctor", post(serve)).with_state(Arc::clone(site))
}

/// Returns the user of `request`. As in the JSON gateway, only a token logs in, and a certificate does not.
fn caller(request: &Request) -> Caller {
    let mut metadata = MetadataMap::from_headers(request.headers().clone());
    metadata.insert("grpcgateway-accept", tonic::metadata::MetadataValue::from_static("*/*"));
    Caller::of(&metadata, request.extensions())
}

/// Reads the archive's policy as `caller`, because the JSON gateway does not offer it. Fails if `caller` must log in.
pub(super) async fn policy<S: Rows + Send + Sync + 'static>(
    server: &Server<S>,
    caller: &Caller,
) -> Result<Policy, Status> {
    match timeout(POLICY_TIMEOUT, server.call(caller, ArchivePolicyRequest {})).await {
        Ok(Ok(reply)) => Ok(reply.into()),
        Ok(Err(status)) if matches!(status.code, Code::Unauthenticated | Code::InvalidArgument) => Err(status),
        Ok(Err(status)) => Ok(Policy::Unknown(status.message)),
        Err(_) => Ok(Policy::Unknown("the member does not respond".to_owned())),
    }
}

async fn serve(State(site): State<Arc<Site>>, request: Request) -> Response {
    let caller = caller(&request);
    let answer = async { check(request.into_body(), (site.policy)(caller).await?).await };
    let response = match answer.await {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(status) => error_response(&status),
    };
    files::restrict(response, &[])
}

async fn check(body: Body, policy: Policy) -> Result<String, Status> {
    /// Limits the memory that a flood of requests can take.
    static TURNS: Semaphore = Semaphore::const_new(2);
    let receive = async { (TURNS.acquire().await.expect("it is never closed"), to_bytes(body, BODY_BYTES_MAX).await) };
    let received = timeout(RECEIVE_TIMEOUT, receive).await;
    let (turn, text) = received.map_err(|_| Status::new(Code::DeadlineExceeded, "the request has timed out"))?;
    let text =
        text.map_err(|_| Status::new(Code::InvalidArgument, "the request is incomplete, or larger than 1 MiB"))?;
    let checked = tokio::task::spawn_blocking(move || {
        let _turn = turn; // Held until the checks end, even if the client has gone.
        Survey::parse(&text).map(|survey| survey.check(policy, expiry::now()).to_string())
    });
    let checked = checked.await.map_err(|_| Status::new(Code::Unavailable, "the server is stopping"))?;
    checked.map_err(|why| Status::new(Code::InvalidArgument, why))
}
