//! The table of `top` with the connections, streams, watchers and leases that each client keeps open.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_api::quorate::traffic::v1::SampleResponse;
use serde::Serialize;

use crate::commands::status::shorten;
use crate::escape;
use crate::json::{List, Map, object};

/// The name of each column, and the relative memory of the things that it counts.
const COLUMNS: [(&str, u64); 4] = [("connections", 120), ("streams", 60), ("watchers", 2), ("leases", 1)];

/// The clients that hold the most memory, summed over the members.
pub(super) struct Holders(Vec<(String, [u64; COLUMNS.len()])>);

impl Holders {
    pub(super) fn new(samples: &[SampleResponse], limit: usize) -> Self {
        let mut sums = BTreeMap::<_, [u64; COLUMNS.len()]>::new();
        for it in samples.iter().flat_map(|sample| &sample.holders) {
            let sums = sums.entry(escape::name(&it.name)).or_default().iter_mut();
            sums.zip([it.connections, it.streams, it.watchers, it.leases]).for_each(|(sum, count)| *sum += count);
        }
        let mut rows = Vec::from_iter(sums);
        rows.sort_by_key(|(_, counts)| {
            Reverse(counts.iter().zip(COLUMNS).map(|(count, it)| count * it.1).sum::<u64>())
        });
        rows.truncate(limit);
        Self(rows)
    }

    /// Returns no lines if all members are too old to report their holders.
    pub(super) fn lines(&self, name_width: usize) -> Vec<String> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let line = |name: &str, [connections, streams, watchers, leases]: [String; COLUMNS.len()]| {
            format!(
                "{:<name_width$} {connections:>17} {streams:>8} {watchers:>8} {leases:>8}",
                shorten(name, name_width)
            )
        };
        let rows = self.0.iter().map(|(name, counts)| line(name, counts.map(|count| count.to_string())));
        [String::new(), line("HELD BY", COLUMNS.map(|(name, _)| name.to_uppercase()))].into_iter().chain(rows).collect()
    }

    pub(super) fn json(&self) -> impl Serialize {
        List(self.0.iter().map(|(name, counts)| {
            let counts = Map(COLUMNS.iter().map(|(field, _)| *field).zip(counts));
            object! { name, #[serde(flatten)] counts }
        }))
    }
}
