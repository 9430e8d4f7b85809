//! Counts how often each limit was hit. `docs/reference/limits.md` describes the limits.
//!
//! The counters belong to the process, because its listeners know no member.

use std::sync::LazyLock;

use prometheus::core::{Collector as _, Metric as _};
use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, Opts};
pub(crate) use quorate_member::status::Limit;

const LABELS: &[&str] = Limit::LABELS;

static COUNTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Number of calls and connections that were refused, by limit.";
    IntCounterVec::new(Opts::new("quorate_refusals_total", help), &["limit"]).expect("the name is well-formed")
});

/// Counts one refusal, unless `limit` is `None`.
pub(crate) fn count_refusal(limit: impl Into<Option<Limit>>) {
    if let Some(limit) = limit.into() {
        COUNTS.with_label_values(&[LABELS[limit as usize]]).inc();
    }
}

/// Returns the counter of every limit, in the order of their declaration.
pub(super) fn collect() -> Vec<MetricFamily> {
    let mut families = COUNTS.collect();
    families[0].set_metric(LABELS.iter().map(|label| COUNTS.with_label_values(&[label]).metric()).collect());
    families
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_limit_is_documented() {
        let page = include_str!("../../../../../docs/reference/limits.md");
        for label in super::LABELS {
            assert!(page.contains(&format!("`{label}`")), "{label} is missing");
        }
    }
}
