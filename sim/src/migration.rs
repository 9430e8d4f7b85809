//! The parts that a run has only if it migrates from a running etcd cluster.
//!
//! A run starts with three or five *model etcd members*, whose Raft shares no code with `core`. An operator replaces
//! them under load, and then switches or goes back. The model uses Quorate's store, so it cannot show that a real etcd
//! applies an entry differently. `quorate-jepsen` therefore migrates real clusters too.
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
//!
//! etcd's bbolt files, quota, alarms, lease checkpoints, v2 store and HTTP transport are not simulated. A migration has
//! no damaged disks, upgrades, huge entries or slow machines, and the oracles `reads`, `rolling`, `v2` and `space` do
//! not check it. When it models etcd 3.5 or 3.6, the model refuses a txn with a range that names a revision or belongs
//! to a user other than root. The members of those versions can disagree about the result of such a txn.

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
