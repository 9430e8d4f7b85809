//! The inputs and outputs of a [`Replica`].

use alloc::sync::Arc;
use alloc::vec::Vec;

#[cfg(doc)]
use super::Replica;
use super::{Discard, PeerMessage, RevisionAges, SnapshotId, TransferReport};
use crate::auth::Author;
use crate::entry::{Entry, Record};
use crate::error::Error;
use crate::operation::{Operation, OperationResult};
use crate::raft::eviction::LogRead;
use crate::request::Alarm;
use crate::store::io::Applied;
use crate::store::{Footprint, LeaseRecord, Members, StateHash};
use crate::{Blob, FeatureLevel, Generation, LeaseId, LogIndex, NodeId, RequestId, Revision, Term, Ttl, WriteId, raft};

/// A client request that involves consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Replicates and applies an operation. The response is [`Response::Outcome`].
    Command(Operation),
    /// Replicates and applies an operation on behalf of a user. The response is [`Response::Outcome`]. While
    /// authentication is enabled, most operations fail without a user.
    CommandBy(Author, Operation),
    /// Waits until this member has applied every write that any member acknowledged before this request. The response
    /// is [`Response::Readable`].
    ReadIndex,
    /// Works as [`Request::ReadIndex`], but fails at once if no leader is known, and times out after one election timeout.
    /// It is for calls that use the local state if there is no quorum.
    TryReadIndex,
    /// Renews a lease. The leader performs the renewal after a quorum has confirmed its leadership. It waits for the
    /// applier only if an unapplied entry grants or revokes this lease. The response is [`Response::KeptAlive`].
    KeepAlive(LeaseId),
    /// Queries the remaining TTL of a lease, as measured by the leader's clock. This member responds with
    /// [`Response::TimeToLive`] once it has reached the applied index that the leader had when it answered.
    TimeToLive(LeaseId),
    /// Transfers leadership to the given member. The response is [`Response::Transferred`], sent once the new leader is
    /// known. The request fails if this member is not the leader.
    Transfer(NodeId),
}

/// The response to a successful [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    /// The result of a [`Request::Command`] or [`Request::CommandBy`].
    Outcome(OperationResult),
    /// The response to [`Request::ReadIndex`]. The published view of the store is now recent enough for a linearizable
    /// read.
    Readable,
    /// The response to [`Request::KeepAlive`]. It contains the granted TTL, or `None` if the lease does not exist.
    KeptAlive(Option<Ttl>),
    /// The response to [`Request::TimeToLive`]. It contains the granted and the remaining TTL, or `None` if the lease
    /// does not exist.
    TimeToLive(Option<(Ttl, Ttl)>),
    /// The response to [`Request::Transfer`]. The requested member is now the leader.
    Transferred,
}

/// An event that the driver passes to [`Replica::handle`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    /// A message arrived from a peer. Messages can be delayed, duplicated or reordered, but never altered.
    Receive {
        /// The sender.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A peer opened a stream to this member.
    PeerConnected {
        /// The peer.
        from: NodeId,
    },
    /// The streams between this member and a peer have changed. Without these reports, only the election timeout reveals
    /// a dead leader.
    Streams {
        /// The peer.
        peer: NodeId,
        /// The new state.
        streams: raft::succession::Streams,
    },
    /// An etcd answers at the URL of another member, so this member must not bootstrap a new cluster.
    EtcdFound,
    /// Client requests arrived. The replica answers each with exactly one [`Output::Respond`].
    Requests(Vec<(RequestId, Request)>),
    /// All writes up to and including `write` are on stable storage.
    Persisted {
        /// The latest durable write.
        write: WriteId,
    },
    /// Entries have been read from the write-ahead log, as requested by [`Output::ReadLog`].
    LogRead {
        /// The request.
        read: LogRead,
        /// The requested entries, without those that have been compacted meanwhile.
        entries: Vec<Entry>,
    },
    /// The applier has applied entries and published the resulting state to readers.
    Applied {
        /// The effects of the entries.
        applied: Applied,
        /// The applied index that would survive a crash at this moment.
        durable: LogIndex,
    },
    /// The applier has published the snapshot's state, as requested by [`Output::Restore`].
    Restored {
        /// The snapshot's applied index.
        index: LogIndex,
        /// The leases in the snapshot.
        leases: Vec<LeaseRecord>,
        /// The snapshot's state hash.
        hash: StateHash,
        /// The snapshot's store revision.
        revision: Revision,
        /// The alarms that are active in the snapshot.
        alarms: Vec<Alarm>,
        /// [`Applied::alarmed_bytes`] in the snapshot.
        alarmed_bytes: Option<u64>,
        /// The snapshot's footprint.
        footprint: Footprint,
        /// The member records in the snapshot.
        members: Arc<Members>,
        /// The cluster's feature level in the snapshot.
        level: FeatureLevel,
        /// The snapshot's [`View::restore_summary`](crate::store::View::restore_summary).
        restores: crate::restore::Summary,
    },
    /// The applier has read the next chunk of a snapshot, as requested by [`Output::ReadSnapshot`].
    SnapshotRead {
        /// The snapshot that was read.
        snapshot: SnapshotId,
        /// The follower that will receive the chunk.
        to: NodeId,
        /// The last log index that the snapshot includes.
        index: LogIndex,
        /// The term of the entry at `index`.
        term: Term,
        /// The snapshot's next rows, in key order.
        rows: Vec<(Blob, Blob)>,
        /// Whether this is the final chunk.
        last: bool,
    },
    /// A chunk has been stored, as requested by [`Output::WriteSnapshot`]. If it was the final chunk, the whole
    /// snapshot is durable.
    SnapshotWritten {
        /// The snapshot that the chunk belongs to.
        snapshot: SnapshotId,
        /// The chunk's sequence number.
        sequence: u64,
        /// The directory that holds the snapshot's rows.
        generation: Generation,
    },
    /// This member is about to stop. If it is the leader, it transfers leadership to the voter that is furthest
    /// ahead.
    StepDown,
    /// The applied state is damaged on disk. The member reports the damage to the leader, which excludes this
    /// incarnation once the other voters form a quorum without it.
    Damaged,
    /// The disk has been measured. A driver that knows its free space reports it several times per second.
    DiskMeasured(super::space::Measurement),
    /// The size of the index has changed.
    IndexMeasured(super::space::IndexUsage),
    /// The log may now keep this many bytes of committed entries in memory.
    LogMemoryChanged(u64),
    /// The applier has found the revision that [`Output::PlanCompaction`] asked for.
    CompactionPlanned(Revision),
    /// The disk had no space for the chunk of an [`Output::WriteSnapshot`].
    SnapshotOutOfSpace,
    /// The client of this command has cancelled its call. The command is not submitted to another leader, but may still
    /// take effect. The request is still answered, with a timeout if the command is dropped.
    Abandoned(RequestId),
    /// A timer is due, because `now` has reached [`Replica::deadline`].
    Wake,
}

/// An action that the driver must perform, or an event that it must know about.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Send a message to a peer, at most once. The driver may delay or drop it.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message. See [`PeerMessage::is_bulk`] for how to send large messages.
        message: PeerMessage,
    },
    /// Write records durably, in the order of `write`, and then report [`Input::Persisted`].
    Persist {
        /// The ID of this write. IDs are ascending.
        write: WriteId,
        /// The records to append to the write-ahead log.
        records: Vec<Record>,
    },
    /// Read entries from the write-ahead log, and then report [`Input::LogRead`]. Only a replica whose
    /// [log](crate::raft::eviction::StoredLog) has a memory limit requests this.
    ReadLog(LogRead),
    /// Apply entries in order, and then report [`Input::Applied`].
    Apply {
        /// Consecutive entries that are committed, and durable on this member.
        entries: Vec<Entry>,
    },
    /// Replace the applied state with the snapshot in `generation`, and then report [`Input::Restored`].
    Restore {
        /// The last log index that the snapshot includes.
        index: LogIndex,
        /// The directory that holds the snapshot's rows.
        generation: Generation,
    },
    /// Read the next rows of a snapshot of the applied state, and then report [`Input::SnapshotRead`].
    ///
    /// The first request with a new ID takes the snapshot. Release the snapshot after its final rows, or on
    /// [`Output::DropSnapshot`].
    ReadSnapshot {
        /// The snapshot to read.
        snapshot: SnapshotId,
        /// The follower that will receive the rows.
        to: NodeId,
    },
    /// Release a snapshot that [`Output::ReadSnapshot`] took.
    DropSnapshot {
        /// The snapshot to release.
        snapshot: SnapshotId,
    },
    /// Store a chunk of an incoming snapshot, and then report [`Input::SnapshotWritten`]. Each snapshot is stored in
    /// its own directory, which starts empty at chunk 0.
    WriteSnapshot {
        /// The snapshot that the chunk belongs to.
        snapshot: SnapshotId,
        /// The chunk's sequence number. Numbers start at 0 and have no gaps.
        sequence: u64,
        /// The chunk's rows, in key order.
        rows: Vec<(Blob, Blob)>,
        /// Whether this is the final chunk. If so, make the whole snapshot durable before reporting.
        last: bool,
    },
    /// Delete the stored chunks of an incoming snapshot, because it is incomplete or no longer needed.
    AbandonSnapshot {
        /// The snapshot to delete.
        snapshot: SnapshotId,
    },
    /// A snapshot transfer has started, is still running, or has ended.
    Transfer(TransferReport),
    /// Respond to a client request.
    Respond {
        /// The request's ID, as given in [`Input::Requests`].
        id: RequestId,
        /// The response or error.
        result: Result<Response, Error>,
    },
    /// The role, term, leader, recovery state or Raft configuration changed.
    Changed(raft::Status),
    /// The member records changed. From now on, the driver must also be able to send messages to these members.
    Members(Arc<Members>),
    /// The given member was removed and is no longer in any Raft configuration. The driver should soon stop sending
    /// messages to it and accepting messages from it.
    MemberRemoved(NodeId),
    /// This member's own removal from the cluster has been committed.
    Removed,
    /// This member's applied state differs from the majority's, so the replica now rejects all client requests. The
    /// driver must also reject reads of the published state, because those do not pass through the replica.
    Diverged {
        /// The log index at which the state hashes were compared.
        index: LogIndex,
        /// This member's state hash.
        ours: u64,
        /// The majority's state hash.
        theirs: u64,
    },
    /// Call [`Store::plan_compaction`](crate::store::Store::plan_compaction). If it returns a revision, report
    /// [`Input::CompactionPlanned`].
    PlanCompaction {
        /// The history that may remain.
        kept_bytes: u64,
        /// The highest revision at which the store may be compacted.
        newest: Revision,
    },
    /// This leader has proposed a compaction in order to make room.
    Discarding(Discard),
    /// Save these ages for [`Replica::with_ages`] at the next start. Losing them only delays automatic compaction.
    SaveAges(RevisionAges),
    /// A snapshot has replaced the diverged or lost state, so this member serves clients again.
    Repaired,
    /// The cluster has excluded this incarnation, or Raft requires it to start over ([`raft::Output::StartOver`]), for
    /// example because a restored cluster started without it. The replica is now inactive. Restart the member as if it
    /// had lost its disk.
    Excluded,
    /// The other members belong to a different cluster than this member's data (see [`raft::Output::OtherCluster`]).
    /// The replica is now inactive. Leave its data untouched, because an administrator must decide which of the two
    /// clusters to keep.
    OtherCluster {
        /// The leader of the other cluster.
        leader: NodeId,
    },
}
