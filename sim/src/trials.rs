//! Short experiments with the faults that a cluster cannot survive, and with situations that a main run rarely reaches.
//!
//! The oracles of the main run require progress, so its faults must leave a quorum. A *trial* has no such limit, because
//! it works on disks of its own. It requires correct data or a refusal. Each run ends with trials that its seed chooses.

use quorate_core::rng::Rng;

use self::Body::{OnCluster, OnFinalState, Plain};
use self::cluster::TrialCluster;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::member::Process;
use crate::final_phase::rehearsal;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::swarm::{Setup, Stream};

/// Fails the trial with this message unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+).into());
        }
    };
}

/// Fails the trial unless `found` equals `expected`.
macro_rules! same {
    ($what:literal, $found:expr, $expected:expr) => {
        let (found, expected) = ($found, $expected);
        require!(found == expected, "{}: found {found:?}, expected {expected:?}", format_args!($what));
    };
}

mod archive;
mod backup;
mod cluster;
mod damage;
mod delays;
mod disaster;
mod front;
mod log;
mod log_model;
mod member;
mod protocol;
mod rebuild;
mod refusals;
mod rows;
mod space;
mod stop;

/// The result of a part of a trial. Any error is a violation.
type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// A trial's name, the number of runs of which about one includes it, and its code.
type Trial = (&'static str, u64, Body);

#[derive(Clone, Copy)]
enum Body {
    Plain(fn(&mut Rng) -> Outcome),
    /// Receives a cluster without members.
    OnCluster(fn(&mut TrialCluster, &mut Rng) -> Outcome),
    /// Receives a member with the final state of the main run.
    OnFinalState(fn(&Process, &mut Rng) -> Outcome),
}

const RECOVERY: &[Trial] = &[
    ("log", 1, Plain(log::run)),
    ("disaster", 3, OnCluster(disaster::run)),
    ("survivor", 12, OnCluster(rebuild::from_survivor)),
    ("restore", 12, OnCluster(rebuild::from_backup)),
    ("rows", 12, OnFinalState(rows::run)),
    ("refusal", 12, OnCluster(refusals::run)),
    ("delay", 6, OnCluster(delays::run)),
    ("backup", 12, OnFinalState(backup::run)),
    ("stop", 8, OnCluster(stop::run)),
];

/// Trials, with the oracle that reports their failures.
type Family = (&'static [Trial], fn(String) -> Violation);

const FAMILIES: &[Family] = &[
    (RECOVERY, |text| Oracle::Recovery.violation(text)),
    (member::TRIALS, |text| Oracle::Recovery.violation(text)),
    (front::TRIALS, |text| Oracle::Rules.violation(text)),
    (protocol::TRIALS, |text| Oracle::Rules.violation(text)),
    (protocol::raft::TRIALS, |text| Oracle::Rules.violation(text)),
    (&[("space", 12, OnCluster(space::run))], |text| Oracle::Space.violation(text)),
    (&[("archive", 4, OnCluster(archive::run))], |text| Oracle::Archive.violation(text)),
];

/// Runs the trials that the seed chooses, at the end of a run.
pub(crate) fn run(env: &mut Env) -> Verdict {
    let rng = &mut env.setup.stream(Stream::Disk, 1_000);
    let process = env.machines.iter().filter(|machine| machine.is_sound()).find_map(|it| it.process.as_ref());
    let digest = run_chosen(&env.setup, process, |(_, one_in, _)| rng.chance(1, one_in))?;
    env.trace.event(env.events.now(), Kind::Disk, 0, digest, &[], || "the trials have passed".into());
    Ok(())
}

/// Returns the names of all trials and exercises.
pub fn names() -> impl Iterator<Item = &'static str> {
    FAMILIES.iter().flat_map(|(trials, _)| *trials).map(|(name, ..)| *name).chain(rehearsal::names())
}

/// Runs the trial or exercise `name` with the inputs of `seed`. A small store replaces the final state of the main run.
///
/// # Errors
/// It has failed.
pub fn run_alone(name: &'static str, seed: u64) -> Verdict {
    let setup = Setup::draw(seed);
    let run = move || {
        let mut cluster = TrialCluster::new(&setup, &mut Rng::new(seed));
        let started = cluster.bootstrap(1).and_then(|()| cluster.write(3));
        started.map_err(|error| Oracle::Recovery.violation(format!("a sole member does not start: {error}")))?;
        run_chosen(&setup, Some(cluster.process(0)), |(it, ..)| it == name)?;
        rehearsal::perform_chosen(&setup, cluster.process(0), |it, _| it == name)
    };
    on_own_thread(|| catch_panic(run))
}

/// Returns a digest of the trials' random choices, for the check of determinism.
fn run_chosen(
    setup: &Setup,
    process: Option<&Process>,
    mut is_chosen: impl FnMut(Trial) -> bool,
) -> Result<u64, Violation> {
    let mut digest = 0;
    for (trials, violation) in FAMILIES {
        for (name, _, body) in trials.iter().filter(|trial| is_chosen(**trial)) {
            let rng = &mut setup.named_stream(name);
            let outcome = match body {
                Plain(trial) => trial(rng),
                OnFinalState(trial) => process.map_or(Ok(()), |process| trial(process, rng)),
                OnCluster(trial) => {
                    let mut cluster = TrialCluster::new(setup, rng);
                    trial(&mut cluster, rng)
                        .map_err(|error| format!("{error} (after: {})", cluster.steps.join("; ")).into())
                }
            };
            outcome.map_err(|error| violation(format!("trial {name}: {error}")))?;
            digest ^= rng.next_u64();
        }
    }
    Ok(digest)
}

/// Draws a position in a list of this length.
fn below(rng: &mut Rng, len: usize) -> usize {
    usize::try_from(rng.below(len as u64)).expect("it is less than a length")
}
