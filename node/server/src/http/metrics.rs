//! The `/metrics` page, and the gauges that are updated on each scrape.

use std::io::Write as _;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_core::raft::Role;

use crate::grpc::Server;
use crate::telemetry::metrics::Metrics;

/// Renders all metrics and appends `certificates`, with gzip compression if `headers` accept it. This blocks the thread.
pub(super) fn page(server: &Server, certificates: &str, headers: &HeaderMap) -> Response {
    refresh(server);
    let (content_type, text) =
        ([(header::CONTENT_TYPE, Metrics::CONTENT_TYPE)], server.metrics.render() + certificates);
    let accepted = headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !accepted.split(',').any(|encoding| encoding.trim() == "gzip") {
        return (content_type, text).into_response();
    }
    let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
    let written = compressed.write_all(text.as_ref()).and_then(|()| compressed.finish());
    (content_type, [(header::CONTENT_ENCODING, "gzip")], written.expect("writing to memory cannot fail"))
        .into_response()
}

fn refresh(server: &Server) {
    let (metrics, snapshot) = (&server.metrics, server.snapshot());
    let state = snapshot.state();
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let raft = &state.status.raft;
    metrics.has_leader.set(raft.leader.is_some().into());
    metrics.is_leader.set((raft.role == Role::Leader).into());
    metrics.is_learner.set(state.is_learner().into());
    metrics.voters.set(signed(raft.config.voters.len() as u64));
    metrics.proposals_committed.set(signed(raft.commit.max(state.status.applied).0));
    metrics.proposals_applied.set(signed(state.status.applied.0));
    metrics.revision.set(state.view.revision().0);
    metrics.compact_revision.set(state.view.compacted().0);
    metrics.restored_revision.set(state.view.restore().revision().map_or(0, |revision| revision.0));
    metrics.restore_awaited.set(state.view.restore().is_awaited().into());
    metrics.restore_paused.set(state.view.restore().is_paused().into());
    metrics.auth_revision.set(signed(state.view.auth().revision().0));
    if !state.view.is_unloaded() {
        metrics.keys.set(signed(state.view.keys()));
        metrics.quotas.refresh(state.view);
    }
    let index = (state.view.index_bytes(), server.memory.limits().index_bytes);
    for (holder, (held, limit)) in [("index", index), ("clients", server.memory.holdings.usage())] {
        metrics.memory_held.with_label_values(&[holder]).set(signed(held));
        metrics.memory_limit.with_label_values(&[holder]).set(signed(limit));
    }
    metrics.db_bytes.set(signed(state.db_bytes()));
    metrics.db_bytes_in_use.set(signed(state.db_bytes_in_use()));
    metrics.quota_bytes.set(state.quota_bytes().map_or(-1, signed));
    server.resources.report(metrics);
    server.migration.report(metrics, server.member.published().hash);
    let watchers = server.member.watchers();
    metrics.watchers.set(signed(watchers.watchers as u64));
    metrics.slow_watchers.set(signed(watchers.lagging as u64));
    metrics.alarms.reset();
    for alarm in server.signals(state.view).listed_alarms {
        let server = format!("{:x}", alarm.member_id);
        metrics.alarms.with_label_values(&[server.as_str(), alarm.alarm().as_str_name()]).set(1);
    }
}

/// Creates the counters of a health check, so that they are exported as 0 before its first run.
pub(super) fn count_checks(server: &Server, page: &str, check: &str) {
    for status in ["success", "error"] {
        server.metrics.health_checks.with_label_values(&[page, check, status]);
    }
}

/// Records the result of a health check.
pub(super) fn note_check(server: &Server, page: &str, check: &str, is_ok: bool) {
    let status = if is_ok { "success" } else { "error" };
    server.metrics.health_checks.with_label_values(&[page, check, status]).inc();
    server.metrics.health_check.with_label_values(&[page, check]).set(is_ok.into());
}
