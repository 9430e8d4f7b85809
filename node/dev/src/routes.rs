//! The parent's HTTP routes: the playground's actions, and a relay through which the console reaches each member.
//!
//! [`crate::Server::serve_console`] protects these routes from other web sites. That protection requires that only
//! POST requests change anything.

use std::sync::Arc;

use axum::extract::{Path, RawQuery, Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use quorate_member::status::Code;
use serde_json::{Value, json};

use super::chaos::{ControlError, Injector};
use super::cluster::{Action, ActionError, Cluster};
use super::{Printer, client};

/// Returns the routes that act on `cluster`, and report each action with `print`. If the cluster `requires_certificates`,
/// the relay passes only the calls that describe the members, because the console's port asks for no certificate.
pub(super) fn router(
    cluster: &Arc<Cluster>,
    injector: &Arc<Injector>,
    print: Printer,
    requires_certificates: bool,
) -> Router {
    let calls = ["auth/status", "cluster/member/list", "maintenance/status"].into_iter();
    let router =
        calls.fold(Router::new(), |router, call| router.route(&format!("/members/{{name}}/v3/{call}"), post(relay)));
    let pages = ["health", "metrics", "migration", "setup", "version"].into_iter();
    pages
        .fold(router, |router, page| router.route(&format!("/members/{{name}}/{page}"), get(relay)))
        .route("/playground", get(state))
        .route("/playground/recover", post(recover))
        .route("/playground/members/{name}/{action}", post(act))
        .route("/playground/faults/{name}/{action}", post(control))
        .route("/members/{name}/v3/{*path}", if requires_certificates { post(refuse) } else { post(relay) })
        .layer(Extension(print))
        .layer(Extension(Arc::clone(injector)))
        .with_state(Arc::clone(cluster))
}

async fn state(State(cluster): State<Arc<Cluster>>) -> Response {
    let members = cluster.members().iter().enumerate().map(|(index, member)| {
        let status = member.status();
        let state = match (status.pid, status.is_paused) {
            (None, _) => "stopped",
            (Some(_), true) => "paused",
            (Some(_), false) => "running",
        };
        let mut fields = json!({
            "name": member.name(),
            "client_url": member.client_url(),
            "state": state,
            "partitioned": cluster.is_partitioned(index),
            "pid": status.pid,
        });
        if let Some(exit) = status.exit {
            fields["error"] = exit.into();
        }
        fields
    });
    json_response(StatusCode::OK, &json!({ "members": members.collect::<Vec<_>>() }))
}

async fn act(
    State(cluster): State<Arc<Cluster>>,
    Extension(print): Extension<Printer>,
    Path((name, action)): Path<(String, String)>,
) -> Response {
    let Some(action) = Action::named(&action) else { return ActionError::UnknownAction(action).into_response() };
    complete(print, async move { cluster.act(action, &name).await }).await
}

async fn recover(
    State(cluster): State<Arc<Cluster>>,
    Extension(injector): Extension<Arc<Injector>>,
    Extension(print): Extension<Printer>,
) -> Response {
    complete(print, async move { cluster.recover().await.inspect(|_| injector.stop_all()) }).await
}

async fn control(
    Extension(injector): Extension<Arc<Injector>>,
    Path((name, action)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    body: String,
) -> Response {
    let result = match body.trim() {
        "" | "{}" => injector.control(&name, &action, &query.unwrap_or_default()).await,
        _ => Err(ControlError::Invalid("pass the parameters in the URL, as in ?duration=30s".to_owned())),
    };
    let (status, code, error) = match result {
        Ok(body) => return json_response(StatusCode::OK, &body),
        Err(error @ ControlError::Invalid(_)) => (StatusCode::BAD_REQUEST, Code::InvalidArgument, error),
        Err(error @ ControlError::Failed(_)) => (StatusCode::CONFLICT, Code::FailedPrecondition, error),
        Err(error @ ControlError::TimedOut(_)) => (StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded, error),
    };
    error_response(status, code, error.to_string())
}

/// Runs `action` in a task of its own, so that it is not left half done if the client disconnects.
async fn complete(
    print: Printer,
    action: impl Future<Output = Result<String, ActionError>> + Send + 'static,
) -> Response {
    let done = tokio::spawn(async move { action.await.inspect(|report| print(report)) }).await;
    match done.unwrap_or_else(|error| Err(ActionError::Io(error.into()))) {
        Ok(report) => json_response(StatusCode::OK, &json!({ "message": report })),
        Err(error) => error.into_response(),
    }
}

/// Forwards `/members/NAME/PATH` to `/PATH` on that member. The response is streamed, because a watch never ends.
async fn relay(State(cluster): State<Arc<Cluster>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let path = head
        .uri
        .path_and_query()
        .and_then(|it| it.as_str().strip_prefix("/members/"))
        .expect("all routes have this prefix");
    let (name, path) = path.split_at(path.find('/').expect("all routes continue after the name"));
    let member = match cluster.find(name) {
        Ok(index) => &cluster.members()[index],
        Err(error) => return error.into_response(),
    };
    let unavailable = |message| error_response(StatusCode::BAD_GATEWAY, Code::Unavailable, message);
    // Another program may be listening on the port of a stopped member.
    if !member.is_running() {
        return unavailable(format!("{name} is not running"));
    }
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = path.parse().expect("the end of a valid path is valid");
    // The member would refuse the browser's `Origin`. Cookies are shared with every other program on this host name.
    *request.headers_mut() = only(&head.headers, |name| {
        [header::AUTHORIZATION, header::CONTENT_TYPE].contains(name)
            || name == "grpc-timeout"
            || name.as_str().starts_with("grpc-metadata-")
    });
    match client::send(member.address(), request).await {
        Ok(response) => {
            let (head, body) = response.into_parts();
            (head.status, only(&head.headers, |name| name == header::CONTENT_TYPE), body).into_response()
        }
        Err(error) => unavailable(format!("cannot reach {name}: {error}")),
    }
}

async fn refuse() -> Response {
    let text = "the console has no client certificate: use quoratectl, or start the cluster with --tls instead of --client-cert-auth";
    error_response(StatusCode::FORBIDDEN, Code::FailedPrecondition, text.to_owned())
}

/// Returns the headers whose names pass `is_kept`.
fn only(headers: &HeaderMap, is_kept: impl Fn(&HeaderName) -> bool) -> HeaderMap {
    headers.iter().filter(|(name, _)| is_kept(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl IntoResponse for ActionError {
    fn into_response(self) -> Response {
        let (status, code) = match self {
            Self::UnknownMember { .. } | Self::UnknownAction(_) => (StatusCode::NOT_FOUND, Code::NotFound),
            Self::NoLeader | Self::Stopped(_) | Self::OnlyMember | Self::NoQuorum { .. } => {
                (StatusCode::CONFLICT, Code::FailedPrecondition)
            }
            Self::Io(_) => (StatusCode::INTERNAL_SERVER_ERROR, Code::Internal),
        };
        error_response(status, code, self.to_string())
    }
}

/// Returns an error in the format of the JSON gateway.
fn error_response(status: StatusCode, code: Code, message: String) -> Response {
    json_response(status, &json!({ "code": code as i32, "message": message }))
}

fn json_response(status: StatusCode, body: &Value) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (status, headers, format!("{body}\n")).into_response()
}
