//! The rehearsal of a restore, which follows the last step of a run.
//!
//! - `backup`: a member's backup holds exactly the state that follows from the log, and restores to that state.
//! - `standalone`: the store and the request handlers agree with a sequential model on a few *exercises*.
//!
//! An exercise runs without consensus or faults, so each request has one right answer and takes microseconds. That pays
//! for stores with thousands of keys, and for requests that would lock the other clients out of a cluster.

use std::fmt::{Debug, Display};

use quorate_core::rng::Rng;

use self::standalone::Standalone;
use crate::env::Env;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::swarm::{Stream, pick};

mod backup;
mod budget;
mod duplicates;
mod integrity;
mod keys;
mod limits;
mod maintenance;
mod members;
mod replies;
mod standalone;
mod storage;
mod usage;
mod users;
mod v2_history;
mod v2_requests;
mod v2_users;
mod v2_waits;
mod watch_hub;

/// The result of a check. The error describes the violation.
type Checked<T = ()> = Result<T, String>;

type Exercise = fn(Standalone, &mut Rng) -> Checked;

/// The longer exercises, each with its weight and its name. A rehearsal performs one of them, or a restore.
const EXERCISES: [(u64, (&str, Exercise)); 4] = [
    (3, ("keys", keys::exercise)),
    (1, ("integrity", integrity::exercise)),
    (2, ("v2 users", v2_users::exercise)),
    (1, ("v2 history", v2_history::exercise)),
];

/// The exercises that each rehearsal adds with a chance of one in four.
const CHEAP_EXERCISES: [(&str, Exercise); 15] = [
    ("namespace", keys::exercise_namespace),
    ("users", users::exercise),
    ("members", members::exercise),
    ("maintenance", maintenance::exercise),
    ("v2 requests", v2_requests::exercise),
    ("budget", budget::exercise),
    ("duplicates", duplicates::exercise),
    ("usage", |mut member, rng| usage::check_usage(&mut member, rng)),
    ("watch hub", watch_hub::exercise),
    ("lists", storage::exercise_lists),
    ("records", storage::exercise_records),
    ("tree", storage::exercise_tree),
    ("limits", limits::exercise),
    ("user sizes", users::exercise_sizes),
    ("v2 waits", v2_waits::exercise),
];

/// Performs the rehearsal, if the run ends with a leader whose state is correct.
pub(super) fn rehearse(env: &Env, oracles: &Oracles) -> Verdict {
    let rng = &mut env.setup.stream(Stream::Drill, 1_000);
    let leader = env.leader().filter(|leader| !env.is_diverged(*leader) && !env.is_state_lost(*leader));
    let process = leader.and_then(|leader| env.machines[leader].process.as_ref());
    let Some(process) = process.filter(|_| !env.is_embedded) else { return Ok(()) };
    let (mut member, published) = (Standalone::like(&process.server_state()), process.published());
    let (mut name, mut exercise) = pick(rng, &EXERCISES);
    let reference = oracles.reference.as_ref().filter(|reference| reference.last_committed() == published.applied);
    if let Some(reference) = reference.filter(|_| rng.chance(1, 8)) {
        member.model = reference.model().clone();
        let restored = backup::round_trip(&published.view, &published.rows, &member.model, rng);
        (member.store, member.rows) = restored.map_err(|text| Oracle::Backup.violation(text))?;
        (name, exercise) = ("keys after a restore", keys::exercise_restored);
    }
    perform(name, exercise, member, rng)?;
    for (name, exercise) in CHEAP_EXERCISES {
        if rng.chance(1, 4) {
            perform(name, exercise, Standalone::like(&process.server_state()), rng)?;
        }
    }
    Ok(())
}

fn perform(name: &str, exercise: Exercise, member: Standalone, rng: &mut Rng) -> Verdict {
    exercise(member, rng).map_err(|text| Oracle::Standalone.violation(format!("in the exercise \"{name}\", {text}")))
}

/// Requires that `found` equals `expected`. Long values are shown from shortly before their first difference.
fn same<T: PartialEq + Debug>(what: impl Display, found: T, expected: T) -> Checked {
    if found == expected {
        return Ok(());
    }
    let (found, expected) = (format!("{found:?}"), format!("{expected:?}"));
    let skipped = found.chars().zip(expected.chars()).take_while(|(a, b)| a == b).count().saturating_sub(200);
    let excerpt = |text: &str| text.chars().skip(skipped).take(600).collect::<String>();
    Err(format!("{:.2000}: found {}, expected {}", what.to_string(), excerpt(&found), excerpt(&expected)))
}

fn require(holds: bool, otherwise: impl Display) -> Checked {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}

fn succeeds<T>(what: &str, result: Result<T, impl Debug>) -> Checked<T> {
    result.map_err(|error| format!("{what} fails: {error:?}"))
}
