//! A real Quorate member: quorate-core's machines over files, fjall, tokio and tonic.
//!
//! Modules outside feature `server` touch nothing of the world by themselves; the simulator runs the same code.

// Mistakes are planted in simulations only.
#[cfg(feature = "server")]
const _: () =
    assert!(!quorate_core::mutant::PLANTABLE, "a server is never built with quorate-core's feature `mutants`");
// Rare branches are counted there only.
#[cfg(feature = "server")]
const _: () = assert!(!quorate_core::reach::COUNTED, "a server is never built with quorate-core's feature `marks`");

pub mod applier;
pub mod backend;
pub mod bolt;
pub mod boot;
pub mod disk;
pub mod driver;
pub mod etcd_dir;
pub mod lifecycle;
pub mod log_writer;
pub mod proxy;
pub mod quorum_info;
#[cfg(feature = "server")]
pub mod server;
pub mod service;
pub mod snapshot;
pub mod status;
pub mod url;
pub mod wal;
pub mod wire;
