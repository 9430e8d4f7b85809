//! Only the process that received a write builds its reply. Other members, and the same member when it replays its log,
//! reach the same state without reading the values that the reply would contain. The limits on replies do not
//! affect the state either.

use std::cell::Cell;
use std::ops::ControlFlow;

use proptest::prelude::*;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin, Outcome};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{OperationResult, Proposal, Provenance};
use quorate_core::request::{CompareTarget, KeyValue, RequestOp, ResponseOp, SortTarget, TxnRequest};
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::io::Batch;
use quorate_core::store::{PAIR_BYTES, ReplyLimits, Store};
use quorate_core::{Blob, BootId, LogIndex, NodeId, Term};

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
        let batch = self.store.execute(std::slice::from_ref(entry), &self.rows);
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

/// Returns the entries for the commands of `steps`, as member 1 proposes them in its boot 7.
fn entries(steps: Vec<Step>) -> impl Iterator<Item = (Command, Entry)> {
    let commands = steps.into_iter().filter_map(|step| match step {
        Step::Apply { command, .. } => Some(command),
        _ => None,
    });
    commands.zip(1..).map(|(command, sequence)| {
        let origin = Provenance::Quorate(Origin { member: NodeId(1), boot_id: BootId(7), sequence });
        let payload = Payload::Command(codec::encode(&Proposal::new(origin, command.clone(), Author::Nobody)));
        (command, Entry { term: Term(1), index: LogIndex(sequence), payload })
    })
}

/// Returns the bytes that the pairs of a reply count.
fn reply_bytes(result: &OperationResult) -> u64 {
    let OperationResult::V3(outcome) = result else { return 0 };
    fn pairs(kvs: &[KeyValue]) -> u64 {
        kvs.iter().map(|kv| PAIR_BYTES + (kv.key.len() + kv.value.len()) as u64).sum()
    }
    fn response(op: &ResponseOp) -> u64 {
        match op {
            ResponseOp::Range(range) => pairs(&range.kvs),
            ResponseOp::Put(put) => pairs(put.prev_kv.as_slice()),
            ResponseOp::DeleteRange(delete) => pairs(&delete.prev_kvs),
            ResponseOp::Txn(txn) => txn.responses.iter().map(response).sum(),
        }
    }
    match outcome {
        Outcome::Put(put) => pairs(put.prev_kv.as_slice()),
        Outcome::DeleteRange(delete) => pairs(&delete.prev_kvs),
        Outcome::Txn(txn) => txn.responses.iter().map(response).sum(),
        _ => 0,
    }
}

/// Whether the command has a range that is sorted by value, which needs more memory than its reply holds.
fn sorts_by_value(command: &Command) -> bool {
    fn txn(request: &TxnRequest) -> bool {
        request.success.iter().chain(&request.failure).any(|op| match op {
            RequestOp::Range(range) => range.sort_target == SortTarget::Value,
            RequestOp::Txn(nested) => txn(nested),
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
        })
    }
    matches!(command, Command::Txn(request) if txn(request))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    #[ignore = "slow: runs many random cases"]
    fn only_the_asked_process_reads_rows_for_a_reply(steps in any_steps()) {
        let (mut asked, mut other_member, mut replaying) = (Process::new(1, 7), Process::new(2, 7), Process::new(1, 8));
        for (command, entry) in entries(steps) {
            let (mut expected, _) = asked.apply(&entry);
            prop_assert_eq!(expected.applied.results.drain(..).count(), 1);
            for process in [&mut other_member, &mut replaying] {
                let (batch, reads) = process.apply(&entry);
                prop_assert_eq!(&batch, &expected);
                prop_assert!(reads == 0 || depends_on_rows(&command), "{} reads for {:?}", reads, command);
            }
        }
    }

    #[test]
    #[ignore = "slow: runs many random cases"]
    fn limits_drop_only_oversized_replies_and_change_nothing_else(
        steps in any_steps(),
        each in 0_u64..500,
        batch in 0_u64..2000,
        pair in 0_u64..1000,
        reserve in 0_u64..2000,
    ) {
        let (mut unlimited, mut limited) = (Process::new(1, 7), Process::new(1, 7));
        limited.store.limit_replies(ReplyLimits { each, batch, pair, reserve });
        let (commands, entries): (Vec<_>, Vec<_>) = entries(steps).unzip();
        for (commands, entries) in commands.chunks(5).zip(entries.chunks(5)) {
            let [mut expected, found] = [&mut unlimited, &mut limited].map(|process| {
                let batch = process.store.execute(entries, &process.rows);
                process.rows.rows.write(&batch.writes);
                batch
            });
            let (mut left, mut left_for_pairs) = (batch, batch + reserve);
            for (at, (_, result)) in expected.applied.results.iter_mut().enumerate() {
                let Ok(outcome) = result else { continue };
                let is_dropped = found.applied.results[at].1 == Ok(OperationResult::TooLarge);
                let allowed = each.max(left).max(pair.min(left_for_pairs));
                if reply_bytes(outcome) > allowed || (is_dropped && sorts_by_value(&commands[at])) {
                    *outcome = OperationResult::TooLarge;
                }
                left = left.saturating_sub(reply_bytes(outcome));
                left_for_pairs = left_for_pairs.saturating_sub(reply_bytes(outcome));
            }
            prop_assert_eq!(found, expected);
        }
    }
}
