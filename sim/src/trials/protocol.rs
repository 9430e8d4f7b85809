//! The protocol trials: check the timers and limits of replicas at their exact boundaries.

use std::time::Duration;

use quorate_core::rng::Rng;

use super::Outcome;

/// Fails the trial unless `found` equals `expected`.
macro_rules! same {
    ($what:literal, $found:expr, $expected:expr) => {
        let (found, expected) = ($found, $expected);
        require!(found == expected, "{}: found {found:?}, expected {expected:?}", format_args!($what));
    };
}

mod bootstrap;
mod group;
mod lag;
mod requests;
mod snapshots;
mod timers;

const NANO: Duration = Duration::from_nanos(1);
const SECOND: Duration = Duration::from_secs(1);

type Trial = fn(&mut Rng) -> Outcome;

const TRIALS: [(&str, Trial); 17] = [
    ("sole member", bootstrap::listen),
    ("bootstrap", |rng| (0..20).try_for_each(|_| bootstrap::decide(rng))),
    ("hung leader", lag::hung_leader),
    ("slow leader", lag::slow_leader),
    ("hung follower", lag::hung_follower),
    ("no commit", lag::no_commit),
    ("queue", requests::queue),
    ("forwarding", requests::forward),
    ("stuck proposal", requests::stuck),
    ("feature level", requests::park),
    ("strict change", |rng| (0..4).try_for_each(|_| requests::strict_change(rng))),
    ("chunk size", snapshots::pace),
    ("failed snapshot", snapshots::fail),
    ("unexpected chunk", snapshots::receive),
    ("compaction", timers::compact),
    ("lease timer", |rng| (0..10).try_for_each(|_| timers::lease(rng))),
    ("hash", requests::hashes),
];

/// Runs each trial with a chance of one in four.
pub(super) fn run(rng: &mut Rng) -> Outcome {
    for (name, trial) in TRIALS {
        if rng.chance(1, 4) {
            trial(rng).map_err(|error| format!("{name}: {error}"))?;
        }
    }
    Ok(())
}
