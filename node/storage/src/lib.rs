//! A member's data on a real disk.
//!
//! [`datadir`] locks and checks the data directory. Inside it, [`file_disk`] holds the files of the write-ahead log, and
//! [`fjall`](mod@fjall) holds the applied state. These two implement the storage traits of `quorate-member`, which the simulator
//! implements in memory. [`etcd_snapshot`] converts the snapshots that a member receives from an etcd leader.
//!
//! The other modules work on the data of a member that is not running:
//!
//! - [`restore`] creates a data directory from a snapshot file ([`snapshot_file`]).
//! - [`conversion`] converts etcd's data directory to Quorate's.
//! - [`offline`] implements the other `etcdutl` commands, such as `defrag`.

pub mod conversion;
pub mod datadir;
pub mod etcd_snapshot;
pub mod file_disk;
pub mod file_system;
pub mod fjall;
mod format_file;
pub mod histories;
pub mod misplaced;
mod naming;
pub mod offline;
pub mod parallel;
mod read_ahead;
pub mod restore;
pub mod room;
pub mod scratch;
pub mod snapshot_file;
