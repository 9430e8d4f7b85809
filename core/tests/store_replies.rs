//! Only the process that received a write builds its reply. Other members, and the same member when it replays its log,
//! reach the same state without reading the values that the reply would contain.

use std::cell::Cell;
use std::ops::ControlFlow;

use proptest::prelude::*;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Envelope, Origin};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::request::{CompareTarget, RequestOp, TxnRequest};
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::{Batch, Store};
use quorate_core::{Blob, BootId, Incarnation, LogIndex, NodeId, Term};

use crate::store_model::any::{Step, any_steps};

/// A backend that counts its reads.
#[derive(Default)]
struct CountedRows {
    rows: MemRows,
    reads: Cell<usize>,
}

impl Rows for CountedRows {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.reads.set(self.reads.get() + 1);
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.reads.set(self.reads.get() + 1);
        self.rows.scan(from, to, visit);
    }
}

struct Process {
    store: Store,
    rows: CountedRows,
}

impl Process {
    fn new(member: u64, boot_id: u64) -> Self {
        let mut store = Store::load(NodeId(member), &MemRows::default()).unwrap();
        store.answer_only(BootId(boot_id));
        Self { store, rows: CountedRows::default() }
    }

    /// Returns the batch and the number of reads that it took.
    fn apply(&mut self, entry: &Entry) -> (Batch, usize) {
        let batch = self.store.apply(std::slice::from_ref(entry), &self.rows);
        self.rows.rows.write(&batch.writes);
        (batch, self.rows.reads.take())
    }
}

/// Whether the command's effect on the state depends on a stored row.
fn depends_on_rows(command: &Command) -> bool {
    fn txn(request: &TxnRequest) -> bool {
        let op = |op: &RequestOp| match op {
            RequestOp::Put(put) => put.ignore_value,
            RequestOp::Txn(nested) => txn(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
        };
        request.compare.iter().any(|compare| matches!(compare.target, CompareTarget::Value(_)))
            || request.success.iter().chain(&request.failure).any(op)
    }
    match command {
        Command::Put(put) => put.ignore_value,
        Command::Txn(request) => txn(request),
        Command::Compact { .. } => true,
        _ => false,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn only_the_asked_process_reads_rows_for_a_reply(steps in any_steps()) {
        let (mut asked, mut other_member, mut replaying) = (Process::new(1, 7), Process::new(2, 7), Process::new(1, 8));
        let commands = steps.into_iter().filter_map(|step| match step {
            Step::Apply { command, .. } => Some(command),
            _ => None,
        });
        for (command, sequence) in commands.zip(1..) {
            let origin = Origin { member: NodeId(1), incarnation: Incarnation(7), sequence };
            let envelope = Envelope { origin, command: command.clone(), author: Author::Nobody };
            let entry = Entry { term: Term(1), index: LogIndex(sequence), payload: Payload::Command(codec::encode(&envelope)) };
            let (mut expected, _) = asked.apply(&entry);
            prop_assert_eq!(expected.applied.results.drain(..).count(), 1);
            for process in [&mut other_member, &mut replaying] {
                let (batch, reads) = process.apply(&entry);
                prop_assert_eq!(&batch, &expected);
                prop_assert!(reads == 0 || depends_on_rows(&command), "{} reads for {:?}", reads, command);
            }
        }
    }
}
