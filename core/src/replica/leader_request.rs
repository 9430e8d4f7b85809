//! Requests that only the leader can answer.
//!
//! These are lease keep-alives and TTL queries, because only the leader runs lease timers, and queries for which
//! members are reachable and in sync.
//!
//! A client can send such a request to any member. A follower forwards it to the leader and retries until it gets a
//! reply. The leader answers only after a quorum has confirmed its leadership (see `read.rs`), because the lease timers
//! of a deposed leader are no longer authoritative.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::io::{Output, Response};
use super::{LeaderReply, LeaderRequest, PeerMessage, Replica};
use crate::error::Error;
use crate::{BootId, Instant, LogIndex, NodeId, RequestId};

/// The pause between the retries of a request doubles after this many of them.
const RETRIES_PER_DOUBLING: u32 = 2;
/// The most times that the pause between retries doubles.
const DOUBLINGS_MAX: u32 = 2;

/// The client or member that waits for the reply to a [`LeaderRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Requester {
    /// A client of this member.
    Client(RequestId),
    /// Another member that forwarded the request for one of its clients.
    Member { id: NodeId, request_id: u64, boot_id: BootId },
}

/// A client request that this member forwards to the leader.
#[derive(Clone, Copy, Debug)]
struct Forwarded {
    request: LeaderRequest,
    /// The time of the next attempt. A time that is not in the future means that the request is due now.
    retry: Instant,
    /// The number of retries since the leader last changed.
    retries: u32,
}

/// The client requests that this member has forwarded to the leader and not yet answered.
#[derive(Clone, Debug)]
pub(super) struct LeaderRequests {
    forwarded: BTreeMap<RequestId, Forwarded>,
    /// A lower bound for the earliest retry time in `forwarded`.
    retry: Instant,
    /// Responses that are held until this member reaches the leader's applied index, keyed by that index.
    unapplied: BTreeMap<LogIndex, VecDeque<(RequestId, Response)>>,
}

crate::at_rest! {
    LeaderRequests {
        temporary: forwarded, unapplied;
        lasting: retry;
    }
}

impl LeaderRequests {
    pub(super) fn new() -> Self {
        Self { forwarded: BTreeMap::new(), retry: Instant::FAR, unapplied: BTreeMap::new() }
    }

    /// Makes all forwarded requests due immediately, so that the new leader receives them without delay.
    pub(super) fn leader_changed(&mut self) {
        for forwarded in self.forwarded.values_mut() {
            (forwarded.retry, forwarded.retries) = (Instant(0), 0);
        }
        self.retry = if self.forwarded.is_empty() { Instant::FAR } else { Instant(0) };
    }

    /// Stops forwarding request `id`, because its client has stopped waiting.
    pub(super) fn forget(&mut self, id: RequestId) {
        self.forwarded.remove(&id);
    }

    pub(super) fn deadline(&self) -> Instant {
        if self.forwarded.is_empty() { Instant::FAR } else { self.retry }
    }
}

impl Replica {
    /// Handles a [`LeaderRequest`] from a client or another member. The leader queues it for confirmation by a quorum.
    /// Any other member forwards its own clients' requests and declines those of other members.
    pub(super) fn on_leader_request(&mut self, requester: Requester, request: LeaderRequest, out: &mut Vec<Output>) {
        match requester {
            _ if self.leads() => self.confirm_leader_request(requester, request),
            Requester::Client(id) => {
                let retry = self.now + self.config.read_retry;
                self.leader_requests.forwarded.insert(id, Forwarded { request, retry, retries: 0 });
                self.leader_requests.retry = self.leader_requests.retry.min(retry);
                self.send_leader_request(id, request, out);
            }
            Requester::Member { .. } => self.decline(requester, request, out),
        }
    }

    /// Queues a request that has reached this leader for confirmation by a quorum.
    pub(super) fn confirm_leader_request(&mut self, requester: Requester, request: LeaderRequest) {
        if let LeaderRequest::KeepAlive(id) = request {
            self.keep_alive_arrived(requester, id);
        }
        self.reads.queue_leader_request(requester, request);
    }

    fn send_leader_request(&mut self, id: RequestId, request: LeaderRequest, out: &mut Vec<Output>) {
        let send = |to| {
            let message = PeerMessage::LeaderRequest { request_id: id.0, boot_id: self.config.boot_id, request };
            Output::Send { to, message }
        };
        match (self.remote_leader(), request) {
            (Some(leader), _) => out.push(send(leader)),
            // An ignored peer may lead. A lease stands for its client, so it must not depend on this member's log.
            (None, LeaderRequest::KeepAlive(_)) => out.extend(self.raft.stalled_peers().map(send)),
            (None, _) => {}
        }
    }

    /// Answers `request`, or declines it if this member is no longer the leader. Call this only after a quorum has
    /// confirmed this member's leadership since the request arrived. `read_index` is the index that the quorum
    /// confirmed. It must be applied, unless the request is a keep-alive.
    pub(super) fn answer_leader_request(
        &mut self,
        requester: Requester,
        request: LeaderRequest,
        read_index: LogIndex,
        out: &mut Vec<Output>,
    ) {
        if let Requester::Client(id) = requester
            && !self.waiting.contains(id)
        {
            return;
        }
        let reply = match request {
            LeaderRequest::KeepAlive(id) => return self.keep_alive_confirmed(requester, id, read_index, out),
            LeaderRequest::TimeToLive(_) if self.restores().is_paused() => Some(LeaderReply::Paused),
            LeaderRequest::TimeToLive(id) => self.time_to_live(id),
            LeaderRequest::Members => self.leads().then(|| LeaderReply::Members(self.report_members())),
        };
        match reply {
            Some(reply) => self.reply(requester, reply, out),
            None => self.decline(requester, request, out),
        }
    }

    /// Delivers `reply` to a local client, or sends it to the member that forwarded the request.
    pub(super) fn reply(&mut self, requester: Requester, reply: LeaderReply, out: &mut Vec<Output>) {
        match (requester, reply) {
            (Requester::Member { id, request_id, boot_id }, reply) => {
                let message = PeerMessage::LeaderReply { request_id, boot_id, reply: Some(reply) };
                out.push(Output::Send { to: id, message });
            }
            (Requester::Client(id), LeaderReply::KeptAlive(ttl)) => {
                self.respond(id, Ok(Response::KeptAlive(ttl)), out);
            }
            (Requester::Client(id), LeaderReply::TimeToLive { left, .. }) => {
                self.respond(id, Ok(Response::TimeToLive(left)), out);
            }
            (Requester::Client(id), LeaderReply::Members(report)) => self.members_reported(id, report),
            (Requester::Client(id), LeaderReply::Paused) => self.respond(id, Err(Error::PausedForRestore), out),
        }
    }

    /// Declines a request because this member is not the leader. A local client's request is queued for forwarding to
    /// the leader. Another member receives an empty reply and must retry.
    pub(super) fn decline(&mut self, requester: Requester, request: LeaderRequest, out: &mut Vec<Output>) {
        match requester {
            Requester::Client(id) if !self.waiting.contains(id) => {}
            Requester::Client(id) => {
                self.leader_requests.forwarded.insert(id, Forwarded { request, retry: self.now, retries: 0 });
                self.leader_requests.retry = self.now;
            }
            Requester::Member { id, request_id, boot_id } => {
                let message = PeerMessage::LeaderReply { request_id, boot_id, reply: None };
                out.push(Output::Send { to: id, message });
            }
        }
    }

    /// Handles [`PeerMessage::LeaderReply`]. Ignores replies that are addressed to an earlier process of this member.
    pub(super) fn on_leader_reply(
        &mut self,
        request_id: u64,
        boot_id: BootId,
        reply: Option<LeaderReply>,
        out: &mut Vec<Output>,
    ) {
        if boot_id != self.config.boot_id {
            return;
        }
        let id = RequestId(request_id);
        // An empty reply means that the sender is not the leader. Keep the request, so that it is retried later.
        let Some(reply) = reply else { return };
        if self.leader_requests.forwarded.remove(&id).is_none() {
            return;
        }
        match reply {
            LeaderReply::TimeToLive { left, index } => {
                self.leader_requests.unapplied.entry(index).or_default().push_back((id, Response::TimeToLive(left)));
                self.respond_applied(out);
            }
            LeaderReply::KeptAlive(_) | LeaderReply::Members(_) | LeaderReply::Paused => {
                self.reply(Requester::Client(id), reply, out)
            }
        }
    }

    /// Sends the held responses whose index this member has now applied. Drops those that have timed out, because they
    /// would accumulate while the applier hangs.
    fn respond_applied(&mut self, out: &mut Vec<Output>) {
        while let Some(mut first) = self.leader_requests.unapplied.first_entry() {
            while first.get().front().is_some_and(|(id, _)| !self.waiting.contains(*id)) {
                first.get_mut().pop_front();
            }
            if *first.key() > self.applied && !first.get().is_empty() {
                return;
            }
            for (id, response) in first.remove() {
                self.respond(id, Ok(response), out);
            }
        }
    }

    pub(super) fn run_leader_requests(&mut self, out: &mut Vec<Output>) {
        self.respond_applied(out);
        self.retry_leader_requests(out);
    }

    /// Resends the forwarded requests that are due. If this member has become the leader, it handles them itself.
    fn retry_leader_requests(&mut self, out: &mut Vec<Output>) {
        if self.leader_requests.forwarded.is_empty() || self.now < self.leader_requests.retry {
            return;
        }
        if self.leads() {
            for (id, forwarded) in core::mem::take(&mut self.leader_requests.forwarded) {
                self.confirm_leader_request(Requester::Client(id), forwarded.request);
            }
            return;
        }
        let mut due = Vec::new();
        for (&id, forwarded) in &mut self.leader_requests.forwarded {
            if forwarded.retry <= self.now {
                let doublings = (forwarded.retries / RETRIES_PER_DOUBLING).min(DOUBLINGS_MAX);
                forwarded.retry = self.now + self.config.read_retry * (1 << doublings);
                forwarded.retries += 1;
                due.push((id, forwarded.request));
            }
        }
        let retries = self.leader_requests.forwarded.values().map(|forwarded| forwarded.retry);
        self.leader_requests.retry = retries.min().unwrap_or(Instant::FAR);
        for (id, request) in due {
            self.send_leader_request(id, request, out);
        }
    }
}
