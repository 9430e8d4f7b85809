//! What a violation is about. A report marks these members, entries and requests, and opens where the first one appears.

use quorate_core::{LeaseId, LogIndex, NodeId, Revision, Term};
use quorate_jepsen::history::{Op, Operation};

use super::Violation;
use crate::devices::time::Nanos;
use crate::env::member::CallId;

/// One thing that a violation involves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Clue {
    /// The member on this machine.
    Member(usize),
    MemberId(NodeId),
    /// All entries that have had this index.
    Entry(LogIndex),
    /// The election of this term.
    Term(Term),
    Call(CallId),
    /// An operation of the history, and the entry that carries it.
    Operation {
        client: u64,
        sent: Nanos,
        ended: Option<Nanos>,
        op: Box<Op>,
    },
    /// The entry that created this revision.
    Revision(Revision),
    /// The latest entries and requests that concern this lease.
    Lease(LeaseId),
    /// The check has waited, or counted, since this time.
    WaitedSince(Nanos),
}

impl From<&Operation> for Clue {
    fn from(operation: &Operation) -> Self {
        Self::Operation {
            client: operation.client,
            sent: operation.invoked.time,
            ended: operation.completed.map(|completed| completed.time),
            op: Box::new(operation.op.clone()),
        }
    }
}

impl Violation {
    /// Adds `clues` to the evidence.
    pub(crate) fn involving(mut self, clues: impl IntoIterator<Item = Clue>) -> Self {
        self.evidence.extend(clues);
        self
    }
}
