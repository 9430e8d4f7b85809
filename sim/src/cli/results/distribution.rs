//! The values that one figure of a what-if scenario has had in the seeds of a search.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::oracles::figures::Measurement;
use crate::plan::schedule::expectation::{Expectation, Figure};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Distribution {
    /// The scenario's bound, such as `<2s`.
    expected: Option<String>,
    /// The number of seeds that have missed the bound.
    missed: u64,
    min: u64,
    median: u64,
    p90: u64,
    p99: u64,
    max: u64,
    /// The lowest seed with the value `max`.
    worst_seed: u64,
    /// Each value with its number of seeds, in ascending order. Percentiles do not add up, so a merge needs these.
    values: Vec<(u64, u64)>,
}

impl Distribution {
    /// Returns the distribution of one seed.
    pub(super) fn of(seed: u64, measurement: &Measurement) -> Self {
        let value = measurement.value;
        Self {
            expected: measurement.expectation.map(Expectation::condition),
            missed: measurement.is_missed().into(),
            min: value,
            median: value,
            p90: value,
            p99: value,
            max: value,
            worst_seed: seed,
            values: vec![(value, 1)],
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        if self.values.is_empty() || (other.max, self.worst_seed) > (self.max, other.worst_seed) {
            self.worst_seed = other.worst_seed;
        }
        self.expected = other.expected;
        self.missed = self.missed.saturating_add(other.missed);
        for (value, seeds) in other.values {
            match self.values.binary_search_by_key(&value, |(value, _)| *value) {
                Ok(at) => self.values[at].1 = self.values[at].1.saturating_add(seeds),
                Err(at) => self.values.insert(at, (value, seeds)),
            }
        }
        [self.min, self.median, self.p90, self.p99, self.max] = [0, 50, 90, 99, 100].map(|it| self.percentile(it));
    }

    /// Whether the scenario has an expectation for this figure.
    pub(crate) fn is_bounded(&self) -> bool {
        self.expected.is_some()
    }

    fn seeds(&self) -> u128 {
        self.values.iter().map(|(_, seeds)| u128::from(*seeds)).sum()
    }

    /// Returns the lowest value that this percentage of the seeds does not exceed.
    fn percentile(&self, percent: u128) -> u64 {
        let (rank, mut seen) = ((self.seeds() * percent).div_ceil(100), 0);
        let reached = self.values.iter().find(|(_, seeds)| {
            seen += u128::from(*seeds);
            seen >= rank
        });
        reached.map_or(0, |(value, _)| *value)
    }
}

/// Returns a table with a heading and a line for each figure, or no lines if there are no figures.
pub(crate) fn table(figures: &BTreeMap<String, Distribution>) -> Vec<String> {
    let line = |name: &str, values: [String; 5], seed: &str, verdict: &str| {
        let values = String::from_iter(values.map(|value| format!("{value:>9}")));
        format!("{name:<14}{values}  {seed:<13}  {verdict}").trim_end().to_owned()
    };
    let row = |figure: Figure| {
        let it = figures.get(&figure.to_string())?;
        let verdict = it.expected.as_ref().map(|bound| match it.missed {
            0 => format!("{bound}: met"),
            missed => format!("{bound}: MISSED in {missed} of {} seeds", it.seeds()),
        });
        let values = [it.min, it.median, it.p90, it.p99, it.max].map(|value| figure.format(value));
        Some(line(&figure.to_string(), values, &it.worst_seed.to_string(), &verdict.unwrap_or_default()))
    };
    let heading = line("", ["min", "median", "p90", "p99", "max"].map(String::from), "worst seed", "expected");
    let heading = (!figures.is_empty()).then_some(heading);
    heading.into_iter().chain(Figure::ALL.into_iter().filter_map(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(seeds: impl Iterator<Item = u64>) -> Distribution {
        let expectation = Some("failed-calls<=44".parse().unwrap());
        let mut all = Distribution::default();
        for seed in seeds {
            let measurement = Measurement { figure: Figure::FailedCalls, value: seed / 2, expectation };
            all.merge(Distribution::of(seed, &measurement));
        }
        all
    }

    #[test]
    fn shards_add_up_to_the_distribution_of_all_seeds_in_any_order() {
        let whole = of(0..100);
        assert_eq!([whole.min, whole.median, whole.p90, whole.p99, whole.max], [0, 24, 44, 49, 49]);
        assert_eq!((whole.missed, whole.worst_seed), (10, 98));
        let mut merged = of((1..100).step_by(2));
        merged.merge(of((0..100).step_by(2).map(|seed| 98 - seed)));
        assert_eq!(serde_json::to_value(merged).unwrap(), serde_json::to_value(whole).unwrap());
    }
}
