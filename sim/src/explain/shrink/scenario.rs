//! Turns a shrunk run into a scenario, which has only the settings that matter.
//!
//! A setting matters if the run's own seed passes without it, or if clearly fewer other seeds fail without it. The seed
//! draws each setting that the file omits.

use super::Search;
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::oracles::Violation;
use crate::plan::schedule::file::Span;
use crate::plan::swarm::{Choices, Setup};

/// The number of other seeds that a scenario is tried with.
const OTHER_SEEDS: u64 = 20;

/// With fewer failures of other seeds, chance decides more than the settings do.
const FAILURES_MIN: u64 = 4;

/// A file is tried in this many further variations before the run's own seed counts as passing.
const VARIATIONS: u64 = 3;

/// Roles are tried in files with at most this many faults.
const AIMED_FAULTS_MAX: usize = 6;

/// The settings that give the operator its number in a script.
const OPERATOR_SETTINGS: [&str; 7] =
    ["clients", "watchers", "auth", "quota-bytes", "prefix-quotas", "auto-compaction", "lease-bursts"];

/// The lines of a scenario.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    /// The `set` lines, except for the variation.
    settings: Vec<String>,
    variation: u64,
    /// The links, the expectations, the faults and the script.
    events: Vec<String>,
}

impl Scenario {
    /// Returns the scenario that has every setting of `setup`.
    fn of(setup: &Setup) -> Self {
        let mut settings = setup.setting_lines();
        settings.retain(|line| name(line) != "variation");
        settings.extend([format!("set duration={}", Span(setup.duration)), "set thresholds=listed".into()]);
        Self { settings, variation: setup.variation, events: [setup.what_if_lines(), setup.timed_lines()].concat() }
    }

    pub(super) fn text(&self) -> String {
        let variation = (self.variation > 0).then(|| format!("set variation={}", self.variation));
        self.settings.iter().chain(&variation).chain(&self.events).map(|line| format!("{line}\n")).collect()
    }
}

/// Returns the name in a `set` line.
fn name(line: &str) -> &str {
    line.trim_start_matches("set ").split('=').next().unwrap_or_default()
}

impl Search<'_> {
    /// Writes the best run as a scenario, and removes the settings that do not matter.
    pub(super) fn make_scenario(&mut self) {
        let whole = Scenario::of(&self.best.setup);
        let Some(failure) = self.own_failure(&whole) else { return };
        self.adopt(failure);
        let failures = self.aim_faults();
        let needed = if failures >= FAILURES_MIN { (2 * failures).div_ceil(3) } else { 0 };
        let has_operator = self
            .best
            .setup
            .script
            .iter()
            .flat_map(|script| script.iter())
            .any(|action| Some(action.client) == self.best.setup.operator());
        let is_optional = |line: &&String| !(has_operator && OPERATOR_SETTINGS.contains(&name(line)));
        let optional = Vec::from_iter(whole.settings.iter().filter(is_optional).cloned());
        self.drop_settings(&optional, needed);
        let plain = Scenario { variation: 0, ..self.scenario() };
        if let Some(failure) = self.own_failure(&plain).filter(|(scenario, ..)| scenario.variation == 0) {
            self.adopt(failure);
        }
    }

    /// Writes the best run as a scenario with the settings that differ from the defaults, or from the seed's own values.
    pub(super) fn make_plain_scenario(&mut self) {
        let Some(failure) = self.own_failure(&Scenario::of(&self.best.setup)) else { return };
        self.adopt(failure);
        // Later settings depend on earlier ones, so they go first.
        for line in self.scenario().settings.iter().rev().filter(|line| name(line) != "members") {
            let mut candidate = self.scenario();
            candidate.settings.retain(|other| other != line);
            if self.read(&candidate, 0).as_ref() == Some(&self.best.setup) {
                self.best.scenario = Some(candidate);
            }
        }
    }

    /// Counts the other seeds that fail with the best scenario. They are not the seeds that have selected its settings.
    pub(super) fn count_recurrence(&mut self) {
        let Some(scenario) = self.best.scenario.clone() else { return };
        let (mut failed, mut tried) = (0, 0);
        while tried < OTHER_SEEDS && (tried == 0 || !self.is_over()) {
            tried += 1;
            failed += u64::from(self.fails_with(&scenario, tried));
        }
        self.best.recurrence = Some((failed, tried));
    }

    fn scenario(&self) -> Scenario {
        self.best.scenario.clone().expect("the first scenario has been adopted")
    }

    fn adopt(&mut self, (scenario, setup, violation): (Scenario, Setup, (Violation, Nanos))) {
        (self.best.scenario, self.best.setup, self.best.violation) = (Some(scenario), setup, violation);
        (self.tell)(&self.best);
    }

    /// Reads `scenario` for the seed that lies `offset` after the run's own.
    fn read(&self, scenario: &Scenario, offset: u64) -> Option<Setup> {
        let seed = self.best.setup.seed.wrapping_add(offset);
        Setup::from_text(Some(self.scheduler), seed, Choices::default(), &scenario.text()).ok().map(|(setup, _)| setup)
    }

    /// Returns the variation of `scenario` in which the run's own seed fails, with its setup and its violation.
    fn own_failure(&mut self, scenario: &Scenario) -> Option<(Scenario, Setup, (Violation, Nanos))> {
        for variation in [scenario.variation].into_iter().chain(1..=VARIATIONS) {
            let scenario = Scenario { variation, ..scenario.clone() };
            let setup = self.read(&scenario, 0)?;
            let violation = match setup == self.best.setup {
                true => Some(self.best.violation.clone()),
                false if self.is_over() && self.best.scenario.is_some() => return None,
                false => self.run(&setup),
            };
            if let Some(violation) = violation {
                return Some((scenario, setup, violation));
            }
        }
        None
    }

    fn fails_with(&mut self, scenario: &Scenario, offset: u64) -> bool {
        self.read(scenario, offset).and_then(|setup| self.run(&setup)).is_some()
    }

    /// Counts the failures among the seeds that select the settings. It stops when `enough` have failed, when `needed` are
    /// out of reach, or when the time is up.
    fn count_failures(&mut self, scenario: &Scenario, needed: u64, enough: u64) -> u64 {
        let mut failures = 0;
        for tried in 0..OTHER_SEEDS {
            if failures >= enough || failures + (OTHER_SEEDS - tried) < needed || self.is_over() {
                break;
            }
            failures += u64::from(self.fails_with(scenario, OTHER_SEEDS + 1 + tried));
        }
        failures
    }

    /// Replaces a fault's member with a role if more seeds then fail. Returns the number of seeds that fail.
    fn aim_faults(&mut self) -> u64 {
        let mut failures = self.count_failures(&self.scenario(), 0, OTHER_SEEDS);
        let lines =
            Vec::from_iter(self.best.setup.schedule.iter().map(|it| (it.to_string(), it.fault.named_members())));
        for (line, members) in lines.iter().filter(|_| lines.len() <= AIMED_FAULTS_MAX) {
            let [member] = members[..] else { continue };
            for role in ["leader", "follower"] {
                let mut candidate = self.scenario();
                let Some(event) = candidate.events.iter_mut().find(|event| *event == line) else { break };
                *event = line.replace(&format!("={}", Name(member)), &format!("={role}"));
                // One more failure could be chance.
                let needed = failures + 2;
                let Some(failure) = (needed <= OTHER_SEEDS).then(|| self.own_failure(&candidate)).flatten() else {
                    continue;
                };
                let count = self.count_failures(&failure.0, needed, OTHER_SEEDS);
                if count >= needed {
                    failures = count;
                    self.adopt(failure);
                }
            }
        }
        failures
    }

    /// Removes as many of these `set` lines as it can, while the own seed and `needed` others still fail: all of them, or
    /// else some of each half. Once the time is up, it removes only the values that the own seed draws anyway.
    fn drop_settings(&mut self, lines: &[String], needed: u64) {
        let mut candidate = self.scenario();
        candidate.settings.retain(|line| !lines.contains(line));
        // Other seeds must still be able to read the file, for example because they have the members that it names.
        let opens = |search: &Self, offset| {
            search.read(&candidate, offset).is_some() || search.read(&search.scenario(), offset).is_none()
        };
        if let Some(failure) = self.own_failure(&candidate)
            && (1..=2 * OTHER_SEEDS).all(|offset| opens(self, offset))
            && (self.count_failures(&failure.0, needed, needed) >= needed || self.is_over())
        {
            self.adopt(failure);
        } else if lines.len() > 1 {
            let (first, second) = lines.split_at(lines.len() / 2);
            self.drop_settings(second, needed);
            self.drop_settings(first, needed);
        }
    }
}
