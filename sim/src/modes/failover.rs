//! Runs the seeds of the main run in which the clients of `actors/failover_clients.rs` must keep working while a
//! minority of the members has the lasting faults of `final_phase/outage.rs`.

pub use crate::actors::failover_clients::{Counts, Flaw};
use crate::modes::report::Recording;
use crate::oracles::Violation;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::plan::schedule::Fault;
use crate::plan::swarm::{Choices, Setup};
use crate::simulation::World;

/// Each seed of this mode selects from this many seeds of the main run, of which about one in ten matches.
const CANDIDATES: u64 = 256;

/// Returns the seed of the main run that `seed` selects. `quorate-sim --scheduler queue --seed` repeats and shrinks that run.
#[must_use]
pub fn main_seed(seed: u64) -> u64 {
    let matches = |candidate: &u64| {
        let setup = Setup::generate(*candidate, Choices::default());
        setup.has_outage() && setup.requires_failover()
    };
    (0..).map(|n| seed.wrapping_mul(CANDIDATES).wrapping_add(n)).find(matches).expect("the search does not end")
}

/// Runs one seed.
///
/// # Errors
/// The first violation, and the faults that had been injected by then.
pub fn run(seed: u64, flaw: Option<Flaw>) -> Result<Counts, (Violation, Vec<Fault>)> {
    let setup = Setup::generate(main_seed(seed), Choices::default());
    on_own_thread(move || {
        let mut world = World::planned(setup, Recording::default());
        world.failover_clients().flaw = flaw;
        let verdict = catch_panic(|| world.run());
        match world.conclude(verdict) {
            None => Ok(world.failover_clients().counts),
            Some((violation, _)) => Err((violation, world.injected_faults())),
        }
    })
}
