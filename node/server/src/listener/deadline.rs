//! Enforces the deadlines that clients set on their calls. (gRPC: `grpc-timeout`)

use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use quorate_member::status::{Code, Status};
use tokio::time::Instant;
use tower_service::Service as _;

use crate::http2::grpc_timeout;

/// A request extension with the client's deadline. It is present only if the client set one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deadline(pub(crate) Instant);

impl Deadline {
    /// The deadline of the request with these extensions.
    pub(crate) fn from_extensions(extensions: &Extensions) -> Option<Instant> {
        extensions.get::<Self>().map(|deadline| deadline.0)
    }
}

/// The timeout of a gRPC call, if it has one.
///
/// Requests to the gateway may have the header too. It applies to the gRPC call that they become, not to the request
/// itself.
pub(crate) fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    if !headers.get(header::CONTENT_TYPE)?.as_bytes().starts_with(b"application/grpc") {
        return None;
    }
    grpc_timeout::parse(text)
}

/// The reply to a gRPC call whose timeout is malformed. The call would otherwise run without a deadline. (grpc-go)
pub(crate) fn refuse_malformed(headers: &HeaderMap) -> Option<Response> {
    let text = headers.get("grpc-timeout")?;
    let is_grpc = headers.get(header::CONTENT_TYPE)?.as_bytes().starts_with(b"application/grpc");
    (is_grpc && timeout(headers).is_none())
        .then(|| tonic::Status::internal(format!("malformed grpc-timeout: {text:?}")).into_http())
}

/// Calls `router`, and cancels the call after `timeout`. (etcd: context deadline exceeded)
pub(crate) async fn call(mut router: Router, mut request: Request, timeout: Duration) -> Response {
    let deadline = Instant::now() + timeout;
    request.extensions_mut().insert(Deadline(deadline));
    match tokio::time::timeout_at(deadline, router.call(request)).await {
        Ok(Ok(response)) => response.map(|body| until(body, deadline)),
        Ok(Err(never)) => match never {},
        Err(_) => tonic::Status::from(exceeded()).into_http(),
    }
}

fn exceeded() -> Status {
    Status::new(Code::DeadlineExceeded, "context deadline exceeded")
}

/// Returns a body that ends at `deadline`. It then drops `body`, which cancels the call.
fn until(body: Body, deadline: Instant) -> Body {
    // A response without a body must end with its headers, which have the status.
    if body.is_end_stream() {
        return body;
    }
    let frames = stream::unfold(Some(body), move |body| async move {
        let mut body = body?;
        match tokio::time::timeout_at(deadline, body.frame()).await {
            Ok(frame) => Some((frame?, Some(body))),
            Err(_) => Some((Ok(Frame::trailers(exceeded_trailers())), None)),
        }
    });
    Body::new(StreamBody::new(frames.fuse()))
}

fn exceeded_trailers() -> HeaderMap {
    let Status { code, message, .. } = exceeded();
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(code as i32));
    trailers.insert("grpc-message", HeaderValue::try_from(message).expect("the text is ASCII"));
    trailers
}

#[cfg(test)]
mod tests {
    use axum::body::Bytes;

    use super::*;

    fn timeout_of(content_type: &str, text: &str) -> Option<Duration> {
        let headers = [("content-type", content_type), ("grpc-timeout", text)];
        let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap()));
        timeout(&HeaderMap::from_iter(headers))
    }

    #[test]
    fn timeouts_are_a_number_and_a_unit() {
        let of = |text| timeout_of("application/grpc", text);
        assert_eq!(of("5S"), Some(Duration::from_secs(5)));
        assert_eq!(of("99999999H"), Some(Duration::from_secs(3600 * 99_999_999)));
        assert_eq!(of("1n"), Some(Duration::from_nanos(1)));
        for bad in ["", "S", "5", "5s", "123456789m", "-1m", "+1m", "5 m", "5µ"] {
            assert_eq!(of(bad), None, "{bad:?}");
        }
        assert_eq!(timeout(&HeaderMap::new()), None);
    }

    #[test]
    fn a_malformed_timeout_refuses_a_grpc_call() {
        let status = |content_type: &str, text: &str| {
            let headers = [("content-type", content_type), ("grpc-timeout", text)];
            let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            refuse_malformed(&HeaderMap::from_iter(headers)).map(|reply| reply.headers()["grpc-status"].clone())
        };
        assert_eq!(status("application/grpc", "5s").unwrap(), "13");
        assert_eq!([status("application/grpc", "5S"), status("application/json", "5s")], [None, None]);
    }

    #[test]
    fn only_grpc_calls_have_deadlines() {
        assert_eq!(timeout_of("application/grpc+proto", "5S"), Some(Duration::from_secs(5)));
        assert_eq!(timeout_of("application/json", "5S"), None);
    }

    #[tokio::test]
    async fn an_endless_reply_is_ended_by_the_deadline() {
        let endless = Router::new().fallback(|| async {
            let frames = tokio_stream::StreamExt::chain(
                tokio_stream::once(Ok::<_, std::convert::Infallible>(Bytes::from_static(b"first"))),
                tokio_stream::pending(),
            );
            Body::from_stream(frames)
        });
        let request = Request::new(Body::empty());
        let body = call(endless, request, Duration::from_millis(20)).await.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "4");
        assert_eq!(body.to_bytes(), "first");
        let silent = Router::new().fallback(std::future::pending::<()>);
        let response = call(silent, Request::new(Body::empty()), Duration::from_millis(20)).await;
        assert_eq!(response.headers()["grpc-status"], "4");
        assert_eq!(tonic::Status::from_header_map(response.headers()).unwrap().message(), "context deadline exceeded");
    }
}
