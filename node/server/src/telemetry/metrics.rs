//! Prometheus metrics under etcd's names, so that etcd's dashboards and alerts work unchanged.

pub(crate) mod archive;
mod calls;
pub(crate) mod certificates;
mod process;
pub(crate) mod quotas;
pub(crate) mod refusals;
mod syncs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder,
};
use quorate_member::service::{CLUSTER_VERSION, ETCD_VERSION};

pub use self::calls::{ClientVersions, MethodMetrics, RequestMetrics, StartedCall};

/// The level of detail of the metrics. (etcd: `--metrics`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The metrics that alerts and dashboards need.
    Basic,
    /// The basic metrics, plus a latency histogram for each gRPC method.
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
            pub(crate) certificates: certificates::Certificates,
            pub(crate) quotas: quotas::Quotas,
            pub(crate) recent_syncs: syncs::RecentSyncs,
            /// Call counts by client library version.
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
                    certificates: certificates::Certificates::default(),
                    quotas: quotas::Quotas::new(&new),
                    recent_syncs: syncs::RecentSyncs::new(&new),
                    client_versions: ClientVersions::new(&new),
                    $($field: new.$kind($name, $help.trim_start() $(, $more)*),)*
                    registry,
                }
            }
        }
    };
}

metrics! {
    /// Whether this member knows a leader (1) or not (0).
    has_leader: gauge("etcd_server_has_leader"),
    /// Whether this member is the leader (1) or not (0).
    is_leader: gauge("etcd_server_is_leader"),
    /// Whether this member is a learner (1) or not (0).
    is_learner: gauge("etcd_server_is_learner"),
    /// Number of voters in the latest configuration that this member knows.
    voters: gauge("quorate_voters"),
    /// Number of leader changes that this member has seen.
    leader_changes: counter("etcd_server_leader_changes_seen_total"),
    /// Number of heartbeats that this member sent late as the leader.
    late_heartbeats: counter("etcd_server_heartbeat_send_failures_total"),
    /// Number of successful learner promotions.
    promotions: counter("etcd_server_learner_promote_successes"),
    /// Number of failed learner promotions.
    promotion_failures: counters("etcd_server_learner_promote_failures", &["Reason"]),
    /// Index of the last committed log entry.
    proposals_committed: gauge("etcd_server_proposals_committed_total"),
    /// Index of the last applied log entry.
    proposals_applied: gauge("etcd_server_proposals_applied_total"),
    /// Number of client proposals waiting for their result.
    proposals_pending: gauge("etcd_server_proposals_pending"),
    /// Number of client proposals that failed or timed out in consensus.
    proposals_failed: counter("etcd_server_proposals_failed_total"),
    /// Number of read index requests that failed or timed out.
    read_indexes_failed: counter("etcd_server_read_indexes_failed_total"),
    /// Number of read index requests that took longer than 500 ms.
    slow_read_indexes: counter("etcd_server_slow_read_indexes_total"),
    /// Number of apply batches and reads that took longer than --warning-apply-duration.
    slow_applies: counter("etcd_server_slow_apply_total"),
    /// Time to apply the batch that contained a request from one of this member's clients.
    apply_durations: histograms("etcd_server_apply_duration_seconds", 0.0001, 20, &["version", "op", "success"]),
    /// Whether a snapshot is being received and installed (1) or not (0).
    snapshot_apply_in_progress: gauge("etcd_server_snapshot_apply_in_progress_total"),
    /// Storage quota in bytes, or -1 if there is no quota.
    quota_bytes: gauge("etcd_server_quota_backend_bytes"),
    /// Whether a feature gate is enabled (1) or not (0).
    features: gauges("etcd_server_feature_enabled", &["name", "stage"]),
    /// Number of successful /health checks.
    health_success: counter("etcd_server_health_success"),
    /// Number of failed /health checks.
    health_failures: counter("etcd_server_health_failures"),
    /// Whether the last run of a /livez or /readyz check succeeded (1) or failed (0).
    health_check: gauges("etcd_server_healthcheck", &["type", "name"]),
    /// Number of /livez and /readyz checks, by result.
    health_checks: counters("etcd_server_healthchecks_total", &["type", "name", "status"]),

    /// Latency of write-ahead log syncs.
    wal_fsync: durations("etcd_disk_wal_fsync_duration_seconds"),
    /// Latency of write-ahead log writes, excluding the sync.
    wal_write: durations("etcd_disk_wal_write_duration_seconds"),
    /// Bytes written to the write-ahead log.
    wal_write_bytes: gauge("etcd_disk_wal_write_bytes_total"),
    /// Time to apply a batch of entries and commit it to the backend.
    backend_commit: durations("etcd_disk_backend_commit_duration_seconds"),
    /// Time to send a snapshot to a client.
    backend_snapshot: histogram("etcd_disk_backend_snapshot_duration_seconds", 0.01, 17),
    /// Whether a defragmentation is running (1) or not (0).
    defrag_inflight: gauge("etcd_disk_defrag_inflight"),
    /// Duration of backend defragmentations.
    defrag: histogram("etcd_disk_backend_defrag_duration_seconds", 0.1, 13),
    /// Time to receive a snapshot from another member.
    snapshot_save: histogram("etcd_snap_db_save_total_duration_seconds", 0.1, 10),

    /// Number of keys written.
    puts: counter("etcd_mvcc_put_total"),
    /// Number of keys deleted.
    deletes: counter("etcd_mvcc_delete_total"),
    /// Number of transactions that changed several keys.
    txns: counter("etcd_mvcc_txn_total"),
    /// Number of snapshots and chunked ranges being read.
    open_reads: gauge("etcd_mvcc_db_open_read_transactions"),
    /// Uncompressed size of the tables, between the logical size and its peak since the last defragmentation, in bytes.
    db_bytes: gauge("etcd_mvcc_db_total_size_in_bytes"),
    /// Logical size of all retained revisions, in bytes.
    db_bytes_in_use: gauge("etcd_mvcc_db_total_size_in_use_in_bytes"),
    /// Size of the tables on disk, in bytes.
    table_bytes: gauge("quorate_disk_table_bytes"),
    /// Format of the tables: 1 is uncompressed, and 2 is compressed.
    data_format: gauge("quorate_data_format"),
    /// Free space on the disk of the data directory, including the member's temporary files, in bytes.
    disk_free: gauge("quorate_disk_free_bytes"),
    /// Free space below which the member is short of disk space, in bytes.
    disk_margin: gauge("quorate_disk_margin_bytes"),
    /// Limit on the number of files on the disk of the data directory, or 0 if there is none.
    disk_inodes: gauge("quorate_disk_inodes"),
    /// Number of files that can still be created on the disk of the data directory, if it has a limit.
    disk_free_inodes: gauge("quorate_disk_free_inodes"),
    /// Free space that the member needs to merge all its tables at once, or to receive a snapshot, in bytes.
    disk_needed: gauge("quorate_disk_needed_bytes"),
    /// Whether the member is short of disk space (1) or not (0).
    disk_short: gauge("quorate_disk_short"),
    /// Whether the member's log or applier has stalled, usually because its disk hangs (1) or not (0).
    stalled: gauge("quorate_member_stalled"),
    /// Whether the member refuses puts because no quorum has room (1) or not (0).
    puts_refused: gauge("quorate_puts_refused"),
    /// Whether the cluster serves no data because it awaits a restore (1) or not (0).
    restore_awaited: gauge("quorate_restore_awaited"),
    /// Whether the cluster serves no data because a restore has paused it (1) or not (0).
    restore_paused: gauge("quorate_restore_paused"),
    /// Whether the member leads a quorum that commits no entries (1) or not (0).
    commit_stalled: gauge("quorate_commit_stalled"),
    /// Whether the member leads, and writes keep arriving faster than it can send them to a quorum (1) or not (0).
    leader_choked: gauge("quorate_leader_choked"),
    /// Duration of Hash calls.
    hash: histogram("etcd_mvcc_hash_duration_seconds", 0.01, 15),
    /// Duration of HashKV calls.
    hash_kv: histogram("etcd_mvcc_hash_rev_duration_seconds", 0.01, 15),

    /// Current revision of the store.
    revision: gauge("etcd_debugging_mvcc_current_revision"),
    /// Revision of the last compaction, or -1 before the first.
    compact_revision: gauge("etcd_debugging_mvcc_compact_revision"),
    /// Revision at which the latest online restore replaced the data, or 0.
    restored_revision: gauge("quorate_restored_revision"),
    /// Current revision of users and roles.
    auth_revision: gauge("etcd_debugging_auth_revision"),
    /// Number of keys in the store.
    keys: gauge("etcd_debugging_mvcc_keys_total"),
    /// Bytes of keys and values written since startup.
    put_bytes: gauge("etcd_debugging_mvcc_total_put_size_in_bytes"),
    /// Number of rows removed by compactions.
    compacted_rows: counter("etcd_debugging_mvcc_db_compaction_keys_total"),
    /// Unix time at which the last compaction finished, or 0 if none has finished since startup.
    last_compaction: gauge("etcd_debugging_mvcc_db_compaction_last"),
    /// Duration of apply batches that included compaction work, in milliseconds.
    compaction_pause: histogram("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", 1.0, 13),
    /// Time from the start of a compaction until its last row is removed, in milliseconds.
    compaction: histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", 100.0, 14),
    /// Number of open watch streams.
    watch_streams: gauge("etcd_debugging_mvcc_watch_stream_total"),
    /// Number of watchers.
    watchers: gauge("etcd_debugging_mvcc_watcher_total"),
    /// Number of watchers that are behind the current revision.
    slow_watchers: gauge("etcd_debugging_mvcc_slow_watcher_total"),
    /// Number of events passed to watch streams.
    events: counter("etcd_debugging_mvcc_events_total"),
    /// Number of events waiting to be sent to clients.
    pending_events: gauge("etcd_debugging_mvcc_pending_events_total"),
    /// Time that watch responses with events waited for the client's connection.
    watch_send: durations("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds"),
    /// Time that watch responses waited for the client's connection, divided by their number of events.
    watch_send_per_event: durations("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds"),
    /// Time that watch responses without events waited for the client's connection.
    watch_control: durations("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds"),
    /// Number of leases granted.
    leases_granted: counter("etcd_debugging_lease_granted_total"),
    /// Number of lease renewals by clients of this member.
    leases_renewed: counter("etcd_debugging_lease_renewed_total"),
    /// Number of leases revoked or expired.
    leases_revoked: counter("etcd_debugging_lease_revoked_total"),
    /// Number of leases that expired while this member was the leader.
    leases_expired: counter("etcd_debugging_server_lease_expired_total"),
    /// TTLs of granted leases, in seconds.
    lease_ttl: histogram("etcd_debugging_lease_ttl_total", 1.0, 24),
    /// Active alarms, by member and type.
    alarms: gauges("etcd_debugging_server_alarms", &["server_id", "alarm_type"]),

    /// Whether this member is connected to a peer (1) or not (0).
    active_peers: gauges("etcd_network_active_peers", &["Local", "Remote"]),
    /// Whether a member belongs to the cluster (1) or not (0).
    known_peers: gauges("etcd_network_known_peers", &["Local", "Remote"]),
    /// Number of lost connections to a peer.
    disconnected_peers: counters("etcd_network_disconnected_peers_total", &["Local", "Remote"]),
    /// Bytes received from a peer.
    peer_received_bytes: counters("etcd_network_peer_received_bytes_total", &["From"]),
    /// Number of messages from a peer that could not be decoded.
    peer_received_failures: counters("etcd_network_peer_received_failures_total", &["From"]),
    /// Bytes sent to a peer.
    peer_sent_bytes: counters("etcd_network_peer_sent_bytes_total", &["To"]),
    /// Number of messages to a peer that were dropped.
    peer_sent_failures: counters("etcd_network_peer_sent_failures_total", &["To"]),
    /// Round-trip time to a peer.
    peer_round_trip: histograms("etcd_network_peer_round_trip_time_seconds", 0.0001, 16, &["To"]),
    /// Number of snapshots being sent to a peer.
    snapshots_sending: gauges("etcd_network_snapshot_send_inflights_total", &["To"]),
    /// Number of snapshots sent to a peer.
    snapshots_sent: counters("etcd_network_snapshot_send_success", &["To"]),
    /// Number of snapshot transfers to a peer that were abandoned.
    snapshot_send_failures: counters("etcd_network_snapshot_send_failures", &["To"]),
    /// Time to send a snapshot to a peer.
    snapshot_send: histograms("etcd_network_snapshot_send_total_duration_seconds", 0.1, 10, &["To"]),
    /// Number of snapshots being received from a peer.
    snapshots_receiving: gauges("etcd_network_snapshot_receive_inflights_total", &["From"]),
    /// Number of snapshots received from a peer.
    snapshots_received: counters("etcd_network_snapshot_receive_success", &["From"]),
    /// Number of snapshot transfers from a peer that were abandoned.
    snapshot_receive_failures: counters("etcd_network_snapshot_receive_failures", &["From"]),
    /// Time to receive a snapshot from a peer.
    snapshot_receive: histograms("etcd_network_snapshot_receive_total_duration_seconds", 0.1, 10, &["From"]),

    /// Estimated memory of the index, and of the clients' connections, streams and watchers, in bytes.
    memory_held: gauges("quorate_memory_held_bytes", &["by"]),
    /// Memory that the index and the clients may hold, in bytes.
    memory_limit: gauges("quorate_memory_limit_bytes", &["by"]),
    /// Memory budget for replies and watch events, in bytes.
    budget_bytes: gauge("quorate_memory_budget_bytes"),
    /// Bytes of the memory budget that are in use.
    budget_used_bytes: gauge("quorate_memory_budget_used_bytes"),
    /// Bytes of large requests, and of replies to writes that wait for the budget.
    request_bytes: gauge("quorate_request_bytes"),
    /// Number of calls that wait for memory, for their turn to propose, or for a thread.
    waiting_calls: gauges("quorate_waiting_calls", &["queue"]),
    /// Number of audit records that were dropped because the file was blocked, too slow or not writable.
    audit_dropped: counter("quorate_audit_records_dropped_total"),
    /// Whether this member follows a running etcd cluster (1) or not (0).
    following_etcd: gauge("quorate_migration_following_etcd"),
    /// Whether this member's state was equal to etcd's in the last comparison (1) or not (0), or -1 without a result.
    state_matches: gauge("quorate_migration_state_matches"),
    /// Revision up to which the last comparison found this member's state equal to etcd's, or 0.
    compared_revision: gauge("quorate_migration_compared_revision"),
    /// Whether this member has stopped following etcd because of data that it cannot use (1) or not (0).
    migration_halted: gauge("quorate_migration_halted"),
    /// Number of /metrics scrapes.
    scrapes: counters("promhttp_metric_handler_requests_total", &["code"]),
}

/// Metrics of etcd components that Quorate does not have. They are always 0, and exist because tools expect the names.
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

/// etcd's feature gates, their stages, and whether Quorate has the feature. `--feature-gates` does not change these
/// values.
const FEATURES: [(&str, &str, bool); 11] = [
    ("AllAlpha", "ALPHA", false),
    ("AllBeta", "BETA", false),
    ("CompactHashCheck", "ALPHA", true),
    ("FastLeaseKeepAlive", "BETA", true),
    ("InitialCorruptCheck", "ALPHA", true),
    ("LeaseCheckpoint", "ALPHA", true),
    ("LeaseCheckpointPersist", "ALPHA", true),
    ("PriorityRequest", "ALPHA", false),
    ("SetMemberLocalAddr", "ALPHA", true),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", true),
];

impl Metrics {
    /// Creates the metrics of `member`. `methods` lists the path and `grpc_type` label of each gRPC method.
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

    /// Returns the metrics of the method at `path`, or `None` if the method is not measured.
    #[must_use]
    pub(crate) fn find_method(&self, path: &str) -> Option<&Arc<MethodMetrics>> {
        self.methods.get(path)
    }

    /// Returns the metrics of the method at `path`.
    ///
    /// # Panics
    /// Panics if `path` was not passed to [`Metrics::new`].
    #[must_use]
    pub fn method(&self, path: &str) -> Arc<MethodMetrics> {
        Arc::clone(&self.methods[path])
    }

    /// Returns the latency metrics for index `method` of the list passed to [`Metrics::new`], or `None` if etcd does
    /// not measure that method.
    #[must_use]
    pub fn requests(&self, method: usize) -> Option<&RequestMetrics> {
        self.requests[method].as_ref()
    }

    /// Renders all metrics, including the process metrics, in Prometheus text format.
    #[must_use]
    pub fn render(&self) -> String {
        self.scrapes.with_label_values(&["200"]).inc();
        self.recent_syncs.refresh(std::time::Instant::now());
        // This fits the usual page. A growing buffer would touch about twice as much memory, because it is copied.
        render_with_process(&self.registry, 512 << 10)
    }

    /// The media type of [`Metrics::render`].
    pub const CONTENT_TYPE: &'static str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
}

/// Renders the metrics in `registry` and those of the process in Prometheus text format. The buffer starts with room
/// for `capacity` bytes.
pub(crate) fn render_with_process(registry: &Registry, capacity: usize) -> String {
    let mut text = String::with_capacity(capacity);
    for families in [registry.gather(), refusals::collect(), process::collect()] {
        TextEncoder::new().encode_utf8(&families, &mut text).expect("every metric has a name and a value");
    }
    text
}

/// Observes `duration` in a histogram of seconds.
pub fn observe(histogram: &Histogram, duration: Duration) {
    histogram.observe(duration.as_secs_f64());
}

/// Creates and registers metrics. The names are distinct constants, so registration cannot fail.
pub(crate) struct Registrar<'a>(pub(crate) &'a Registry);

impl Registrar<'_> {
    fn add<C: Collector + Clone + 'static>(&self, metric: Result<C, prometheus::Error>) -> C {
        let metric = metric.expect("the name is well-formed");
        self.0.register(Box::new(metric.clone())).expect("no two metrics have the same name");
        metric
    }

    pub(crate) fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.add(IntGauge::new(name, help))
    }

    pub(crate) fn counter(&self, name: &str, help: &str) -> IntCounter {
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

/// Returns options for a histogram whose bucket bounds start at `first` and double each time.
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
