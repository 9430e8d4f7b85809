//! The figures of a [what-if scenario](crate::plan::swarm::what_if), and the check of its expectations.
//!
//! The measurement ends with the faults. It begins with the first acknowledged write, so that the start of the cluster does
//! not count as a pause. If a fault comes before that write, it begins with that fault.

use super::evidence::Clue;
use super::{Class, Oracle, Violation};
use crate::devices::time::{MILLI, Nanos, format_seconds};
use crate::plan::schedule::expectation::{Expectation, Figure};
use crate::plan::swarm::Setup;

/// The value of one figure in one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) figure: Figure,
    pub(crate) value: u64,
    pub(crate) expectation: Option<Expectation>,
}

impl Measurement {
    pub(crate) fn is_missed(&self) -> bool {
        self.expectation.is_some_and(|expectation| !expectation.is_met_by(self.value))
    }
}

/// What the measuring clients have seen.
#[derive(Debug)]
pub(crate) struct Figures {
    expectations: Vec<Expectation>,
    /// The time of the first fault that lasts for a while or names a role, but not before the clients begin.
    first_fault: Nanos,
    /// The time at which the faults end.
    end: Nanos,
    /// Whether the run has reached that time.
    is_complete: bool,
    /// For each acknowledged write, when it began and when it was acknowledged.
    writes: Vec<(Nanos, Nanos)>,
    failed_calls: Vec<Nanos>,
    lost_leases: Vec<Nanos>,
    /// For each term that had a leader, when the clients first noticed it.
    elections: Vec<Nanos>,
}

impl Figures {
    pub(crate) fn new(setup: &Setup) -> Self {
        let fixed = setup.schedule.iter().filter(|it| it.fault.span() > 0).map(|it| it.at);
        let first_fault = fixed.chain(setup.aimed_faults.iter().map(|it| it.at)).min();
        Self {
            expectations: setup.what_if.iter().flat_map(|it| it.expectations.clone()).collect(),
            first_fault: first_fault.unwrap_or(Nanos::MAX).max(setup.clients_from),
            end: setup.duration,
            is_complete: false,
            writes: Vec::new(),
            failed_calls: Vec::new(),
            lost_leases: Vec::new(),
            elections: Vec::new(),
        }
    }

    /// Returns the time at which the measurement begins, even if no write has been acknowledged.
    pub(crate) fn first_fault(&self) -> Nanos {
        self.first_fault
    }

    pub(crate) fn observe_write(&mut self, began: Nanos, now: Nanos) {
        self.writes.push((began, now));
    }

    pub(crate) fn observe_failed_call(&mut self, now: Nanos) {
        self.failed_calls.push(now);
    }

    pub(crate) fn observe_lost_lease(&mut self, now: Nanos) {
        self.lost_leases.push(now);
    }

    /// Records that `terms` terms have had a leader. The first call at or after the end completes the measurement.
    pub(crate) fn observe_leaders(&mut self, now: Nanos, terms: usize) {
        if !self.is_complete {
            self.elections.resize(terms, now);
            self.is_complete = now >= self.end;
        }
    }

    /// Returns all figures, or none if the run has stopped before its faults ended.
    pub(crate) fn measurements(&self) -> Vec<Measurement> {
        let measure = |figure| {
            let expectation = self.expectations.iter().copied().find(|it| it.figure == figure);
            Measurement { figure, value: self.value(figure), expectation }
        };
        Figure::ALL.into_iter().filter(|_| self.is_complete).map(measure).collect()
    }

    /// Returns the first expectation that the run has missed, with the time of the last event that counts for it.
    pub(crate) fn first_miss(&self) -> Option<(Violation, Nanos)> {
        let Measurement { figure, value, expectation } =
            self.measurements().into_iter().find(Measurement::is_missed)?;
        let text = format!("{}, but the scenario has `{}`", figure.format(value), expectation?);
        let with_times = |times: &[Nanos]| match times {
            [] => (text.clone(), None, self.end),
            [only] => (format!("{text}\nat {}", format_seconds(*only)), Some(*only), *only),
            [first, .., last] => {
                (format!("{text}\nfrom {} to {}", format_seconds(*first), format_seconds(*last)), Some(*first), *last)
            }
        };
        let (text, since, at) = match figure {
            Figure::WritePause => with_times(&self.longest_pause()),
            Figure::WriteLatency => with_times(&[]),
            Figure::FailedCalls => with_times(&self.failed_calls),
            Figure::LostLeases => with_times(&self.lost_leases),
            Figure::LeaderChanges => with_times(self.leader_changes()),
        };
        let violation = match figure {
            Figure::WritePause => Oracle::WritePause.violation(text),
            Figure::WriteLatency => Oracle::WriteLatency.violation(text),
            Figure::FailedCalls => Oracle::FailedCalls.violation(text),
            Figure::LostLeases => Oracle::LostLeases.violation(text),
            Figure::LeaderChanges => Oracle::LeaderChanges.violation(text),
        };
        Some((violation.with_class(Class::MissedExpectation).involving(since.map(Clue::WaitedSince)), at))
    }

    fn value(&self, figure: Figure) -> u64 {
        match figure {
            Figure::WritePause => {
                let [from, to] = self.longest_pause();
                (to - from) / MILLI
            }
            Figure::WriteLatency => {
                let mut latencies = Vec::from_iter(self.writes.iter().map(|(began, ended)| ended - began));
                latencies.sort_unstable();
                // A run without any write must not meet a bound on the latency.
                latencies.get(latencies.len() / 2).unwrap_or(&self.end) / MILLI
            }
            Figure::FailedCalls => self.failed_calls.len() as u64,
            Figure::LostLeases => self.lost_leases.len() as u64,
            Figure::LeaderChanges => self.leader_changes().len() as u64,
        }
    }

    /// Returns the beginning and the end of the longest time without an acknowledged write.
    fn longest_pause(&self) -> [Nanos; 2] {
        let Some((_, first)) = self.writes.first() else { return [0, self.end] };
        let acknowledged = self.writes.iter().map(|(_, at)| *at);
        let times = Vec::from_iter([self.first_fault.min(*first)].into_iter().chain(acknowledged).chain([self.end]));
        *times.array_windows::<2>().max_by_key(|[from, to]| to - from).expect("there is a beginning and an end")
    }

    fn leader_changes(&self) -> &[Nanos] {
        self.elections.get(1..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::SECOND;
    use crate::plan::swarm::Choices;

    /// Returns the figures of a run of 10 s in which writes were acknowledged at these seconds.
    fn measured(lines: &str, seconds: &[u64]) -> Figures {
        let text = format!("set duration=10s\nexpect write-pause<4s\n{lines}");
        let mut figures = Figures::new(&Setup::from_text(None, 0, Choices::default(), &text).unwrap().0);
        seconds.iter().for_each(|at| figures.observe_write(at * SECOND - MILLI, at * SECOND));
        assert!(figures.measurements().is_empty() && figures.first_miss().is_none());
        figures.observe_leaders(10 * SECOND, 1);
        figures
    }

    #[test]
    fn a_pause_counts_until_the_end_but_not_before_the_first_write_or_fault() {
        let pause = |lines, seconds: &[u64]| measured(lines, seconds).value(Figure::WritePause);
        assert_eq!(pause("", &[5, 6, 8, 9]), 2_000);
        assert_eq!(pause("1s blackout", &[5, 6, 8, 9]), 4_000);
        assert_eq!(pause("", &[1, 2]), 8_000);
        assert_eq!(pause("", &[]), 10_000);
    }

    #[test]
    fn a_miss_names_the_line_and_the_time_of_the_pause() {
        assert_eq!(measured("", &[1, 4, 7]).first_miss(), None);
        let (violation, at) = measured("", &[1, 3, 7]).first_miss().unwrap();
        assert_eq!((violation.class(), at), (Class::MissedExpectation, 7 * SECOND));
        assert_eq!(violation.evidence, [Clue::WaitedSince(3 * SECOND)]);
        assert_eq!(
            violation.to_string(),
            "write-pause: 4s, but the scenario has `expect write-pause<4s`\nfrom 3.000 s to 7.000 s"
        );
    }
}
