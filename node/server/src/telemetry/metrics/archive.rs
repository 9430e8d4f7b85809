//! The metrics of the archive, which exist only with `--archive`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prometheus::{IntCounter, IntGauge, PullingGauge};
use quorate_member::archive::Report;

use super::{Metrics, Registrar};

pub(crate) struct ArchiveMetrics {
    pub(crate) failures: IntCounter,
    pub(crate) gaps: IntCounter,
    uploaded_bytes: IntCounter,
    is_writer: IntGauge,
    revision: IntGauge,
    /// The reported age, and the time of the report. A scrape adds the time since then, so a hung archiver is noticed.
    age: Arc<Mutex<Option<(Duration, Instant)>>>,
}

impl ArchiveMetrics {
    pub(crate) fn register(metrics: &Metrics) -> Self {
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
        Self {
            failures: new.counter("quorate_archive_failures_total", "Number of failed requests to the archive."),
            gaps: new.counter("quorate_archive_gaps_total", "Number of times that the archive has skipped changes."),
            uploaded_bytes: new.counter("quorate_archive_uploaded_bytes_total", "Compressed bytes that were archived."),
            is_writer: new.gauge("quorate_archive_is_writer", "Whether this member writes the archive (1) or not (0)."),
            revision: new.gauge("quorate_archive_restorable_revision", "Newest revision known to be restorable, or 0."),
            age,
        }
    }

    /// Publishes `report`. `uploaded_bytes` is the total since startup.
    pub(crate) fn update(&self, report: Option<&Report>, uploaded_bytes: u64) {
        *self.age.lock().expect("no holder panics") = report.map(|report| (report.age, Instant::now()));
        self.uploaded_bytes.inc_by(uploaded_bytes - self.uploaded_bytes.get());
        self.is_writer.set(report.is_some().into());
        self.revision.set(report.and_then(|report| report.restorable).map_or(0, |point| point.revision.0));
    }
}
