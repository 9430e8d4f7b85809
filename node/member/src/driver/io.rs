//! The inputs and outputs of a [`Driver`](super::Driver).

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::entry::Record;
use quorate_core::error::Error;
use quorate_core::format::codec::{self, CodecError};
use quorate_core::raft::eviction::LogRead;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{Discard, Replica, RevisionAges, TransferReport};
use quorate_core::store::Members;
use quorate_core::{NodeId, RequestId, WriteId, raft};

use super::Frame;
use crate::applier;

/// Something that happened to this member.
#[derive(Debug)]
pub enum Event {
    /// A frame from a peer. It may be late, duplicated or out of order.
    Frame(NodeId, Bytes),
    /// A client's request. Its answer comes in [`Effects::responses`]. IDs from 2^63 on are reserved for the driver.
    Request(RequestId, Request),
    /// Any other input, such as a report from the log writer or the applier.
    Input(Input),
}

/// The results of one turn. The caller may carry them out concurrently and in any order, unless a field says otherwise.
#[derive(Debug, Default)]
pub struct Effects {
    /// Frames to send.
    pub frames: Vec<Frame>,
    /// Records to append to the log in order and sync. Afterwards, report [`Input::Persisted`] with
    /// `persist_through`.
    pub records: Vec<Record>,
    /// The last write in `records`.
    pub persist_through: Option<WriteId>,
    /// Requests for [`LogWriter::read`](crate::log_writer::LogWriter::read).
    pub log_reads: Vec<LogRead>,
    /// Inputs for the applier, in order.
    pub applier: Vec<applier::Input>,
    /// Responses for clients.
    pub responses: Vec<(RequestId, Result<Response, Error>)>,
    /// Changes of the consensus status, newest last.
    pub status_changes: Vec<raft::Status>,
    /// Set if this member's state differs from the majority's: the index, this member's hash and the majority's hash.
    /// The state must not be read.
    pub diverged: Option<(quorate_core::LogIndex, u64, u64)>,
    /// The diverged state was replaced. If `diverged` is also set, the repair happened first.
    pub is_repaired: bool,
    /// The cluster has excluded this incarnation. The member must start over with a new one.
    pub is_excluded: bool,
    /// Set if the peers belong to a different cluster than this member's data, with the ID of their leader. The member
    /// must stop.
    pub other_cluster: Option<NodeId>,
    /// Reports on snapshot transfers, oldest first.
    pub transfers: Vec<TransferReport>,
    /// The latest compaction that this leader has proposed in order to make room.
    pub discard: Option<Discard>,
    /// The ages to save for [`Storage::ages`](crate::boot::Storage::ages), if they have changed.
    pub ages: Option<RevisionAges>,
    /// The new member list, if it changed. Frames go to these members from now on.
    pub members: Option<Arc<Members>>,
    /// Other members that were removed from the cluster. Frames to them will soon stop.
    pub removed_peers: Vec<NodeId>,
    /// This member was removed from the cluster and must stop.
    pub is_removed: bool,
    /// The sender and the error of each frame that could not be decoded.
    pub malformed: Vec<(NodeId, CodecError)>,
}

impl Effects {
    /// Adds the effect of `output`. `Output` is `non_exhaustive`, so the compiler demands the last arm. The lint fails if a
    /// variant can reach that arm.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn add(&mut self, output: Output, replica: &Replica) {
        match output {
            Output::Send { to, message } => {
                let bulk = replica.takes_bulk_stream(to, &message);
                self.frames.push(Frame { to, bytes: codec::encode(&message).into(), bulk });
            }
            Output::Persist { write, records } => {
                self.records.extend(records);
                self.persist_through = Some(write);
            }
            Output::ReadLog(read) => self.log_reads.push(read),
            Output::Apply { entries } => self.applier.push(applier::Input::Apply(entries)),
            Output::Restore { index, generation } => self.applier.push(applier::Input::Restore { index, generation }),
            Output::ReadSnapshot { snapshot, to } => self.applier.push(applier::Input::ReadSnapshot { snapshot, to }),
            Output::DropSnapshot { snapshot } => self.applier.push(applier::Input::DropSnapshot(snapshot)),
            Output::WriteSnapshot { snapshot, sequence, rows, last } => {
                self.applier.push(applier::Input::WriteSnapshot { snapshot, sequence, rows, last });
            }
            Output::AbandonSnapshot { snapshot } => self.applier.push(applier::Input::AbandonSnapshot(snapshot)),
            Output::Transfer(report) => self.transfers.push(report),
            Output::PlanCompaction { kept_bytes, newest } => {
                self.applier.push(applier::Input::PlanCompaction { kept_bytes, newest });
            }
            Output::Discarding(discard) => self.discard = Some(discard),
            Output::SaveAges(ages) => self.ages = Some(ages),
            Output::Respond { id, result } => self.responses.push((id, result)),
            Output::Changed(status) => self.status_changes.push(status),
            Output::Diverged { index, ours, theirs } => self.diverged = Some((index, ours, theirs)),
            Output::Repaired => (self.diverged, self.is_repaired) = (None, true),
            Output::Excluded => self.is_excluded = true,
            Output::OtherCluster { leader } => self.other_cluster = Some(leader),
            Output::Members(members) => self.members = Some(members),
            Output::MemberRemoved(id) => self.removed_peers.push(id),
            Output::Removed => self.is_removed = true,
            output => unreachable!("the driver has no effect for {output:?}"),
        }
    }
}
