//! The Raft of a model etcd: terms, elections and following. `leader.rs` has the rest.
//!
//! It shares no code with `quorate_core::raft`. As in etcd, the configuration changes when an entry is applied, timers
//! count ticks, and pre-vote and check quorum are on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::rng::Rng;
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::{Kind, Message};

use super::leader::Leader;
use super::log::Log;
use super::request::MEMBERSHIP;

/// The election timeout in ticks. A leader sends heartbeats at every tick.
pub(super) const ELECTION_TICKS: u64 = 10;

#[derive(Debug)]
pub(super) enum Role {
    Follower,
    /// Has asked for pre-votes, and has these answers.
    PreCandidate(BTreeMap<u64, bool>),
    /// Has asked for votes, and has these answers.
    Candidate(BTreeMap<u64, bool>),
    Leader(Box<Leader>),
}

/// Something that the process or the oracles must know.
#[derive(Debug)]
pub(super) enum Report {
    Elected,
    /// This leader has appended the entry.
    Created(RawEntry),
    /// A quorum has confirmed a read that reached this leader at this true time.
    ReadConfirmed(u64),
    /// A real etcd would panic, for this reason.
    Panic(String),
}

#[derive(Debug)]
pub(super) struct Raft {
    pub(super) id: u64,
    pub(super) term: u64,
    /// 0 stands for no vote.
    pub(super) vote: u64,
    /// 0 stands for no leader.
    pub(super) leader: u64,
    pub(super) role: Role,
    pub(super) log: Log,
    pub(super) commit: u64,
    pub(super) applied: u64,
    /// The last entry that is on disk.
    pub(super) durable: u64,
    /// The first entry that has not been passed to the disk.
    pub(super) unwritten: u64,
    pub(super) voters: BTreeSet<u64>,
    pub(super) learners: BTreeSet<u64>,
    /// The true time, for [`Report::ReadConfirmed`].
    pub(super) now: u64,
    /// The ticks since the last message from the leader, or since the leader's last check of its quorum.
    pub(super) elapsed: u64,
    timeout: u64,
    rng: Rng,
    pub(super) messages: Vec<Message>,
    pub(super) reports: Vec<Report>,
}

impl Raft {
    /// Creates a follower without a configuration.
    pub(super) fn new(id: u64, (term, vote, commit): (u64, u64, u64), log: Log, applied: u64, mut rng: Rng) -> Self {
        Self {
            id,
            term,
            vote,
            leader: 0,
            role: Role::Follower,
            commit: commit.max(applied),
            applied,
            durable: log.last(),
            unwritten: log.last() + 1,
            log,
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            now: 0,
            elapsed: 0,
            timeout: ELECTION_TICKS + rng.below(ELECTION_TICKS),
            rng,
            messages: Vec::new(),
            reports: Vec::new(),
        }
    }

    pub(super) fn leads(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(super) fn message(&self, kind: Kind, to: u64) -> Message {
        Message::new(kind, self.id, to, self.term)
    }

    pub(super) fn is_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        2 * self.voters.iter().filter(|id| counts(**id)).count() > self.voters.len()
    }

    pub(super) fn tick(&mut self) {
        self.elapsed += 1;
        if self.leads() {
            self.tick_leader();
        } else if self.elapsed >= self.timeout && self.voters.contains(&self.id) {
            self.elapsed = 0;
            self.campaign(Kind::PreVote, b"");
        }
    }

    pub(super) fn step(&mut self, message: Message) {
        let kind = message.kind();
        if matches!(kind, Kind::Propose | Kind::ReadIndex) && message.term != 0 {
            return self.reports.push(Report::Panic(format!("a {kind:?} has a term")));
        }
        if !self.accepts_term(&message) {
            return;
        }
        match kind {
            Kind::Vote | Kind::PreVote => self.answer_candidate(&message),
            _ if self.leads() => self.step_leader(message),
            Kind::Append | Kind::Heartbeat | Kind::Snapshot => self.follow(message),
            Kind::PreVoteReply | Kind::VoteReply => self.count_vote(&message),
            Kind::Propose | Kind::ReadIndex | Kind::TransferLeader if self.leader != 0 => {
                self.messages.push(Message { to: self.leader, ..message });
            }
            Kind::TimeoutNow if matches!(self.role, Role::Follower) => self.campaign(Kind::Vote, Message::TRANSFER),
            _ => {}
        }
    }

    /// Moves to the message's term if necessary. Returns false if the message needs no further handling.
    fn accepts_term(&mut self, message: &Message) -> bool {
        let kind = message.kind();
        if message.term > self.term {
            let has_leader = self.leader != 0 && self.elapsed < ELECTION_TICKS;
            match kind {
                Kind::Vote | Kind::PreVote if has_leader && message.context != Message::TRANSFER => return false,
                Kind::PreVote => {}
                Kind::PreVoteReply if !message.reject => {}
                _ => self.become_follower(message.term, 0),
            }
        } else if message.term < self.term && message.term != 0 {
            let reply = match kind {
                Kind::Append | Kind::Heartbeat => self.message(Kind::AppendReply, message.from),
                Kind::PreVote => Message { reject: true, ..self.message(Kind::PreVoteReply, message.from) },
                _ => return false,
            };
            self.messages.push(reply);
            return false;
        }
        true
    }

    pub(super) fn become_follower(&mut self, term: u64, leader: u64) {
        if term != self.term {
            (self.term, self.vote) = (term, 0);
        }
        (self.role, self.leader, self.elapsed) = (Role::Follower, leader, 0);
        self.timeout = ELECTION_TICKS + self.rng.below(ELECTION_TICKS);
    }

    /// Asks for votes or pre-votes, unless this member is no voter or has not applied a committed change of members.
    fn campaign(&mut self, kind: Kind, context: &'static [u8]) {
        let mut unapplied = self.log.tail(self.applied + 1).take_while(|entry| entry.index <= self.commit);
        if unapplied.any(|entry| entry.kind == MEMBERSHIP) || !self.voters.contains(&self.id) {
            return;
        }
        drop(unapplied);
        let (term, votes) = (self.term + 1, BTreeMap::from([(self.id, true)]));
        if kind == Kind::Vote {
            self.become_follower(term, 0);
            (self.role, self.vote) = (Role::Candidate(votes), self.id);
        } else {
            (self.role, self.leader) = (Role::PreCandidate(votes), 0);
        }
        let ((log_term, index), context) = (self.log.position(), Bytes::from_static(context));
        for &to in self.voters.iter().filter(|id| **id != self.id) {
            let request = Message::new(kind, self.id, to, term);
            self.messages.push(Message { index, log_term, context: context.clone(), ..request });
        }
    }

    fn answer_candidate(&mut self, request: &Message) {
        let is_pre_vote = request.kind() == Kind::PreVote;
        let is_free = self.vote == request.from
            || (self.vote == 0 && self.leader == 0)
            || (is_pre_vote && request.term > self.term);
        let is_granted = is_free && (request.log_term, request.index) >= self.log.position();
        if is_granted && !is_pre_vote {
            (self.vote, self.elapsed) = (request.from, 0);
        }
        let kind = if is_pre_vote { Kind::PreVoteReply } else { Kind::VoteReply };
        let term = if is_granted { request.term } else { self.term };
        self.messages.push(Message { reject: !is_granted, ..Message::new(kind, self.id, request.from, term) });
    }

    fn count_vote(&mut self, reply: &Message) {
        let votes = match (&mut self.role, reply.kind()) {
            (Role::PreCandidate(votes), Kind::PreVoteReply) | (Role::Candidate(votes), Kind::VoteReply) => votes,
            _ => return,
        };
        votes.entry(reply.from).or_insert(!reply.reject);
        let votes = votes.clone();
        if !self.is_quorum(|id| votes.get(&id) != Some(&false)) {
            self.become_follower(self.term, 0);
        } else if self.is_quorum(|id| votes.get(&id) == Some(&true)) {
            if reply.kind() == Kind::VoteReply { self.become_leader() } else { self.campaign(Kind::Vote, b"") }
        }
    }

    /// Handles a leader's message of the current term. As in etcd, any sender counts as the leader.
    fn follow(&mut self, message: Message) {
        if !matches!(self.role, Role::Follower) {
            self.become_follower(self.term, message.from);
        }
        (self.leader, self.elapsed) = (message.from, 0);
        let reply = self.message(Kind::AppendReply, message.from);
        let reply = match message.kind() {
            Kind::Heartbeat if message.commit > self.log.last() => {
                let text = format!("the commit index {} is beyond its log", message.commit);
                return self.reports.push(Report::Panic(text));
            }
            Kind::Heartbeat => {
                self.commit = self.commit.max(message.commit);
                Message { context: message.context, ..self.message(Kind::HeartbeatReply, message.from) }
            }
            Kind::Snapshot => {
                self.restore(message.index, message.log_term);
                Message { index: self.commit, ..reply }
            }
            _ if message.index < self.commit => Message { index: self.commit, ..reply },
            _ if self.log.term(message.index) == Some(message.log_term) => {
                let index = message.index + message.entries.len() as u64;
                message.entries.into_iter().for_each(|entry| self.merge(entry));
                self.commit = self.commit.max(message.commit.min(index));
                Message { index, ..reply }
            }
            _ => {
                let reject_hint = self.log.find_by_term(message.index, message.log_term);
                let log_term = self.log.term(reject_hint).unwrap_or(0);
                Message { index: message.index, reject: true, reject_hint, log_term, ..reply }
            }
        };
        self.messages.push(reply);
    }

    /// Appends `entry` unless the log has it.
    pub(super) fn merge(&mut self, entry: RawEntry) {
        if self.log.term(entry.index) != Some(entry.term) {
            (self.unwritten, self.durable) = (self.unwritten.min(entry.index), self.durable.min(entry.index - 1));
            self.log.put(entry);
        }
    }

    /// Replaces the log by a snapshot if necessary. The log then starts after `applied`, which the process notices.
    fn restore(&mut self, index: u64, term: u64) {
        if index > self.commit && self.log.term(index) != Some(term) {
            self.log = Log { start: (index, term), ..Log::default() };
            (self.unwritten, self.durable) = (index + 1, 0);
        }
        self.commit = self.commit.max(index);
    }
}
