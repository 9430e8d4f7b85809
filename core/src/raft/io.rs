//! The inputs and outputs of [`Raft::step`].

use alloc::vec::Vec;

#[cfg(doc)]
use super::{Config, Raft};
use super::{Message, TargetMembership};
use crate::entry::{Configuration, Entry, Record, RecoveryState};
use crate::{Blob, Generation, Incarnation, LogIndex, NodeId, Term, WriteId};

/// The sender of a read index request, which was following this member when it sent the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The follower's member ID.
    pub member: NodeId,
    /// The incarnation of the follower's disk. It must be in state [`RecoveryState::Normal`].
    pub incarnation: Incarnation,
    /// The follower's term when it sent the request.
    pub term: Term,
}

/// An event that the driver passes to [`Raft::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message arrived from a peer. Messages may be delayed, duplicated or reordered, but must not be altered.
    Receive {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A peer opened a stream to this member. During bootstrap, contact from a peer that is not an initial member
    /// shows that the cluster already exists. Later, it ends a suspicion that the leader has died.
    PeerConnected {
        /// The peer.
        from: NodeId,
    },
    /// Appends commands to the log, in order. The result is [`Output::Rejected`] if this member is not the leader or is
    /// transferring its leadership.
    Propose {
        /// Encoded [`crate::operation::Proposal`]s.
        commands: Vec<Blob>,
    },
    /// Requests the index for a linearizable read. The result is [`Output::ReadReady`] or [`Output::ReadLost`].
    ReadIndex {
        /// An ID chosen by the caller, which is returned with the result.
        read: u64,
    },
    /// Requests the index for a linearizable read on behalf of a follower. If the leader and that follower form a
    /// quorum, no heartbeat round is needed. The result is [`Output::ReadReady`] or [`Output::ReadLost`].
    FollowersReadIndex {
        /// An ID chosen by the caller, which is returned with the result.
        read: u64,
        /// The follower that sent the request.
        follower: Follower,
    },
    /// Sets the desired membership. The leader works towards it one configuration change at a time, and forgets it when
    /// it steps down. Other members ignore this input.
    SetMembership(TargetMembership),
    /// Starts a leadership transfer. It is ignored unless this member is the leader and the target is another voter
    /// that is recently active. (Raft thesis §3.10)
    Transfer {
        /// The transfer target, or `None` for the active voter with the highest match index.
        to: Option<NodeId>,
    },
    /// All writes up to and including `write` are on stable storage.
    Persisted {
        /// The latest write that is durable.
        write: WriteId,
    },
    /// The state machine has applied all entries up to `index`. This may trigger log compaction, within the limits of
    /// [`Config::catchup_entries`] and [`Config::catchup_bytes`].
    Applied {
        /// The applied index.
        index: LogIndex,
        /// The applied index that would survive a crash now. Entries after it are never compacted.
        durable: LogIndex,
    },
    /// A snapshot from the leader has been received completely and is durable. The result is [`Output::Restore`] if the
    /// snapshot replaces the log, and [`Output::DiscardSnapshot`] otherwise.
    Install {
        /// The index of the last entry that the snapshot covers.
        index: LogIndex,
        /// The term of the entry at `index`.
        term: Term,
        /// The configuration at `index`.
        config: Configuration,
        /// The directory that contains the snapshot's data.
        generation: Generation,
    },
    /// A follower has stored another part of the snapshot that the leader is sending to it.
    SnapshotProgress {
        /// The follower.
        to: NodeId,
        /// The size of the rows stored since the previous report, in bytes.
        bytes: u64,
    },
    /// A snapshot transfer to a follower has succeeded or failed. (etcd: ReportSnapshot)
    SnapshotSent {
        /// The follower.
        to: NodeId,
        /// The last index of the snapshot that the follower has durably installed, or `None` if the transfer failed.
        index: Option<LogIndex>,
    },
    /// The time has reached [`Raft::deadline`]. This input only runs the timers.
    Wake,
}

/// An action or a notification that [`Raft::step`] returns to the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to a peer, at most once. The message may be delayed or dropped.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Append records to the write-ahead log, and report [`Input::Persisted`] once they are durable. Writes must be
    /// stored in the order of their IDs.
    Persist {
        /// The ID of this write. Each write has a higher ID than the previous one.
        write: WriteId,
        /// The records to append.
        records: Vec<Record>,
    },
    /// Apply these entries in order. They are committed, and durable on this member. Each index is emitted once, and
    /// the only gaps are those that an [`Output::Restore`] covers.
    Commit {
        /// The entries to apply.
        entries: Vec<Entry>,
    },
    /// Replace the applied state with a received snapshot. The snapshot's [`Record::Snapshot`] is already durable.
    Restore {
        /// The snapshot's last index.
        index: LogIndex,
        /// The directory that contains the snapshot's data.
        generation: Generation,
    },
    /// The snapshot passed to [`Input::Install`] is not needed, so its directory can be deleted.
    DiscardSnapshot {
        /// The directory that contains the snapshot's data.
        generation: Generation,
    },
    /// A quorum confirmed this member's leadership after the read was requested. The read is linearizable if it is
    /// served from a state that has applied `index`.
    ReadReady {
        /// The ID from [`Input::ReadIndex`] or [`Input::FollowersReadIndex`].
        read: u64,
        /// The index that must be applied before the read is served.
        index: LogIndex,
    },
    /// The read cannot be confirmed because this member is not the leader, or has stepped down. Retry it on the current
    /// leader.
    ReadLost {
        /// The ID from [`Input::ReadIndex`] or [`Input::FollowersReadIndex`].
        read: u64,
    },
    /// These proposals were not appended to the log, so they will never take effect.
    Rejected {
        /// The commands from [`Input::Propose`].
        commands: Vec<Blob>,
    },
    /// Start sending a snapshot to a follower, because it needs entries that have been compacted. Report the result
    /// with [`Input::SnapshotSent`].
    NeedsSnapshot {
        /// The follower.
        to: NodeId,
    },
    /// The role, the term, the known leader, the recovery state or the configuration changed.
    Changed(Status),
    /// A new or restored cluster has started without this member, which cannot continue with its log. Restart the member as
    /// if it had lost its disk.
    StartOver,
    /// This member must stop, because its log does not belong to the cluster that the other members form, although the
    /// IDs match. Either the others were restored from a backup, or the cluster has replaced this disk with a newer
    /// incarnation.
    OtherCluster {
        /// The leader of the other members.
        leader: NodeId,
    },
}

/// A member's role in its current term. (Raft §5.1)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Accepts entries from the leader. Learners and recovering members also have this role.
    Follower,
    /// Checks whether it could win an election, without increasing any member's term. (Raft thesis §9.6)
    PreCandidate,
    /// Requests votes to become the leader.
    Candidate,
    /// Accepts proposals and replicates them to the other members.
    Leader,
}

/// The externally visible part of a member's Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The current term.
    pub term: Term,
    /// This member's role in the current term.
    pub role: Role,
    /// The leader of the current term, if it is known.
    pub leader: Option<NodeId>,
    /// The recovery state. A member votes and counts towards quorums only in state [`RecoveryState::Normal`].
    pub recovery_state: RecoveryState,
    /// The highest index that this member knows to be committed.
    pub commit: LogIndex,
    /// The index of the last log entry, which may not be durable yet.
    pub last: LogIndex,
    /// The active configuration, which is the latest one in the log even if it is not committed.
    pub config: Configuration,
}
