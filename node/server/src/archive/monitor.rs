//! Turns the archiver's reports into log lines and metrics.

use std::time::{Duration, Instant};

use quorate_archive::Location;
use quorate_core::archive::Policy;
use quorate_member::archive::{Id, Reply, Report};
use tracing::{info, warn};

use crate::telemetry::metrics::archive::{ArchiveMetrics, task_name};

/// The shortest time between two warnings about failures, or about gaps.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Monitor {
    archive: String,
    metrics: ArchiveMetrics,
    /// The settings that were last in effect.
    policy: Policy,
    forked: Option<Id>,
    encrypted_neighbor: Option<Id>,
    /// The timeline and the number of gaps in the previous report.
    timeline: Option<Id>,
    gaps: u64,
    unlogged_gaps: u64,
    /// Whether a failure has been logged, and its end has not.
    is_failing: bool,
    /// The advice for the latest failed request.
    advice: Option<String>,
    last_failure_warning: Option<Instant>,
    last_gap_warning: Option<Instant>,
    last_lookup_warning: Option<Instant>,
}

impl Monitor {
    pub(super) fn new(location: &Location, flags: &Policy, metrics: ArchiveMetrics) -> Self {
        Self {
            archive: location.to_string(),
            metrics,
            policy: flags.clone(),
            forked: None,
            encrypted_neighbor: None,
            timeline: None,
            gaps: 0,
            unlogged_gaps: 0,
            is_failing: false,
            advice: None,
            last_failure_warning: None,
            last_gap_warning: None,
            last_lookup_warning: None,
        }
    }

    pub(super) fn observe_reply(&mut self, reply: &Reply) {
        if matches!(reply, Reply::Failed(_)) {
            self.metrics.failures.inc();
            self.advice = super::unit_advice(reply);
        }
    }

    /// Logs each change of the settings in effect.
    pub(super) fn observe_policy(&mut self, policy: &Policy, flags: &Policy) {
        if *policy == self.policy {
            return;
        }
        self.policy.clone_from(policy);
        let (recipients, retention_seconds) =
            (policy.recipients.join(","), policy.retention.unwrap_or_default().as_secs());
        if policy == flags {
            info!(recipients, retention_seconds, "the archive's policy now matches this member's flags");
        } else {
            warn!(
                recipients,
                retention_seconds,
                "the archive keeps the cluster's policy, which differs from this member's flags; see `quoratectl doctor`"
            );
        }
    }

    /// Processes the duration and the reason of a follower's `failure` to find the leader's uploads.
    pub(super) fn observe_lookup(&mut self, failure: Option<(Duration, &str)>) {
        self.metrics.lookup.set(failure.map_or(0, |(time, _)| time.as_secs().max(1).cast_signed()));
        if let Some((_, error)) = failure.filter(|_| may_warn(&mut self.last_lookup_warning)) {
            warn!(
                archive = self.archive,
                error, "cannot find the leader's uploads in the archive; check that all members share its storage"
            );
        }
    }

    /// Processes the result of a turn. There is no `report` unless this member writes the archive.
    pub(super) fn observe(&mut self, report: Option<&Report>, uploaded_bytes: u64) {
        let archive = self.archive.as_str();
        let (timeline, gaps) = report.map_or((None, 0), |report| (report.timeline, report.gaps));
        if let Some(timeline) = timeline.filter(|_| timeline != self.timeline) {
            info!(archive, timeline = timeline.to_string(), "this member writes the archive");
        }
        if let Some(forked) = report.and_then(|report| report.forked).filter(|forked| Some(*forked) != self.forked) {
            warn!(
                archive,
                timeline = forked.to_string(),
                "the archive has forked, because a copy of this cluster writes to it or the cluster has lost archived \
                 changes; continuing in a new timeline"
            );
            (self.forked, self.metrics.last_fork) = (Some(forked), Some(Instant::now()));
        }
        // Without a timeline, the report's error has the refusal to upload.
        let neighbor = timeline.and(report).and_then(|report| report.encrypted_neighbor);
        if let Some(timeline) = neighbor.filter(|_| neighbor != self.encrypted_neighbor) {
            warn!(
                archive,
                encrypted_timeline = timeline.to_string(),
                "continuing a plaintext timeline beside an encrypted one; restart the members with --archive-recipients"
            );
        }
        self.encrypted_neighbor = neighbor;
        let new_gaps = gaps.saturating_sub(self.gaps);
        (self.timeline, self.gaps, self.unlogged_gaps) = (timeline, gaps, self.unlogged_gaps + new_gaps);
        if self.unlogged_gaps > 0 && may_warn(&mut self.last_gap_warning) {
            let gaps = std::mem::take(&mut self.unlogged_gaps);
            warn!(
                archive,
                gaps,
                "the archive has a gap, because changes left memory before they were uploaded, or the \
                 storage has lost objects"
            );
        }
        match report {
            Some(Report { error: Some(error), failing, .. }) if may_warn(&mut self.last_failure_warning) => {
                let tasks = Vec::from_iter(failing.iter().map(|(task, _)| task_name(*task))).join(",");
                warn!(archive, tasks, error, advice = self.advice.as_deref(), "cannot update the archive");
                self.is_failing = true;
            }
            Some(Report { error: None, restorable: Some(point), .. }) if self.is_failing => {
                info!(archive, restorable_revision = point.revision.0, "the archive works again");
                self.is_failing = false;
            }
            _ => {}
        }
        self.metrics.update(report, &self.policy.recipients, new_gaps, uploaded_bytes);
    }
}

/// Returns whether the interval since the `last` warning has passed, and if so starts the next interval.
fn may_warn(last: &mut Option<Instant>) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
