//! Linearizable reads: confirm the leader, then wait until what it had committed is applied here. (Raft thesis §6.4)
//!
//! One read index request serves all reads that wait when it is sent; reads that arrive meanwhile wait for the next
//! one. A request that is not answered in time is sent again under a new ID, together with the reads that came later:
//! the answer to the old ID must not confirm those.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::leader_request::Requester;
use super::{Config, LeaderRequest, Output, PeerMessage, Replica, Response, raft};
use crate::entry::RecoveryState;
use crate::{Incarnation, Instant, LogIndex, NodeId, RequestId};

/// Who waits until a read is linearizable here.
#[derive(Clone, Debug)]
enum Waiter {
    /// A client of this member.
    Client(RequestId),
    /// This leader has to answer a request, and must still lead when it does.
    Leader(Requester, LeaderRequest),
}

/// Who sent a read index request that this leader has its consensus confirm.
#[derive(Clone, Debug)]
enum Round {
    /// This member itself; the reads are in `outstanding`.
    Own,
    /// Another member.
    Peer { from: NodeId, read: u64, boot_id: Incarnation },
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The last ID of a request or round.
    last_id: u64,
    /// For the next request.
    queued: Vec<Waiter>,
    /// The ID of the request that was sent, when that was, and who waits for its answer.
    outstanding: Option<(u64, Instant, Vec<Waiter>)>,
    /// Confirmed, waiting for an index to be applied.
    confirmed: BTreeMap<LogIndex, Vec<Waiter>>,
    /// What consensus is confirming here.
    rounds: BTreeMap<u64, Round>,
    /// Requests of clients that timed out since their reads were last dropped.
    timed_out: usize,
}

impl Reads {
    pub(super) fn queue(&mut self, id: RequestId) {
        self.queued.push(Waiter::Client(id));
    }

    /// Once a quorum has confirmed that this member leads, it answers `request`.
    pub(super) fn queue_leader_request(&mut self, requester: Requester, request: LeaderRequest) {
        self.queued.push(Waiter::Leader(requester, request));
    }

    /// Reads in memory, some of which nobody may wait for any more.
    pub(super) fn len(&self) -> usize {
        let outstanding = self.outstanding.as_ref().map_or(0, |(_, _, waiters)| waiters.len());
        self.queued.len() + outstanding + self.confirmed.values().map(Vec::len).sum::<usize>()
    }

    /// A client's request timed out. Now and then this drops all reads that nobody waits for: half of them, or more.
    ///
    /// `is_waiting` says whether a client of this member still waits. Requests of other members matter only while this
    /// one leads.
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
        self.confirmed.retain(|_, waiters| {
            waiters.retain(is_wanted);
            !waiters.is_empty()
        });
    }

    /// The reads of the request that was sent wait for the next one again.
    pub(super) fn requeue_outstanding(&mut self) {
        if let Some((_, _, waiters)) = self.outstanding.take() {
            self.queued.splice(0..0, waiters);
        }
    }

    pub(super) fn deadline(&self, config: &Config) -> Instant {
        self.outstanding.as_ref().map_or(Instant::FAR, |&(_, sent, _)| sent + config.read_retry)
    }

    pub(super) fn check_deep(&self, applied: LogIndex) {
        let first = self.confirmed.first_key_value().map(|(index, _)| *index);
        assert!(first.is_none_or(|first| first > applied), "reads wait for {first:?}, and {applied} is applied");
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Who waits for the answer to `id`, if that is still the outstanding request.
    fn take_outstanding(&mut self, id: u64) -> Option<Vec<Waiter>> {
        match &self.outstanding {
            Some((outstanding, _, _)) if *outstanding == id => self.outstanding.take().map(|(_, _, waiters)| waiters),
            _ => None,
        }
    }
}

impl Replica {
    /// Sends a request for everything queued, unless one is outstanding or no leader is known.
    pub(super) fn flush_reads(&mut self, out: &mut Vec<Output>) {
        if self.reads.queued.is_empty() || self.reads.outstanding.is_some() {
            return;
        }
        let to = self.remote_leader();
        if to.is_none() && !self.leads() {
            return;
        }
        let read = self.reads.next_id();
        let waiters = core::mem::take(&mut self.reads.queued);
        self.reads.outstanding = Some((read, self.now, waiters));
        match to {
            Some(to) => {
                let (boot_id, identity) = (self.config.boot_id, self.raft.identity());
                let is_normal = identity.recovery_state == RecoveryState::Normal;
                let message = if is_normal && self.level.has_followers_read_index() {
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

    pub(super) fn retry_reads(&mut self) {
        if self.now >= self.reads.deadline(&self.config) {
            reach!(ReadIndexResent);
            self.reads.requeue_outstanding();
        }
    }

    /// [`PeerMessage::ReadIndex`] and, with a `follower`, [`PeerMessage::FollowersReadIndex`]
    pub(super) fn on_read_index(
        &mut self,
        from: NodeId,
        (read, boot_id): (u64, Incarnation),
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
    }

    /// [`PeerMessage::ReadIndexReply`]
    pub(super) fn on_read_index_reply(
        &mut self,
        read: u64,
        boot_id: Incarnation,
        index: Option<LogIndex>,
        out: &mut Vec<Output>,
    ) {
        if boot_id != self.config.boot_id {
            reach!(ReadIndexOfFormerBoot);
            return;
        }
        // Without an index nothing is lost: the request is outstanding until it is sent again.
        let Some(index) = index else { return };
        if let Some(waiters) = self.reads.take_outstanding(read) {
            self.confirmed(index, waiters, out);
        } else {
            reach!(ReadIndexReplyStale);
        }
    }

    /// [`raft::Output::ReadReady`]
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

    /// [`raft::Output::ReadLost`]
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

    fn confirmed(&mut self, index: LogIndex, waiters: Vec<Waiter>, out: &mut Vec<Output>) {
        self.reads.confirmed.entry(index).or_default().extend(waiters);
        self.serve_reads(out);
    }

    /// Serves every confirmed read whose index is applied.
    pub(super) fn serve_reads(&mut self, out: &mut Vec<Output>) {
        while let Some(first) = self.reads.confirmed.first_entry() {
            if *first.key() > self.applied {
                reach!(ReadWaitsForApply);
                return;
            }
            for waiter in first.remove() {
                match waiter {
                    Waiter::Client(id) => self.respond(id, Ok(Response::Readable), out),
                    Waiter::Leader(requester, request) => self.answer_leader_request(requester, request, out),
                }
            }
        }
    }
}
