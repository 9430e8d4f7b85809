//! The metric of the prefix quotas.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use prometheus::{GaugeVec, Opts};
use quorate_core::store::View;
use quorate_member::service::quota;

use super::Registrar;

/// A measurement that takes less than this is repeated for every scrape.
const CHEAP: Duration = Duration::from_millis(100);
/// A slower one, which needs very many children of a prefix, is reused for this many times its duration.
const REUSE_FACTOR: u32 = 30;

#[derive(Debug)]
pub(crate) struct Quotas {
    used: GaugeVec,
    reused_until: Mutex<Option<Instant>>,
}

impl Quotas {
    pub(super) fn new(new: &Registrar<'_>) -> Self {
        let help = "Usage of a prefix, or of its largest child, divided by the limit of its quota.";
        let used = new.add(GaugeVec::new(Opts::new("quorate_prefix_quota_used_ratio", help), &["each", "prefix"]));
        Self { used, reused_until: Mutex::new(None) }
    }

    /// Measures the quotas in `view`. This blocks the thread.
    pub(crate) fn refresh(&self, view: &View) {
        let (mut reused_until, start) = (self.reused_until.lock().expect("no holder panics"), Instant::now());
        if reused_until.is_some_and(|until| start < until) {
            return;
        }
        self.used.reset();
        for quota in quota::list(view) {
            let labels = [quota.each.to_string(), quota.prefix.escape_ascii().to_string()];
            self.used.with_label_values(&labels).set(quota.used_bytes as f64 / quota.limit_bytes as f64);
        }
        *reused_until = Some(start.elapsed()).filter(|time| *time > CHEAP).map(|time| start + time * REUSE_FACTOR);
    }
}
