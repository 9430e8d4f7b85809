//! The messages about room. Release 0.2.0 has the same encodings.

use bincode::{Decode, Encode};

/// A follower's report about its room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SpaceReport {
    /// The follower has room again.
    Recovered,
    /// The follower lacks room, but takes entries.
    Short,
    /// The follower lacks room, and takes no entries.
    Aside,
}

/// The leader's view of the cluster's room. etcd and the releases up to 1f126044 send none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SpaceVerdict {
    /// Whether a shortage leaves no quorum of reachable voters with room.
    pub(super) lacks_room: bool,
    /// Whether a short receiver must take entries. Only the releases up to 0.2.0 read this, because later ones always do.
    pub(super) is_needed: bool,
    /// The logical size of the leader's store.
    pub store_bytes: u64,
}

/// A full follower's request, or the leader's answer to any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IndexMessage {
    /// Only release 0.2.0 sends this instead of `WantSize`. It also lets a leader of that release raise NOSPACE.
    TooLarge,
    /// Asks for the size of the leader's index.
    WantSize,
    /// Asks for a snapshot, although the follower has stepped aside.
    WantSnapshot,
    /// The size of the leader's index.
    Size(u64),
}
