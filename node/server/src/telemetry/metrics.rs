//! Prometheus metrics under etcd's names, so that etcd's dashboards and alerts work unchanged.

mod calls;
mod process;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{
    Encoder as _, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder,
};
use quorate_member::service::{CLUSTER_VERSION, ETCD_VERSION};

pub use self::calls::{ClientVersions, MethodMetrics, RequestMetrics, StartedCall};
pub(crate) use self::process::process_metrics;

/// How much is measured. (etcd: `--metrics`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// What alerts and dashboards need.
    Basic,
    /// Also the duration of calls: a histogram for each method.
    Extensive,
}

/// The type of a metric in the table below.
macro_rules! kind {
    (gauge) => {
        IntGauge
    };
    (gauges) => {
        IntGaugeVec
    };
    (counter) => {
        IntCounter
    };
    (counters) => {
        IntCounterVec
    };
    (durations) => {
        Histogram
    };
    (histogram) => {
        Histogram
    };
    (histograms) => {
        HistogramVec
    };
}

/// Declares [`Metrics`] from a table. The line of documentation is also the help text that Prometheus shows.
macro_rules! metrics {
    ($(#[doc = $help:literal] $field:ident: $kind:ident($name:literal $(, $more:expr)*),)*) => {
        /// All metrics of one member. Updating one is an atomic addition.
        #[derive(Debug)]
        pub struct Metrics {
            registry: Registry,
            methods: BTreeMap<&'static str, Arc<MethodMetrics>>,
            requests: Vec<Option<RequestMetrics>>,
            /// Calls by the version of the client's library.
            pub client_versions: ClientVersions,
            $(#[doc = $help] pub $field: kind!($kind),)*
        }

        impl Metrics {
            fn register(methods: &[(&'static str, &'static str)], detail: Detail) -> Self {
                let registry = Registry::new();
                let new = Registrar(&registry);
                Self {
                    methods: new.methods(methods, detail),
                    requests: new.requests(methods),
                    client_versions: ClientVersions::new(&new),
                    $($field: new.$kind($name, $help.trim_start() $(, $more)*),)*
                    registry,
                }
            }
        }
    };
}

metrics! {
    /// Whether a leader is known: 1 or 0.
    has_leader: gauge("etcd_server_has_leader"),
    /// Whether this member leads: 1 or 0.
    is_leader: gauge("etcd_server_is_leader"),
    /// Whether this member is a learner: 1 or 0.
    is_learner: gauge("etcd_server_is_learner"),
    /// Leaders that this member has seen come.
    leader_changes: counter("etcd_server_leader_changes_seen_total"),
    /// Heartbeats that this member sent late as the leader.
    late_heartbeats: counter("etcd_server_heartbeat_send_failures_total"),
    /// Promotions of learners.
    promotions: counter("etcd_server_learner_promote_successes"),
    /// Refused promotions of learners.
    promotion_failures: counters("etcd_server_learner_promote_failures", &["Reason"]),
    /// The commit index.
    proposals_committed: gauge("etcd_server_proposals_committed_total"),
    /// The applied index.
    proposals_applied: gauge("etcd_server_proposals_applied_total"),
    /// Proposals of clients that wait for their outcome.
    proposals_pending: gauge("etcd_server_proposals_pending"),
    /// Proposals of clients that were given up.
    proposals_failed: counter("etcd_server_proposals_failed_total"),
    /// Read indexes that were given up.
    read_indexes_failed: counter("etcd_server_read_indexes_failed_total"),
    /// Read indexes that took more than half a second.
    slow_read_indexes: counter("etcd_server_slow_read_indexes_total"),
    /// Batches and reads that took longer than --warning-apply-duration.
    slow_applies: counter("etcd_server_slow_apply_total"),
    /// How long this member took to apply the batch with a request of its own clients.
    apply_durations: histograms("etcd_server_apply_duration_seconds", 0.0001, 20, &["version", "op", "success"]),
    /// Whether a snapshot is being received and taken over: 1 or 0.
    snapshot_apply_in_progress: gauge("etcd_server_snapshot_apply_in_progress_total"),
    /// The quota of history in bytes; -1 if there is none.
    quota_bytes: gauge("etcd_server_quota_backend_bytes"),
    /// Whether a feature gate is on: 1 or 0.
    features: gauges("etcd_server_feature_enabled", &["name", "stage"]),
    /// Good answers of /health.
    health_success: counter("etcd_server_health_success"),
    /// Bad answers of /health.
    health_failures: counter("etcd_server_health_failures"),
    /// The last result of a check of /livez or /readyz: 1 or 0.
    health_check: gauges("etcd_server_healthcheck", &["type", "name"]),
    /// Checks of /livez and /readyz.
    health_checks: counters("etcd_server_healthchecks_total", &["type", "name", "status"]),

    /// Syncs of the write-ahead log.
    wal_fsync: durations("etcd_disk_wal_fsync_duration_seconds"),
    /// Writes to the write-ahead log, without the sync.
    wal_write: durations("etcd_disk_wal_write_duration_seconds"),
    /// Bytes written to the write-ahead log.
    wal_write_bytes: gauge("etcd_disk_wal_write_bytes_total"),
    /// How long a batch of entries took to be applied and committed to the backend.
    backend_commit: durations("etcd_disk_backend_commit_duration_seconds"),
    /// How long sending the whole state to a client took.
    backend_snapshot: histogram("etcd_disk_backend_snapshot_duration_seconds", 0.01, 17),
    /// Whether space is being given back: 1 or 0.
    defrag_inflight: gauge("etcd_disk_defrag_inflight"),
    /// Defragmentations of the backend.
    defrag: histogram("etcd_disk_backend_defrag_duration_seconds", 0.1, 13),
    /// How long receiving a snapshot of another member took.
    snapshot_save: histogram("etcd_snap_db_save_total_duration_seconds", 0.1, 10),

    /// Keys written.
    puts: counter("etcd_mvcc_put_total"),
    /// Keys removed.
    deletes: counter("etcd_mvcc_delete_total"),
    /// Transactions that changed several keys.
    txns: counter("etcd_mvcc_txn_total"),
    /// Snapshots and chunked ranges that are being read.
    open_reads: gauge("etcd_mvcc_db_open_read_transactions"),
    /// Bytes of the backend on disk.
    db_bytes: gauge("etcd_mvcc_db_total_size_in_bytes"),
    /// Logical bytes of history.
    db_bytes_in_use: gauge("etcd_mvcc_db_total_size_in_use_in_bytes"),
    /// Hashes of the whole state.
    hash: histogram("etcd_mvcc_hash_duration_seconds", 0.01, 15),
    /// Hashes of the keys at a revision.
    hash_kv: histogram("etcd_mvcc_hash_rev_duration_seconds", 0.01, 15),

    /// The store's revision.
    revision: gauge("etcd_debugging_mvcc_current_revision"),
    /// The revision of the last compaction; -1 before the first.
    compact_revision: gauge("etcd_debugging_mvcc_compact_revision"),
    /// The revision of users and roles.
    auth_revision: gauge("etcd_debugging_auth_revision"),
    /// Keys that exist.
    keys: gauge("etcd_debugging_mvcc_keys_total"),
    /// Bytes of all keys and values written since the start.
    put_bytes: gauge("etcd_debugging_mvcc_total_put_size_in_bytes"),
    /// Rows removed by compactions.
    compacted_rows: counter("etcd_debugging_mvcc_db_compaction_keys_total"),
    /// When the last compaction has ended, in Unix seconds; 0 if none has since the start.
    last_compaction: gauge("etcd_debugging_mvcc_db_compaction_last"),
    /// How long a batch with a slice of a compaction took, in milliseconds.
    compaction_pause: histogram("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", 1.0, 13),
    /// How long a compaction took until the last row was removed, in milliseconds.
    compaction: histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", 100.0, 14),
    /// Open watch streams.
    watch_streams: gauge("etcd_debugging_mvcc_watch_stream_total"),
    /// Watchers.
    watchers: gauge("etcd_debugging_mvcc_watcher_total"),
    /// Watchers that are behind.
    slow_watchers: gauge("etcd_debugging_mvcc_slow_watcher_total"),
    /// Events given to watch streams.
    events: counter("etcd_debugging_mvcc_events_total"),
    /// Events that wait for their watch stream.
    pending_events: gauge("etcd_debugging_mvcc_pending_events_total"),
    /// How long responses with events waited for the client's connection.
    watch_send: durations("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds"),
    /// The same, divided by the number of events.
    watch_send_per_event: durations("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds"),
    /// How long responses without events waited for the client's connection.
    watch_control: durations("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds"),
    /// Leases granted.
    leases_granted: counter("etcd_debugging_lease_granted_total"),
    /// Leases renewed by clients of this member.
    leases_renewed: counter("etcd_debugging_lease_renewed_total"),
    /// Leases revoked or expired.
    leases_revoked: counter("etcd_debugging_lease_revoked_total"),
    /// Leases that have expired while this member led.
    leases_expired: counter("etcd_debugging_server_lease_expired_total"),
    /// TTLs of granted leases, in seconds.
    lease_ttl: histogram("etcd_debugging_lease_ttl_total", 1.0, 24),
    /// Alarms that are on.
    alarms: gauges("etcd_debugging_server_alarms", &["server_id", "alarm_type"]),

    /// Whether there is a connection to a peer: 1 or 0.
    active_peers: gauges("etcd_network_active_peers", &["Local", "Remote"]),
    /// Whether a member belongs to the cluster: 1 or 0.
    known_peers: gauges("etcd_network_known_peers", &["Local", "Remote"]),
    /// Connections to a peer that were lost.
    disconnected_peers: counters("etcd_network_disconnected_peers_total", &["Local", "Remote"]),
    /// Bytes from a peer.
    peer_received_bytes: counters("etcd_network_peer_received_bytes_total", &["From"]),
    /// Messages of a peer that could not be read.
    peer_received_failures: counters("etcd_network_peer_received_failures_total", &["From"]),
    /// Bytes to a peer.
    peer_sent_bytes: counters("etcd_network_peer_sent_bytes_total", &["To"]),
    /// Messages to a peer that were dropped.
    peer_sent_failures: counters("etcd_network_peer_sent_failures_total", &["To"]),
    /// From a probe of a peer to its answer.
    peer_round_trip: histograms("etcd_network_peer_round_trip_time_seconds", 0.0001, 16, &["To"]),
    /// Snapshots being sent to a peer.
    snapshots_sending: gauges("etcd_network_snapshot_send_inflights_total", &["To"]),
    /// Snapshots sent to a peer.
    snapshots_sent: counters("etcd_network_snapshot_send_success", &["To"]),
    /// Snapshots to a peer that were given up.
    snapshot_send_failures: counters("etcd_network_snapshot_send_failures", &["To"]),
    /// How long sending a snapshot to a peer took.
    snapshot_send: histograms("etcd_network_snapshot_send_total_duration_seconds", 0.1, 10, &["To"]),
    /// Snapshots being received from a peer.
    snapshots_receiving: gauges("etcd_network_snapshot_receive_inflights_total", &["From"]),
    /// Snapshots received from a peer.
    snapshots_received: counters("etcd_network_snapshot_receive_success", &["From"]),
    /// Snapshots of a peer that were given up.
    snapshot_receive_failures: counters("etcd_network_snapshot_receive_failures", &["From"]),
    /// How long receiving a snapshot of a peer took.
    snapshot_receive: histograms("etcd_network_snapshot_receive_total_duration_seconds", 0.1, 10, &["From"]),
    /// Answers of /metrics.
    scrapes: counters("promhttp_metric_handler_requests_total", &["code"]),
}

/// Metrics of what this server does not have, which stay at 0: etcd's servers have them, and tools expect the names.
const ABSENT_COUNTERS: [&str; 3] = [
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
    "etcd_grpc_proxy_events_coalescing_total",
];
const ABSENT_GAUGES: [&str; 5] = [
    "etcd_debugging_store_watchers",
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
];
const ABSENT_HISTOGRAMS: [&str; 9] = [
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_disk_backend_commit_write_duration_seconds",
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_debugging_snap_save_total_duration_seconds",
    "etcd_snap_db_fsync_duration_seconds",
    "etcd_snap_fsync_duration_seconds",
];

/// etcd's feature gates, their stages, and whether what they stand for is on here, whatever the flag says.
const FEATURES: [(&str, &str, bool); 11] = [
    ("AllAlpha", "ALPHA", false),
    ("AllBeta", "BETA", false),
    ("CompactHashCheck", "ALPHA", true),
    ("FastLeaseKeepAlive", "BETA", true),
    ("InitialCorruptCheck", "ALPHA", true),
    ("LeaseCheckpoint", "ALPHA", true),
    ("LeaseCheckpointPersist", "ALPHA", true),
    ("PriorityRequest", "ALPHA", false),
    ("SetMemberLocalAddr", "ALPHA", false),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", true),
];

impl Metrics {
    /// The metrics of the member with this ID. `methods` are the paths that are served, each with its `grpc_type`:
    /// which of its sides are streams.
    ///
    /// # Panics
    /// If two methods have the same path.
    #[must_use]
    pub fn new(member: quorate_core::NodeId, methods: &[(&'static str, &'static str)], detail: Detail) -> Self {
        let metrics = Self::register(methods, detail);
        let new = Registrar(&metrics.registry);
        new.info(
            "etcd_server_version",
            "The etcd version that this server is compatible with.",
            "server_version",
            ETCD_VERSION,
        );
        let cluster = CLUSTER_VERSION.rsplit_once('.').map_or(CLUSTER_VERSION, |(minor, _)| minor);
        new.info("etcd_cluster_version", "The version of the cluster.", "cluster_version", cluster);
        new.info("etcd_server_id", "The ID of this member.", "server_id", &format!("{member:x}", member = member.0));
        new.info("etcd_server_go_version", "The server is not written in Go.", "server_go_version", "none");
        new.info("go_info", "The server is not written in Go.", "version", "none");
        new.gauge("promhttp_metric_handler_requests_in_flight", "Number of /metrics scrapes in progress.").set(1);
        const ABSENT: &str = "Always 0. Exported for compatibility with etcd.";
        ABSENT_COUNTERS.iter().for_each(|name| drop(new.counter(name, ABSENT)));
        ABSENT_GAUGES.iter().for_each(|name| drop(new.gauge(name, ABSENT)));
        ABSENT_HISTOGRAMS.iter().for_each(|name| drop(new.durations(name, ABSENT)));
        for (name, stage, is_on) in FEATURES {
            metrics.features.with_label_values(&[name, stage]).set(is_on.into());
        }
        metrics
    }

    /// The metrics of the method at `path`, if it has any.
    #[must_use]
    pub fn find_method(&self, path: &str) -> Option<&Arc<MethodMetrics>> {
        self.methods.get(path)
    }

    /// The metrics of the method at `path`.
    ///
    /// # Panics
    /// If the metrics were made without this method.
    #[must_use]
    pub fn method(&self, path: &str) -> Arc<MethodMetrics> {
        Arc::clone(&self.methods[path])
    }

    /// The durations of requests to the method at this place among those that the metrics were made with; `None` if
    /// etcd measures none for it.
    #[must_use]
    pub fn requests(&self, method: usize) -> Option<&RequestMetrics> {
        self.requests[method].as_ref()
    }

    /// Everything in Prometheus' text format, with the process' own figures.
    ///
    /// # Panics
    /// Never: writing to memory cannot fail.
    #[must_use]
    pub fn render(&self) -> String {
        self.scrapes.with_label_values(&["200"]).inc();
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text).expect("memory takes everything");
        let text = String::from_utf8(text).expect("the format is text");
        text + &process_metrics()
    }

    /// The media type of [`Metrics::render`].
    pub const CONTENT_TYPE: &'static str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
}

/// Observes `duration` in a histogram of seconds.
pub fn observe(histogram: &Histogram, duration: Duration) {
    histogram.observe(duration.as_secs_f64());
}

/// Makes and registers metrics. All names are different constants, so nothing here can fail.
struct Registrar<'a>(&'a Registry);

impl Registrar<'_> {
    fn add<C: Collector + Clone + 'static>(&self, metric: Result<C, prometheus::Error>) -> C {
        let metric = metric.expect("the name is well-formed");
        self.0.register(Box::new(metric.clone())).expect("no two metrics have the same name");
        metric
    }

    fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.add(IntGauge::new(name, help))
    }

    fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.add(IntCounter::new(name, help))
    }

    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.add(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.add(IntCounterVec::new(Opts::new(name, help), labels))
    }

    /// A gauge that is always 1 and has its information in a label.
    fn info(&self, name: &str, help: &str, label: &str, value: &str) {
        self.gauges(name, help, &[label]).with_label_values(&[value]).set(1);
    }

    /// etcd's usual buckets: 1 ms to 8.192 s.
    fn durations(&self, name: &str, help: &str) -> Histogram {
        self.histogram(name, help, 0.001, 14)
    }

    fn histogram(&self, name: &str, help: &str, first: f64, buckets: usize) -> Histogram {
        self.add(Histogram::with_opts(doubling(name, help, first, buckets)))
    }

    fn histograms(&self, name: &str, help: &str, first: f64, buckets: usize, labels: &[&str]) -> HistogramVec {
        self.add(HistogramVec::new(doubling(name, help, first, buckets), labels))
    }
}

/// A histogram whose bounds begin with `first`, each twice the one before.
fn doubling(name: &str, help: &str, first: f64, buckets: usize) -> HistogramOpts {
    let buckets = prometheus::exponential_buckets(first, 2.0, buckets).expect("the bounds ascend");
    HistogramOpts::new(name, help).buckets(buckets)
}

#[cfg(test)]
mod tests {
    use quorate_member::status::Code;
    use tokio::time::Instant;

    use super::*;

    const METHODS: &[(&str, &str)] = &[("/etcdserverpb.KV/Put", "unary"), ("/etcdserverpb.KV/Txn", "unary")];

    #[test]
    fn durations_of_calls_are_measured_only_if_metrics_are_extensive() {
        let has_durations = |detail| {
            let metrics = Metrics::new(quorate_core::NodeId(1), METHODS, detail);
            metrics.method("/etcdserverpb.KV/Put").start(None).handled(Code::Ok);
            metrics.render().contains("grpc_server_handling_seconds")
        };
        assert!(has_durations(Detail::Extensive) && !has_durations(Detail::Basic));
    }

    #[test]
    fn metrics_have_etcds_names() {
        let metrics = Metrics::new(quorate_core::NodeId(0xab), METHODS, Detail::Extensive);
        metrics.has_leader.set(1);
        let method = metrics.method("/etcdserverpb.KV/Put");
        method.start(None).handled(Code::ResourceExhausted);
        method.received(70);
        drop(method.start(None));
        drop(method.start(Some(Instant::now() + Duration::from_secs(3600))));
        drop(method.start(Some(Instant::now())));
        observe(&metrics.wal_fsync, Duration::from_micros(1500));
        metrics.requests(0).unwrap().observe(false, true, Duration::from_millis(1), Duration::ZERO);
        metrics.requests(1).unwrap().observe(true, false, Duration::from_millis(1), Duration::ZERO);
        let text = metrics.render();
        let labels = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        for line in [
            "etcd_server_has_leader 1".to_owned(),
            r#"etcd_server_id{server_id="ab"} 1"#.to_owned(),
            r#"etcd_cluster_version{cluster_version="3.7"} 1"#.to_owned(),
            "etcd_network_client_grpc_received_bytes_total 70".to_owned(),
            format!("grpc_server_started_total{{{labels}}} 4"),
            format!("grpc_server_handling_seconds_count{{{labels}}} 4"),
            format!(r#"grpc_server_handling_seconds_bucket{{{labels},le="0.005"}} 4"#),
            format!(r#"grpc_server_handled_total{{grpc_code="Canceled",{labels}}} 2"#),
            format!(r#"grpc_server_handled_total{{grpc_code="DeadlineExceeded",{labels}}} 1"#),
            format!(r#"grpc_server_handled_total{{grpc_code="ResourceExhausted",{labels}}} 1"#),
            format!(r#"grpc_server_handled_total{{grpc_code="OK",{labels}}} 0"#),
            r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="0.001"} 0"#.to_owned(),
            r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="0.002"} 1"#.to_owned(),
            r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="8.192"} 1"#.to_owned(),
            r#"etcd_server_request_duration_seconds_count{success="true",type="Put"} 1"#.to_owned(),
            r#"etcd_server_request_duration_seconds_count{success="false",type="ReadonlyTxn"} 1"#.to_owned(),
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in:\n{text}");
        }
        assert!(text.contains("\nprocess_resident_memory_bytes "));
    }

    /// A member of a cluster has all metrics that etcd 3.7.1 has after a little of everything, with their types.
    #[test]
    fn no_metric_of_etcd_is_missing() {
        let metrics = Metrics::new(quorate_core::NodeId(1), METHODS, Detail::Extensive);
        let peers = [&metrics.peer_received_bytes, &metrics.peer_sent_bytes];
        peers.iter().for_each(|bytes| bytes.with_label_values(&["2"]).inc_by(1));
        [&metrics.active_peers, &metrics.known_peers]
            .iter()
            .for_each(|known| known.with_label_values(&["1", "2"]).set(1));
        metrics.peer_round_trip.with_label_values(&["2"]).observe(0.1);
        metrics.apply_durations.with_label_values(&["v3", "Put", "true"]).observe(0.1);
        let text = metrics.render();
        for metric in include_str!("../../testdata/etcd-metrics").lines() {
            assert!(text.contains(&format!("\n# TYPE {metric}\n")), "{metric} is missing in:\n{text}");
        }
    }

    /// Prometheus refuses a page that names a metric twice.
    #[test]
    fn every_metric_is_described_once() {
        let text = Metrics::new(quorate_core::NodeId(1), METHODS, Detail::Extensive).render();
        let mut names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
