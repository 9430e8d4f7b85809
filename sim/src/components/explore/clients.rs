//! The oracles of small runs. They use only what a client can see: replies, the keys on each member, and its status.

use std::collections::BTreeMap;

use quorate_core::command::{Command, Outcome as Reply};
use quorate_core::operation::OperationResult;
use quorate_core::raft::Status;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{KeyRange, PutRequest, RangeRequest};
use quorate_core::{Blob, NodeId, RequestId, Revision, Term};

use crate::components::Outcome;
use crate::components::in_memory::fixtures::command;
use crate::components::in_memory::replica::Process;

#[derive(Clone, Default)]
pub(super) struct Clients {
    /// The key that each revision has written. Each put has a key of its own.
    history: BTreeMap<Revision, Blob>,
    leaders: BTreeMap<Term, NodeId>,
    /// For each request, the newest revision that was visible when it began, and whether it has succeeded.
    requests: Vec<(Revision, bool)>,
    /// The request that revokes the lease, and the first request that began after its reply.
    pub(super) revocation: Option<RequestId>,
    first_without_lease: Option<u64>,
}

/// Returns the put that is sent as request `id`.
pub(super) fn put(id: RequestId) -> Request {
    command(Command::Put(PutRequest::new(key(id), "")))
}

fn key(id: RequestId) -> Blob {
    id.to_string().into_bytes().into()
}

impl Clients {
    /// Returns a value that changes with each new revision and each new leader.
    pub(super) fn news(&self) -> (Revision, usize) {
        (self.newest(), self.leaders.len())
    }

    fn newest(&self) -> Revision {
        self.history.last_key_value().map_or(Revision(1), |(revision, _)| *revision)
    }

    pub(super) fn begin(&mut self) -> RequestId {
        self.requests.push((self.newest(), false));
        RequestId(self.requests.len() as u64 - 1)
    }

    pub(super) fn has_succeeded(&self, id: RequestId) -> bool {
        self.requests[id.0 as usize].1
    }

    /// Checks that the member shows the same history as all others, with each put at most once.
    pub(super) fn check_keys(&mut self, member: NodeId, process: &Process) -> Outcome {
        let all = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::From(Blob::copy(&[0]))) };
        for kv in process.store.view().range(&process.rows, &all)?.kvs {
            let (at, key) = (kv.mod_revision, kv.key);
            let first = self.history.entry(at).or_insert_with(|| key.clone());
            require!(*first == key, "revision {at} was put {first:?}, but {member:?} now shows put {key:?} there");
            require!(kv.version == 1, "{member:?} has applied put {key:?} twice");
        }
        Ok(())
    }

    pub(super) fn check_status(&mut self, &Status { term, leader, .. }: &Status) -> Outcome {
        let first = leader.map(|leader| *self.leaders.entry(term).or_insert(leader));
        require!(first == leader, "term {term} has the leaders {first:?} and {leader:?}");
        Ok(())
    }

    /// Checks that a reply is linearizable. `shown` is the revision of the member that sends it.
    pub(super) fn check_reply(&mut self, member: NodeId, shown: Revision, id: RequestId, reply: &Response) -> Outcome {
        if self.revocation == Some(id) {
            self.first_without_lease = Some(self.requests.len() as u64);
        }
        let (seen, has_succeeded) = &mut self.requests[id.0 as usize];
        *has_succeeded = true;
        let is_right = match reply {
            Response::Readable => shown >= *seen,
            Response::KeptAlive(None) => self.revocation.is_some(),
            Response::KeptAlive(Some(_)) => self.first_without_lease.is_none_or(|first| id.0 < first),
            Response::Outcome(OperationResult::V3(Reply::Put(put))) => {
                put.revision > *seen && self.history.get(&put.revision) == Some(&key(id))
            }
            _ => true,
        };
        require!(is_right, "request {id} began after revision {seen}, but {member:?} answers {reply:?} at {shown}");
        Ok(())
    }
}
