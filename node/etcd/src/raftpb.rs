//! etcd's Raft entries and messages, which occur both in its files and between its members. (etcd: raftpb)

use bytes::Bytes;

/// An entry of etcd's log. (etcd: raftpb.Entry)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RawEntry {
    /// 0 for a request, 1 for a change of the membership.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// The term of the leader that created it.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The entry's index.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The encoded request or membership change. It is empty in a leader's first entry.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// The types of [`Message`] that members exchange. (etcd: raftpb.MessageType)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
#[allow(missing_docs)]
pub enum Kind {
    /// Stands for all types that etcd uses only within a member.
    Local = 0,
    Propose = 2,
    Append = 3,
    AppendReply = 4,
    Vote = 5,
    VoteReply = 6,
    Snapshot = 7,
    Heartbeat = 8,
    HeartbeatReply = 9,
    TransferLeader = 13,
    TimeoutNow = 14,
    ReadIndex = 15,
    ReadIndexReply = 16,
    PreVote = 17,
    PreVoteReply = 18,
}

/// A Raft message. (etcd: raftpb.Message)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Message {
    /// The type, which decides the meaning of the other fields.
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// The receiver.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    /// The sender, or for [`Kind::TransferLeader`] the member that is to lead.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// The sender's term. A pre-vote and its grant have the next term. Proposals and read requests must have 0.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// The term of the entry at `index`, or at `reject_hint` in a refusal.
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    /// The entry before `entries`, a candidate's last entry, the acknowledged or refused index, or the read index.
    #[prost(uint64, tag = "6")]
    pub index: u64,
    /// The entries to append or to propose. The only entry of a read request and its reply names the read.
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<RawEntry>,
    /// The leader's commit index.
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    /// The snapshot that follows this message. etcd 3.5 sends an empty one in every message.
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<Snapshot>,
    /// Whether the append or the vote is refused.
    #[prost(bool, tag = "10")]
    pub reject: bool,
    /// The last index at which the logs may match, if an append is refused.
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    /// The reads that a heartbeat confirms, or the reason for an election.
    #[prost(bytes = "bytes", tag = "12")]
    pub context: Bytes,
}

impl Message {
    /// The context of a vote request that the leader has asked for.
    pub const TRANSFER: &[u8] = b"CampaignTransfer";

    /// Creates a message whose other fields are empty.
    #[must_use]
    pub fn new(kind: Kind, from: u64, to: u64, term: u64) -> Self {
        Self { kind: kind.into(), from, to, term, ..Self::default() }
    }
}

/// The description of a snapshot. The database is sent after it. (etcd: raftpb.Snapshot)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Snapshot {
    /// The v2 store as JSON, with the members and the cluster's version.
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    /// The snapshot's position in the log.
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// (etcd: raftpb.SnapshotMetadata)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SnapshotMetadata {
    /// The configuration at `index`.
    #[prost(message, optional, tag = "1")]
    pub configuration: Option<ConfState>,
    /// The last entry that the snapshot contains.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// A Raft configuration. It is protobuf in a snapshot, and JSON in the database. (etcd: raftpb.ConfState)
#[derive(Clone, PartialEq, Eq, prost::Message, serde::Deserialize)]
pub struct ConfState {
    /// The voters.
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    #[serde(default)]
    pub voters: Vec<u64>,
    /// The learners.
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    #[serde(default)]
    pub learners: Vec<u64>,
}
