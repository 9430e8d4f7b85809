//! The calls of a storm, and its oracles.

use std::collections::BTreeMap;

use quorate_core::command::{Command, Outcome as Reply};
use quorate_core::operation::OperationResult;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::request::{KeyRange, Lease, Member, MemberChange, PutRequest, RangeRequest};
use quorate_core::restore::{self, Failure, Size};
use quorate_core::store::StateHash;
use quorate_core::{Blob, Instant, LeaseId, LogIndex, NodeId, RequestId, Revision, Term, Ttl};

use super::site::Site;
use super::up_to;
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{REQUEST_TIMEOUT, SECOND, command, record};
use crate::components::in_memory::replica::{Cluster, Process};
use crate::components::replica::steps::any_member;
use crate::plan::draw::one_of;

/// The calls use so few lease IDs that they meet.
const LEASES: u64 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Put,
    Read,
    Grant,
    KeepAlive,
    TimeToLive,
    Revoke,
    Transfer,
    Members,
    Restore,
}

impl Call {
    pub(super) const ALL: [Self; 10] = [
        Self::Read,
        Self::Read,
        Self::Grant,
        Self::Revoke,
        Self::KeepAlive,
        Self::KeepAlive,
        Self::TimeToLive,
        Self::Transfer,
        Self::Members,
        Self::Restore,
    ];
}

struct Waiting {
    member: NodeId,
    since: Instant,
    /// The newest revision that had been acknowledged when the call began.
    seen: Revision,
}

#[derive(Default)]
pub(super) struct Clients {
    waiting: BTreeMap<RequestId, Waiting>,
    /// The key of each put. No two puts have the same one.
    keys: BTreeMap<RequestId, Blob>,
    acknowledged: BTreeMap<Revision, RequestId>,
    leaders: BTreeMap<Term, NodeId>,
    states: BTreeMap<LogIndex, StateHash>,
    /// The ID of the latest restore.
    restore: u64,
}

impl Clients {
    pub(super) fn is_acknowledged(&self, put: RequestId) -> bool {
        self.acknowledged.values().any(|id| *id == put)
    }

    /// Forgets the calls of a process that has ended.
    pub(super) fn forget(&mut self, member: NodeId) {
        self.waiting.retain(|_, call| call.member != member);
    }

    /// Checks that a term has one leader, and that puts and reads are linearizable and answered in time.
    pub(super) fn check_output(&mut self, now: Instant, process: &Process, output: &Output) -> Outcome {
        match output {
            Output::Changed(status) if let Some(leader) = status.leader => {
                let term = status.term;
                same!("the leader of term {term}", leader, *self.leaders.entry(term).or_insert(leader));
            }
            Output::Respond { id, result } => {
                let Waiting { member, since, seen } = self.waiting.remove(id).ok_or("an answer has no request")?;
                require!(now <= since + REQUEST_TIMEOUT, "{member:?} answers request {id} after its timeout");
                let shown = process.store.view().revision();
                match result {
                    Ok(Response::Readable) => {
                        require!(shown >= seen, "{member:?} reads at revision {shown}, after {seen} was acknowledged");
                    }
                    Ok(Response::Outcome(OperationResult::V3(Reply::Put(put)))) => {
                        require!(put.revision > seen, "a put gets revision {} after {seen}", put.revision);
                        same!("another put with the same revision", self.acknowledged.insert(put.revision, *id), None);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that all members have the same state at the same index.
    pub(super) fn check_state(&mut self, member: NodeId, process: &Process) -> Outcome {
        let (index, hash) = (process.store.applied().0, process.store.view().state_hash());
        same!("the state of {member:?} at {index}", hash, *self.states.entry(index).or_insert(hash));
        Ok(())
    }

    /// Checks that no call is forgotten, that each acknowledged put has survived, and that no put was applied twice.
    pub(super) fn check_end(&self, cluster: &Cluster) -> Outcome {
        let overdue = self.waiting.iter().find(|(_, call)| cluster.now > call.since + REQUEST_TIMEOUT);
        same!("a request without an answer", overdue.map(|(id, call)| (*id, call.member)), None);

        let newest = cluster.members.values().max_by_key(|member| member.store.applied()).ok_or("no member runs")?;
        let all = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::From(Blob::copy(&[0]))) };
        let mut written = BTreeMap::new();
        for kv in newest.store.view().range(&newest.rows, &all)?.kvs {
            require!(kv.version == 1, "put {:?} was applied twice", kv.key);
            written.insert(kv.mod_revision, kv.key);
        }
        for (revision, id) in &self.acknowledged {
            same!("the key of revision {revision}", written.get(revision), self.keys.get(id));
        }
        Ok(())
    }
}

impl Site {
    pub(super) fn call(&mut self, call: Call) -> Outcome {
        let any = any_member(&mut self.rng, self.machinery.len() as u64);
        let at = self.cluster.find_leader().filter(|_| self.rng.chance(1, 3)).unwrap_or(any);
        let lease = LeaseId(1 + self.rng.below(LEASES).cast_signed());
        let request = match call {
            Call::Put => return self.put(at).map(drop),
            Call::Read => one_of(&mut self.rng, &[&Request::ReadIndex, &Request::TryReadIndex]).clone(),
            Call::Grant => command(Command::LeaseGrant(Lease { id: lease, ttl: Ttl(one_of(&mut self.rng, &[2, 4])) })),
            Call::KeepAlive => Request::KeepAlive(lease),
            Call::TimeToLive => Request::TimeToLive(lease),
            // The other calls are rarer.
            _ if self.rng.chance(1, 2) => return Ok(()),
            Call::Revoke => command(Command::LeaseRevoke(lease)),
            Call::Transfer => Request::Transfer(any_member(&mut self.rng, self.voters + 1)),
            Call::Members => command(Command::Members(self.draw_change())),
            Call::Restore => Request::Command(self.draw_restore_step().into()),
        };
        self.ask(at, request, None).map(drop)
    }

    pub(super) fn put(&mut self, at: NodeId) -> Outcome<RequestId> {
        let key = Blob::from(self.clients.keys.len().to_string().into_bytes());
        let value = vec![0; one_of(&mut self.rng, &[1, 1, 100, 3_000])];
        self.ask(at, command(Command::Put(PutRequest::new(key.clone(), value))), Some(key))
    }

    /// Sends a request, which writes `key` if it is a put. The client gives up on some writes.
    fn ask(&mut self, member: NodeId, request: Request, key: Option<Blob>) -> Outcome<RequestId> {
        let may_abandon = key.is_some() && self.rng.chance(1, 10);
        let id = self.cluster.ask(member, request);
        let seen = self.clients.acknowledged.last_key_value().map_or(Revision(1), |(revision, _)| *revision);
        self.clients.waiting.insert(id, Waiting { member, since: self.cluster.now, seen });
        self.clients.keys.extend(key.map(|key| (id, key)));
        if may_abandon {
            let patience = up_to(&mut self.rng, SECOND);
            self.plan_input(patience, member, Input::Abandoned(id));
        }
        self.collect(member).map(|()| id)
    }

    /// Draws a change that concerns the newcomer, whether or not it is possible now.
    fn draw_change(&mut self) -> MemberChange {
        let (id, strict) = (self.start_newcomer(), self.rng.chance(1, 2));
        match self.rng.below(5) {
            0 | 1 => {
                let member = Member { is_learner: self.rng.chance(1, 2), ..record(id.0) };
                MemberChange::Add { member, learners_max: 1, strict }
            }
            2 | 3 => MemberChange::Promote { id, strict },
            _ => MemberChange::Remove { id, strict },
        }
    }

    /// Draws a command of a restore that pauses the cluster, but never replaces its data.
    fn draw_restore_step(&mut self) -> restore::Command {
        let id = self.clients.restore;
        let is_staging = self.cluster.members.values().any(|member| member.replica.restores().is_staging());
        match self.rng.below(6) {
            _ if !is_staging => {
                self.clients.restore += 1;
                restore::Command::Begin { id: id + 1, size: Size { bytes: 1, index_bytes: 1 } }
            }
            0 => restore::Command::Commit { id: u64::MAX, chunks: 0, revision: Revision(0), replaces_users: false },
            1 | 2 => restore::Command::End { id, reason: Failure::Aborted },
            _ => restore::Command::Pause { id },
        }
    }
}
