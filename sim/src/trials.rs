//! Short experiments with the faults that a cluster cannot survive, and with situations that a main run rarely reaches.
//!
//! The oracles of the main run require progress, so its faults must leave a quorum. A *trial* has no such limit, because
//! it works on disks of its own. It requires correct data or a refusal. Each run ends with trials that its seed chooses.

use quorate_core::rng::Rng;

use self::cluster::TrialCluster;
use crate::env::Env;
use crate::env::member::Process;
use crate::oracles::{Oracle, Verdict};
use crate::panics::{catch_panic, on_own_thread};
use crate::plan::swarm::{Setup, Stream};
use crate::trace::Kind;

/// Fails the trial with this message unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+).into());
        }
    };
}

mod backup;
mod cluster;
mod damage;
mod delays;
mod disaster;
mod front;
mod log;
mod log_model;
mod protocol;
mod rebuild;
mod refusals;
mod rows;
mod space;
mod stop;

/// The result of a part of a trial. Any error is a violation.
type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Runs the trials at the end of a run.
pub(crate) fn run(env: &mut Env) -> Verdict {
    let rng = &mut env.setup.stream(Stream::Disk, 1_000);
    let process = env.machines.iter().filter(|machine| machine.is_sound()).find_map(|it| it.process.as_ref());
    run_drawn(&env.setup, process, rng)?;
    env.trace.event(env.events.now(), Kind::Disk, 0, rng.next_u64(), &[], || "the trials have passed".into());
    Ok(())
}

/// Runs the trials of `seed`, except those that need the state of its main run.
///
/// # Errors
/// A trial has failed.
pub fn run_alone(seed: u64) -> Verdict {
    let setup = Setup::draw(seed);
    on_own_thread(move || catch_panic(|| run_drawn(&setup, None, &mut setup.stream(Stream::Disk, 1_000))))
}

/// Runs the log trial and those that the seed chooses. `process` has the final state of the main run.
fn run_drawn(setup: &Setup, process: Option<&Process>, rng: &mut Rng) -> Verdict {
    let kind = rng.below(12);
    log::run(rng).map_err(|error| Oracle::Recovery.violation(format!("log trial: {error}")))?;
    run_front(setup, &mut rng.split(0xF207))?;
    protocol::run(rng).map_err(|error| Oracle::Rules.violation(format!("protocol trial: {error}")))?;
    let mut on_cluster = |trial: fn(&mut TrialCluster, &mut Rng) -> Outcome| {
        let mut cluster = TrialCluster::new(setup, rng);
        trial(&mut cluster, rng).map_err(|error| format!("{error} (after: {})", cluster.steps.join("; ")).into())
    };
    let (name, outcome) = match kind {
        0..4 => ("disaster", on_cluster(disaster::run)),
        4 => ("survivor", on_cluster(rebuild::from_survivor)),
        5 => ("restore", on_cluster(rebuild::from_backup)),
        6 => return on_cluster(space::run).map_err(|error| Oracle::Space.violation(format!("space trial: {error}"))),
        7 => ("rows", process.map_or(Ok(()), |process| rows::run(process, rng))),
        8 => ("refusal", on_cluster(refusals::run)),
        9..11 => ("delay", on_cluster(delays::run)),
        _ => ("backup", process.map_or(Ok(()), |process| backup::run(process, rng))),
    };
    outcome.map_err(|error| Oracle::Recovery.violation(format!("{name} trial: {error}")))
}

/// Runs the front trial or the stop trial, if the seed has one.
fn run_front(setup: &Setup, rng: &mut Rng) -> Verdict {
    let (name, outcome) = match rng.below(8) {
        0..2 => ("front", front::run(rng)),
        2 => ("stop", stop::run(&mut TrialCluster::new(setup, rng), rng)),
        _ => return Ok(()),
    };
    outcome.map_err(|error| Oracle::Recovery.violation(format!("{name} trial: {error}")))
}

/// Draws a position in a list of this length.
fn below(rng: &mut Rng, len: usize) -> usize {
    usize::try_from(rng.below(len as u64)).expect("it is less than a length")
}
