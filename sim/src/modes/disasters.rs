//! Short experiments on whole members, with the faults that a cluster cannot survive.
//!
//! The oracles of the main run require progress, so its faults must leave a quorum. A *disaster trial* has no such limit,
//! because it works on disks of its own. It requires correct data or a refusal. Each run ends with those that its seed
//! chooses. A violation names its trial, which you can repeat alone, as in `quorate-sim --seed 7 disaster`.

use quorate_core::rng::Rng;

use self::Disaster::{OnCluster, OnFinalState};
use self::cluster::TrialCluster;
use self::recording::TrialRecorder;
use crate::components::store::keys::restore_and_use;
use crate::components::{Outcome, Test, below};
use crate::devices::name::Roster;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::member::Process;
use crate::env::timeline::{Timeline, TimelineEvent};
use crate::oracles::{Class, Oracle, Oracles, Verdict};
use crate::plan::swarm::{Setup, Stream, named_stream};

mod alarms;
pub(super) mod backup;
mod cluster;
mod counters;
mod damage;
mod delays;
mod disaster;
mod readiness;
pub(super) mod rebuild;
mod recording;
mod refusals;
mod stop;
mod tenants;

/// The code of a trial, which follows about one in `one_in` runs.
#[derive(Clone, Copy)]
pub(super) enum Disaster {
    /// Receives a cluster without members.
    OnCluster { one_in: u64, run: fn(&mut TrialCluster, &mut Rng) -> Outcome },
    /// Receives a member with the final state of the main run.
    OnFinalState { one_in: u64, run: fn(&Process, &mut Rng) -> Outcome },
}

pub(super) const TRIALS: &[Test<Disaster>] = tests! {
    /// Members serve correct data or refuse to start, after damage to the disks of any number of them.
    "disaster" => OnCluster { one_in: 3, run: disaster::run },
    /// A cluster that has lost its quorum is rebuilt from a survivor, with `--force-new-cluster`.
    "survivor" => OnCluster { one_in: 12, run: rebuild::from_survivor },
    /// A cluster that has lost its quorum is rebuilt from a backup.
    "restore" => OnCluster { one_in: 12, run: rebuild::from_backup },
    /// A running cluster refuses a request whose cause it cannot repair.
    "refusal" => OnCluster { one_in: 12, run: refusals::run },
    /// A member that is held at one step of a protocol catches up with the others.
    "delay" => OnCluster { one_in: 6, run: delays::run },
    /// A snapshot file of a run's final state restores to that state.
    "backup" => OnFinalState { one_in: 12, run: backup::run },
    /// A member that hears from no other member finishes each phase of its stop in time.
    "stop" => OnCluster { one_in: 8, run: stop::run },
    /// A new cluster waits for all of its members, and an excluded member stops serving.
    "member/readiness" => OnCluster { one_in: 8, run: readiness::run },
    /// Prefix quotas stop a noisy tenant at its limits, never refuse a quiet one, and count the bytes that a model counts.
    "tenants" => OnCluster { one_in: 2, run: tenants::run },
    /// A leftover `--force-new-cluster` removes no member and loses no write, and a second recovery is still possible.
    "leftover" => OnCluster { one_in: 12, run: rebuild::with_leftover_flag },
    /// The NOSPACE alarm of a quota ends once the store is well below that quota. An operator's alarm stays.
    "alarms" => OnCluster { one_in: 6, run: alarms::run },
    /// A cluster that is forced or restored repeatedly from the same data serves no revision that a client has seen.
    "counters" => OnCluster { one_in: 12, run: counters::run },
};

/// Runs the trials that the seed chooses, at the end of a run.
pub(super) fn follow_run(env: &mut Env, oracles: &Oracles) -> Verdict {
    restore_final_state(env, oracles)?;
    if env.setup.is_migration() || env.setup.skips_fsync() {
        return Ok(());
    }
    let (choices, mut digest) = (&mut env.setup.stream(Stream::Disk, 1_000), 0);
    let process = env.machines.iter().filter(|machine| machine.is_sound()).find_map(|it| it.process.as_ref());
    for trial in TRIALS {
        let (OnCluster { one_in, .. } | OnFinalState { one_in, .. }) = trial.body;
        if choices.chance(1, one_in) {
            let rng = &mut named_stream(env.setup.seed, trial.name);
            let (verdict, steps) = run(trial, &env.setup, process, rng, env.recorder.timeline.as_mut());
            if verdict.is_err() {
                env.recorder.note(env.events.now(), || TimelineEvent::TrialFailed { name: trial.name, steps });
            }
            oracles.suspicions.tolerate(verdict)?;
            digest ^= rng.next_u64();
        }
    }
    // The digest of the trials' random choices lets the check of determinism cover them.
    env.trace.event(env.events.now(), Kind::Cluster, 0, digest, &[], || "the trials have passed".into());
    Ok(())
}

/// Runs a trial with the inputs of `seed`. A small store replaces the final state of the main run.
pub(super) fn run_alone(trial: &Test<Disaster>, seed: u64) -> Verdict {
    let setup = Setup::draw(seed, None);
    let mut cluster = TrialCluster::new(&setup, &mut Rng::new(seed));
    if let OnFinalState { .. } = trial.body {
        let started = cluster.bootstrap(1).and_then(|()| cluster.write(3));
        started.map_err(|error| Oracle::Recovery.violation(format!("a sole member does not start: {error}")))?;
    }
    run(trial, &setup, cluster.processes().next(), &mut named_stream(seed, trial.name), None).0
}

/// Returns the trial's verdict, and the steps that have led to it. A violation includes these steps. If the timeline of
/// the `main_run` has states, it gets the timeline of a cluster that fails.
fn run(
    trial: &Test<Disaster>,
    setup: &Setup,
    final_state: Option<&Process>,
    rng: &mut Rng,
    main_run: Option<&mut Timeline>,
) -> (Verdict, Vec<String>) {
    match trial.body {
        OnCluster { run, .. } => {
            let mut cluster = TrialCluster::new(setup, rng);
            let main_run = main_run.filter(|timeline| timeline.states.is_some());
            cluster.recording = main_run.is_some().then(TrialRecorder::new);
            let outcome = run(&mut cluster, rng);
            let mut roster = Roster::default();
            cluster.nodes.iter().enumerate().for_each(|(machine, node)| roster.add(node.id, machine));
            let verdict = outcome.map_err(|error| {
                let text = format!("{error} (after: {})", cluster.steps.join("; "));
                trial.failure(&*Class::of(&*error).error(roster.rename(&text)))
            });
            if let (Err(violation), Some(recording), Some(main_run)) = (&verdict, cluster.recording.take(), main_run) {
                let about = (trial.name, violation.description().to_owned());
                main_run.trials.extend(recording.finish(
                    cluster.now,
                    (&cluster.nodes[..], &cluster.steps[..]),
                    &roster,
                    about,
                ));
            }
            (verdict, cluster.steps)
        }
        OnFinalState { run, .. } => {
            let outcome = final_state.map_or(Ok(()), |process| run(process, rng));
            (outcome.map_err(|error| trial.failure(&*error)), Vec::new())
        }
    }
}

/// In an eighth of the runs, compares a backup of the leader's final state with the reference model, and restores it.
fn restore_final_state(env: &Env, oracles: &Oracles) -> Verdict {
    let rng = &mut env.setup.stream(Stream::Drill, 1_000);
    let leader = env.leader().filter(|leader| !env.is_diverged(*leader) && !env.is_state_lost(*leader));
    let Some(process) = leader.and_then(|leader| env.machines[leader].process.as_ref()) else { return Ok(()) };
    let published = process.published();
    let reference = oracles.reference.as_ref().filter(|reference| reference.last_committed() == published.applied);
    let Some(reference) = reference.filter(|_| rng.chance(1, 8)) else { return Ok(()) };
    restore_and_use(&published.view, &published.rows, reference.model(), rng)
        .map_err(|error| Oracle::Backup.violation(error.to_string()))
}
