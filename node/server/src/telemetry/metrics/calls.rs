//! Metrics of gRPC calls and request latency.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::HeaderMap;
use prometheus::{DEFAULT_BUCKETS, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec};
use quorate_member::rpc::Rpc;
use quorate_member::status::Code;
use tokio::time::Instant;

use super::{Detail, Registrar, observe};

/// The metrics of one gRPC method.
#[derive(Debug)]
pub struct MethodMetrics {
    started: IntCounter,
    received: IntCounter,
    received_bytes: IntCounter,
    sent: IntCounter,
    sent_bytes: IntCounter,
    /// By code.
    handled: Vec<IntCounter>,
    durations: Option<Histogram>,
}

impl MethodMetrics {
    /// Records the start of a call. `deadline` is the client's deadline.
    #[must_use]
    pub fn start(self: &Arc<Self>, deadline: Option<Instant>) -> StartedCall {
        self.started.inc();
        let started = self.durations.is_some().then(Instant::now);
        StartedCall { method: Arc::clone(self), started, deadline, is_handled: false }
    }

    /// Records a received message of `bytes` bytes.
    pub fn received(&self, bytes: usize) {
        self.received.inc();
        self.received_bytes.inc_by(bytes as u64);
    }

    /// Records a sent message of `bytes` bytes.
    pub fn sent(&self, bytes: usize) {
        self.sent_many(1, bytes);
    }

    /// Counts sent messages that have `bytes` in total.
    pub(crate) fn sent_many(&self, messages: u64, bytes: usize) {
        self.sent.inc_by(messages);
        self.sent_bytes.inc_by(bytes as u64);
    }
}

/// A call in progress. If it is dropped before it is [handled](Self::handled), it counts as cancelled, or as
/// `DeadlineExceeded` if its deadline has passed.
#[derive(Debug)]
pub struct StartedCall {
    method: Arc<MethodMetrics>,
    /// When it started, if durations are measured.
    started: Option<Instant>,
    deadline: Option<Instant>,
    is_handled: bool,
}

impl StartedCall {
    /// Records that the call finished with `code`.
    pub fn handled(mut self, code: Code) {
        self.count(code);
    }

    fn count(&mut self, code: Code) {
        self.is_handled = true;
        // An expired deadline drops the call just as a disconnect does, so check the time to tell them apart.
        let is_late = code == Code::Cancelled && self.deadline.is_some_and(|deadline| deadline <= Instant::now());
        let code = if is_late { Code::DeadlineExceeded } else { code };
        self.method.handled[code as usize].inc();
        if let Some((durations, started)) = self.method.durations.as_ref().zip(self.started) {
            observe(durations, started.elapsed());
        }
    }
}

impl Drop for StartedCall {
    fn drop(&mut self) {
        if !self.is_handled {
            self.count(Code::Cancelled);
        }
    }
}

/// gRPC's names of the codes, in order, as Go writes them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

const RANGE: &str = Rpc::Range.row().timed_as.expect("ranges are timed");
const TXN: &str = Rpc::Txn.row().timed_as.expect("transactions are timed");
const READ_ONLY_TXN: &str = "ReadonlyTxn";

/// The latency of one method, from request to reply. (etcd: `etcd_server_request_duration_seconds`)
#[derive(Debug)]
pub struct RequestMetrics {
    all: HistogramVec,
    kind: &'static str,
    /// The latency of failed and of successful requests. The series for failures is created at the first failure.
    durations: [OnceLock<Histogram>; 2],
    /// The latency of failed and of successful read-only transactions.
    read_only: [OnceLock<Histogram>; 2],
    /// For ranges only: their count, and the read time of failed and successful ranges, excluding the wait for
    /// consensus.
    ranges: Option<(IntCounter, [Histogram; 2])>,
}

impl RequestMetrics {
    /// Records a request that took `took` in total, of which `reading` was spent building the reply. `is_read` means
    /// that the request was not proposed.
    pub fn observe(&self, is_read: bool, is_success: bool, took: Duration, reading: Duration) {
        if let Some((count, durations)) = &self.ranges {
            count.inc();
            observe(&durations[usize::from(is_success)], reading);
        }
        let (durations, kind) = match is_read && self.kind == TXN {
            true => (&self.read_only, READ_ONLY_TXN),
            false => (&self.durations, self.kind),
        };
        let new = || self.all.with_label_values(&[kind, if is_success { "true" } else { "false" }]);
        observe(durations[usize::from(is_success)].get_or_init(new), took);
    }
}

/// Counts calls by the version that the client library reports. A client can send any string, so only versions 3.0 to
/// 3.99 get their own series.
#[derive(Debug)]
pub struct ClientVersions {
    all: IntCounterVec,
    /// By minor version; the last one is for everything else.
    unary: Vec<OnceLock<IntCounter>>,
    streams: Vec<OnceLock<IntCounter>>,
}

impl ClientVersions {
    const OTHERS: usize = 100;

    pub(super) fn new(new: &Registrar<'_>) -> Self {
        let help = "Number of calls, by client library version.";
        let all = new.counters("etcd_server_client_requests_total", help, &["type", "client_api_version"]);
        let none = || (0..=Self::OTHERS).map(|_| OnceLock::new()).collect();
        let versions = Self { all, unary: none(), streams: none() };
        versions.counter(false, Self::OTHERS);
        versions.counter(true, Self::OTHERS);
        versions
    }

    /// Counts a call with these headers.
    pub fn count(&self, headers: &HeaderMap, is_stream: bool) {
        let minor = match headers.get("client-api-version").map(|version| version.as_bytes()) {
            Some([b'3', b'.', ones @ b'0'..=b'9']) => usize::from(ones - b'0'),
            Some([b'3', b'.', tens @ b'1'..=b'9', ones @ b'0'..=b'9']) => {
                10 * usize::from(tens - b'0') + usize::from(ones - b'0')
            }
            _ => Self::OTHERS,
        };
        self.counter(is_stream, minor).inc();
    }

    fn counter(&self, is_stream: bool, minor: usize) -> &IntCounter {
        let (counters, kind) = if is_stream { (&self.streams, "stream") } else { (&self.unary, "unary") };
        counters[minor].get_or_init(|| {
            let version = if minor == Self::OTHERS { "unknown".to_owned() } else { format!("3.{minor}") };
            self.all.with_label_values(&[kind, version.as_str()])
        })
    }
}

impl Registrar<'_> {
    pub(super) fn methods(
        &self,
        methods: &[(&'static str, &'static str)],
        detail: Detail,
    ) -> BTreeMap<&'static str, Arc<MethodMetrics>> {
        let received_bytes =
            self.counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.");
        let sent_bytes = self.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.");
        let labels = ["grpc_type", "grpc_service", "grpc_method"];
        let started = self.counters("grpc_server_started_total", "Number of gRPC calls started.", &labels);
        let received = self.counters("grpc_server_msg_received_total", "Number of gRPC messages received.", &labels);
        let sent = self.counters("grpc_server_msg_sent_total", "Number of gRPC messages sent.", &labels);
        let durations = (detail == Detail::Extensive).then(|| {
            let options = HistogramOpts::new("grpc_server_handling_seconds", "Duration of gRPC calls.");
            self.add(HistogramVec::new(options.buckets(DEFAULT_BUCKETS.to_vec()), &labels))
        });
        let labels = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
        let handled =
            self.counters("grpc_server_handled_total", "Number of gRPC calls completed, by status code.", &labels);
        let mut by_path = BTreeMap::new();
        for &(path, kind) in methods {
            let (service, name) =
                path.trim_start_matches('/').split_once('/').expect("a path is a service and a method");
            let values = [kind, service, name];
            let method = MethodMetrics {
                started: started.with_label_values(&values),
                received: received.with_label_values(&values),
                received_bytes: received_bytes.clone(),
                sent: sent.with_label_values(&values),
                sent_bytes: sent_bytes.clone(),
                handled: CODES.map(|code| handled.with_label_values(&[kind, service, name, code])).into(),
                durations: durations.as_ref().map(|durations| durations.with_label_values(&values)),
            };
            assert!(by_path.insert(path, Arc::new(method)).is_none(), "two methods at {path}");
        }
        by_path
    }

    /// For each of `methods`, in their order; `None` where etcd measures nothing.
    pub(super) fn requests(&self, methods: &[(&'static str, &'static str)]) -> Vec<Option<RequestMetrics>> {
        let help = "Latency from request to reply, by request type.";
        let all = self.histograms("etcd_server_request_duration_seconds", help, 0.001, 14, &["type", "success"]);
        let help = "Time to read a range, excluding the wait for consensus.";
        let reads = self.histograms("etcd_server_range_duration_seconds", help, 0.0001, 20, &["success"]);
        let reads = ["false", "true"].map(|success| reads.with_label_values(&[success]));
        let ranges = (self.counter("etcd_mvcc_range_total", "Number of range requests."), reads);
        let durations = |kind| [OnceLock::new(), OnceLock::from(all.with_label_values(&[kind, "true"]))];
        let metrics = |(path, _): &(&str, &str)| {
            let kind = Rpc::at(path)?.row().timed_as?;
            let read_only = if kind == TXN { durations(READ_ONLY_TXN) } else { Default::default() };
            let ranges = (kind == RANGE).then(|| ranges.clone());
            Some(RequestMetrics { all: all.clone(), kind, durations: durations(kind), read_only, ranges })
        };
        methods.iter().map(metrics).collect()
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;

    use super::*;

    #[test]
    fn clients_cannot_make_series() {
        let registry = Registry::new();
        let versions = ClientVersions::new(&Registrar(&registry));
        for version in ["3.7", "3.7", "3.12", "3.012", "3.123", "4.0", "nonsense", ""] {
            let mut headers = HeaderMap::new();
            headers.insert("client-api-version", version.parse().unwrap());
            versions.count(&headers, false);
        }
        versions.count(&HeaderMap::new(), true);
        let count = |version: &str, kind| versions.all.with_label_values(&[kind, version]).get();
        assert_eq!((count("3.7", "unary"), count("3.12", "unary"), count("unknown", "unary")), (2, 1, 5));
        assert_eq!(count("unknown", "stream"), 1);
    }
}
