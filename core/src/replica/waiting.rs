//! The client requests that are waiting for a response, and their timeouts.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use crate::error::Error;
use crate::{Instant, NodeId, RequestId, Term};

/// The unanswered client requests. All requests have the same timeout, so they time out in order of arrival.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitingRequests {
    /// The arrival time of each waiting request.
    arrived: BTreeMap<RequestId, Instant>,
    /// The deadlines in ascending order. An answered request's deadline is dropped when it reaches the front.
    deadlines: VecDeque<(Instant, RequestId)>,
    /// The time at which this member lost its leader, until it has one again.
    leader_lost: Option<Instant>,
    /// The last known leader, and its term.
    leader: Option<NodeId>,
    leader_term: Term,
    /// Whether the link with that leader is stalled. This member then soon stops following it.
    is_leader_stalled: bool,
    /// The time at which this member lost the last leader that has been replaced.
    leader_failed: Option<Instant>,
    /// The time at which the stream to the leader last reopened or resumed, or the same leader returned.
    reconnected: Option<Instant>,
    /// The last time at which a stall began or ended, unless it was between two followers.
    stalled: Option<Instant>,
}

crate::at_rest! {
    WaitingRequests {
        temporary: arrived, deadlines, leader_lost, is_leader_stalled;
        lasting: leader, leader_term, leader_failed, reconnected, stalled;
    }
}

impl WaitingRequests {
    pub(super) fn insert(&mut self, id: RequestId, now: Instant, deadline: Instant) {
        let before = self.arrived.insert(id, now);
        assert!(before.is_none(), "request {id} was asked twice");
        self.deadlines.push_back((deadline, id));
    }

    /// Removes request `id`, and returns whether it was still waiting.
    pub(super) fn remove(&mut self, id: RequestId) -> bool {
        let was_waiting = self.arrived.remove(&id).is_some();
        while self.deadlines.front().is_some_and(|(_, id)| !self.arrived.contains_key(id)) {
            self.deadlines.pop_front();
        }
        was_waiting
    }

    pub(super) fn remove_all(&mut self) -> Vec<RequestId> {
        self.deadlines.clear();
        core::mem::take(&mut self.arrived).into_keys().collect()
    }

    pub(super) fn len(&self) -> usize {
        self.arrived.len()
    }

    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.arrived.contains_key(&id)
    }

    /// Returns when request `id` arrived, if it is still waiting.
    pub(super) fn arrival(&self, id: RequestId) -> Option<Instant> {
        self.arrived.get(&id).copied()
    }

    pub(super) fn leader_lost(&mut self, now: Instant) {
        self.leader_lost = Some(now);
    }

    pub(super) fn leader_found(&mut self, leader: NodeId, term: Term, now: Instant) {
        if self.leader.replace(leader) != Some(leader) {
            self.is_leader_stalled = false;
        }
        let is_same = core::mem::replace(&mut self.leader_term, term) == term;
        match self.leader_lost.take() {
            Some(_) if is_same => self.reconnected(now),
            lost => self.leader_failed = lost.or(self.leader_failed),
        }
    }

    pub(super) fn reconnected(&mut self, now: Instant) {
        self.reconnected = Some(now);
    }

    /// Notes that a stall of the link with `peer` has begun or ended.
    pub(super) fn stall_changed(&mut self, peer: NodeId, is_stalled: bool, now: Instant) {
        self.stalled = Some(now);
        if self.leader == Some(peer) {
            self.is_leader_stalled = is_stalled;
            self.reconnected(now);
        }
    }

    /// Removes the next request that has timed out, and returns it with the error for its client. The request's outcome
    /// is unknown.
    pub(super) fn remove_timed_out(&mut self, now: Instant, is_leader_known: bool) -> Option<(RequestId, Error)> {
        while let Some(&(deadline, id)) = self.deadlines.front() {
            let arrived = self.arrived.get(&id).copied();
            if arrived.is_some() && deadline > now {
                return None;
            }
            self.deadlines.pop_front();
            let Some(arrived) = arrived else { continue };
            self.arrived.remove(&id);
            let timeout = deadline.since(arrived);
            let error = match self.leader_failed {
                // etcd reports a plain timeout if the leader's links stall, and a lost connection if a follower's do.
                Some(lost) if self.stalled >= Some(arrived) && lost + timeout >= arrived => Error::Timeout,
                Some(lost) if lost >= arrived && is_leader_known => Error::TimeoutLeaderFailed,
                _ if self.reconnected > Some(arrived) || self.is_leader_stalled => Error::TimeoutConnectionLost,
                _ => Error::Timeout,
            };
            return Some((id, error));
        }
        None
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadlines.front().map_or(Instant::FAR, |&(deadline, _)| deadline)
    }
}
