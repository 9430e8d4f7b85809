//! Converts etcd's messages and answers to messages for the replica.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_core::entry::Entry;
use quorate_core::raft::{self, Body};
use quorate_core::replica::{LeaderReply, PeerMessage, ttl_min};
use quorate_core::{LogIndex, NodeId, Term};

use super::{Adapter, Turn, unrelated};
use crate::archive::Position;
use crate::etcd_dir::{Rules, incarnation, translate};
use crate::peer::{Answer, Kind, Message, Question};

/// The number of heartbeats whose contexts are kept. A reply is held only until a vote is durable.
const CONTEXTS_MAX: usize = 1024;

/// The contexts of etcd's recent heartbeats. Raft echoes a round number instead, so each context is given one.
#[derive(Debug, Default)]
pub(super) struct Contexts {
    recent: VecDeque<(u64, Bytes)>,
    last_round: u64,
}

impl Contexts {
    /// Returns the round that stands for `context`.
    fn round(&mut self, context: &[u8]) -> u64 {
        if context.is_empty() {
            return 0;
        }
        if self.recent.len() == CONTEXTS_MAX {
            self.recent.pop_front();
        }
        self.last_round += 1;
        self.recent.push_back((self.last_round, Bytes::copy_from_slice(context)));
        self.last_round
    }

    /// Returns the context of `round`. It is empty if it was forgotten, so that the reply confirms no read.
    pub(super) fn get(&self, round: u64) -> Bytes {
        self.recent.iter().rev().find(|(it, _)| *it == round).map(|(_, context)| context.clone()).unwrap_or_default()
    }
}

impl Adapter {
    /// Handles a message from an etcd.
    pub(super) fn receive(&mut self, message: Message, turn: &mut Turn<'_>) {
        let Some(version) = self.peers.oldest_etcd() else { return };
        let (from, kind) = (NodeId(message.from), message.kind());
        if message.to != turn.own().0 || message.from == 0 || from == turn.own() {
            return;
        }
        if self.peers.is_quorate(from) {
            return; // The message is late, or a Quorate member has mistaken this one for an etcd.
        }
        if unrelated::is_forced(turn.replica().raft()) {
            return;
        }
        if unrelated::contradicts(&message, turn.replica().raft()) {
            return self.halted = Some(unrelated::OTHER_HISTORY.to_owned());
        }
        if unrelated::suggests_restore(&message, turn.replica().raft(), self.campaign.has_recent_leader(turn.now)) {
            self.relay.maybe_restored = Some(from);
        }
        let (index, log_term) = (LogIndex(message.index), Term(message.log_term));
        let (mut term, commit) = (Term(message.term), LogIndex(message.commit));
        let body = match kind {
            Kind::Append => {
                let ttl_min = ttl_min(turn.replica().config().raft.election_timeout);
                let rules = Rules { version, learners_max: self.config.learners_max, ttl_min };
                let entries = self.translate_entries(&message, &rules, turn);
                Body::Append { prev_index: index, prev_term: log_term, entries, commit }
            }
            Kind::Heartbeat => Body::Heartbeat { round: self.contexts.round(&message.context), commit },
            Kind::PreVote if term > Term(0) => {
                term = Term(term.0 - 1);
                Body::PreVote { last_index: index, last_term: log_term }
            }
            Kind::Vote => {
                Body::Vote { last_index: index, last_term: log_term, transfer: message.context == Message::TRANSFER }
            }
            Kind::TimeoutNow => return self.handover_offered(from, term, turn),
            Kind::AppendReply => return self.relay.answered(&message, turn),
            Kind::ReadIndexReply => return read_index_answered(&message, turn),
            // An etcd sends requests here if it mistakes a member that has passed entries on for its leader.
            _ => return,
        };
        self.peers.heard_etcd(from, turn.now);
        let incarnation = incarnation(turn.replica().raft().identity().cluster, from);
        turn.receive(from, PeerMessage::Raft(raft::Message { term, incarnation, is_normal: true, body }));

        if matches!(kind, Kind::PreVote | Kind::Vote) {
            if !self.campaign.has_recent_leader(turn.now) {
                self.campaign.etcd_campaigns(turn.now);
                self.relay.pass_on((from, term), Position::new(log_term.0, index.0), turn);
            }
        } else if term == turn.replica().status().term {
            self.campaign.etcd_leads(term, turn.now);
            self.relay.keep(message, turn);
        }
    }

    /// Translates the entries of an append, up to the first one that cannot be translated. That entry halts the
    /// adapter, because the member must not acknowledge it, and the leader would otherwise send it again without end.
    fn translate_entries(&mut self, message: &Message, rules: &Rules, turn: &Turn<'_>) -> Vec<Entry> {
        let raft = turn.replica().raft();
        if Term(message.term) < raft.status().term {
            return Vec::new(); // Raft only answers that the term is over.
        }
        let mut entries = Vec::with_capacity(message.entries.len());
        for raw in &message.entries {
            match translate(raw, rules) {
                Ok(entry) => entries.push(entry),
                Err(reason) => {
                    self.halted = Some(reason.0);
                    break;
                }
            }
        }
        entries
    }

    /// Handles the result of a question other than [`Question::Version`].
    pub(super) fn answered(&mut self, from: NodeId, question: Question, answer: Option<Answer>, turn: &mut Turn<'_>) {
        let (request_id, reply) = match (question, answer) {
            (Question::KeepAlive { request, .. }, Some(Answer::KeepAlive(ttl))) => {
                (request, LeaderReply::KeptAlive(ttl))
            }
            (Question::TimeToLive { request, .. }, Some(Answer::TimeToLive(left))) => {
                (request, LeaderReply::TimeToLive { left, index: turn.replica().raft().status().commit })
            }
            (Question::HashKv(_) | Question::Members, answer) => return self.compare(from, question, answer, turn),
            (Question::Downgrade, answer) => return self.throttle.answered(from, answer.is_some(), turn),
            _ => return, // The replica repeats a request that gets no answer.
        };
        let boot_id = turn.replica().config().boot_id;
        turn.receive(from, PeerMessage::LeaderReply { request_id, boot_id, reply: Some(reply) });
    }
}

/// Handles the reply to a read index request. Its name is the request's ID plus the boot ID, so the reply to an earlier
/// process matches no request.
fn read_index_answered(message: &Message, turn: &mut Turn<'_>) {
    let [entry] = &message.entries[..] else { return };
    let Ok(name) = <[u8; 8]>::try_from(&entry.data[..]) else { return };
    let boot_id = turn.replica().config().boot_id;
    let (read, index) = (u64::from_be_bytes(name).wrapping_sub(boot_id.0), Some(LogIndex(message.index)));
    turn.receive(NodeId(message.from), PeerMessage::ReadIndexReply { read, boot_id, index });
}
