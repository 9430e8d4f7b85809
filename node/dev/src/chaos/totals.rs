//! The sums for each kind of fault, over one run or over all seeds.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::hits::Hits;
use super::schedule::Fault;

#[derive(Clone, Default)]
pub(crate) struct Totals(pub(super) BTreeMap<Fault, Row>);

#[derive(Clone, Default)]
pub(super) struct Row {
    pub(super) injected: usize,
    /// The number of faults that have ended before the command exited.
    pub(super) ended: usize,
    /// The number of faults that have had their effect.
    pub(super) felt: usize,
    pub(super) hits: Hits,
    /// The latest known reason for a fault to have no effect.
    pub(super) reason: Option<String>,
}

impl Row {
    /// Returns why no fault of this kind was felt, or `None` if one was.
    pub(super) fn why_unfelt(&self) -> Option<&str> {
        (self.felt == 0).then(|| self.reason.as_deref().unwrap_or("the faults ended before its turn came"))
    }
}

impl Totals {
    pub(super) fn row(&mut self, fault: Fault) -> &mut Row {
        self.0.entry(fault).or_default()
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (fault, other) in &other.0 {
            let row = self.row(*fault);
            row.injected += other.injected;
            row.ended += other.ended;
            row.felt += other.felt;
            row.hits = row.hits.plus(other.hits);
            row.reason = other.reason.clone().or(row.reason.take());
        }
    }

    pub(crate) fn felt(&self) -> usize {
        self.0.values().map(|row| row.felt).sum()
    }

    /// Returns whether a fault of this kind has ended before the command exited.
    pub(crate) fn has_ended(&self, fault: Fault) -> bool {
        self.0.get(&fault).is_some_and(|row| row.ended > 0)
    }

    /// Returns the kinds that were never felt, each with a sentence that gives the reason.
    pub(crate) fn unfelt(&self) -> impl Iterator<Item = (Fault, String)> {
        self.0
            .iter()
            .filter_map(|(it, row)| Some((*it, format!("{} had no effect: {}.", it.name(), row.why_unfelt()?))))
    }

    pub(crate) fn table(&self) -> String {
        let mut table = "Fault          Injected  Felt   Calls  Streams  Dials\n".to_owned();
        for (fault, Row { injected, felt, hits: Hits { calls, streams, dials, .. }, .. }) in &self.0 {
            table += &format!("{:<14} {injected:8} {felt:5} {calls:7} {streams:8} {dials:6}\n", fault.name());
        }
        table
    }

    pub(crate) fn json(&self) -> Value {
        let entry = |(fault, row): (&Fault, &Row)| {
            let Hits { calls, streams, dials, .. } = row.hits;
            let fields = json!({
                "injected": row.injected, "felt": row.felt, "reason": row.why_unfelt(),
                "calls": calls, "streams": streams, "dials": dials,
            });
            (fault.name(), fields)
        };
        self.0.iter().map(entry).collect()
    }
}
