//! The results of a command. They are the contents of `results.json`, from which the other files are derived.
//!
//! `docs/reference/simulator.md` documents the fields that other programs may use.

mod coverage;
pub(super) mod distribution;
mod junit;

use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use super::arguments::{Requirements, ResultFiles};
use super::run::Run;
use super::shard::Shard;
use crate::devices::time::{MILLI, Nanos};
use crate::explain::story::promise;
use crate::modes::report::Report;
use crate::oracles::{Class, Oracle, Violation};
pub(super) use coverage::{Coverage, Tally};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) passed: bool,
    pub(super) commit: String,
    /// Everything besides the commit that the shards of one search have in common.
    pub(super) settings: String,
    pub(super) requirements: Requirements,
    pub(super) shard: Shard,
    pub(super) scheduler: String,
    /// A failure that belongs to no single seed.
    pub(super) failure: Option<Problem>,
    /// The seeds that have finished, in ascending order.
    pub(super) seeds: Vec<SeedResult>,
    /// The number of planned seeds that have not finished.
    pub(super) seeds_left: u64,
    /// For each shard, the command that runs the same seeds again.
    pub(super) repeat: Vec<String>,
    /// For each shard with seeds left, the command that runs them.
    pub(super) remaining: Vec<String>,
    #[serde(flatten)]
    pub(super) coverage: Coverage,
}

/// The result of all runs that a seed has had.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SeedResult {
    pub(super) seed: u64,
    /// The hash of the first run that has a trace.
    pub(super) trace_hash: Option<String>,
    pub(super) wall_seconds: f64,
    /// Whether the checker gave up on a history.
    pub(super) undecided: bool,
    pub(super) failure: Option<Finding>,
    /// The suspicions that have not failed the search.
    pub(super) suspicions: Vec<Finding>,
}

/// A violation in one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Finding {
    /// The [label](Run::label) of the run.
    pub(super) kind: String,
    pub(super) oracle: String,
    pub(super) class: String,
    pub(super) promise: String,
    pub(super) message: String,
    pub(super) simulated_ms: u64,
    pub(super) command: String,
    /// How often a suspicion has occurred if that has failed the search, such as `4 of 90 seeds`.
    pub(super) recurrence: Option<String>,
    pub(super) explanation: Option<Explanation>,
}

/// What further runs have shown about a failure.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Explanation {
    /// The description of the violation in the run that the story tells.
    pub(super) description: String,
    pub(super) story: Vec<String>,
    /// The numbers of faults and requests before and after shrinking.
    pub(super) shrunk: Option<(usize, usize)>,
    /// How many other seeds have failed with the shrunk schedule, and how many were tried.
    pub(super) other_seeds: Option<(u64, u64)>,
    /// The command that repeats the shrunk run.
    pub(super) command: Option<String>,
}

/// A failure of a whole command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Problem {
    /// The type of the problem. It has this name so that a reader can treat all failures alike.
    pub(super) oracle: String,
    /// A headline, and possibly more lines.
    pub(super) message: String,
    pub(super) command: Option<String>,
}

impl Results {
    /// Returns the failed seeds. Contradictions come first and missed expectations last. Within a class, the lowest seed
    /// comes first, whichever thread has finished first.
    pub(super) fn failures(&self) -> Vec<(u64, &Finding)> {
        let mut failures = Vec::from_iter(self.seeds.iter().filter_map(|it| Some((it.seed, it.failure.as_ref()?))));
        failures.sort_by_key(|(seed, failure)| (!failure.is_contradiction(), failure.is_missed_expectation(), *seed));
        failures
    }

    pub(super) fn suspicions(&self) -> impl Iterator<Item = &Finding> {
        self.seeds.iter().flat_map(|result| &result.suspicions)
    }

    pub(super) fn json(&self) -> anyhow::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }

    pub(super) fn junit(&self) -> anyhow::Result<String> {
        Ok(junit::report(self).to_string()?)
    }

    /// Writes the files of `--json` and `--junit`.
    pub(super) fn write(&self, files: &ResultFiles) -> anyhow::Result<()> {
        if let Some(path) = &files.json {
            fs::write(path, self.json()?).with_context(|| format!("writing {}", path.display()))?;
        }
        if let Some(path) = &files.junit {
            fs::write(path, self.junit()?).with_context(|| format!("writing {}", path.display()))?;
        }
        Ok(())
    }
}

impl SeedResult {
    /// Adds a run of this seed, without its [main violation](Report::violation).
    pub(super) fn add(&mut self, run: &Run<'_>, report: &Report, took: Duration) {
        if run.kind.has_trace() {
            self.trace_hash.get_or_insert(format!("{:016x}", report.hash));
        }
        self.wall_seconds += took.as_secs_f64();
        self.suspicions.extend(report.further_suspicion.iter().map(|(it, at)| Finding::new(run, it, *at)));
        self.undecided |= report.totals.undecided > 0;
    }
}

impl Finding {
    pub(super) fn new(run: &Run<'_>, violation: &Violation, at: Nanos) -> Self {
        let check = if violation.kind() == Some(Oracle::Determinism) { " --check" } else { "" };
        Self {
            kind: run.label(),
            oracle: violation.oracle.into(),
            class: violation.class().to_string(),
            promise: if run.kind.has_trace() { promise(violation) } else { run.kind.about }.into(),
            message: violation.to_string(),
            simulated_ms: at / MILLI,
            command: run.command() + check,
            recurrence: None,
            explanation: None,
        }
    }

    pub(super) fn is_contradiction(&self) -> bool {
        self.class == Class::Contradiction.to_string()
    }

    pub(super) fn is_missed_expectation(&self) -> bool {
        self.class == Class::MissedExpectation.to_string()
    }

    /// Returns the message without the name of the oracle.
    pub(super) fn description(&self) -> &str {
        self.message.strip_prefix(&format!("{}: ", self.oracle)).unwrap_or(&self.message)
    }

    /// Returns the name under which a suspicion is counted. Unrelated false alarms must not add up, so each oracle has its
    /// own count in each kind.
    pub(super) fn source(&self) -> String {
        format!("{} in {}", self.oracle, self.kind)
    }
}

impl Problem {
    pub(super) fn new(oracle: &str, message: impl Into<String>) -> Self {
        Self { oracle: oracle.into(), message: message.into(), command: None }
    }

    /// Returns the problem that the files report until the command replaces them.
    pub(super) fn unfinished() -> Self {
        Self::new("interrupted", "the simulator was killed or has crashed, or it is still running")
    }
}
