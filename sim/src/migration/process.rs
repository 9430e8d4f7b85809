//! The interface between the simulation and the process on a machine, which is a model etcd or a Quorate member.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::error::Error;
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::View;
use quorate_core::{Instant, NodeId};
use quorate_etcd::peer::{Answer, Kind, Message, Question};

use super::call::{Call, Reply};
use super::oracles::Oracles;
use super::plan::Plan;
use crate::oracles::Verdict;
use crate::time::Nanos;

/// A running member. The simulation decides when each of its three threads runs.
pub(crate) trait Process {
    /// Runs consensus on `inputs`, and runs the timers that are due.
    fn turn(&mut self, inputs: &mut Vec<Input>, cx: &mut Context<'_>) -> Verdict;
    /// Returns the time on the member's clock at which the next turn is due.
    fn deadline(&self) -> Instant;
    /// Writes the pending records to the log. Returns false if there are none.
    fn begin_sync(&mut self) -> bool;
    /// Makes the records of [`Process::begin_sync`] durable.
    fn finish_sync(&mut self, cx: &mut Context<'_>) -> Verdict;
    /// Returns whether [`Process::apply`] has work.
    fn can_apply(&self) -> bool;
    /// Applies the committed entries.
    fn apply(&mut self, cx: &mut Context<'_>) -> Verdict;
    /// Returns whether the member has started and is fit to serve clients.
    fn is_serving(&self) -> bool;
    /// Returns the leader that the member follows.
    fn leader(&self) -> Option<NodeId>;
    /// Returns the term and the index of the last entry in the log.
    fn log_position(&self) -> (u64, u64);
    /// Returns the applied state.
    fn state(&self) -> (View, &dyn Rows);
}

pub(crate) enum Input {
    Packet(NodeId, Packet),
    Call(Call),
    /// SIGTERM.
    Stop,
    /// An administrator asks an etcd to make this member the leader.
    MoveLeader(NodeId),
}

/// Something that one member sends to another.
#[derive(Clone)]
pub(crate) enum Packet {
    /// An encoded [`Message`].
    Etcd(Bytes),
    /// A snapshot from an etcd, with its position in the `index` and `log_term` of the message.
    Snapshot(Box<Message>, MemRows),
    /// A frame of Quorate's protocol.
    Frame(Bytes),
    /// An HTTP request. `process` identifies the process that waits for the answer.
    Ask { question: Question, process: u64 },
    /// The response to [`Packet::Ask`], or `None` for a failure.
    Answer { question: Question, process: u64, answer: Option<Answer> },
    /// An etcd opens a stream.
    Dial,
    /// The status 410, which tells the receiver that it was removed.
    Gone,
}

impl Packet {
    /// Returns whether the network may deliver this packet twice. Only Raft's messages may be, except for proposals
    /// in etcd's protocol.
    pub(crate) fn may_be_duplicated(&self) -> bool {
        match self {
            Self::Etcd(bytes) => Message::decode(bytes.clone()).is_ok_and(|it| it.kind() != Kind::Propose),
            packet => matches!(packet, Self::Frame(_)),
        }
    }

    /// Returns the encoded form, for the trace hash. It is empty for packets that are not encoded.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Etcd(bytes) | Self::Frame(bytes) => bytes,
            _ => &[],
        }
    }

    /// Describes the packet on one line.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Etcd(bytes) => describe(&Message::decode(bytes.clone()).expect("the sender has encoded it")),
            Self::Snapshot(message, _) => describe(message),
            Self::Frame(bytes) => crate::env::frames::describe(bytes),
            Self::Ask { question, .. } => format!("asks {question:?}"),
            Self::Answer { question, answer, .. } => format!("answers {question:?}: {answer:?}"),
            Self::Dial => "dials".into(),
            Self::Gone => "410".into(),
        }
    }
}

fn describe(message: &Message) -> String {
    let Message { term, index, log_term, commit, reject_hint, .. } = message;
    let (kind, entries) = (message.kind(), message.entries.len());
    let refusal = if message.reject { format!(" refused hint={reject_hint}") } else { String::new() };
    format!("etcd {kind:?} term={term} at={index}@{log_term} entries={entries} commit={commit}{refusal}")
}

/// Something that a process asks of the simulation.
pub(crate) enum Action {
    Send(NodeId, Packet),
    /// Answer the call with this ID.
    Reply(u64, Result<Reply, Error>),
    /// Write a line to the trace.
    Note(String),
    /// This Quorate member has become a candidate or the leader before the switch. Faults aim at that moment.
    NearSwitch,
    Exit,
    /// Exit, and start over with a new incarnation.
    Excluded,
}

/// The surroundings of a process while one of its threads runs.
pub(crate) struct Context<'a> {
    /// The true time, which is only for the oracles.
    pub(crate) now: Nanos,
    /// The time on the member's clock.
    pub(crate) local: Instant,
    pub(crate) id: NodeId,
    /// The number of this process among those of its machine.
    pub(crate) process: u64,
    pub(crate) plan: &'a Plan,
    pub(crate) oracles: &'a mut Oracles,
    pub(crate) out: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(crate) fn send(&mut self, to: NodeId, packet: Packet) {
        self.out.push(Action::Send(to, packet));
    }

    /// Checks and sends a message of etcd's protocol.
    pub(crate) fn send_message(&mut self, message: &Message) -> Verdict {
        self.oracles.check_message(self.id, message)?;
        self.send(NodeId(message.to), Packet::Etcd(message.encode_to_vec().into()));
        Ok(())
    }

    pub(crate) fn ask(&mut self, to: NodeId, question: Question) {
        self.send(to, Packet::Ask { question, process: self.process });
    }

    pub(crate) fn reply(&mut self, call: u64, result: Result<Reply, Error>) {
        self.out.push(Action::Reply(call, result));
    }
}
