//! Measures the round-trip time to a peer.

use std::convert::Infallible;
use std::future::poll_fn;
use std::time::{Duration, Instant};

use axum::http;
use tonic::body::Body;
use tonic::transport::Channel;
use tower_service::Service as _;

/// The interval between probes. It is short enough for dashboards that show the last few minutes.
const INTERVAL: Duration = Duration::from_secs(5);

/// Periodically requests `/version` on the stream's own connection and records the round-trip time. Errors are ignored,
/// because the stream detects a failed connection itself.
pub(super) async fn probe(mut channel: Channel, record: impl Fn(Duration)) -> Infallible {
    loop {
        let request = http::Request::get("/version").body(Body::empty()).expect("the request is well-formed");
        if poll_fn(|context| channel.poll_ready(context)).await.is_ok() {
            let began = Instant::now();
            if let Ok(Ok(_)) = tokio::time::timeout(super::ANSWER_TIMEOUT, channel.call(request)).await {
                record(began.elapsed());
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
