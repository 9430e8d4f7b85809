//! The measurements and messages from which [`super::memory`] learns the size of each index.

use bincode::{Decode, Encode};

/// A measurement of this member's index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexUsage {
    /// The memory that the index takes.
    pub bytes: u64,
    /// The memory that the index may take.
    pub limit_bytes: u64,
    /// Whether the index is about to shrink.
    pub is_compacting: bool,
}

/// A message about the size of the sender's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IndexMessage {
    /// The follower's index, or that of a snapshot, is too large.
    TooLarge,
    /// The follower's index is too large, but is being compacted.
    Shrinking,
    /// The follower's index is too large, but the leader's would fit.
    WantSnapshot,
    /// The size of the leader's index.
    Size(u64),
}
