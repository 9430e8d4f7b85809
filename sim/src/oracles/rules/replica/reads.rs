//! The rules by which a follower requests read indexes, and serves linearizable reads. (Raft thesis §6.4)

use std::collections::BTreeMap;

use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::{Instant, LogIndex, RequestId};

use super::{Step, leads, remote_leader};
use crate::oracles::rules::{Check, require};

#[derive(Clone, Copy, Debug)]
enum Read {
    Queued,
    /// The read is covered by the request with this ID, and by later ones.
    Asked(u64),
    Confirmed(LogIndex),
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    reads: BTreeMap<RequestId, Read>,
    /// The ID and the time of the latest request, until it is answered.
    in_flight: Option<(u64, Instant)>,
    /// The ID of the latest request. etcd's reply to an earlier process may have any ID.
    latest: u64,
    /// The sender of this step's reply is being removed, so the member may have rejected the reply.
    unsure_reply: Option<(u64, LogIndex)>,
}

impl Reads {
    pub(super) fn observe(&mut self, replica: &Replica, input: &Input) {
        match *input {
            Input::Requests(ref requests) if !leads(replica) => {
                let reads = requests.iter().filter(|(_, request)| matches!(request, Request::ReadIndex));
                self.reads.extend(reads.map(|(id, _)| (*id, Read::Queued)));
            }
            Input::Receive { from, message: PeerMessage::ReadIndexReply { read, boot_id, index: Some(index) } }
                if boot_id == replica.config().boot_id && read <= self.latest =>
            {
                if replica.members().is_removed(from) {
                    self.unsure_reply = Some((read, index));
                } else {
                    self.confirm(read, index);
                }
            }
            _ => {}
        }
    }

    fn confirm(&mut self, request: u64, index: LogIndex) {
        self.in_flight.take_if(|(id, _)| *id == request);
        for read in self.reads.values_mut().filter(|read| matches!(read, Read::Asked(id) if *id <= request)) {
            *read = Read::Confirmed(index);
        }
    }

    pub(super) fn observe_new_leader(&mut self) {
        self.in_flight = None;
        if self.unsure_reply.is_some() {
            self.reads.clear();
        }
        self.reads.values_mut().filter(|read| matches!(read, Read::Asked(_))).for_each(|read| *read = Read::Queued);
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        if let Some((request, index)) = self.unsure_reply.take()
            && !step.sent().any(|(_, it)| *it == PeerMessage::Removed)
        {
            self.confirm(request, index);
        }
        if leads(step.replica) {
            self.reads.clear();
            return Ok(());
        }
        let retry = step.replica.config().read_retry;
        let is_ready = |read: &Read| matches!(read, Read::Confirmed(index) if *index <= step.replica.applied_index());
        for output in step.outputs {
            match output {
                Output::Respond { id, result } => {
                    let is_early = self.reads.remove(id).is_some_and(|read| result.is_ok() && !is_ready(&read));
                    require(
                        !is_early,
                        "a follower serves a read only after applying an index that it requested after the read arrived",
                    )?;
                }
                Output::Send {
                    message: PeerMessage::ReadIndex { read: id, .. } | PeerMessage::FollowersReadIndex { read: id, .. },
                    ..
                } => {
                    self.latest = *id;
                    let earlier = self.in_flight.replace((*id, step.now));
                    require(
                        earlier.is_none_or(|(earlier, _)| earlier < *id),
                        "a retried read index request has a new ID",
                    )?;
                    require(
                        earlier.is_none_or(|(_, sent)| step.now >= sent + retry),
                        "a follower has one read index request in flight",
                    )?;
                    self.reads
                        .values_mut()
                        .filter(|read| matches!(read, Read::Queued))
                        .for_each(|read| *read = Read::Asked(*id));
                }
                _ => {}
            }
        }
        require(!self.reads.values().any(is_ready), "a read is served as soon as its index is applied")?;
        if remote_leader(step.replica).is_none() || self.reads.values().all(|read| matches!(read, Read::Confirmed(_))) {
            return Ok(());
        }
        let (_, sent) = self.in_flight.ok_or("a follower requests a read index at once")?;
        step.require_by(sent + retry, "an unanswered read index request is retried")
    }
}
