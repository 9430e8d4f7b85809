//! Replaces random streams, to sample other futures of the same run.
//!
//! From the time in [`Setup::future`](crate::plan::swarm::Setup::future) on, every part of the simulation draws from a
//! replaced stream. Scheduled faults and the requests of a script stay the same.

use quorate_core::rng::Rng;

/// Separates the replaced streams from all others.
const FUTURE: u64 = 0xF07;

/// Returns the stream that replaces `rng` in future number `sample`.
pub(crate) fn reseeded(rng: &Rng, sample: u64) -> Rng {
    rng.split(FUTURE).split(sample)
}
