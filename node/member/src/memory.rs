//! Limits the long-lived uses of a member's memory. [`crate::budget`] limits the requests and replies in flight.
//!
//! | Use | Limit | Decided in |
//! |---|---|---|
//! | connections, streams and watchers | the memory that is measured to be free | [`Holdings`] |
//! | the index, including the leases | the memory that full buffers leave | `quorate_core::replica::space` |
//! | the leases of one client | slightly below the limit of the index | [`LeaseOwners`] |
//!
//! The limit of the index does not depend on the load, because a member cannot give that memory back when its load rises.

mod accounts;
mod holdings;
mod leases;

use quorate_core::replica::space::IndexUsage;
use quorate_core::store::View;

pub use self::holdings::{Hold, Holdings};
pub use self::leases::LeaseOwners;
use crate::status::{Limit, Status};

/// The share of the memory that can be in use before anything is refused.
const USABLE_PERCENT: u64 = 90;

/// The limits that follow from a member's memory.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The memory of the process.
    pub memory_bytes: u64,
    /// The limit for [`View::index_bytes`].
    pub index_bytes: u64,
}

impl Limits {
    /// Returns the limits of a process with `memory_bytes`.
    #[must_use]
    pub fn new(memory_bytes: u64) -> Self {
        const FIXED_BYTES: u64 = 16 << 20;
        /// Buffers grow with the memory up to this size. Beyond it, only the row cache does.
        const AMPLE_BYTES: u64 = 2 << 30;
        const BUFFER_PART: u64 = 4;
        const ROW_CACHE_PART: u64 = 32;
        let buffer_bytes = FIXED_BYTES + memory_bytes.min(AMPLE_BYTES) / BUFFER_PART;
        let cache_bytes = memory_bytes.saturating_sub(AMPLE_BYTES) / ROW_CACHE_PART;
        Self { memory_bytes, index_bytes: usable(memory_bytes).saturating_sub(buffer_bytes + cache_bytes) }
    }

    /// Returns the size up to which an index stays readable while a snapshot is loaded.
    #[must_use]
    pub fn kept_index_bytes(self) -> u64 {
        const KEPT_PART: u64 = 8;
        self.index_bytes / KEPT_PART
    }

    /// Returns whether a process that uses `bytes` has reached the level at which clients are refused.
    #[must_use]
    pub fn is_tight(self, bytes: u64) -> bool {
        bytes >= usable(self.memory_bytes)
    }

    /// Measures the index of `view`, for the replica.
    #[must_use]
    pub fn index_usage(self, view: &View) -> IndexUsage {
        IndexUsage {
            bytes: view.index_bytes(),
            limit_bytes: self.index_bytes,
            is_compacting: view.is_compacting(),
            history_bytes: view.index_history_bytes(),
            logical_history_bytes: view.footprint().history_bytes,
        }
    }
}

/// Returns the part of `memory_bytes` that can be in use before anything is refused.
fn usable(memory_bytes: u64) -> u64 {
    percent(memory_bytes, USABLE_PERCENT)
}

fn percent(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}

/// Something that a client keeps open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A connection to a client port.
    Connection,
    /// A streaming call, or another call that can wait without end, such as a lock.
    Stream,
    /// A watcher on a watch stream.
    Watcher,
    /// A lease that was granted through this member.
    Lease,
}

/// A number for each [`Kind`].
pub type Counts = [u64; 4];

/// Returns the error for a `client` that already holds `count` of `kind`. Its message begins with `shortage`.
fn refusal(shortage: &str, client: &str, kind: Kind, count: u64) -> Status {
    let things = ["connections", "streams", "watchers", "leases"][kind as usize];
    let text = format!(
        "{shortage}, and client {client} already holds {count} {things}: release those that it no longer needs"
    );
    Status::exhausted(Limit::Memory, text)
}
