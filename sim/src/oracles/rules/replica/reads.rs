//! The rules by which a follower requests read indexes, and serves linearizable reads. (Raft thesis §6.4)

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::knob::Knob;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::poll::{PollBody, PollMessage};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::{Instant, LogIndex, RequestId};

use super::{Step, leads, remote_leader};
use crate::oracles::rules::{Check, require};

/// A read may wait for an earlier request while this many requests are unanswered.
const REQUESTS_MAX: usize = 64;
/// A read may wait for an earlier request until that request is this old.
const BATCH_TIME: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
enum Read {
    Queued,
    /// The read is covered by the request with this ID, and by later ones.
    Asked(u64),
    Confirmed(LogIndex),
}

#[derive(Debug, Default)]
pub(in crate::oracles::rules) struct Reads {
    reads: BTreeMap<RequestId, Read>,
    /// The ID and the time of the latest request, until it is answered.
    in_flight: Option<(u64, Instant)>,
    /// Whether a read has arrived since the latest request. It may have timed out.
    has_new_reads: bool,
    /// The IDs of the requests since the last one that was answered.
    unanswered: BTreeSet<u64>,
    /// The index that an offer has given to each unanswered request.
    offered: BTreeMap<u64, LogIndex>,
    /// The ID of the latest request. etcd's reply to an earlier process may have any ID.
    latest: u64,
    /// The sender of this step's reply is being removed, so the member may have rejected the reply.
    unsure_reply: Option<(u64, LogIndex)>,
    /// The sender of this step's offer is being removed, so the member may have rejected the offer.
    unsure_offer: Option<(u64, LogIndex)>,
}

impl Reads {
    pub(super) fn observe(&mut self, replica: &Replica, input: &Input) {
        match *input {
            Input::Requests(ref requests) if !leads(replica) => {
                let reads = requests
                    .iter()
                    .filter(|(_, request)| matches!(request, Request::ReadIndex | Request::TryReadIndex));
                self.has_new_reads |= reads.clone().next().is_some();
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
            Input::Receive { from, message: PeerMessage::Offer { offer, read: Some(read) } }
                if offer.boot_id == replica.config().boot_id && self.unanswered.contains(&read) =>
            {
                if replica.members().is_removed(from) {
                    self.unsure_offer = Some((read, offer.index));
                } else {
                    self.accept_offer(read, offer.index, replica.applied_index());
                }
            }
            Input::Applied { ref applied, .. } => self.confirm_offered(applied.index),
            Input::Restored { index, .. } => self.confirm_offered(index),
            _ => {}
        }
    }

    fn accept_offer(&mut self, request: u64, index: LogIndex, applied: LogIndex) {
        self.offered.entry(request).or_insert(index);
        self.confirm_offered(applied);
    }

    fn confirm_offered(&mut self, applied: LogIndex) {
        if let Some((&request, &index)) = self.offered.iter().rfind(|(_, index)| **index <= applied) {
            self.confirm(request, index);
        }
    }

    /// Requires a new request, because the member has given up its polls.
    pub(in crate::oracles::rules) fn observe_late_ballots(&mut self) {
        self.in_flight = None;
    }

    pub(in crate::oracles::rules) fn confirm(&mut self, request: u64, index: LogIndex) {
        self.unanswered.retain(|id| *id > request);
        self.offered.retain(|id, _| *id > request);
        self.in_flight.take_if(|(id, _)| *id == request);
        for read in self.reads.values_mut().filter(|read| matches!(read, Read::Asked(id) if *id <= request)) {
            *read = Read::Confirmed(index);
        }
    }

    pub(super) fn observe_new_leader(&mut self) {
        self.in_flight = None;
        if self.unsure_reply.or(self.unsure_offer).is_some() {
            self.reads.clear();
        }
        self.reads.values_mut().filter(|read| matches!(read, Read::Asked(_))).for_each(|read| *read = Read::Queued);
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        let is_accepted = |_: &(u64, LogIndex)| !step.sent().any(|(_, it)| *it == PeerMessage::Removed);
        if let Some((request, index)) = self.unsure_reply.take().filter(is_accepted) {
            self.confirm(request, index);
        }
        if let Some((request, index)) = self.unsure_offer.take().filter(is_accepted) {
            self.accept_offer(request, index, step.replica.applied_index());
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
                }
                | Output::Send {
                    message: PeerMessage::Poll(PollMessage { read: id, body: PollBody::WantClaim, .. }),
                    ..
                } => {
                    self.latest = *id;
                    let has_new_reads = std::mem::take(&mut self.has_new_reads);
                    let earlier = self.in_flight.replace((*id, step.now));
                    require(
                        earlier.is_none_or(|(earlier, _)| earlier < *id),
                        "a retried read index request has a new ID",
                    )?;
                    step.policies.expect(
                        earlier.is_none_or(|(_, sent)| has_new_reads || step.now >= sent + retry),
                        "a follower sends another read index request only for new reads, or as a retry",
                    );
                    self.unanswered.insert(*id);
                    self.reads
                        .values_mut()
                        .filter(|read| matches!(read, Read::Queued))
                        .for_each(|read| *read = Read::Asked(*id));
                }
                _ => {}
            }
        }
        step.policies.expect(!self.reads.values().any(is_ready), "a read is served as soon as its index is applied");
        if remote_leader(step.replica).is_none() || self.reads.values().all(|read| matches!(read, Read::Confirmed(_))) {
            return Ok(());
        }
        step.policies.expect(self.in_flight.is_some(), "a follower requests a read index at once");
        let Some((_, sent)) = self.in_flight else { return Ok(()) };
        let may_wait = step.now < sent + BATCH_TIME || self.unanswered.len() >= Knob::ReadRequests.or(REQUESTS_MAX);
        step.policies.expect(
            may_wait || !self.reads.values().any(|read| matches!(read, Read::Queued)),
            "a read does not wait for a request that is older than 5 ms",
        );
        step.expect_by(sent + retry, "an unanswered read index request is retried");
        Ok(())
    }
}
