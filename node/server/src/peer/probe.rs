//! Measures how long a peer takes to answer.

use std::convert::Infallible;
use std::future::poll_fn;
use std::time::{Duration, Instant};

use axum::http;
use prometheus::Histogram;
use tonic::body::Body;
use tonic::transport::Channel;
use tower_service::Service as _;

use crate::telemetry::metrics::observe;

/// Between two probes. Dashboards look at the last minutes.
const INTERVAL: Duration = Duration::from_secs(5);

/// Asks the peer behind `channel` for its version again and again, on the connection that the streams use, and observes
/// the time to each answer. The streams notice themselves when the connection fails.
pub(super) async fn probe(mut channel: Channel, round_trip: Histogram) -> Infallible {
    loop {
        let request = http::Request::get("/version").body(Body::empty()).expect("the request is well-formed");
        if poll_fn(|context| channel.poll_ready(context)).await.is_ok() {
            let began = Instant::now();
            if channel.call(request).await.is_ok() {
                observe(&round_trip, began.elapsed());
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
