//! Runs real replicas through every schedule that differs from a scenario by up to `k` deviations.
//!
//! Without a deviation, messages and syncs happen in order and take no time. The search branches by cloning the run before
//! each of them. It counts runs instead of recognizing equal states, because times and random numbers make most states differ.

mod clients;
mod run;
mod scenario;

use quorate_core::knob::Knob;

use self::run::Run;
pub(crate) use self::scenario::Scenario;
use self::scenario::Step;
use crate::components::Outcome;
use crate::devices::name::Roster;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::oracles::{Oracle, Verdict, Violation};

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Explored {
    /// The number of runs that have passed.
    pub runs: u64,
    /// The first violation, with the scenario that replays it.
    pub failure: Option<(Violation, Scenario)>,
    /// The events of a search without deviations.
    pub log: Vec<String>,
}

/// Performs the runs that add exactly `deviations` to `scenario`. They are divided into `parts` by their first deviation.
#[must_use]
pub(crate) fn explore(scenario: &Scenario, deviations: usize, (part, parts): (u64, u64)) -> Explored {
    let mut scenario = scenario.clone();
    on_own_thread(move || {
        Knob::OfferLapseRounds.set(2);
        let (mut search, mut run) = (Search { part, parts, ..Search::default() }, Run::new(&scenario, deviations == 0));
        let verdict = catch_panic(|| {
            let outcome = run.bootstrap().and_then(|()| search.branch(&mut run, deviations));
            outcome.map_err(|error| Oracle::SmallRuns.violation(error.to_string()))
        });
        let rename = |text: &str| Roster::default().rename(text);
        let verdict = verdict.map_err(|violation| violation.redescribed(rename));
        let log = run.log.iter().flatten().map(|line| rename(line)).collect();
        scenario.deviations.append(&mut search.path);
        Explored { runs: search.runs, failure: verdict.err().map(|violation| (violation, scenario)), log }
    })
}

/// Performs a quarter of the runs with one deviation from one prepared scenario. `seed` selects them.
pub(super) fn trial(seed: u64) -> Verdict {
    let all = Scenario::prepared();
    let count = all.len() as u64;
    let failure = explore(&all[(seed % count) as usize], 1, (seed / count % 4, 4)).failure;
    failure.map_or(Ok(()), |(it, scenario)| Err(it.redescribed(|text| format!("{text}\n{scenario}"))))
}

#[derive(Default)]
struct Search {
    part: u64,
    parts: u64,
    first_deviations: u64,
    /// The deviations of the current run. They are kept here so that they survive a panic.
    path: Vec<(u32, Step)>,
    runs: u64,
}

impl Search {
    fn branch(&mut self, run: &mut Run<'_>, deviations: usize) -> Outcome {
        if deviations == 0 {
            return run.finish().map(|()| self.runs += 1);
        }
        while let Some(point) = run.next_point()? {
            for step in run.deviations() {
                self.first_deviations += u64::from(self.path.is_empty());
                if self.first_deviations % self.parts == self.part {
                    self.path.push((point, step));
                    let mut branch = run.clone();
                    branch.perform(step)?;
                    self.branch(&mut branch, deviations - 1)?;
                    self.path.pop();
                }
            }
        }
        Ok(())
    }
}
