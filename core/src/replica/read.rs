//! Linearizable reads. (Raft thesis §6.4)
//!
//! A member asks the leader for the *read index*, which covers all committed entries. The leader returns it after a
//! quorum has confirmed its leadership. The member serves the read once it has applied that index. A follower may collect
//! that confirmation itself, in a [poll](super::poll).
//!
//! One read index request covers all reads that are waiting when it is sent. Reads that arrive later need the next
//! request. Under a light load, it is sent at once. Under a heavy load, it waits for the reply to the previous request.
//!
//! If a request is not answered in time, it is retried together with the later reads. The retry has a new
//! ID, because a reply to the old request must not confirm reads that arrived after it was sent. A late reply
//! still confirms the earlier reads. Otherwise no read would finish while a round trip exceeds the retry interval.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::io::{Output, Response};
use super::leader_request::Requester;
use super::{Config, LeaderRequest, PeerMessage, Replica, raft};
use crate::entry::RecoveryState;
use crate::error::Error;
use crate::knob::Knob;
use crate::load::Load;
use crate::{BootId, Instant, LogIndex, NodeId, RequestId};

/// Only retries are sent while this many read index requests are unanswered.
const REQUESTS_MAX: usize = 64;
/// Under a heavy load, a request waits for the previous one only until that one is this old.
const BATCH_TIME: Duration = Duration::from_millis(5);

/// An operation that needs a read index.
#[derive(Clone, Debug)]
enum Waiter {
    /// A linearizable read by a client of this member.
    Client(RequestId),
    /// A request that this member may answer only after confirming that it is still the leader.
    Leader(Requester, LeaderRequest),
}

/// The source of a read index request that this leader has passed to Raft for confirmation.
#[derive(Clone, Debug)]
enum Round {
    /// This member itself. The waiting reads are in [`Reads::outstanding`].
    Own,
    /// Another member, with the request ID and boot ID to copy into the reply.
    Peer { from: NodeId, read: u64, boot_id: BootId },
}

/// The linearizable reads in progress. A read moves from `queued` to `outstanding` to `confirmed`.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    /// The last ID that was assigned to a read index request or a confirmation round.
    last_id: u64,
    /// The reads that wait for the next read index request.
    queued: Vec<Waiter>,
    /// The latest request in flight: its ID, the time at which it was sent, and the reads that it covers.
    outstanding: Option<(u64, Instant, Vec<Waiter>)>,
    /// The reads of earlier requests that are unanswered, keyed by request ID. The reply to that request or to any
    /// later one confirms them.
    earlier: BTreeMap<u64, Vec<Waiter>>,
    /// The index that an offer has given to each unanswered request. The request stays unanswered until that index is
    /// applied, because the index may never commit.
    offered: BTreeMap<u64, LogIndex>,
    /// The reads for which this member has recently requested an index.
    load: Load,
    /// The confirmed reads, keyed by the read index that must be applied before they are served.
    confirmed: BTreeMap<LogIndex, Vec<Waiter>>,
    /// The requests that the local Raft instance is confirming, keyed by ID.
    rounds: BTreeMap<u64, Round>,
    /// The deadlines of recent `TryReadIndex` requests, in ascending order.
    tries: VecDeque<(Instant, RequestId)>,
    /// The number of client requests that have timed out since abandoned reads were last removed.
    timed_out: usize,
}

crate::at_rest! {
    Reads {
        temporary: queued, outstanding, earlier, offered, confirmed, rounds, tries;
        lasting: last_id, load, timed_out;
    }
}

impl Reads {
    pub(super) fn queue(&mut self, id: RequestId) {
        self.queued.push(Waiter::Client(id));
    }

    /// Queues `request` to be answered once a quorum has confirmed that this member is the leader.
    pub(super) fn queue_leader_request(&mut self, requester: Requester, request: LeaderRequest) {
        self.queued.push(Waiter::Leader(requester, request));
    }

    /// Removes the queued requests that only a leader can answer. A former leader passes them on without a read index.
    pub(super) fn take_leader_requests(&mut self) -> Vec<(Requester, LeaderRequest)> {
        let mut requests = Vec::new();
        self.queued.retain(|waiter| {
            let Waiter::Leader(requester, request) = waiter else { return true };
            requests.push((*requester, *request));
            false
        });
        requests
    }

    /// Returns the number of reads in memory, including those whose clients have stopped waiting.
    pub(super) fn len(&self) -> usize {
        let outstanding = self.outstanding.as_ref().map_or(0, |(_, _, waiters)| waiters.len());
        self.queued.len()
            + outstanding
            + self.earlier.values().chain(self.confirmed.values()).map(Vec::len).sum::<usize>()
    }

    /// Records that a client request timed out. Once the timeouts amount to half of the reads in memory, removes all
    /// abandoned reads in one pass.
    ///
    /// `is_waiting` returns whether a local client is still waiting. Requests from other members are kept only if
    /// `is_leading` is true.
    pub(super) fn forget_one(&mut self, is_leading: bool, is_waiting: impl Fn(RequestId) -> bool) {
        self.timed_out += 1;
        if self.timed_out * 2 < self.len() {
            return;
        }
        self.timed_out = 0;
        let is_wanted = |waiter: &Waiter| match waiter {
            Waiter::Client(id) | Waiter::Leader(Requester::Client(id), _) => is_waiting(*id),
            Waiter::Leader(Requester::Member { .. }, _) => is_leading,
        };
        self.queued.retain(is_wanted);
        if let Some((_, _, waiters)) = &mut self.outstanding {
            waiters.retain(is_wanted);
        }
        let has_wanted = |waiters: &mut Vec<Waiter>| {
            waiters.retain(is_wanted);
            !waiters.is_empty()
        };
        self.earlier.retain(|_, waiters| has_wanted(waiters));
        self.confirmed.retain(|_, waiters| has_wanted(waiters));
    }

    /// Abandons all unanswered requests, and returns their reads to the front of the queue.
    pub(super) fn requeue_outstanding(&mut self) {
        self.stop_waiting();
        self.queued.splice(0..0, core::mem::take(&mut self.earlier).into_values().flatten());
    }

    /// Stops waiting for the request in flight, so that the next one can be sent.
    pub(super) fn stop_waiting(&mut self) {
        if let Some((id, _, waiters)) = self.outstanding.take().filter(|(_, _, waiters)| !waiters.is_empty()) {
            self.earlier.entry(id).or_default().extend(waiters);
        }
    }

    /// Returns whether the next request should be sent now.
    fn is_request_due(&self, now: Instant) -> bool {
        let Some((_, sent, _)) = self.outstanding else { return !self.queued.is_empty() || !self.earlier.is_empty() };
        self.wants_overlap() && (self.load.is_light(now) || now >= sent + BATCH_TIME)
    }

    /// Returns whether reads are queued, and there is room for another request beside the unanswered ones.
    fn wants_overlap(&self) -> bool {
        !self.queued.is_empty() && self.earlier.len() + 1 < Knob::ReadRequests.or(REQUESTS_MAX)
    }

    /// Assigns the queued reads to a new request, and returns its ID.
    fn begin_request(&mut self, now: Instant) -> u64 {
        self.stop_waiting();
        self.load.add(now, self.queued.len());
        let id = self.next_id();
        self.outstanding = Some((id, now, core::mem::take(&mut self.queued)));
        id
    }

    /// Records that the reads of request `id` may be served once `index` is applied.
    pub(super) fn answered_by_offer(&mut self, id: u64, index: LogIndex) {
        if id <= self.last_id {
            self.offered.entry(id).or_insert(index);
        }
    }

    /// Confirms the reads whose offered index is applied, and forgets the offers that cover no reads.
    fn confirm_offered(&mut self, applied: LogIndex) {
        if let Some((&id, &index)) = self.offered.iter().rfind(|(_, index)| **index <= applied)
            && let Some(waiters) = self.take_outstanding(id)
        {
            self.confirmed.entry(index).or_default().extend(waiters);
        }
        let oldest = self.oldest_request();
        self.offered.retain(|id, _| oldest.is_some_and(|oldest| *id >= oldest));
    }

    fn oldest_request(&self) -> Option<u64> {
        self.earlier.keys().next().or(self.outstanding.as_ref().map(|(id, ..)| id)).copied()
    }

    /// Returns whether the answer to request `id` is still needed.
    pub(super) fn awaits(&self, id: u64) -> bool {
        self.oldest_request().is_some_and(|oldest| id >= oldest)
    }

    pub(super) fn deadline(&self, config: &Config) -> Instant {
        let wait = if self.wants_overlap() { BATCH_TIME.min(config.read_retry) } else { config.read_retry };
        let request = self.outstanding.as_ref().map_or(Instant::FAR, |&(_, sent, _)| sent + wait);
        self.tries.front().map_or(request, |&(deadline, _)| deadline.min(request))
    }

    pub(super) fn check_deep(&self, applied: LogIndex) {
        let first = self.confirmed.first_key_value().map(|(index, _)| *index);
        assert!(first.is_none_or(|first| first > applied), "reads wait for {first:?}, and {applied} is applied");
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Removes and returns the reads that request `id` covers, or returns `None` if there are none.
    fn take_outstanding(&mut self, id: u64) -> Option<Vec<Waiter>> {
        let latest = self.outstanding.take_if(|(outstanding, ..)| *outstanding == id).map(|(_, _, waiters)| waiters);
        if id > self.last_id || self.earlier.first_key_value().is_none_or(|(first, _)| *first > id) {
            return latest;
        }
        let later = self.earlier.split_off(&(id + 1));
        Some(core::mem::replace(&mut self.earlier, later).into_values().chain(latest).flatten().collect())
    }
}

impl Replica {
    /// Handles [`Request::TryReadIndex`](super::io::Request::TryReadIndex).
    pub(super) fn try_read_index(&mut self, id: RequestId, out: &mut Vec<Output>) {
        if self.status.leader.is_none() {
            return self.respond(id, Err(Error::NoLeader), out);
        }
        self.reads.tries.push_back((self.now + self.config.raft.election_timeout, id));
        self.reads.queue(id);
    }

    /// Fails the `TryReadIndex` requests that are overdue, and forgets the deadlines of answered ones.
    pub(super) fn expire_tries(&mut self, out: &mut Vec<Output>) {
        while let Some(&(deadline, id)) = self.reads.tries.front() {
            if self.waiting.contains(id) {
                if self.now < deadline {
                    return;
                }
                self.respond(id, Err(Error::Timeout), out);
                self.forget(id);
            }
            self.reads.tries.pop_front();
        }
    }

    /// Sends a read index request for all queued reads, if one is due and a leader is known.
    pub(super) fn flush_reads(&mut self, out: &mut Vec<Output>) {
        if !self.reads.is_request_due(self.now) {
            return;
        }
        let to = self.remote_leader();
        if to.is_none() && !self.leads() {
            return;
        }
        let count = self.reads.queued.len();
        let read = self.reads.begin_request(self.now);
        if to.is_some_and(|leader| self.start_poll(leader, read, count, out)) {
            return;
        }
        match to {
            Some(to) => {
                let (boot_id, identity) = (self.config.boot_id, self.raft.identity());
                let is_normal = identity.recovery_state == RecoveryState::Normal;
                let message = if is_normal && self.level.has_baseline() {
                    let (term, incarnation) = (self.raft.status().term, identity.incarnation);
                    PeerMessage::FollowersReadIndex { read, boot_id, term, incarnation }
                } else {
                    PeerMessage::ReadIndex { read, boot_id }
                };
                out.push(Output::Send { to, message });
            }
            None => {
                self.reads.rounds.insert(read, Round::Own);
                self.consensus(raft::Input::ReadIndex { read }, out);
            }
        }
    }

    /// Allows another read index request if the reply to the one in flight is overdue.
    pub(super) fn retry_reads(&mut self) {
        if self.reads.outstanding.as_ref().is_some_and(|&(_, sent, _)| self.now >= sent + self.config.read_retry) {
            reach!(ReadIndexResent);
            self.reads.stop_waiting();
        }
    }

    /// Handles [`PeerMessage::ReadIndex`], or [`PeerMessage::FollowersReadIndex`] if `follower` is set. The leader asks
    /// Raft to confirm the read. Any other member replies without an index.
    pub(super) fn on_read_index(
        &mut self,
        from: NodeId,
        (read, boot_id): (u64, BootId),
        follower: Option<raft::Follower>,
        out: &mut Vec<Output>,
    ) {
        if !self.leads() {
            reach!(ReadIndexAskedOfFollower);
            let message = PeerMessage::ReadIndexReply { read, boot_id, index: None };
            return out.push(Output::Send { to: from, message });
        }
        let id = self.reads.next_id();
        self.reads.rounds.insert(id, Round::Peer { from, read, boot_id });
        let input = match follower {
            Some(follower) => raft::Input::FollowersReadIndex { read: id, follower },
            None => raft::Input::ReadIndex { read: id },
        };
        self.consensus(input, out);
        if let Some(offer) = follower.and_then(|follower| self.raft.offer_for_read(follower, boot_id)) {
            self.send_offer(from, offer, Some(read), out);
        }
    }

    /// Handles [`PeerMessage::ReadIndexReply`]. Ignores replies to earlier processes of this member.
    pub(super) fn on_read_index_reply(
        &mut self,
        read: u64,
        boot_id: BootId,
        index: Option<LogIndex>,
        out: &mut Vec<Output>,
    ) {
        if boot_id != self.config.boot_id {
            reach!(ReadIndexOfFormerBoot);
            return;
        }
        // A reply without an index needs no action. The request stays in flight until it is retried.
        let Some(index) = index else { return };
        if let Some(waiters) = self.reads.take_outstanding(read) {
            self.confirmed(index, waiters, out);
        } else {
            reach!(ReadIndexReplyStale);
        }
    }

    /// Handles [`raft::Output::ReadReady`] by confirming this member's own reads, or by sending the read index to the
    /// member that asked.
    pub(super) fn read_ready(&mut self, id: u64, index: LogIndex, out: &mut Vec<Output>) {
        match self.reads.rounds.remove(&id) {
            Some(Round::Own) => {
                if let Some(waiters) = self.reads.take_outstanding(id) {
                    self.confirmed(index, waiters, out);
                }
            }
            Some(Round::Peer { from, read, boot_id }) => {
                let message = PeerMessage::ReadIndexReply { read, boot_id, index: Some(index) };
                out.push(Output::Send { to: from, message });
            }
            None => {}
        }
    }

    /// Handles [`raft::Output::ReadLost`] by requeueing this member's own reads, or by sending a reply without an index
    /// to the member that asked.
    pub(super) fn read_lost(&mut self, id: u64, out: &mut Vec<Output>) {
        match self.reads.rounds.remove(&id) {
            Some(Round::Own) => {
                if let Some(waiters) = self.reads.take_outstanding(id) {
                    self.reads.queued.splice(0..0, waiters);
                }
            }
            Some(Round::Peer { from, read, boot_id }) => {
                let message = PeerMessage::ReadIndexReply { read, boot_id, index: None };
                out.push(Output::Send { to: from, message });
            }
            None => {}
        }
    }

    /// Makes `waiters` wait until `index` is applied, except for keep-alives, which rarely need that.
    fn confirmed(&mut self, index: LogIndex, waiters: Vec<Waiter>, out: &mut Vec<Output>) {
        for waiter in waiters {
            match waiter {
                Waiter::Leader(requester, request @ LeaderRequest::KeepAlive(_)) => {
                    self.answer_leader_request(requester, request, index, out);
                }
                _ => self.reads.confirmed.entry(index).or_default().push(waiter),
            }
        }
        self.serve_reads(out);
    }

    /// Serves every confirmed read whose read index is applied.
    pub(super) fn serve_reads(&mut self, out: &mut Vec<Output>) {
        self.reads.confirm_offered(self.applied);
        while let Some(first) = self.reads.confirmed.first_entry() {
            if *first.key() > self.applied {
                reach!(ReadWaitsForApply);
                return;
            }
            let (index, waiters) = first.remove_entry();
            for waiter in waiters {
                match waiter {
                    Waiter::Client(id) => self.respond(id, Ok(Response::Readable), out),
                    Waiter::Leader(requester, request) => self.answer_leader_request(requester, request, index, out),
                }
            }
        }
    }
}
