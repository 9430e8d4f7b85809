//! Requests that only the leader can answer: keep-alives and remaining TTLs, since only its lease timers run, and which
//! members are reachable and in sync.
//!
//! Clients may ask any member. A follower passes the request on to the leader, and repeats it until a reply comes. The
//! leader answers only after a quorum has confirmed that it still leads (see `read.rs`): the timers of a former leader
//! decide nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{LeaderReply, LeaderRequest, Output, PeerMessage, Replica, Response};
use crate::{Incarnation, Instant, LogIndex, NodeId, RequestId};

/// Who waits for the reply to a [`LeaderRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Requester {
    /// A client of this member.
    Client(RequestId),
    /// Another member, for a client of its own.
    Member { id: NodeId, request_id: u64, boot_id: Incarnation },
}

/// A client's request that another member has to answer.
#[derive(Clone, Copy, Debug)]
struct Forwarded {
    request: LeaderRequest,
    /// When to send it again; now or earlier if it was not sent yet.
    retry: Instant,
}

#[derive(Debug)]
pub(super) struct LeaderRequests {
    forwarded: BTreeMap<RequestId, Forwarded>,
    /// The earliest of their retries, or earlier.
    retry: Instant,
    /// Replies that wait until this member has applied as much as the leader had.
    unapplied: BTreeMap<LogIndex, Vec<(RequestId, Response)>>,
}

impl LeaderRequests {
    pub(super) fn new() -> Self {
        Self { forwarded: BTreeMap::new(), retry: Instant::FAR, unapplied: BTreeMap::new() }
    }

    /// The next leader is asked at once.
    pub(super) fn leader_changed(&mut self) {
        for forwarded in self.forwarded.values_mut() {
            forwarded.retry = Instant(0);
        }
        self.retry = if self.forwarded.is_empty() { Instant::FAR } else { Instant(0) };
    }

    /// The client waits no more.
    pub(super) fn forget(&mut self, id: RequestId) {
        self.forwarded.remove(&id);
    }

    pub(super) fn deadline(&self) -> Instant {
        if self.forwarded.is_empty() { Instant::FAR } else { self.retry }
    }
}

impl Replica {
    /// A client or another member asks what only the leader can answer.
    pub(super) fn on_leader_request(&mut self, requester: Requester, request: LeaderRequest, out: &mut Vec<Output>) {
        match requester {
            _ if self.leads() => self.reads.queue_leader_request(requester, request),
            Requester::Client(id) => {
                let retry = self.now + self.config.read_retry;
                self.leader_requests.forwarded.insert(id, Forwarded { request, retry });
                self.leader_requests.retry = self.leader_requests.retry.min(retry);
                self.send_leader_request(id, request, out);
            }
            Requester::Member { .. } => self.decline(requester, request, out),
        }
    }

    fn send_leader_request(&mut self, id: RequestId, request: LeaderRequest, out: &mut Vec<Output>) {
        if let Some(to) = self.remote_leader() {
            let message = PeerMessage::LeaderRequest { request_id: id.0, boot_id: self.config.boot_id, request };
            out.push(Output::Send { to, message });
        }
    }

    /// Answers `request`, if this member leads. A quorum has confirmed that since the request came.
    pub(super) fn answer_leader_request(
        &mut self,
        requester: Requester,
        request: LeaderRequest,
        out: &mut Vec<Output>,
    ) {
        if let Requester::Client(id) = requester
            && !self.waiting.contains(id)
        {
            return;
        }
        let reply = match request {
            LeaderRequest::KeepAlive(id) => return self.keep_alive(requester, id, out),
            LeaderRequest::TimeToLive(id) => self.time_to_live(id),
            LeaderRequest::Members => self.leads().then(|| LeaderReply::Members(self.report_members())),
        };
        match reply {
            Some(reply) => self.reply(requester, reply, out),
            None => self.decline(requester, request, out),
        }
    }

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
        }
    }

    /// This member does not lead, or no more: it asks the leader for its own client, and another member has to ask
    /// again.
    pub(super) fn decline(&mut self, requester: Requester, request: LeaderRequest, out: &mut Vec<Output>) {
        match requester {
            Requester::Client(id) => {
                self.leader_requests.forwarded.insert(id, Forwarded { request, retry: self.now });
                self.leader_requests.retry = self.now;
            }
            Requester::Member { id, request_id, boot_id } => {
                let message = PeerMessage::LeaderReply { request_id, boot_id, reply: None };
                out.push(Output::Send { to: id, message });
            }
        }
    }

    /// The member that was asked replies.
    pub(super) fn on_leader_reply(
        &mut self,
        request_id: u64,
        boot_id: Incarnation,
        reply: Option<LeaderReply>,
        out: &mut Vec<Output>,
    ) {
        if boot_id != self.config.boot_id {
            return;
        }
        let id = RequestId(request_id);
        // If that member does not lead, the request stays and is sent again when its time comes.
        let Some(reply) = reply else { return };
        if self.leader_requests.forwarded.remove(&id).is_none() {
            return;
        }
        match reply {
            LeaderReply::TimeToLive { left, index } => {
                self.leader_requests.unapplied.entry(index).or_default().push((id, Response::TimeToLive(left)));
                self.respond_applied(out);
            }
            LeaderReply::KeptAlive(_) | LeaderReply::Members(_) => self.reply(Requester::Client(id), reply, out),
        }
    }

    /// Answers clients whose reply waited for an index that is applied by now.
    fn respond_applied(&mut self, out: &mut Vec<Output>) {
        while let Some(first) = self.leader_requests.unapplied.first_entry() {
            if *first.key() > self.applied {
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

    fn retry_leader_requests(&mut self, out: &mut Vec<Output>) {
        if self.leader_requests.forwarded.is_empty() || self.now < self.leader_requests.retry {
            return;
        }
        if self.leads() {
            for (id, forwarded) in core::mem::take(&mut self.leader_requests.forwarded) {
                self.reads.queue_leader_request(Requester::Client(id), forwarded.request);
            }
            return;
        }
        let next = self.now + self.config.read_retry;
        let mut due = Vec::new();
        for (&id, forwarded) in &mut self.leader_requests.forwarded {
            if forwarded.retry <= self.now {
                forwarded.retry = next;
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
