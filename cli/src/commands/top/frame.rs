//! One screen of `top`: the samples of all members, as rates per second.

use std::collections::BTreeMap;

use quorate_api::quorate::traffic::v1::{Counts, SampleResponse};
use serde::Serialize;

use super::holders::Holders;
use crate::commands::status::{sentences, shorten};
use crate::json::{List, Map, object};
use crate::print::{Show, Style, Text};
use crate::{escape, go};

/// The names of a column.
pub(super) struct Column {
    /// The value of `--sort`.
    pub(super) flag: &'static str,
    header: &'static str,
    field: &'static str,
}

pub(super) const COLUMNS: [Column; 6] = [
    Column { flag: "calls", header: "CALLS/S", field: "calls" },
    Column { flag: "writes", header: "WRITES/S", field: "writes" },
    Column { flag: "errors", header: "ERRORS/S", field: "errors" },
    Column { flag: "received", header: "RECV/S", field: "received_bytes" },
    Column { flag: "sent", header: "SENT/S", field: "sent_bytes" },
    Column { flag: "time", header: "TIME/S", field: "server_microseconds" },
];
/// The index of the server time in [`COLUMNS`].
const TIME: usize = 5;
/// The heading names the client with the most server time, if it has this many microseconds per second.
const NOTABLE_TIME: f64 = 50_000.0;

/// With these widths, a line has 80 columns.
const NAME_WIDTH: usize = 26;
const NUMBER_WIDTH: usize = 8;

/// The rate per second of each of [`COLUMNS`].
#[derive(Clone, Copy, Default, PartialEq)]
struct Rates([f64; COLUMNS.len()]);

/// The busiest names, and the sum of all others.
struct Ranking {
    rows: Vec<(Vec<u8>, Rates)>,
    others: Rates,
    /// The name with the most server time, even if it is not among the rows.
    costliest: Option<(Vec<u8>, Rates)>,
}

/// The output for one interval.
pub(super) struct Frame {
    /// The number of members that have delivered a sample.
    members: usize,
    /// The problem of each other member.
    missing: Vec<String>,
    total: Rates,
    clients: Ranking,
    prefixes: Ranking,
    holders: Holders,
}

fn columns(counts: &Counts) -> [u64; COLUMNS.len()] {
    [counts.calls, counts.writes, counts.errors, counts.received_bytes, counts.sent_bytes, counts.server_microseconds]
}

fn total(sample: &SampleResponse) -> [u64; COLUMNS.len()] {
    sample.total.as_ref().map(columns).unwrap_or_default()
}

impl Rates {
    fn of(counts: [u64; COLUMNS.len()], sample: &SampleResponse) -> Self {
        Self(counts.map(|count| count as f64 * 1e6 / sample.microseconds.max(1) as f64))
    }

    fn add(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, rate)| *sum += rate);
    }

    fn cells(self) -> [String; COLUMNS.len()] {
        let [calls, writes, errors, received, sent, time] = self.0;
        // A single call in a long interval must not look like none.
        let count =
            |rate: f64| if 0.0 < rate && rate < 9.95 { format!("{:.1}", rate.max(0.1)) } else { format!("{rate:.0}") };
        let size = |rate: f64| go::format_size(rate.ceil() as u64);
        [count(calls), count(writes), count(errors), size(received), size(sent), format!("{} ms", count(time / 1e3))]
    }

    fn json(self) -> impl Serialize {
        Map(COLUMNS.iter().zip(self.0).map(|(column, rate)| (column.field, (rate * 100.0).round() / 100.0)))
    }
}

impl Ranking {
    fn new(samples: &[SampleResponse], list: fn(&SampleResponse) -> &[Counts], sort: usize, limit: usize) -> Self {
        let (mut named, mut others) = (BTreeMap::<Vec<u8>, Rates>::new(), Rates::default());
        for sample in samples {
            let mut unnamed = total(sample);
            for row in list(sample) {
                named.entry(row.name.to_vec()).or_default().add(Rates::of(columns(row), sample));
                unnamed.iter_mut().zip(columns(row)).for_each(|(rest, count)| *rest = rest.saturating_sub(count));
            }
            others.add(Rates::of(unnamed, sample));
        }
        let mut rows = Vec::from_iter(named);
        let costliest = rows.iter().max_by(|(_, a), (_, b)| a.0[TIME].total_cmp(&b.0[TIME])).cloned();
        rows.sort_by(|(_, a), (_, b)| b.0[sort].total_cmp(&a.0[sort]));
        rows.drain(limit.min(rows.len())..).for_each(|(_, rates)| others.add(rates));
        Self { rows, others, costliest }
    }

    fn lines(&self, title: &str) -> Vec<String> {
        let line = |name: &str, cells: [String; COLUMNS.len()]| {
            let cells = cells.map(|cell| format!(" {cell:>NUMBER_WIDTH$}")).concat();
            format!("{:<NAME_WIDTH$}{cells}", shorten(name, NAME_WIDTH))
        };
        let mut lines = vec![String::new(), line(title, COLUMNS.map(|column| column.header.to_owned()))];
        for (name, rates) in &self.rows {
            lines.push(line(&if name.is_empty() { "(no key)".to_owned() } else { escape::name(name) }, rates.cells()));
        }
        lines.extend((self.others != Rates::default()).then(|| line("(others)", self.others.cells())));
        lines
    }

    fn json(&self) -> impl Serialize {
        List(self.rows.iter().map(|(name, rates)| {
            object! { name: escape::name(name), #[serde(flatten)] rates: rates.json() }
        }))
    }
}

impl Frame {
    /// Adds up `samples`, and keeps the `limit` names with the highest rate in column `sort`.
    pub(super) fn new(samples: &[SampleResponse], missing: Vec<String>, sort: usize, limit: usize) -> Self {
        let mut sum = Rates::default();
        samples.iter().for_each(|sample| sum.add(Rates::of(total(sample), sample)));
        let clients = Ranking::new(samples, |sample| &sample.clients, sort, limit);
        let prefixes = Ranking::new(samples, |sample| &sample.prefixes, sort, limit);
        Self { members: samples.len(), missing, total: sum, clients, prefixes, holders: Holders::new(samples, limit) }
    }

    fn lines(&self) -> Vec<String> {
        let members = match (self.members, self.missing.len()) {
            (1, 0) => "1 member".to_owned(),
            (members, 0) => format!("{members} members"),
            (members, missing) => format!("{members} of {} members", members + missing),
        };
        let [calls, _, _, received, sent, time] = self.total.cells();
        let heading = format!("Per second on {members}: {calls} calls, {received} received, {sent} sent.");
        let costliest = self.clients.costliest.iter().filter(|(_, rates)| rates.0[TIME] >= NOTABLE_TIME);
        let costliest = costliest.map(|(name, rates)| {
            format!("{} takes the most server time: {} of {time}.", String::from_utf8_lossy(name), rates.cells()[TIME])
        });
        let notes = sentences(costliest.chain(self.missing.iter().map(|problem| format!("{problem}."))).collect());
        let holders = self.holders.lines(NAME_WIDTH);
        [vec![heading], notes, self.clients.lines("CLIENT"), self.prefixes.lines("PREFIX"), holders].concat()
    }
}

impl Show for Frame {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.lines().iter().for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! {
            members: self.members,
            missing: &self.missing,
            total: self.total.json(),
            clients: self.clients.json(),
            prefixes: self.prefixes.json(),
            holders: self.holders.json(),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::quorate::traffic::v1::Holder;

    use super::*;

    #[test]
    fn members_are_added_as_rates_and_omitted_names_are_summed() {
        let row = |name: &'static str, calls| Counts {
            name: name.into(),
            calls,
            sent_bytes: 1000 * calls,
            server_microseconds: 600 * calls,
            ..Counts::default()
        };
        let holder = |name: &'static str, watchers| Holder {
            name: name.into(),
            connections: 1,
            streams: 2,
            watchers,
            leases: 3,
        };
        let sample = |microseconds| SampleResponse {
            microseconds,
            total: Some(row("", 100)),
            clients: vec![row("user:\x1b", 100)],
            prefixes: vec![row("/a/", 2), row("", 6), row("/b/", 90)],
            holders: vec![holder("a", 1), holder("b", 900), holder("c", 0)],
        };
        let frame = Frame::new(&[sample(1_000_000), sample(2_000_000)], vec!["m3 does not respond".to_owned()], 0, 2);
        let expected = r"Per second on 2 of 3 members: 150 calls, 0 B received, 150 kB sent.
user:\x1b takes the most server time: 90 ms of 90 ms.
m3 does not respond.

CLIENT                      CALLS/S WRITES/S ERRORS/S   RECV/S   SENT/S   TIME/S
user:\x1b                       150        0        0      0 B   150 kB    90 ms

PREFIX                      CALLS/S WRITES/S ERRORS/S   RECV/S   SENT/S   TIME/S
/b/                             135        0        0      0 B   135 kB    81 ms
(no key)                        9.0        0        0      0 B   9.0 kB   5.4 ms
(others)                        6.0        0        0      0 B   6.0 kB   3.6 ms

HELD BY                          CONNECTIONS  STREAMS WATCHERS   LEASES
b                                          2        4     1800        6
a                                          2        4        2        6";
        assert_eq!(frame.lines().join("\n"), expected);
    }
}
