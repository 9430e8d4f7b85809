//! What a model etcd does for its clients and for questions on its peer URLs, including leases.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::auth::ROOT;
use quorate_core::command::Outcome;
use quorate_core::error::Error;
use quorate_core::request::RangeRequest;
use quorate_core::rng::Rng;
use quorate_core::store::{Applied, LeaseChange};
use quorate_core::{Instant, LeaseId, NodeId, Term, Ttl};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::{Answer, Kind, Message, Program, Question, Version};
use quorate_jepsen::history::{Op, Response};

use super::{Etcd, request};
use crate::migration::call::{Call, Reply, Request, author};
use crate::migration::plan::{ELECTION_TIMEOUT, HASH_TIME};
use crate::migration::process::{Context, Packet, Process as _};

/// The calls that an etcd has not answered yet. They have no timeout.
pub(super) struct Waiting {
    /// The last request ID. As in etcd, it starts with 16 bits of the member's ID.
    last_id: u64,
    /// The call for each proposal's ID.
    writes: BTreeMap<u64, u64>,
    /// The reads by their call, each with its read index once that is known.
    reads: BTreeMap<u64, (RangeRequest, Option<u64>)>,
    answers: Vec<Delayed>,
}

/// An answer on the peer URLs that is sent at `due`, or later once the entry at `index` is applied.
struct Delayed {
    due: Instant,
    index: u64,
    to: NodeId,
    packet: Packet,
}

impl Waiting {
    pub(super) fn new(member: NodeId, rng: &mut Rng) -> Self {
        Self {
            last_id: member.0 << 48 | rng.next_u64() >> 17,
            writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Answers the call that waits for the request with this ID, whichever member has proposed it.
    pub(super) fn applied(&mut self, id: u64, result: Result<Outcome, Error>, cx: &mut Context<'_>) {
        if let Some(call) = self.writes.remove(&id) {
            cx.reply(call, result.map(Reply::of));
        }
    }

    pub(super) fn read_confirmed(&mut self, reply: &Message) {
        let call = u64::from_be_bytes(reply.entries[0].data[..].try_into().expect("a read's name has 8 bytes"));
        self.reads.entry(call).and_modify(|(_, index)| *index = Some(reply.index));
    }
}

/// Answers the client whose keep-alive was passed to the leader.
pub(super) fn renewal_answered(question: Question, answer: Option<Answer>, cx: &mut Context<'_>) {
    if let (Question::KeepAlive { request, .. }, Some(Answer::KeepAlive(ttl))) = (question, answer) {
        cx.reply(request, Ok(Reply::KeptAlive(ttl)));
    }
}

fn seconds(ttl: Ttl) -> Duration {
    Duration::from_secs(ttl.0.unsigned_abs())
}

impl Etcd {
    pub(super) fn serve(&mut self, Call { id, user, request }: Call, cx: &mut Context<'_>) {
        if !self.is_serving() || !self.raft.voters.contains(&self.raft.id) || self.stopping.is_some() {
            return cx.reply(id, Err(Error::NotSupportedForLearner));
        }
        match request {
            Request::Op(Op::Range(range)) => {
                self.waiting.reads.insert(id, (range, None));
                let data = Bytes::copy_from_slice(&id.to_be_bytes());
                self.submit(Kind::ReadIndex, RawEntry { data, ..RawEntry::default() });
            }
            Request::KeepAlive(lease) => {
                let question = Question::KeepAlive { lease, request: id };
                match self.leader() {
                    Some(leader) if leader == self.id() => renewal_answered(question, self.answer(question, cx), cx),
                    Some(leader) => cx.ask(leader, question),
                    None => {}
                }
            }
            Request::OwnAlarm => {}
            request => {
                let proposal = self.waiting.next_id();
                self.waiting.writes.insert(proposal, id);
                let author = author(&self.state.store.view(), user);
                self.submit(Kind::Propose, request::encode(proposal, &request, &author));
            }
        }
    }

    fn submit(&mut self, kind: Kind, entry: RawEntry) {
        self.raft.step(Message { entries: vec![entry], ..Message::new(kind, self.raft.id, self.raft.id, 0) });
    }

    /// Proposes this member's name, unless its record has it.
    pub(super) fn publish(&mut self) {
        if !self.is_serving() {
            let entry = request::publication(self.waiting.next_id(), self.id());
            self.submit(Kind::Propose, entry);
        }
    }

    /// Handles a request on the peer URLs. The commit index stands in for the read index of [`Question::Downgrade`].
    pub(super) fn asked(&mut self, to: NodeId, question: Question, process: u64, cx: &mut Context<'_>) {
        let packet = Packet::Answer { question, process, answer: self.answer(question, cx) };
        let (due, index) = match question {
            Question::HashKv(_) if cx.plan.is_large => (cx.local + HASH_TIME, 0),
            Question::Downgrade => (cx.local, self.raft.commit),
            _ => return cx.send(to, packet),
        };
        self.waiting.answers.push(Delayed { due, index, to, packet });
    }

    /// Answers the reads whose read index is applied, and the requests on the peer URLs that are ready.
    pub(super) fn finish_reads(&mut self, cx: &mut Context<'_>) {
        let (applied, state) = (self.raft.applied, &self.state);
        let now = cx.local;
        for Delayed { to, packet, .. } in self.waiting.answers.extract_if(.., |it| it.due <= now && it.index <= applied)
        {
            cx.send(to, packet);
        }
        self.waiting.reads.retain(|call, (range, index)| {
            let is_ready = index.is_some_and(|index| index <= applied);
            if is_ready {
                let result = state.store.view().range(&state.rows, range);
                cx.reply(*call, result.map(|result| Reply::Op(Response::Range(result))));
            }
            !is_ready
        });
    }

    /// Returns the answer to a request on the peer URLs, or `None` for an error.
    pub(super) fn answer(&mut self, question: Question, cx: &mut Context<'_>) -> Option<Answer> {
        match question {
            Question::Version => {
                let server = cx.plan.version;
                Some(Answer::Version(Program::Etcd { server, cluster: Some(Version { patch: 0, ..server }) }))
            }
            Question::Members => Some(Answer::Members(self.members().iter().cloned().collect())),
            Question::HashKv(revision) => {
                let hash = self.state.store.view().hash_kv(&self.state.rows, Some(revision)).ok()?;
                Some(Answer::HashKv { hash: hash.hash, compacted: hash.compacted })
            }
            Question::KeepAlive { lease, .. } => self.renew(lease, cx),
            Question::Downgrade => self.leader().map(|_| Answer::Downgrade(false)),
            Question::TimeToLive { .. } => None,
        }
    }

    /// Returns the leases' expiry times if this member leads and has applied an entry of its term.
    fn expiries(&mut self) -> Option<&mut BTreeMap<LeaseId, Instant>> {
        let (term, expiries) = self.expiries.as_mut()?;
        (self.raft.leads() && *term == self.raft.term).then_some(expiries)
    }

    /// Renews a lease without confirming the leadership.
    fn renew(&mut self, lease: LeaseId, cx: &mut Context<'_>) -> Option<Answer> {
        if self.raft.applied < self.raft.commit {
            return None;
        }
        let (term, record) = (Term(self.raft.term), self.state.store.view().lease(lease));
        let expiries = self.expiries()?;
        let Some((record, _)) = record else { return Some(Answer::KeepAlive(None)) };
        *expiries.get_mut(&lease).filter(|expiry| **expiry > cx.local)? = cx.local + seconds(record.lease.ttl);
        if cx.oracles.log.is_deposed(term) {
            cx.oracles.leases.renewed_by_deposed_etcd(lease, cx.now);
        }
        Some(Answer::KeepAlive(Some(record.lease.ttl)))
    }

    /// Follows the grants and revocations of an applied entry. A new leader extends all leases.
    pub(super) fn track_leases(&mut self, applied: &Applied, now: Instant) {
        if self.expiries().is_none() && self.raft.leads() && applied.term.0 == self.raft.term {
            let leases = self.state.store.leases().into_iter().map(|record| record.lease);
            let expiries = leases.map(|lease| (lease.id, now + ELECTION_TIMEOUT + seconds(lease.ttl))).collect();
            self.expiries = Some((self.raft.term, expiries));
        }
        let Some(expiries) = self.expiries() else { return };
        for change in &applied.leases {
            match change {
                LeaseChange::Granted(lease) => _ = expiries.insert(lease.id, now + seconds(lease.ttl)),
                LeaseChange::Revoked(id) => _ = expiries.remove(id),
                LeaseChange::Checkpointed(..) | LeaseChange::ExpiryRefused(_) => {}
            }
        }
    }

    /// Proposes to revoke the expired leases, twice per second, in root's name.
    pub(super) fn expire_leases(&mut self, now: Instant) {
        let is_due = self.ticks.is_multiple_of(5);
        let Some(expiries) = self.expiries().filter(|_| is_due) else { return };
        let expired: Vec<LeaseId> = expiries.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        let root = author(&self.state.store.view(), ROOT);
        for lease in expired {
            let entry = request::encode(self.waiting.next_id(), &Request::Op(Op::LeaseRevoke(lease)), &root);
            self.submit(Kind::Propose, entry);
        }
    }
}
