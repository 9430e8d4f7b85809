//! The `Observe` method of the Election service.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::mvccpb::event::EventType;
use quorate_api::mvccpb::{self, KeyValue};
use quorate_api::v3electionpb::{LeaderRequest, LeaderResponse};
use quorate_core::reach;

use super::queue::oldest;
use super::{Event, Recipe, Request, Step, without_code};
use crate::status::{Code, Status};

/// A call that streams each leader and each proclaimed value in order. A client that is slower than compaction skips to
/// the current leader.
#[derive(Debug, Default)]
pub struct Observe {
    name: Bytes,
    stage: Stage,
    /// The oldest key in the queue as of `revision`, if there is one.
    leader: Option<KeyValue>,
    revision: i64,
    /// The member's latest header.
    header: pb::ResponseHeader,
    /// The watcher's events that are not handled yet.
    changes: VecDeque<mvccpb::Event>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The current leader is being read.
    #[default]
    Reading,
    /// The leader is known, but there is no watcher for later changes yet.
    Read,
    Watching,
}

impl From<LeaderRequest> for Observe {
    fn from(LeaderRequest { name }: LeaderRequest) -> Self {
        Self { name, ..Self::default() }
    }
}

impl Recipe for Observe {
    type Reply = LeaderResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<LeaderResponse>, Status> {
        Ok(match result {
            Ok(Event::Range(reply)) => {
                self.header = reply.header.unwrap_or_default();
                if self.stage == Stage::Reading {
                    (self.stage, self.revision) = (Stage::Read, self.header.revision);
                }
                self.update(reply.kvs.into_iter().next())
            }
            Ok(Event::Watched(response)) if response.canceled => self.read_leader(),
            Ok(Event::Watched(response)) => {
                (self.header, self.changes) = (response.header.unwrap_or_default(), response.events.into());
                Step::Authorize
            }
            Ok(_) => self.next_step(),
            Err(status) if status.code == Code::OutOfRange && self.stage == Stage::Watching => self.read_leader(),
            Err(status) => return Err(without_code(status)),
        })
    }
}

impl Observe {
    /// Reads the current leader, at the start or after a compaction.
    fn read_leader(&mut self) -> Step<LeaderResponse> {
        reach!(ObserverRestarts if self.stage == Stage::Watching);
        self.stage = Stage::Reading;
        Step::Call(Request::Range(oldest(&self.name)))
    }

    fn next_step(&mut self) -> Step<LeaderResponse> {
        match self.stage {
            Stage::Reading => self.read_leader(),
            Stage::Read => {
                self.stage = Stage::Watching;
                let pb::RangeRequest { key, range_end, .. } = oldest(&self.name);
                let start_revision = self.revision + 1;
                Step::Watch(pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() })
            }
            Stage::Watching => self.next_change(),
        }
    }

    /// Handles the next event that can affect the leader.
    fn next_change(&mut self) -> Step<LeaderResponse> {
        while let Some(event) = self.changes.pop_front() {
            let (is_put, kv) = (event.r#type() == EventType::Put, event.kv.unwrap_or_default());
            let is_of_leader = self.leader.as_ref().map(|leader| leader.key == kv.key);
            if kv.mod_revision <= self.revision || is_of_leader == Some(false) {
                continue;
            }
            self.revision = kv.mod_revision;
            if is_of_leader == Some(true) && is_put {
                return self.update(Some(kv));
            }
            // The read also covers the other events of this revision.
            let read = pb::RangeRequest { revision: self.revision, serializable: true, ..oldest(&self.name) };
            return Step::Call(Request::Range(read));
        }
        Step::AwaitChanges
    }

    /// Records the leader as of the current revision, and sends it unless the client already has it.
    fn update(&mut self, leader: Option<KeyValue>) -> Step<LeaderResponse> {
        let is_new = leader.is_some() && leader != self.leader;
        self.leader = leader;
        if !is_new {
            return self.next_step();
        }
        let header = pb::ResponseHeader { revision: self.revision, ..self.header };
        Step::Send(LeaderResponse { header: Some(header), kv: self.leader.clone() })
    }
}
