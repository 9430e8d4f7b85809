//! Converts the replica's replies and requests for an etcd to etcd's protocol.

use bytes::Bytes;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, OperationResult, Proposal, Provenance};
use quorate_core::raft::{self, Body};
use quorate_core::replica::io::{Request, Response};
use quorate_core::replica::{LeaderRequest, PeerMessage};
use quorate_core::{NodeId, Term};

use super::io::Output;
use super::throttle::allowance_during_hash;
use super::{Adapter, Turn};
use crate::etcd_dir::RawEntry;
use crate::peer::{Kind, Message, Question, Version, proposal};

impl Adapter {
    /// Returns the answer to a request that must not reach etcd, or `None` for any other request.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn answer_unsupported(&self, request: &Request) -> Option<Result<Response, Error>> {
        match request {
            // This member's quota refuses the write, but must not stop the writes on the etcd members.
            Request::CommandBy(Author::Member, Operation::V3(Command::RaiseAlarm(_))) => {
                Some(Ok(Response::Outcome(OperationResult::V3(Outcome::Alarms(Vec::new())))))
            }
            Request::Command(operation) | Request::CommandBy(_, operation) => {
                let version = self.peers.oldest_etcd().unwrap_or(Version::OLDEST);
                let is_supported = matches!(operation, Operation::V3(it) if proposal::is_supported(it, version));
                (!is_supported).then_some(Err(Error::FeatureLevelTooLow))
            }
            Request::ReadIndex
            | Request::TryReadIndex
            | Request::KeepAlive(_)
            | Request::TimeToLive(_)
            | Request::Transfer(_) => None,
            other => unreachable!("the adapter has no rule for {other:?}"),
        }
    }

    /// Sends the new proposals to the leader, if it is an etcd and has kept up with the earlier ones.
    pub(super) fn forward_proposals(&mut self, turn: &mut Turn<'_>) {
        self.probe_etcd(turn);
        let leader = self.etcd_leader(turn);
        let voters = &turn.replica().status().config.voters;
        let is_hashing = leader.is_some_and(|leader| self.comparison.is_hashing(leader, turn));
        let allowance =
            if is_hashing && voters.contains_key(&turn.own()) { allowance_during_hash(voters.len()) } else { 0 };
        if !self.throttle.allows(leader, allowance) {
            return;
        }
        let (Some(leader), Some(version)) = (leader, self.peers.oldest_etcd()) else { return };
        let batch = turn.with_replica(|replica, _| replica.take_proposals_for_etcd());
        if !batch.is_empty() {
            self.throttle.sent(leader, batch.len(), turn.now);
            self.probe_etcd(turn);
        }
        for bytes in batch {
            let Proposal { provenance, operation, author, .. } =
                codec::decode(bytes.0).expect("the replica has checked its own proposal");
            let (Provenance::Quorate(origin), Operation::V3(command)) = (provenance, operation) else { continue };
            let Some(data) = proposal::encode_command(origin, &command, &author, version) else { continue };
            turn.out.push(Output::Send(request(Kind::Propose, turn.own(), leader, data)));
        }
    }

    fn probe_etcd(&mut self, turn: &mut Turn<'_>) {
        if turn.now < self.throttle.deadline() {
            return;
        }
        let voters = turn.replica().status().config.voters.keys().copied();
        let etcds: Vec<NodeId> = voters.filter(|id| self.peers.is_etcd(*id) && self.peers.answers(*id)).collect();
        self.throttle.probe(&etcds, turn);
    }

    /// Converts this turn's frames for etcd members, and drops those that etcd must not see. The first `earlier`
    /// frames belong to earlier turns.
    pub(super) fn convert_frames(&self, earlier: usize, turn: &mut Turn<'_>) {
        let own = turn.own();
        let converted = turn.effects.frames.extract_if(earlier.., |frame| {
            let is_for_etcd = self.peers.is_etcd(frame.to);
            let message = is_for_etcd.then(|| codec::decode(frame.bytes.clone()).ok()).flatten();
            // An etcd has no stream for any other frame. But Quorate may have replaced it since it was last heard.
            let Some(output) = message.and_then(|message| self.convert(own, frame.to, message)) else { return false };
            turn.out.push(output);
            true
        });
        converted.for_each(drop);
    }

    fn convert(&self, own: NodeId, to: NodeId, message: PeerMessage) -> Option<Output> {
        Some(match message {
            PeerMessage::Raft(message) => Output::Send(self.reply(own, to, &message)?),
            PeerMessage::ReadIndex { read, boot_id } => {
                let name = Bytes::copy_from_slice(&read.wrapping_add(boot_id.0).to_be_bytes());
                Output::Send(request(Kind::ReadIndex, own, to, name))
            }
            PeerMessage::LeaderRequest { request_id: request, request: asked, .. } => {
                let question = match asked {
                    LeaderRequest::KeepAlive(lease) => Question::KeepAlive { lease, request },
                    LeaderRequest::TimeToLive(lease) => Question::TimeToLive { lease, request },
                    LeaderRequest::Members => return None,
                };
                Output::Ask { to, question }
            }
            PeerMessage::SnapshotAck { snapshot, sequence, installed } => {
                Output::SnapshotAck { snapshot, sequence: sequence.into(), installed }
            }
            _ => return None,
        })
    }

    /// Converts the reply of a follower or a voter. Returns `None` for the messages of a candidate or a leader.
    fn reply(&self, own: NodeId, to: NodeId, message: &raft::Message) -> Option<Message> {
        let new = |kind, term: Term| Message::new(kind, own.0, to.0, term.0);
        let term = message.term;
        let reply = match message.body {
            Body::Accepted { matched } => Message { index: matched.0, ..new(Kind::AppendReply, term) },
            Body::Refused { prev_index, hint_index, hint_term } => Message {
                index: prev_index.0,
                reject: true,
                reject_hint: hint_index.0,
                log_term: hint_term.0,
                ..new(Kind::AppendReply, term)
            },
            Body::Stale => new(Kind::AppendReply, term),
            Body::HeartbeatReply { round, .. } => {
                Message { context: self.contexts.get(round), ..new(Kind::HeartbeatReply, term) }
            }
            Body::PreVoteReply { campaign, granted: true } => new(Kind::PreVoteReply, campaign),
            Body::PreVoteReply { granted: false, .. } => Message { reject: true, ..new(Kind::PreVoteReply, term) },
            Body::VoteReply { granted, .. } => Message { reject: !granted, ..new(Kind::VoteReply, term) },
            _ => return None,
        };
        // etcd takes a message of term 0 for one of its own.
        (reply.term > 0).then_some(reply)
    }
}

/// Returns a proposal or a read index request. It has no term, because an etcd that passes it on would otherwise panic.
fn request(kind: Kind, own: NodeId, to: NodeId, data: Bytes) -> Message {
    Message { entries: vec![RawEntry { data, ..RawEntry::default() }], ..Message::new(kind, own.0, to.0, 0) }
}
