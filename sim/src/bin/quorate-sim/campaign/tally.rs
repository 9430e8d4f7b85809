//! The numbers that a campaign keeps for each piece.

use quorate_core::reach::Mark;
use quorate_sim::report::Totals;
use quorate_sim::time::SECOND;

use crate::marks;

/// The statistics of one or more pieces that passed. All tallies of a build have the same labels in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) seeds: u64,
    /// The number of variants of kept seeds. The other numbers do not include these runs.
    pub(super) variants: u64,
    /// The CPU time of the runs, without the determinism check.
    pub(super) cpu_millis: u64,
    pub(super) simulated_seconds: u64,
    /// The number of histories that the checker gave up on.
    pub(super) undecided: u64,
    /// The counters that are printed, from [`Totals::labelled`].
    pub(super) counters: Vec<(&'static str, u64)>,
    /// The counters that have a lower limit, from [`Totals::rare`].
    pub(super) rare_events: Vec<(&'static str, u64)>,
    /// How often each coverage mark was reached. Empty if this build does not count marks.
    pub(super) marks: Vec<(Mark, u64)>,
}

impl Tally {
    pub(super) fn new(seeds: u64, cpu_millis: u64, totals: &Totals, marks: Vec<(Mark, u64)>) -> Self {
        let (counters, rare_events) = (totals.labelled(), totals.rare().to_vec());
        let simulated_seconds = totals.simulated_nanos / SECOND;
        Self {
            seeds,
            variants: 0,
            cpu_millis,
            simulated_seconds,
            undecided: totals.undecided,
            counters,
            rare_events,
            marks,
        }
    }

    /// Returns a tally in which every number is 0.
    pub(super) fn zero() -> Self {
        Self::new(0, 0, &Totals::default(), marks::counts().into_iter().map(|(mark, _)| (mark, 0)).collect())
    }

    /// Returns every number, each with a unique name.
    pub(super) fn fields_mut(&mut self) -> Vec<(String, &mut u64)> {
        let Self { seeds, variants, cpu_millis, simulated_seconds, undecided, counters, rare_events, marks } = self;
        let mut fields = vec![
            ("seeds".into(), seeds),
            ("variants".into(), variants),
            ("CPU milliseconds".into(), cpu_millis),
            ("simulated seconds".into(), simulated_seconds),
            ("undecided".into(), undecided),
        ];
        fields.extend(counters.iter_mut().map(|(label, count)| (format!("counter: {label}"), count)));
        fields.extend(rare_events.iter_mut().map(|(label, count)| (format!("rare event: {label}"), count)));
        fields.extend(marks.iter_mut().map(|(mark, count)| (format!("mark: {}", mark.name()), count)));
        fields
    }

    /// Returns a copy of every number, with the names and order of [`Self::fields_mut`].
    pub(super) fn fields(&self) -> Vec<(String, u64)> {
        self.clone().fields_mut().into_iter().map(|(name, value)| (name, *value)).collect()
    }

    pub(super) fn add(&mut self, other: &Self) {
        for ((_, sum), (_, value)) in self.fields_mut().into_iter().zip(other.fields()) {
            *sum += value;
        }
    }
}
