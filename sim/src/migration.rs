//! The parts that a run has only if it migrates from a running etcd cluster. `docs/internals/simulator.md` describes it.
//!
//! Quorate members, clients, faults and most oracles are those of every run. `plan/migration.rs` draws the steps.
//!
//! | File | Contents |
//! |---|---|
//! | `scene.rs` | takes the migration's events out of the event loop, and carries etcd's packets |
//! | `machine.rs`, `directory.rs` | which program a machine starts, and the conversion of its data |
//! | `guest.rs`, `etcd.rs`, `forced.rs` | the processes that the host does not run |
//! | `quorate.rs` | connects the adapter of a Quorate member to the network and the checks |
//! | `operator.rs`, `faults.rs` | the operator's steps, and the faults that depend on who runs etcd |
//! | `oracles.rs` | the checks of the migration's own invariants |

mod counts;
mod directory;
mod etcd;
mod faults;
mod forced;
mod guest;
mod machine;
mod operator;
mod oracles;
mod quorate;
mod scene;

pub(crate) use self::counts::{Count, Counts};
pub(crate) use self::scene::Migration;
