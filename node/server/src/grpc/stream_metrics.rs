//! Counts the start and the final status of streaming calls. Unary calls are counted in `unary`.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::middleware::{self, Next};
use axum::response::Response;
use http_body_util::BodyExt as _;
use quorate_member::status::Code;

use super::status::limit_of;
use crate::listener::deadline::Deadline;
use crate::telemetry::metrics::refusals::count_refusal;
use crate::telemetry::metrics::{Metrics, StartedCall};

/// Wraps `routes` to count calls of the measured methods, including rejected and cancelled calls.
pub(super) fn measured(routes: Router, metrics: &Arc<Metrics>) -> Router {
    let metrics = Arc::clone(metrics);
    routes.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let deadline = Deadline::from_extensions(request.extensions());
        let started = metrics.find_method(request.uri().path()).map(|method| method.start(deadline));
        metrics.client_versions.count(request.headers(), started.is_some()); // Others are unary, such as locks.
        async move {
            let response = next.run(request).await;
            count_refusal(limit_of(&response));
            match started {
                Some(started) => until_end(response, started),
                None => response,
            }
        }
    }))
}

fn until_end(response: Response, started: StartedCall) -> Response {
    // A call that fails before its first reply has its status in the headers.
    if let Some(code) = status_code(response.headers()) {
        started.handled(code);
        return response;
    }
    let mut started = Some(started); // Dropped with the body before the status is known, the call counts as cancelled.
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(code) = frame.trailers_ref().and_then(status_code)
                && let Some(started) = started.take()
            {
                started.handled(code);
            }
            frame
        }))
    })
}

/// The code of the call's status, if these headers or trailers have it.
fn status_code(headers: &HeaderMap) -> Option<Code> {
    Some(Code::from(tonic::Status::from_header_map(headers)?.code()))
}
