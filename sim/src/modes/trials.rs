//! Finds and runs the tests that `quorate-sim trial` selects by name: component tests, disasters and whole runs.

use super::disasters;
use crate::components::Body::{Plain, Seed};
use crate::components::{COMPONENTS, Test};
use crate::oracles::Verdict;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::{self, Choices, Setup};

/// The trials that run a whole cluster with one feature.
const RUNS: &[Test] = tests! {
    /// Members protect their small disks from writes and slow backups, in the run of `--small-disks`.
    "space" => Seed(with_small_disks),

    /// Each state that an archive advertises restores correctly, under faults of the storage and the members.
    "archive" => Seed(archive),

    /// For a year with wrong clocks and a faulty storage, an archive has bounded costs, and each time is right or refused.
    "year" => Plain(|rng| crate::components::archive::run(365, rng)),
};

/// Performs the main run of `seed` with small disks.
fn with_small_disks(seed: u64) -> Verdict {
    let setup = Setup::generate(seed, Choices { has_small_disks: true, ..Choices::default() });
    Scheduler::Queue.run(setup, false).violation.map_or(Ok(()), |(violation, _)| Err(violation))
}

/// An entry of the catalogue of trials.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Trial {
    /// The component that the trial tests, or `disasters` or `runs`.
    pub group: &'static str,
    /// The name that selects the trial.
    pub name: &'static str,
    /// One sentence that says what the trial checks.
    pub about: &'static str,
}

impl Trial {
    /// Whether the trial tests one component, without a cluster.
    #[must_use]
    pub fn is_component_test(&self) -> bool {
        COMPONENTS.iter().any(|(component, _)| *component == self.group)
    }
}

/// Returns each test that has the seed as its only input, with its group.
fn tests() -> impl Iterator<Item = (&'static str, &'static Test)> {
    let groups = COMPONENTS.iter().copied().chain([("runs", RUNS)]);
    groups.flat_map(|(group, tests)| tests.iter().map(move |test| (group, test)))
}

/// Returns all trials, group by group.
pub fn catalogue() -> impl Iterator<Item = Trial> {
    let tests = tests().map(|(group, test)| (group, test.name, test.about));
    let disasters = disasters::TRIALS.iter().map(|trial| ("disasters", trial.name, trial.about));
    tests.chain(disasters).map(|(group, name, about)| Trial { group, name, about: about.trim() })
}

/// Returns the names of all trials.
pub fn names() -> impl Iterator<Item = &'static str> {
    catalogue().map(|trial| trial.name)
}

/// Runs the trial `name` with the inputs of `seed`.
///
/// # Errors
/// It has failed.
pub fn run_alone(name: &'static str, seed: u64) -> Verdict {
    on_own_thread(move || catch_panic(|| run(name, seed)))
}

fn run(name: &str, seed: u64) -> Verdict {
    match tests().find(|(_, test)| test.name == name) {
        Some((_, test)) => test.run(seed),
        None => disasters::TRIALS.iter().filter(|it| it.name == name).try_for_each(|it| disasters::run_alone(it, seed)),
    }
}

/// Runs the seed with this position among those that have the archiver.
fn archive(position: u64) -> Verdict {
    let seed = swarm::archive::nth_seed(position);
    let report = Scheduler::Queue.run(Setup::generate(seed, Choices::default()), false);
    let Some((violation, _)) = report.violation else { return Ok(()) };
    Err(violation.redescribed(|text| format!("{text} (in the run of `quorate-sim --seed {seed} --scheduler queue`)")))
}
