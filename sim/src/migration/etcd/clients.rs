//! What a model etcd does for its clients and for questions on its peer URLs, including leases.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::auth::{Author, ROOT};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::operation::Operation;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::RequestOp;
use quorate_core::rng::Rng;
use quorate_core::store::LeaseChange;
use quorate_core::store::io::Applied;
use quorate_core::{BootId, Instant, LeaseId, NodeId, RequestId, Term, Ttl};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::{Answer, Kind, Message, Program, Question, Version};

use super::{Etcd, request};
use crate::env::migration::Packet;
use crate::migration::guest::{Context, root};
use crate::oracles::lease::Requester;
use crate::plan::migration::{ELECTION_TIMEOUT, HASH_TIME, place};

/// The calls that an etcd has not answered yet. They have no timeout.
pub(super) struct Waiting {
    /// The last request ID. As in etcd, it starts with 16 bits of the member's ID.
    last_id: u64,
    /// The frontend's request for each ID.
    pub(super) requests: BTreeMap<u64, RequestId>,
    /// The reads by their ID, each with the lease that it asks about, and with its read index once that is known.
    reads: BTreeMap<u64, (Option<LeaseId>, Option<u64>)>,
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
            requests: BTreeMap::new(),
            reads: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn read_confirmed(&mut self, reply: &Message) {
        let call = u64::from_be_bytes(reply.entries[0].data[..].try_into().expect("a read's name has 8 bytes"));
        self.reads.entry(call).and_modify(|(_, index)| *index = Some(reply.index));
    }
}

fn seconds(ttl: Ttl) -> Duration {
    Duration::from_secs(ttl.0.unsigned_abs())
}

impl Etcd {
    /// Handles a request of the frontend that needs consensus.
    pub(super) fn handle_request(&mut self, asked: RequestId, request: Request, cx: &mut Context<'_>) {
        let id = self.waiting.next_id();
        self.waiting.requests.insert(id, asked);
        let (author, command) = match request {
            Request::ReadIndex => return self.read(id, None),
            // etcd answers these calls from its local state.
            Request::TryReadIndex => return self.respond(id, Err(Error::Timeout), cx),
            Request::TimeToLive(lease) => return self.read(id, Some(lease)),
            Request::KeepAlive(lease) => return self.ask_leader(Question::KeepAlive { lease, request: id }, cx),
            Request::Command(Operation::V3(command)) => (Author::Nobody, command),
            Request::CommandBy(author, Operation::V3(command)) => (author, command),
            _ => return self.respond(id, Err(Error::FeatureLevelTooLow), cx),
        };
        // etcd's own members disagree about a txn that fails only because of a range that some of them skip.
        let may_be_denied = matches!(&author, Author::User { name, .. } if name != ROOT);
        let may_fail = |op: &RequestOp| matches!(op, RequestOp::Range(it) if it.revision.is_some() || may_be_denied);
        let is_supported = match &command {
            Command::Txn(txn) => {
                !cx.plan.drops_unawaited_ranges() || !txn.success.iter().chain(&txn.failure).any(may_fail)
            }
            Command::RaiseAlarm(_) | Command::ClearAlarm(_) => false,
            _ => true,
        };
        match is_supported {
            true => self.submit(Kind::Propose, request::encode(id, command, &author)),
            false => self.respond(id, Err(Error::FeatureLevelTooLow), cx),
        }
    }

    fn respond(&mut self, id: u64, answer: Result<Response, Error>, cx: &Context<'_>) {
        if let Some(request) = self.waiting.requests.remove(&id) {
            self.frontend.respond(cx.local, request, answer, &mut self.actions);
        }
    }

    fn read(&mut self, id: u64, lease: Option<LeaseId>) {
        self.waiting.reads.insert(id, (lease, None));
        self.submit(
            Kind::ReadIndex,
            RawEntry { data: Bytes::copy_from_slice(&id.to_be_bytes()), ..RawEntry::default() },
        );
    }

    fn ask_leader(&mut self, question: Question, cx: &mut Context<'_>) {
        match self.leader() {
            Some(leader) if leader == self.id() => {
                let answer = self.answer(question, cx);
                self.leader_answered(question, answer, cx);
            }
            Some(leader) => cx.ask(leader, question),
            None => self.leader_answered(question, None, cx),
        }
    }

    /// Answers the client whose request about a lease was passed to the leader.
    pub(super) fn leader_answered(&mut self, question: Question, answer: Option<Answer>, cx: &Context<'_>) {
        let (Question::KeepAlive { request, .. } | Question::TimeToLive { request, .. }) = question else { return };
        let answer = match answer {
            Some(Answer::KeepAlive(ttl)) => Ok(Response::KeptAlive(ttl)),
            Some(Answer::TimeToLive(left)) => Ok(Response::TimeToLive(left)),
            _ => Err(Error::Timeout),
        };
        self.respond(request, answer, cx);
    }

    /// Proposes a command for which no client waits.
    pub(super) fn propose(&mut self, command: Command, author: &Author) {
        let entry = request::encode(self.waiting.next_id(), command, author);
        self.submit(Kind::Propose, entry);
    }

    pub(super) fn put_v2(&mut self) {
        let entry = request::v2_put(self.waiting.next_id());
        self.submit(Kind::Propose, entry);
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
        let (applied, now) = (self.raft.applied, cx.local);
        for Delayed { to, packet, .. } in self.waiting.answers.extract_if(.., |it| it.due <= now && it.index <= applied)
        {
            cx.send(to, packet);
        }
        let reads = self.waiting.reads.iter().filter(|(_, (_, index))| index.is_some_and(|index| index <= applied));
        for (id, lease) in reads.map(|(id, (lease, _))| (*id, *lease)).collect::<Vec<_>>() {
            self.waiting.reads.remove(&id);
            match lease {
                Some(lease) => self.ask_leader(Question::TimeToLive { lease, request: id }, cx),
                None => self.respond(id, Ok(Response::Readable), cx),
            }
        }
    }

    /// Returns the answer to a request on the peer URLs, or `None` for an error.
    ///
    /// Exemption: a deposed etcd leader renews leases that then expire. The model withholds its answer.
    pub(super) fn answer(&mut self, question: Question, cx: &mut Context<'_>) -> Option<Answer> {
        match question {
            Question::Version => {
                let server = cx.plan.version;
                Some(Answer::Version(Program::Etcd { server, cluster: Some(Version { patch: 0, ..server }) }))
            }
            Question::Members => Some(Answer::Members(self.members().iter().cloned().collect())),
            Question::HashKv(revision) => {
                let state = self.frontend.published();
                let hash = state.view.hash_kv(&state.rows, Some(revision)).ok()?;
                Some(Answer::HashKv { hash: hash.hash, compacted: hash.compacted })
            }
            // A real etcd answers even if it is deposed, but that answer promises nothing, so the model withholds it.
            Question::KeepAlive { .. } | Question::TimeToLive { .. }
                if self.raft.applied < self.raft.commit || cx.checks.log.is_deposed(Term(self.raft.term)) =>
            {
                None
            }
            Question::KeepAlive { lease, .. } => self.renew(lease, cx),
            Question::Downgrade => self.leader().map(|_| Answer::Downgrade(false)),
            Question::TimeToLive { lease, .. } => self.time_to_live(lease, cx.local),
        }
    }

    /// Returns the leases' expiry times if this member leads and has applied an entry of its term.
    fn expiries(&mut self) -> Option<&mut BTreeMap<LeaseId, Instant>> {
        let (term, expiries) = self.expiries.as_mut()?;
        (self.raft.leads() && *term == self.raft.term).then_some(expiries)
    }

    /// Renews a lease without confirming the leadership.
    fn renew(&mut self, lease: LeaseId, cx: &mut Context<'_>) -> Option<Answer> {
        let record = self.frontend.published().view.lease(lease);
        let expiries = self.expiries()?;
        let Some((record, _)) = record else { return Some(Answer::KeepAlive(None)) };
        *expiries.get_mut(&lease).filter(|expiry| **expiry > cx.local)? = cx.local + seconds(record.lease.ttl);
        let requester = Requester::Member { id: cx.id, boot_id: BootId(0), request_id: 0 };
        cx.oracles.leases.observe_renewal(place(cx.id), requester, lease);
        cx.oracles.leases.observe_renewal_reply(cx.now, place(cx.id), &requester);
        Some(Answer::KeepAlive(Some(record.lease.ttl)))
    }

    fn time_to_live(&mut self, lease: LeaseId, now: Instant) -> Option<Answer> {
        let granted = self.frontend.published().view.lease(lease).map(|(record, _)| record.lease.ttl);
        let left = self.expiries()?.get(&lease).map(|expiry| Ttl(expiry.since(now).as_secs().cast_signed()));
        Some(Answer::TimeToLive(granted.zip(left)))
    }

    /// Follows the grants and revocations of an applied entry. A new leader extends all leases.
    pub(super) fn track_leases(&mut self, applied: &Applied, now: Instant) {
        if self.expiries().is_none() && self.raft.leads() && applied.term.0 == self.raft.term {
            let leases = self.frontend.store().leases().into_iter().map(|record| record.lease);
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
        let root = root(&self.frontend.published().view);
        expired.into_iter().for_each(|lease| self.propose(Command::LeaseRevoke(lease), &root));
    }
}
