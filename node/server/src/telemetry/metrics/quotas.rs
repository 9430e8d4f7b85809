//! The metric of the prefix quotas.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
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
    /// The end of the last measurement's reuse, and whether that measurement has hidden the prefixes.
    reused_until: Mutex<Option<(Instant, bool)>>,
    always_hides: AtomicBool,
}

impl Quotas {
    pub(crate) const METRIC: &str = "quorate_prefix_quota_used_ratio";

    pub(super) fn new(new: &Registrar<'_>) -> Self {
        let help = "Usage of a prefix, or of its largest child, divided by the limit of its quota.";
        let used = new.add(GaugeVec::new(Opts::new(Self::METRIC, help), &["each", "prefix"]));
        Self { used, reused_until: Mutex::new(None), always_hides: AtomicBool::new(false) }
    }

    /// Hides the prefixes even without authentication, because the metrics have readers who cannot reach the keys.
    pub(crate) fn hide_prefixes(&self) {
        self.always_hides.store(true, Ordering::Relaxed);
    }

    /// Measures the quotas in `view`. This blocks the thread.
    ///
    /// The metrics need no login, so with authentication they report only the fullest quota, without its prefix.
    pub(crate) fn refresh(&self, view: &View) {
        let (mut reused_until, start) = (self.reused_until.lock().expect("no holder panics"), Instant::now());
        let hides = view.auth().is_enabled() || self.always_hides.load(Ordering::Relaxed);
        if reused_until.is_some_and(|(until, has_hidden)| start < until && has_hidden == hides) {
            return;
        }
        self.used.reset();
        for quota in quota::list(view) {
            let prefix = if hides { quota::HIDDEN_PREFIX.to_owned() } else { quota.prefix.escape_ascii().to_string() };
            let gauge = self.used.with_label_values(&[quota.each.to_string(), prefix]);
            gauge.set(gauge.get().max(quota.used_bytes as f64 / quota.limit_bytes as f64));
        }
        *reused_until =
            Some(start.elapsed()).filter(|time| *time > CHEAP).map(|time| (start + time * REUSE_FACTOR, hides));
    }
}
