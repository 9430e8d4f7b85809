//! Simulates a migration from a running etcd cluster to Quorate. `docs/internals/simulator.md` describes it.
//!
//! A run has its own event loop, so it does not affect the seeds of the other simulation.
//!
//! | File | Contents |
//! |---|---|
//! | `plan.rs` | the settings and the operator's steps that a seed draws |
//! | `world.rs`, `machine.rs`, `process.rs` | the event loop, and the machines on which either program runs |
//! | `etcd.rs` | the model of an etcd member |
//! | `quorate.rs` | a Quorate member with the real adapter |
//! | `operator.rs`, `clients.rs`, `faults.rs` | what happens to the cluster |
//! | `oracles.rs` | the checks |

mod call;
mod clients;
mod counts;
mod etcd;
mod faults;
mod machine;
mod operator;
mod oracles;
mod plan;
mod process;
mod quorate;
mod world;

pub use self::counts::{Count, Counts};
use self::world::World;
use crate::oracles::Violation;
use crate::run::{catch_panic, on_own_thread};
use crate::time::{Nanos, SECOND};

/// The result of one migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The trace hash.
    pub hash: u64,
    /// The situations that the run has reached.
    pub counts: Counts,
    /// The violation, if any, and the simulated time at which it was detected.
    pub violation: Option<(Violation, Nanos)>,
    /// One line per event, if that was requested.
    pub log: Option<Vec<String>>,
}

/// Runs the migration that `seed` draws. With `has_log`, the report includes one line per event.
#[must_use]
pub fn run(seed: u64, has_log: bool) -> Report {
    on_own_thread(move || {
        let mut world = World::new(seed, has_log);
        let violation = catch_panic(|| world.run()).err().map(|violation| (violation, world.now()));
        let mut counts = world.oracles.counts;
        counts.add(Count::Seconds, world.now() / SECOND);
        Report { hash: world.trace.hash(), counts, violation, log: world.trace.into_log() }
    })
}
