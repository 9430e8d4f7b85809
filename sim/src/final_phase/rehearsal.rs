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
use crate::env::member::Process;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::swarm::{Setup, Stream};

mod admission;
mod allowances;
mod backup;
mod batches;
mod budget;
mod bulk;
mod duplicates;
mod elections;
mod etcd_entries;
mod integrity;
mod keys;
mod limits;
mod logins;
mod maintenance;
mod members;
mod observed;
mod pressure;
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

/// Each exercise, with its name and the number of rehearsals of which about one includes it.
const EXERCISES: &[(&str, u64, Exercise)] = &[
    ("exercise/keys", 3, keys::exercise),
    ("exercise/integrity", 8, integrity::exercise),
    ("exercise/v2-users", 4, v2_users::exercise),
    ("exercise/v2-history", 8, v2_history::exercise),
    ("exercise/namespace", 4, keys::exercise_namespace),
    ("exercise/users", 4, users::exercise),
    ("exercise/members", 4, members::exercise),
    ("exercise/maintenance", 4, maintenance::exercise),
    ("exercise/v2-requests", 4, v2_requests::exercise),
    ("exercise/budget", 4, budget::exercise),
    ("exercise/duplicates", 4, duplicates::exercise),
    ("exercise/usage", 4, usage::exercise),
    ("exercise/watch-hub", 4, watch_hub::exercise),
    ("exercise/allowances", 4, allowances::exercise),
    ("exercise/batches", 4, batches::exercise),
    ("exercise/boots", 4, duplicates::exercise_boots),
    ("exercise/bulk", 4, bulk::exercise),
    ("exercise/etcd-entries", 4, etcd_entries::exercise),
    ("exercise/permissions", 4, users::exercise_permissions),
    ("exercise/lists", 4, storage::exercise_lists),
    ("exercise/records", 4, storage::exercise_records),
    ("exercise/tree", 4, storage::exercise_tree),
    ("exercise/limits", 4, limits::exercise),
    ("exercise/user-sizes", 4, users::exercise_sizes),
    ("exercise/v2-waits", 4, v2_waits::exercise),
    ("exercise/admission", 2, admission::exercise),
    ("exercise/elections", 3, elections::exercise),
    ("exercise/logins", 2, logins::exercise),
    ("exercise/pressure", 2, pressure::exercise),
];

/// Performs the rehearsal, if the run ends with a leader whose state is correct.
pub(super) fn rehearse(env: &Env, oracles: &Oracles) -> Verdict {
    let rng = &mut env.setup.stream(Stream::Drill, 1_000);
    let leader = env.leader().filter(|leader| !env.is_diverged(*leader) && !env.is_state_lost(*leader));
    let process = leader.and_then(|leader| env.machines[leader].process.as_ref());
    let Some(process) = process.filter(|_| !env.is_embedded) else { return Ok(()) };
    perform_chosen(&env.setup, process, |_, one_in| rng.chance(1, one_in))?;
    let (mut member, published) = (Standalone::like(process), process.published());
    let reference = oracles.reference.as_ref().filter(|reference| reference.last_committed() == published.applied);
    let Some(reference) = reference.filter(|_| rng.chance(1, 8)) else { return Ok(()) };
    member.model = reference.model().clone();
    let restored = backup::round_trip(&published.view, &published.rows, &member.model, rng);
    (member.store, member.rows) = restored.map_err(|text| Oracle::Backup.violation(text))?;
    perform("the exercise after a restore", keys::exercise_restored, member, rng)
}

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    EXERCISES.iter().map(|(name, ..)| *name)
}

/// Performs exercises on empty stores with the settings of `process`.
pub(crate) fn perform_chosen(
    setup: &Setup,
    process: &Process,
    mut is_chosen: impl FnMut(&str, u64) -> bool,
) -> Verdict {
    let mut chosen = EXERCISES.iter().filter(|(name, one_in, _)| is_chosen(name, *one_in));
    chosen.try_for_each(|(name, _, exercise)| {
        perform(name, *exercise, Standalone::like(process), &mut setup.named_stream(name))
    })
}

fn perform(name: &str, exercise: Exercise, member: Standalone, rng: &mut Rng) -> Verdict {
    exercise(member, rng).map_err(|text| Oracle::Standalone.violation(format!("in {name}, {text}")))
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
