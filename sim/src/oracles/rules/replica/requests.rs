//! Every request of a client or a peer is answered in time, and a follower retries those that only the leader can answer.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::error::Error;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{LeaderReply, PeerMessage, Replica};
use quorate_core::{Instant, LogIndex, NodeId, RequestId, Term};

use super::{RaftStep, Step, leads, remote_leader};
use crate::oracles::rules::{Check, require};

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The arrival time of each unanswered request.
    waiting: BTreeMap<RequestId, Instant>,
    by_arrival: BTreeSet<(Instant, RequestId)>,
    /// The time at which the leader of each term was lost, unless it has returned.
    leaders_lost: BTreeMap<Term, Instant>,
    stalled_peers: BTreeSet<NodeId>,
    /// When a stall last began or ended, unless it was between two followers.
    stalled: Option<Instant>,
    /// A follower's lease requests that the leader has not answered, and when each was last sent to that leader.
    forwarded: BTreeMap<RequestId, Option<Instant>>,
    /// The lease requests that the leader has answered, with the index that must be applied first.
    replied: BTreeMap<RequestId, LogIndex>,
    /// The peer whose request this step must decline.
    to_decline: Option<NodeId>,
    /// The number of peers' read index requests that are not answered.
    peer_reads: usize,
}

impl Requests {
    pub(super) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        self.waiting.keys().copied()
    }

    pub(super) fn observe(&mut self, now: Instant, replica: &Replica, input: &Input) {
        match input {
            Input::Requests(requests) => {
                for (id, request) in requests {
                    self.waiting.insert(*id, now);
                    self.by_arrival.insert((now, *id));
                    if !leads(replica) && matches!(request, Request::KeepAlive(_) | Request::TimeToLive(_)) {
                        self.forwarded.insert(*id, None);
                    }
                }
            }
            Input::Receive { from, message } if !replica.members().is_removed(*from) => match message {
                PeerMessage::ReadIndex { .. } | PeerMessage::FollowersReadIndex { .. } => self.peer_reads += 1,
                PeerMessage::LeaderRequest { .. } if !leads(replica) => self.to_decline = Some(*from),
                PeerMessage::LeaderReply { request_id, boot_id, reply: Some(reply) }
                    if *boot_id == replica.config().boot_id =>
                {
                    let index = if let LeaderReply::TimeToLive { index, .. } = reply { *index } else { LogIndex(0) };
                    self.replied
                        .extend(self.forwarded.remove_entry(&RequestId(*request_id)).map(|(id, _)| (id, index)));
                }
                _ => {}
            },
            Input::Streams { peer, streams } => {
                let was_stalled = self.stalled_peers.remove(peer);
                self.stalled_peers.extend(streams.is_stalled.then_some(*peer));
                if (was_stalled || streams.is_stalled) && remote_leader(replica).is_none_or(|it| it == *peer) {
                    self.stalled = Some(now);
                }
            }
            // A member may or may not accept a reply from a leader that is being removed.
            Input::Receive { message: PeerMessage::LeaderReply { request_id, .. }, .. } => {
                _ = self.forwarded.remove(&RequestId(*request_id))
            }
            _ => {}
        }
    }

    pub(super) fn observe_raft(&mut self, step: &RaftStep<'_>) {
        if step.before.leader.is_some() && step.after.leader != step.before.leader {
            self.leaders_lost.insert(step.before.term, step.now);
        }
        if step.after.leader.is_some() {
            self.leaders_lost.remove(&step.after.term);
        }
        if step.after.leader == Some(step.own().0) {
            self.forwarded.clear();
        }
    }

    pub(super) fn check_answers(&mut self, step: &Step<'_>) -> Check {
        let timeout = step.replica.config().request_timeout;
        for output in step.outputs {
            let Output::Respond { id, result } = output else { continue };
            let arrived = self.waiting.remove(id).ok_or("a request is answered only once")?;
            self.by_arrival.remove(&(arrived, *id));
            let (is_forwarded, needed) = (self.forwarded.remove(id).is_some(), self.replied.remove(id));
            match result {
                Ok(_) => require(
                    !is_forwarded && needed <= Some(step.replica.applied_index()),
                    "a follower answers a lease request after the leader, and from a state as recent",
                )?,
                Err(error @ (Error::Timeout | Error::TimeoutLeaderFailed | Error::TimeoutConnectionLost))
                    if step.now >= arrived + timeout && !step.is_leader_new =>
                {
                    let lost = self.leaders_lost.values().next_back();
                    let has_stalled = self.stalled >= Some(arrived);
                    let is_replaced = lost >= Some(&arrived) && step.replica.status().leader.is_some();
                    step.policies.expect(
                        !(has_stalled && is_replaced) || *error == Error::Timeout,
                        "a timeout under a stalled leader names no other cause",
                    );
                    let has_failed = is_replaced && !has_stalled;
                    step.policies.expect(
                        has_failed == (*error == Error::TimeoutLeaderFailed),
                        "a timeout reports whether the leader was replaced",
                    );
                }
                Err(Error::TimeoutLeaderFailed | Error::TimeoutConnectionLost) => {
                    step.policies.expect(step.now >= arrived + timeout, "a request does not time out early")
                }
                Err(_) => {}
            }
        }
        let Some((oldest, _)) = self.by_arrival.first() else { return Ok(()) };
        require(!step.replica.is_diverged(), "a diverged member fails all requests at once")?;
        step.expect_by(*oldest + timeout, "a request is answered by its timeout");
        Ok(())
    }

    pub(super) fn check_forwarding(&mut self, step: &Step<'_>) {
        let (leader, retry) = (remote_leader(step.replica), step.replica.config().read_retry);
        if step.is_leader_new {
            self.forwarded.values_mut().for_each(|sent| *sent = None);
        }
        for (to, message) in step.sent() {
            match message {
                PeerMessage::LeaderRequest { request_id, .. } if Some(to) == leader => {
                    let earlier =
                        self.forwarded.get_mut(&RequestId(*request_id)).and_then(|sent| sent.replace(step.now));
                    step.policies.expect(
                        step.is_leader_new || earlier.is_none_or(|at| step.now >= at + retry),
                        "a lease request is retried only after a pause",
                    );
                }
                PeerMessage::LeaderReply { reply: None, .. } if Some(to) == self.to_decline => self.to_decline = None,
                PeerMessage::ReadIndexReply { .. } => self.peer_reads = self.peer_reads.saturating_sub(1),
                _ => {}
            }
        }
        step.policies.expect(
            self.to_decline.is_none() && (self.peer_reads == 0 || leads(step.replica)),
            "a member that does not lead declines its peers' requests",
        );
        step.policies.expect(
            self.replied.values().all(|index| *index > step.replica.applied_index()),
            "the leader's reply is passed on without delay",
        );
        let Some(oldest) = self.forwarded.values().min().filter(|_| leader.is_some()) else { return };
        let Some(sent) = *oldest else {
            return step.policies.expect(false, "a lease request is sent to each new leader at once");
        };
        step.expect_by(sent + 4 * retry, "an unanswered lease request is retried");
    }
}
