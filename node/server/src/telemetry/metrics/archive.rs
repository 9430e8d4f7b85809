//! The metrics of the archive, which exist only with `--archive`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prometheus::{Gauge, IntCounter, IntGauge, IntGaugeVec, PullingGauge};
use quorate_archive::{Location, Recipients};
use quorate_member::archive::{Config, Report, Task};

use super::{Metrics, Registrar};

pub(crate) struct ArchiveMetrics {
    pub(crate) failures: IntCounter,
    failing: [(Task, IntGauge); Task::ALL.len()],
    /// The time for which this follower has not found the leader's uploads.
    pub(crate) lookup: IntGauge,
    gaps: IntCounter,
    gap_age: IntGauge,
    last_gap: Option<Instant>,
    fork_age: IntGauge,
    pub(crate) last_fork: Option<Instant>,
    oldest: IntGauge,
    timeline: Label,
    recipients_in_use: Label,
    encrypted_neighbor: Label,
    uploaded_bytes: IntCounter,
    is_writer: IntGauge,
    revision: IntGauge,
    /// The reported age, and the time of the report. A scrape adds the time since then, so a hung archiver is noticed.
    age: Arc<Mutex<Option<(Duration, Instant)>>>,
}

/// A metric that shows a text in its only label, and has no series without a text.
struct Label {
    gauges: IntGaugeVec,
    value: Option<String>,
}

impl Label {
    fn set(&mut self, value: Option<impl ToString>) {
        let value = value.map(|it| it.to_string());
        if value != self.value {
            self.gauges.reset();
            value.iter().for_each(|value| self.gauges.with_label_values(&[value]).set(1));
            self.value = value;
        }
    }
}

impl ArchiveMetrics {
    pub(crate) fn register(metrics: &Metrics, location: &Location, config: &Config, recipients: &Recipients) -> Self {
        let new = Registrar(&metrics.registry);
        let age = Arc::new(Mutex::new(None::<(Duration, Instant)>));
        let reported = Arc::clone(&age);
        new.add(PullingGauge::new(
            "quorate_archive_restorable_age_seconds",
            "Time since the archive's newest restorable state was current, or 0 if this member is not the writer.",
            Box::new(move || {
                let reported = *reported.lock().expect("no holder panics");
                reported.map_or(0, |(age, time)| (age + time.elapsed()).as_secs()) as f64
            }),
        ));
        new.add(Gauge::new("quorate_archive_interval_seconds", "The value of --archive-interval."))
            .set(config.segment_interval.as_secs_f64());
        new.add(Gauge::new("quorate_archive_retention_seconds", "The value of --archive-retention."))
            .set(config.retention.unwrap_or_default().as_secs_f64());
        new.info(
            "quorate_archive_recipients",
            "Identifies the keys in --archive-recipients.",
            "fingerprint",
            &fingerprint(recipients.keys()),
        );
        let place = location.place_name(&|name| std::env::var(name).ok().filter(|value| !value.is_empty()));
        new.info("quorate_archive_location", "The place that --archive names.", "url", &place);
        let failing =
            new.gauges("quorate_archive_failing_seconds", "Time for which a task has failed, or 0.", &["task"]);
        let label = |name, help, label| Label { gauges: new.gauges(name, help, &[label]), value: None };
        Self {
            failing: Task::ALL.map(|task| (task, failing.with_label_values(&[task_name(task)]))),
            lookup: failing.with_label_values(&["lookup"]),
            gap_age: new.gauge("quorate_archive_gap_age_seconds", "Time since this member counted a gap, or 0."),
            last_gap: None,
            fork_age: new.gauge("quorate_archive_fork_age_seconds", "Time since this member found a fork, or 0."),
            last_fork: None,
            oldest: new.gauge("quorate_archive_oldest_timestamp_seconds", "Oldest restorable time, or 0 if unknown."),
            recipients_in_use: label(
                "quorate_archive_recipients_in_use",
                "Identifies the keys for which this member encrypts, if it is the writer.",
                "fingerprint",
            ),
            timeline: label("quorate_archive_timeline", "The timeline that this member writes.", "id"),
            encrypted_neighbor: label(
                "quorate_archive_encrypted_neighbor",
                "An encrypted timeline in the archive, if this member is the writer and has no keys.",
                "id",
            ),
            failures: new.counter("quorate_archive_failures_total", "Number of failed requests to the archive."),
            gaps: new.counter("quorate_archive_gaps_total", "Number of times that changes were skipped or lost."),
            uploaded_bytes: new.counter("quorate_archive_uploaded_bytes_total", "Compressed bytes that were archived."),
            is_writer: new.gauge("quorate_archive_is_writer", "Whether this member writes the archive (1) or not (0)."),
            revision: new.gauge("quorate_archive_restorable_revision", "Newest revision known to be restorable, or 0."),
            age,
        }
    }

    /// Publishes `report`, and the `keys` in use. `uploaded_bytes` is the total since startup.
    pub(crate) fn update(&mut self, report: Option<&Report>, keys: &[String], new_gaps: u64, uploaded_bytes: u64) {
        for (task, gauge) in &self.failing {
            let failing = report.and_then(|report| report.failing.iter().find(|(failing, _)| failing == task));
            gauge.set(failing.map_or(0, |(_, time)| time.as_secs().max(1).cast_signed()));
        }
        self.last_gap = (new_gaps > 0).then(Instant::now).or(self.last_gap);
        for (gauge, last) in [(&self.gap_age, self.last_gap), (&self.fork_age, self.last_fork)] {
            gauge.set(last.map_or(0, |time| time.elapsed().as_secs().max(1).cast_signed()));
        }
        self.oldest.set(report.and_then(|it| it.oldest).map_or(0, |point| point.time.0.div_ceil(1_000).cast_signed()));
        self.timeline.set(report.and_then(|report| report.timeline));
        self.encrypted_neighbor.set(report.and_then(|report| report.encrypted_neighbor));
        self.recipients_in_use.set(report.map(|_| fingerprint(keys)));
        self.gaps.inc_by(new_gaps);
        *self.age.lock().expect("no holder panics") = report.map(|report| (report.age, Instant::now()));
        self.uploaded_bytes.inc_by(uploaded_bytes - self.uploaded_bytes.get());
        self.is_writer.set(report.is_some().into());
        self.revision.set(report.and_then(|report| report.restorable).map_or(0, |point| point.revision.0));
    }
}

fn fingerprint(keys: &[String]) -> String {
    Recipients::fingerprint_of(keys).unwrap_or_else(|| "none".to_owned())
}

/// Returns the name of `task` in metrics and logs.
pub(crate) fn task_name(task: Task) -> &'static str {
    match task {
        Task::Changes => "changes",
        Task::Base => "base",
        Task::Listing => "listing",
        Task::Head => "head",
        Task::Merge => "merge",
        Task::Deletion => "deletion",
    }
}
