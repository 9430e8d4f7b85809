//! A real Quorate member: quorate-core's machines over files, fjall, tokio and tonic.
//!
//! Modules outside feature `server` touch nothing of the world by themselves; the simulator runs the same code.

// Cargo unifies features, so another package in the same build could enable quorate-core's planted bugs.
#[cfg(feature = "server")]
const _: () = assert!(!quorate_core::HAS_MUTANTS, "a server is never built with quorate-core's feature `mutants`");
// Rare branches are counted there only.
#[cfg(feature = "server")]
const _: () = assert!(!quorate_core::reach::COUNTED, "a server is never built with quorate-core's feature `marks`");

#[cfg(not(feature = "mutants"))]
pub mod applier;
pub mod backend;
pub mod bolt;
#[cfg(not(feature = "mutants"))]
pub mod boot;
pub mod disk;
pub mod driver;
pub mod etcd_dir;
pub mod lifecycle;
#[cfg(not(feature = "mutants"))]
pub mod log_writer;
pub mod proxy;
#[cfg(not(feature = "mutants"))]
pub mod quorum_info;
#[cfg(feature = "server")]
pub mod server;
#[cfg(not(feature = "mutants"))]
pub mod service;
pub mod snapshot;
pub mod status;
pub mod url;
#[cfg(not(feature = "mutants"))]
pub mod wal;
#[cfg(not(feature = "mutants"))]
pub mod wire;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));
