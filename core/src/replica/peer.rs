//! The messages that members exchange. Raft's own messages are defined in [`raft`] and wrapped here.

#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use bincode::{Decode, Encode};

use super::space::{SpaceReport, SpaceVerdict};
use crate::blob::Source;
use crate::entry::Configuration;
use crate::request::Alarm;
use crate::{Blob, BootId, FeatureLevel, Incarnation, LeaseId, LogIndex, NodeId, Term, Ttl, raft};

/// A message from one member to another. It can be lost, duplicated or reordered. A build that does not know a message
/// logs a warning and drops it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A Raft message.
    Raft(raft::Message),
    /// Proposals that are forwarded to the leader.
    Forward {
        /// Encoded [`crate::operation::Proposal`]s.
        commands: Vec<Blob>,
        /// The number of times that a non-leader has relayed these proposals. The count is limited, because two members
        /// that each consider the other the leader would otherwise relay them forever.
        hops: u8,
    },
    /// Asks the leader for the read index, which is the index that must be applied before serving a read that starts
    /// now. (Raft thesis §6.4)
    ReadIndex {
        /// The request ID, which is unique among requests with the same `boot_id`.
        read: u64,
        /// The sender's boot ID. It lets the sender ignore replies to its earlier processes.
        boot_id: BootId,
    },
    /// The reply to [`PeerMessage::ReadIndex`] or [`PeerMessage::FollowersReadIndex`].
    ReadIndexReply {
        /// The request ID, copied from the request.
        read: u64,
        /// The requester's boot ID, copied from the request.
        boot_id: BootId,
        /// The read index, or `None` if the sender cannot confirm that it is the leader.
        index: Option<LogIndex>,
    },
    /// Asks the leader about a lease's timer, or about which members are reachable.
    LeaderRequest {
        /// The request ID, which is unique among requests with the same `boot_id`.
        request_id: u64,
        /// The sender's boot ID. It lets the sender ignore replies to its earlier processes.
        boot_id: BootId,
        /// The request.
        request: LeaderRequest,
    },
    /// The reply to [`PeerMessage::LeaderRequest`].
    LeaderReply {
        /// The request ID, copied from the request.
        request_id: u64,
        /// The requester's boot ID, copied from the request.
        boot_id: BootId,
        /// The reply, or `None` if the sender is not the leader.
        reply: Option<LeaderReply>,
    },
    /// The sender's state hashes, which the receiver compares with its own.
    Hashes {
        /// The incarnation of the sender's disk.
        incarnation: Incarnation,
        /// Pairs of a log index and the state hash after applying the entry at that index. An empty list asks for the
        /// receiver's latest hash.
        hashes: Vec<(LogIndex, u64)>,
        /// Whether the receiver must reply with its own hashes at these indexes, even if it has sent them before.
        wants_reply: bool,
    },
    /// A snapshot chunk from the leader.
    Snapshot(SnapshotChunk),
    /// Acknowledges a snapshot chunk, or reports that the follower needs no more chunks.
    SnapshotAck {
        /// The snapshot that is being transferred.
        snapshot: SnapshotId,
        /// A [`ChunkAck`], converted to a number.
        sequence: u64,
        /// If set, the follower durably has the state at this index and needs no more chunks. The index is the
        /// snapshot's or a later one.
        installed: Option<LogIndex>,
    },
    /// Notifies the receiver that its removal from the cluster has been committed.
    Removed,
    /// Asks the leader for the read index like [`PeerMessage::ReadIndex`], and also confirms that the sender currently
    /// follows the receiver. In a three-member cluster these two members form a quorum, so the leader needs no
    /// heartbeat round to confirm its leadership.
    FollowersReadIndex {
        /// The request ID, which is unique among requests with the same `boot_id`.
        read: u64,
        /// The sender's boot ID. It lets the sender ignore replies to its earlier processes.
        boot_id: BootId,
        /// The sender's term.
        term: Term,
        /// The incarnation of the sender's disk. The sender must be in state [`crate::entry::RecoveryState::Normal`].
        incarnation: Incarnation,
    },
    /// Asks the leader to raise the cluster to this feature level.
    WantLevel(FeatureLevel),
    /// Allows the leader to send further chunks of a snapshot before the earlier ones are acknowledged.
    SnapshotWindow {
        /// The snapshot that is being transferred.
        snapshot: SnapshotId,
        /// The follower holds chunks of this total size in memory until it can store them.
        bytes: u64,
    },
    /// Tells the leader that the sender lacks room, or has recovered.
    SpaceReport(SpaceReport),
    /// Tells a follower whether a quorum has room.
    SpaceVerdict(SpaceVerdict),
    /// Lets a follower commit entries before the leader does.
    Offer {
        /// The entries and the receiver.
        offer: raft::offer::Offer,
        /// The ID of a read index request for which the offer's index is a read index, although it may never commit.
        read: Option<u64>,
    },
    /// Tells a follower by how many bytes compression makes a snapshot smaller than its logical size.
    SnapshotSaving(u64),
    /// Asks for a snapshot or for the size of the leader's index, or reports that size.
    Index(super::space::IndexMessage),
    /// Confirms a follower's reads in one round trip.
    Poll(super::poll::PollMessage),
    /// Moves the leadership to a higher priority.
    Priority(super::priority::PriorityMessage),
    /// Tells the voters that their leader hands over because its links cannot carry the writes.
    Choked {
        /// The number of leaders in a row that have done so, including the sender.
        streak: u32,
    },
    /// Tells the voters how much a busy leader could commit before it handed over.
    Throughput {
        /// The size of the entries that committed per second.
        bytes_per_second: u64,
    },
    /// Tells a peer that a member has asked for its exclusion only in order to make room.
    RebuildForRoom {
        /// The alarm that would exclude it.
        alarm: Alarm,
        /// Whether the member has found since that its state is wrong.
        is_withdrawn: bool,
    },
    /// Tells the leader that calls of the sender's clients have failed, although the sender's own log and applier keep up.
    CallsFail,
    /// Helps the leader to decide how much history the cluster keeps.
    History(super::HistoryMessage),
    /// Asks a voter whether it could serve the sender's clients, because the sender's log or applier makes no progress.
    AreYouWell,
    /// The reply to [`PeerMessage::AreYouWell`]. A member that is not well sends none.
    Well {
        /// The last entry that the sender has applied.
        applied: LogIndex,
    },
}

impl PeerMessage {
    /// Returns whether the message may be large and is not urgent. The driver sends such messages separately, so that
    /// they do not delay other messages.
    ///
    /// Appends are not among them, because the leader resends an append that a heartbeat has overtaken.
    /// [`super::Replica::takes_bulk_stream`] keeps them from delaying all heartbeats on a slow link.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        matches!(self, Self::Snapshot(_) | Self::Forward { .. })
    }
}

/// A request that only the leader can answer. It is sent in [`PeerMessage::LeaderRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaderRequest {
    /// Renews a lease. (etcd: LeaseKeepAlive)
    KeepAlive(LeaseId),
    /// Queries a lease's remaining TTL. (etcd: LeaseTimeToLive)
    TimeToLive(LeaseId),
    /// Queries which members are reachable and which learners are in sync.
    Members,
}

/// The leader's reply to a [`LeaderRequest`]. It is sent in [`PeerMessage::LeaderReply`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaderReply {
    /// The TTL to which the lease was renewed, or `None` if the lease does not exist.
    KeptAlive(Option<Ttl>),
    /// A lease's TTLs. The receiver responds to its client only after it has applied `index`, so that the list of
    /// attached keys that it adds is at least as recent as the TTLs.
    TimeToLive {
        /// The granted and the remaining TTL, or `None` if the lease does not exist.
        left: Option<(Ttl, Ttl)>,
        /// The leader's applied index.
        index: LogIndex,
    },
    /// The reply to [`LeaderRequest::Members`].
    Members(MembersReport),
    /// The lease timers stand still, because a restore has paused the cluster.
    Paused,
}

/// The leader's view of the members' health, which is not part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MembersReport {
    /// The members that the leader has heard from within the last election timeout, including the leader itself.
    /// Members that are out of room are omitted.
    pub heard: Vec<NodeId>,
    /// The learners that have replicated at least 90% of the committed log.
    pub in_sync: Vec<NodeId>,
    /// The leader's applied index. The receiver uses the report only after it has applied this index, so that its
    /// member records are at least as recent as the leader's.
    pub index: LogIndex,
}

/// A follower's answer to a snapshot chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkAck {
    /// The chunk with this sequence number is stored.
    Stored(u64),
    /// The follower lacks the earlier chunks, for example after a restart, so the transfer must start again.
    StartOver,
}

/// Identifies one snapshot transfer. It is unique across members and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SnapshotId {
    /// The sender.
    pub member: NodeId,
    /// The sender's boot ID.
    pub boot_id: BootId,
    /// The number of this transfer among those that the sender's process has started.
    pub number: u64,
}

/// One chunk of a snapshot. Rows are in key order, both within a chunk and across chunks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct SnapshotChunk {
    /// The snapshot that the chunk belongs to.
    pub snapshot: SnapshotId,
    /// The sender's term. The receiver ignores the chunk if its own term is higher.
    pub term: Term,
    /// The chunk's sequence number. Numbers start at 0 and have no gaps.
    pub sequence: u64,
    /// The last log index that the snapshot includes.
    pub index: LogIndex,
    /// The term of the entry at `index`.
    pub index_term: Term,
    /// The Raft configuration at `index`.
    pub config: Configuration,
    /// The chunk's rows, as key-value pairs.
    pub rows: Vec<(Blob, Blob)>,
    /// Whether this is the final chunk.
    pub last: bool,
}
