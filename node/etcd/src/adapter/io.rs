//! The inputs and outputs of an [`Adapter`](super::Adapter).

use quorate_core::replica::{ChunkAck, SnapshotChunk, SnapshotId};
use quorate_core::store::KvHash;
use quorate_core::{LogIndex, NodeId};

use super::{Stalemate, Status};
use crate::archive::{Lookup, Run};
use crate::peer::{Answer, Message, Question};

/// An event from an etcd member, or the result of an [`Output`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message arrived from an etcd. It may be late, duplicated or out of order.
    Message(Message),
    /// The result of [`Output::Ask`]. It may be late, or never come.
    Answer {
        /// The member that was asked.
        from: NodeId,
        /// The question.
        question: Question,
        /// The answer, or `None` if the request failed.
        answer: Option<Answer>,
    },
    /// The result of [`Output::Hash`].
    Hashed(KvHash),
    /// The next rows of a snapshot from an etcd, which is the member in the chunk's [`SnapshotId`]. Repeat the chunk
    /// until [`Output::SnapshotAck`] confirms it, because the replica drops it while it is busy.
    Snapshot(SnapshotChunk),
    /// A snapshot from an etcd cannot be converted, for this reason.
    Unsupported(String),
    /// The logical size of the history. With it, a small store is compared often even if the network is slow.
    HistoryBytes(u64),
    /// The result of [`Output::Find`], or `None` if the archive lacks the entries.
    Found(Lookup, Option<Run>),
}

/// An action that the caller must perform, in addition to the driver's effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to the etcd that it names, **at most once**, because etcd applies a duplicated proposal twice.
    Send(Message),
    /// Send a request to the peer URL of a member, and report [`Input::Answer`].
    Ask {
        /// The member.
        to: NodeId,
        /// The request.
        question: Question,
    },
    /// Hash the published state at its current revision, and report [`Input::Hashed`].
    Hash,
    /// The reply to [`Input::Snapshot`].
    SnapshotAck {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The stored chunk, unless the transfer has failed.
        sequence: ChunkAck,
        /// If set, the member has the state at this index and needs no more chunks.
        installed: Option<LogIndex>,
    },
    /// The status changed.
    Changed(Status),
    /// Archive these entries of etcd before the records of this turn are written.
    Archive(Run),
    /// Search the archive once all earlier entries are in it, and report [`Input::Found`].
    Find(Lookup),
    /// A stalemate keeps the cluster from electing a leader, or has ended.
    Stalemate(Option<Stalemate>),
}
