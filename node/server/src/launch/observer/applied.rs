//! Records the applier's throughput and latency, and logs slow batches.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use prometheus::local::LocalHistogram;
use quorate_core::Revision;
use quorate_core::command::Outcome;
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::{self, V3};
use quorate_core::replica::io::Input;
use quorate_core::store::LeaseChange;
use quorate_core::store::io::Applied;
use quorate_etcd::go::format_duration;
use quorate_member::applier::Figures;
use tracing::warn;

use crate::telemetry::metrics::{Metrics, observe};
use crate::telemetry::slow::{SlowLimits, Throttle};

pub(super) struct AppliedReporter {
    limits: SlowLimits,
    throttle: Throttle,
    /// One local histogram for each of [`KINDS`]. They are flushed to the shared metrics once per batch.
    durations: [LocalHistogram; KINDS.len()],
    /// The revision of the last compaction. `compacting` is when the removal of its rows began.
    compacted: Revision,
    compacting: Option<Instant>,
}

/// The kinds of results, with etcd's names for their requests.
const KINDS: [&str; 9] =
    ["Put", "DeleteRange", "Txn", "Compaction", "LeaseGrant", "LeaseRevoke", "Alarm", "Other", "Failed"];
const FAILED: usize = KINDS.len() - 1;

/// Returns the index of a result in [`KINDS`]. An error does not identify its request, so all errors share one kind.
fn kind(result: &Result<OperationResult, Error>) -> usize {
    match result {
        Ok(V3(Outcome::Put(_))) => 0,
        Ok(V3(Outcome::DeleteRange(_))) => 1,
        Ok(V3(Outcome::Txn(_))) => 2,
        Ok(V3(Outcome::Compact(_))) => 3,
        Ok(V3(Outcome::LeaseGrant(..))) => 4,
        Ok(V3(Outcome::LeaseRevoke(_))) => 5,
        Ok(V3(Outcome::Alarms(_))) => 6,
        Ok(_) => 7,
        Err(_) => FAILED,
    }
}

impl AppliedReporter {
    pub(super) fn new(metrics: &Metrics, limits: SlowLimits) -> Self {
        let durations = KINDS.map(|kind| {
            let success = if kind == KINDS[FAILED] { "false" } else { "true" };
            metrics.apply_durations.with_label_values(&["v3", kind, success]).local()
        });
        Self { limits, throttle: Throttle::default(), durations, compacted: Revision(-1), compacting: None }
    }

    /// Records a turn of the applier.
    pub(super) fn turn(
        &mut self,
        metrics: &Metrics,
        took: Duration,
        counts: &Figures,
        reports: &[Input],
        is_leader: impl Fn() -> bool,
    ) {
        metrics.puts.inc_by(counts.puts);
        metrics.put_bytes.add(i64::try_from(counts.put_bytes).unwrap_or(i64::MAX));
        metrics.deletes.inc_by(counts.deletes);
        metrics.txns.inc_by(counts.txns);
        if counts.compacted_rows > 0 {
            metrics.compacted_rows.inc_by(counts.compacted_rows);
            metrics.compaction_pause.observe(took.as_secs_f64() * 1000.0);
        }
        for input in reports {
            if let Input::Applied { applied, .. } = input {
                self.batch(metrics, took, applied, &is_leader);
            }
        }
    }

    fn batch(&mut self, metrics: &Metrics, took: Duration, applied: &Applied, is_leader: &impl Fn() -> bool) {
        observe(&metrics.backend_commit, took);
        let seconds = took.as_secs_f64();
        applied.results.iter().for_each(|(_, result)| self.durations[kind(result)].observe(seconds));
        self.durations.iter().for_each(LocalHistogram::flush);
        for change in &applied.leases {
            match change {
                LeaseChange::Granted(lease) => {
                    metrics.leases_granted.inc();
                    metrics.lease_ttl.observe(lease.ttl.0 as f64);
                }
                LeaseChange::Revoked(_) => metrics.leases_revoked.inc(),
                LeaseChange::Checkpointed(..) | LeaseChange::ExpiryRefused(_) => {}
            }
        }
        if applied.leases_expired > 0 && is_leader() {
            metrics.leases_expired.inc_by(applied.leases_expired);
        }
        if applied.compacted > self.compacted {
            self.compacted = applied.compacted;
            self.compacting.get_or_insert_with(Instant::now);
        }
        if took > self.limits.apply {
            self.warn(metrics, took, applied);
        }
    }

    #[cold]
    fn warn(&self, metrics: &Metrics, took: Duration, applied: &Applied) {
        metrics.slow_applies.inc();
        let Some(omitted) = self.throttle.admit(Instant::now()) else { return };
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        applied.results.iter().for_each(|(_, result)| *counts.entry(KINDS[kind(result)]).or_default() += 1);
        let request: Vec<String> = counts.iter().map(|(kind, count)| format!("{kind}:{count}")).collect();
        warn!(
            took = format_duration(took),
            expected_duration = format_duration(self.limits.apply),
            prefix = "",
            request = request.join(" "),
            entries = applied.hashes.len(),
            index = applied.index.0,
            omitted,
            "apply request took too long"
        );
    }

    /// Records that all rows made obsolete by compaction have been removed.
    pub(super) fn compacted(&mut self, metrics: &Metrics) {
        let Some(since) = self.compacting.take() else { return }; // The member has just started.
        metrics.compaction.observe(since.elapsed().as_secs_f64() * 1000.0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        metrics.last_compaction.set(i64::try_from(now).unwrap_or(i64::MAX));
    }
}
