//! The messages about room.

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

/// The leader's view of the cluster's room. etcd sends none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SpaceVerdict {
    /// Whether a shortage leaves no quorum of reachable voters with room.
    pub(super) lacks_room: bool,
    /// A copy of `lacks_room` that nobody reads. It is part of the encoding.
    pub(super) is_needed: bool,
    /// The logical size of the leader's store.
    pub store_bytes: u64,
}

/// A full follower's request, or the leader's answer to any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IndexMessage {
    /// Nobody sends this. It keeps the tags of the other variants.
    TooLarge,
    /// Asks for the size of the leader's index.
    WantSize,
    /// Asks for a snapshot, although the follower has stepped aside.
    WantSnapshot,
    /// The size of the leader's index.
    Size(u64),
}
