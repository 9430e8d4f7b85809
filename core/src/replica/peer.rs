//! Messages between members, apart from those of consensus itself.

use alloc::vec::Vec;

use bincode::{Decode, Encode};

use crate::blob::Source;
use crate::entry::Configuration;
use crate::{Blob, Incarnation, LeaseId, LogIndex, NodeId, Term, Ttl, raft};

/// One message from a member to another. May be lost, duplicated and reordered.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum PeerMessage {
    /// Consensus.
    Raft(raft::Message),
    /// Proposals for the leader.
    Forward {
        /// Encoded [`crate::command::Envelope`]s.
        commands: Vec<Blob>,
        /// How often members that do not lead have passed them on. It is limited: two members that each take the other
        /// for the leader would send them back and forth.
        hops: u8,
    },
    /// Asks for the read index: what must be applied before a read that begins now. (Raft thesis §6.4)
    ReadIndex {
        /// Unique among the requests with the same `boot_id`.
        read: u64,
        /// The boot ID of the sender: a reply to an earlier process of it is ignored.
        boot_id: Incarnation,
    },
    /// Answer to [`PeerMessage::ReadIndex`].
    ReadIndexReply {
        /// As in the request.
        read: u64,
        /// As in the request.
        boot_id: Incarnation,
        /// The read index; `None` if this member cannot confirm that it leads.
        index: Option<LogIndex>,
    },
    /// Asks for what only the leader knows: from its lease timers, or about the members it hears.
    LeaderRequest {
        /// Unique among the requests with the same `boot_id`.
        request_id: u64,
        /// The boot ID of the sender: a reply to an earlier process of it is ignored.
        boot_id: Incarnation,
        /// What is asked.
        request: LeaderRequest,
    },
    /// Answer to [`PeerMessage::LeaderRequest`].
    LeaderReply {
        /// As in the request.
        request_id: u64,
        /// As in the request.
        boot_id: Incarnation,
        /// The answer; `None` if this member does not lead.
        reply: Option<LeaderReply>,
    },
    /// State hashes of the sender, for comparison.
    Hashes {
        /// The incarnation of the sender.
        incarnation: Incarnation,
        /// Each with the index of the entry after which it is the hash.
        hashes: Vec<(LogIndex, u64)>,
        /// The receiver is to send its own hashes at these indexes, even if it has done so before.
        wants_reply: bool,
    },
    /// A chunk of a snapshot, from the leader.
    Snapshot(SnapshotChunk),
    /// The receiver of a snapshot has stored a chunk, or needs no more of them.
    SnapshotAck {
        /// Which snapshot.
        snapshot: SnapshotId,
        /// The stored chunk, or `u64::MAX` if the receiver needs a snapshot from its beginning.
        sequence: u64,
        /// The receiver has this state, durably: that of the snapshot, or a newer one.
        installed: Option<LogIndex>,
    },
    /// The receiver was removed from the cluster, and that is committed.
    Removed,
    /// As [`PeerMessage::ReadIndex`], and the sender follows the receiver at this moment. With three members these two
    /// are a quorum, so the leader need not ask others whether it still leads.
    FollowersReadIndex {
        /// As in [`PeerMessage::ReadIndex`].
        read: u64,
        /// As in [`PeerMessage::ReadIndex`].
        boot_id: Incarnation,
        /// The sender's term.
        term: Term,
        /// The incarnation of the sender's disk, which is in state [`crate::entry::RecoveryState::Normal`].
        incarnation: Incarnation,
    },
}

impl PeerMessage {
    /// Whether the message is large and may wait: it is sent apart from the others, so that it delays none of them.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        matches!(self, Self::Snapshot(_))
    }
}

/// See [`PeerMessage::LeaderRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaderRequest {
    /// Renew the lease. (etcd: LeaseKeepAlive)
    KeepAlive(LeaseId),
    /// How much is left of the lease? (etcd: LeaseTimeToLive)
    TimeToLive(LeaseId),
    /// Which members can be reached, and which learners are in sync?
    Members,
}

/// See [`PeerMessage::LeaderReply`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaderReply {
    /// Renewed to this TTL; `None`: there is no such lease.
    KeptAlive(Option<Ttl>),
    /// What is left of the lease. The receiver tells its client once it has applied `index`, so that the attached keys
    /// it adds are not older than the answer.
    TimeToLive {
        /// Granted and remaining TTL; `None`: there is no such lease.
        left: Option<(Ttl, Ttl)>,
        /// The leader's applied index.
        index: LogIndex,
    },
    /// The state of the members.
    Members(MembersReport),
}

/// What the leader knows of the members that is in no record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MembersReport {
    /// The members heard within an election timeout, the leader among them.
    pub heard: Vec<NodeId>,
    /// The learners that have nearly all of the log.
    pub in_sync: Vec<NodeId>,
    /// The leader's applied index. The receiver uses the report once it has applied as much: its records of the members
    /// are as new then.
    pub index: LogIndex,
}

/// Identifies one transfer of a snapshot, over all members and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SnapshotId {
    /// The sender.
    pub member: NodeId,
    /// The sender's boot ID.
    pub boot_id: Incarnation,
    /// Counts the snapshots that this process has sent.
    pub number: u64,
}

/// Some rows of a snapshot. Over all chunks they are in key order.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct SnapshotChunk {
    /// Which snapshot.
    pub snapshot: SnapshotId,
    /// The sender's term: the receiver ignores a chunk of an earlier term than its own.
    pub term: Term,
    /// The chunk's number, from 0 without gaps.
    pub sequence: u64,
    /// The last index the snapshot contains.
    pub index: LogIndex,
    /// That index's term.
    pub index_term: Term,
    /// The configuration at that index.
    pub config: Configuration,
    /// The rows.
    pub rows: Vec<(Blob, Blob)>,
    /// Nothing follows.
    pub last: bool,
}
