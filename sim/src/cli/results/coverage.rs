//! What the runs have covered. All values are sums by name, so those of several shards add up.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_core::reach::{self, Mark};
use serde::{Deserialize, Serialize};

use super::distribution::Distribution;
use crate::cli::run::Run;
use crate::env::situations::Situation;
use crate::migration::Count;
use crate::modes::report::Report;

type Sums = BTreeMap<String, u64>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Coverage {
    /// The counters of all runs except side runs and variants.
    pub(crate) counters: Sums,
    /// The runs by their [label](Run::label).
    pub(crate) kinds: BTreeMap<String, Tally>,
}

/// The sums for one kind or one schedule file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) runs: u64,
    pub(crate) wall_seconds: f64,
    /// The number of runs that were migrations.
    pub(crate) migrations: u64,
    /// Empty for a test, which has no events.
    pub(crate) counters: Sums,
    /// For each situation that the runs could have reached, the number of runs that did.
    pub(crate) situations: Sums,
    /// For each pair of features, the number of main runs in which both were active.
    pub(crate) pairs: Sums,
    /// For each coverage mark, the number of runs that reached it. Empty if the build does not count marks.
    pub(crate) marks: Sums,
    /// For a fault of a schedule file, the number of runs in which it did not happen.
    pub(crate) missed_faults: Sums,
    /// The figures of a what-if scenario, by their names.
    #[serde(default)]
    pub(crate) figures: BTreeMap<String, Distribution>,
}

fn add<N: Into<String>, C: Into<u64>>(sums: &mut Sums, counts: impl IntoIterator<Item = (N, C)>) {
    for (name, count) in counts {
        let sum = sums.entry(name.into()).or_default();
        *sum = sum.saturating_add(count.into());
    }
}

impl Coverage {
    /// Adds a run. `is_requested` is false for a side run or a variant.
    pub(crate) fn add(&mut self, run: &Run<'_>, report: &Report, took: Duration, is_requested: bool) {
        let tally = self.kinds.entry(run.label()).or_default();
        tally.runs += 1;
        tally.wall_seconds += took.as_secs_f64();
        if !run.kind.has_trace() {
            return;
        }
        if is_requested {
            add(&mut self.counters, report.counters());
        }
        add(&mut tally.counters, report.counters());
        if run.schedule.is_some() {
            add(
                &mut tally.missed_faults,
                BTreeSet::from_iter(&report.missed_faults).into_iter().map(|fault| (fault, true)),
            );
        }
        for measurement in &report.figures {
            tally
                .figures
                .entry(measurement.figure.to_string())
                .or_default()
                .merge(Distribution::of(run.seed, measurement));
        }
        if let Some(counts) = &report.migration {
            tally.migrations += 1;
            let wanted = Count::ALL.iter().filter(|count| **count != Count::Stalemates);
            return add(&mut tally.situations, wanted.map(|count| (count.label(), counts.get(*count) > 0)));
        }
        let has = |situation: &Situation| report.situations.contains(situation);
        let scenario = run.schedule.and_then(|_| run.plan().ok().flatten());
        let possible = scenario.map(|(setup, _)| Situation::possible_in(&setup));
        let counts = |it: &&Situation| has(it) || possible.as_ref().is_none_or(|possible| possible.contains(it));
        add(&mut tally.situations, Situation::ALL.iter().filter(counts).map(|it| (it.label(), has(it))));
        let marks = Mark::ALL.iter().filter(|_| reach::COUNTED);
        add(&mut tally.marks, marks.map(|mark| (mark.name(), report.marks >> *mark as u16 & 1 == 1)));
        if run.kind.is_main() {
            let name = |[one, other]: [Situation; 2]| format!("\"{}\" and \"{}\"", one.label(), other.label());
            add(&mut tally.pairs, Situation::pairs().map(|pair| (name(pair), pair.iter().all(has))));
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        add(&mut self.counters, other.counters);
        for (label, other) in other.kinds {
            let tally = self.kinds.entry(label).or_default();
            tally.runs = tally.runs.saturating_add(other.runs);
            tally.wall_seconds += other.wall_seconds;
            tally.migrations = tally.migrations.saturating_add(other.migrations);
            add(&mut tally.counters, other.counters);
            add(&mut tally.situations, other.situations);
            add(&mut tally.pairs, other.pairs);
            add(&mut tally.marks, other.marks);
            add(&mut tally.missed_faults, other.missed_faults);
            for (name, distribution) in other.figures {
                tally.figures.entry(name).or_default().merge(distribution);
            }
        }
    }

    /// Returns the names in one `table` of the tallies that no run of any kind has reached.
    pub(crate) fn unreached(&self, table: fn(&Tally) -> &Sums) -> Vec<String> {
        let mut sums = Sums::new();
        add(&mut sums, self.kinds.values().flat_map(table).map(|(name, runs)| (name, *runs)));
        sums.into_iter().filter(|(_, runs)| *runs == 0).map(|(name, _)| name).collect()
    }
}

impl Tally {
    pub(crate) fn counter(&self, label: &str) -> u64 {
        self.counters.get(label).copied().unwrap_or(0)
    }
}

/// Writes the contents of `counters.txt`.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const PAIRS_MAX: usize = 20;
        for (label, tally) in self.kinds.iter().filter(|(_, tally)| !tally.counters.is_empty()) {
            let mut pairs = Vec::from_iter(&tally.pairs);
            pairs.sort_by_key(|(_, runs)| **runs);
            pairs.truncate(PAIRS_MAX);
            for (title, rows) in [
                ("counters", Vec::from_iter(&tally.counters)),
                ("runs with each situation", Vec::from_iter(&tally.situations)),
                ("runs with the rarest pairs of features", pairs),
                ("runs with each coverage mark", Vec::from_iter(&tally.marks)),
                ("runs in which a fault did not happen", Vec::from_iter(&tally.missed_faults)),
            ] {
                if !rows.is_empty() {
                    writeln!(f, "{label}, {} runs: {title}", tally.runs)?;
                    rows.iter().try_for_each(|(name, count)| writeln!(f, "{count:>14}  {name}"))?;
                }
            }
        }
        writeln!(f, "mean microseconds per run:")?;
        self.kinds
            .iter()
            .try_for_each(|(label, it)| writeln!(f, "{label} {:.0}", it.wall_seconds * 1e6 / it.runs as f64))
    }
}
