//! Counts how often each limit was hit. `docs/reference/limits.md` describes the limits.
//!
//! The counters belong to the process, because its listeners know no member.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use quorate_member::status::Limit;

const LABELS: &[&str] = Limit::LABELS;

static COUNTS: [AtomicU64; LABELS.len()] = [const { AtomicU64::new(0) }; LABELS.len()];

/// Counts one refusal, unless `limit` is `None`.
pub(crate) fn count_refusal(limit: impl Into<Option<Limit>>) {
    if let Some(limit) = limit.into() {
        COUNTS[limit as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// Renders the counters in Prometheus text format.
pub(crate) fn render() -> String {
    let mut text = "# HELP quorate_refusals_total Number of calls and connections that were refused, by limit.\n\
                    # TYPE quorate_refusals_total counter\n"
        .to_owned();
    for (label, count) in LABELS.iter().zip(&COUNTS) {
        let count = count.load(Ordering::Relaxed);
        writeln!(text, "quorate_refusals_total{{limit=\"{label}\"}} {count}").expect("writing to memory cannot fail");
    }
    text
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
