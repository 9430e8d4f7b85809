//! Steps and questions that the tests of replicas share. `sim/src/components/in_memory.rs` drives their members.

use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::{KeyRange, MemberChange, PutRequest, RangeRequest};
use quorate_core::{Blob, Incarnation, Instant, NodeId, RequestId};

use crate::components::in_memory::Member;
pub(crate) use crate::components::in_memory::fixtures::*;
pub(crate) use crate::components::in_memory::replica::*;

pub(crate) fn put(key: impl Into<Blob>, value: impl Into<Blob>) -> Request {
    command(Command::Put(PutRequest::new(key, value)))
}

pub(crate) fn change(change: MemberChange) -> Request {
    command(Command::Members(change))
}

pub(crate) fn remove(id: NodeId) -> Request {
    change(MemberChange::Remove { id, strict: true })
}

impl Cluster {
    /// Lets the members elect a leader.
    pub(crate) fn elected(mut self) -> Self {
        self.run(5 * SECOND);
        self
    }

    /// Starts a member that was added. Its incarnation equals its ID.
    pub(crate) fn join(&mut self, id: NodeId, config: Config) {
        let voters = self.members.keys().map(|id| (*id, Incarnation(0))).collect();
        self.start_replica(config, recovered(id, Incarnation(id.0), voters, RecoveryState::Recovering));
        self.step(id, Input::Wake);
    }

    /// Returns a follower that is not cut off.
    pub(crate) fn follower(&self) -> NodeId {
        let leader = self.leader();
        *self.members.keys().find(|id| **id != leader && !self.cut_off.contains(id)).expect("there is a follower")
    }

    /// Returns the leader and two other members.
    pub(crate) fn three(&self) -> (NodeId, NodeId, NodeId) {
        let leader = self.leader();
        let others: Vec<_> = self.members.keys().copied().filter(|id| *id != leader).collect();
        (leader, others[0], others[1])
    }

    /// Makes all members lose the selected outputs.
    pub(crate) fn lose(&mut self, filter: Filter) {
        self.members.values_mut().for_each(|member| member.loses = filter);
    }

    pub(crate) fn has_succeeded(&self, id: RequestId) -> bool {
        matches!(self.answer(id), Some(Ok(_)))
    }

    /// Passes a request to a member, and lets `span` pass. Returns the answer, or `None` if the request still waits.
    pub(crate) fn answer_after(
        &mut self,
        at: NodeId,
        request: Request,
        span: Duration,
    ) -> Option<Result<Response, Error>> {
        let id = self.ask(at, request);
        self.run(span);
        self.answer(id).cloned()
    }

    /// Passes a request to a member, lets `span` pass, and returns whether the request has succeeded.
    pub(crate) fn succeeds(&mut self, at: NodeId, request: Request, span: Duration) -> bool {
        matches!(self.answer_after(at, request, span), Some(Ok(_)))
    }

    /// Returns the value of `key` in a member's applied state.
    pub(crate) fn value(&self, at: NodeId, key: &'static str) -> Option<Blob> {
        let request = RangeRequest::new(KeyRange::Key(key.into()));
        let range = self[at].store.view().range(&self[at].rows, &request).expect("the newest revision");
        range.kvs.first().map(|kv| kv.value.clone())
    }
}

impl Member<Process> {
    /// Returns when the member found that its state had diverged, unless it has been repaired since.
    pub(crate) fn diverged(&self) -> Option<Instant> {
        let latest = self.journal.iter().rfind(|(_, it)| matches!(it, Output::Diverged { .. } | Output::Repaired));
        latest.filter(|(_, it)| *it != Output::Repaired).map(|(at, _)| *at)
    }

    /// Returns when the member learned that its incarnation is excluded.
    pub(crate) fn excluded(&self) -> Option<Instant> {
        self.times(|it| *it == Output::Excluded).pop()
    }

    /// Returns the number of entries in the member's log.
    pub(crate) fn log_entries(&self) -> u64 {
        let raft = self.replica.raft();
        raft.status().last.0 - raft.log_start().0
    }

    pub(crate) fn knows_of_its_removal(&self) -> bool {
        self.count(|it| *it == Output::Removed) > 0
    }
}

/// The messages by which a member notices that its applier lags. A leader that loses them keeps its role and its clients.
pub(crate) const SIGNS_OF_LAG: Filter =
    |it| HASHES(it) || matches!(it, Output::Send { message: PeerMessage::AreYouWell, .. });
