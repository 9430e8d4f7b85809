//! The events of a migration from etcd. `crate::migration` handles them.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::NodeId;
use quorate_core::rows::Rows;
use quorate_etcd::peer::{Answer, Kind, Message, Question};

use crate::devices::time::Nanos;

/// The rows that a model etcd had at one index.
pub(crate) type Database = Rc<dyn Rows + Sync>;

/// An event that concerns no single machine.
#[derive(Clone, Copy)]
pub(crate) enum Timer {
    /// The operator looks at the cluster.
    Operator,
    /// A fault is aimed at a running member, or at this one.
    Fault(Option<NodeId>),
}

/// The work of one of the threads of a guest. See [`Machine::has_guest`](super::machine::Machine::has_guest).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Turn,
    Sync,
    Apply,
}

/// An event for the process on one machine.
pub(crate) enum Work {
    /// The task runs, unless it is no longer scheduled for this time.
    Run(Task, Nanos),
    /// A packet of this member arrives.
    Deliver(NodeId, Box<Packet>),
}

/// Something that one member sends to another in etcd's protocol.
#[derive(Clone)]
pub(crate) enum Packet {
    /// An encoded [`Message`].
    Etcd(Bytes),
    /// A snapshot from an etcd, with its position in the `index` and `log_term` of the message.
    Snapshot(Box<Message>, Database),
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
    /// Returns whether the network may deliver this packet twice. Only Raft's messages may be, except for proposals.
    pub(crate) fn may_be_duplicated(&self) -> bool {
        match self {
            Self::Etcd(bytes) => Message::decode(bytes.clone()).is_ok_and(|it| it.kind() != Kind::Propose),
            _ => false,
        }
    }

    /// Returns the encoded form, for the trace hash. It is empty for packets that are not encoded.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Etcd(bytes) => bytes,
            _ => &[],
        }
    }

    /// Describes the packet on one line.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Etcd(bytes) => describe(&Message::decode(bytes.clone()).expect("the sender has encoded it")),
            Self::Snapshot(message, _) => describe(message),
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
