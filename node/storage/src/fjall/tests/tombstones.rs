//! Tests the rows of large deletes, which a write buffer holds without encoding them.

use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::Proposal;
use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_core::store::Store;
use quorate_core::{BootId, Term};

use super::*;

fn key(number: u64) -> Blob {
    format!("/keys/{number:03}").into_bytes().into()
}

fn put_key(number: u64) -> RequestOp {
    RequestOp::Put(PutRequest::new(key(number), "value"))
}

fn delete(from: u64, to: u64) -> RequestOp {
    let range = KeyRange::Bounded { start: key(from), end: key(to) };
    RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv: false })
}

fn list(rows: &dyn Rows, from: &[u8], to: &[u8]) -> Vec<(Blob, Blob)> {
    let mut found = Vec::new();
    rows.scan(from, to, &mut |key, value| {
        found.push((Blob::copy(key), value));
        ControlFlow::Continue(())
    });
    found
}

#[test]
fn tombstones_are_read_compacted_and_flushed_like_other_rows() {
    let txn = |success| Command::Txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() });
    let commands = [
        txn((0..200).map(put_key).collect()),
        txn(vec![delete(10, 80), put_key(300), delete(0, 90), put_key(301)]),
        txn(vec![delete(100, 190)]),
        Command::Compact { revision: quorate_core::Revision(4) },
        txn(vec![put_key(0), delete(1, 999)]),
    ];
    for flushed in 1..=5 {
        let folder = tempfile::tempdir().unwrap();
        let (mut backend, mut model) = (backend(folder.path(), Options::default()), MemRows::default());
        let [mut store, mut unlimited] = [(); 2].map(|()| Store::load(NodeId(1), &model).unwrap());
        store.limit_deletes(0);
        let (mut states, mut keys) = (Vec::new(), std::collections::BTreeSet::new());
        for (index, command) in (1..).zip(&commands) {
            let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index };
            let payload =
                Payload::Command(codec::encode(&Proposal::new(origin.into(), command.clone(), Author::Nobody)));
            let entries = [Entry { term: Term(1), index: LogIndex(index), payload }];
            let batch = store.execute(&entries, &backend.snapshot());
            assert!(index == 1 || batch.writes.len() < 10, "a delete has a write for each key");
            backend.commit_batch(&batch).unwrap();
            model.write(&unlimited.execute(&entries, &model).writes);
            backend.commit(LogIndex(index), &store.compact_slice(&model, 50, None).writes).unwrap();
            model.write(&unlimited.compact_slice(&model, 50, None).writes);
            if index == flushed {
                flush(&mut backend, index);
            }
            keys.extend(model.iter().map(|(key, _)| key));
            states.push((backend.snapshot(), model.clone()));
        }
        let keys = Vec::from_iter(keys);
        for (rows, model) in &states {
            assert_eq!(list(rows, &[], &[0xff]), list(model, &[], &[0xff]));
            for near in keys.windows(3) {
                assert_eq!(rows.get(&near[0]), model.get(&near[0]));
                assert_eq!(list(rows, &near[0], &near[2]), list(model, &near[0], &near[2]));
            }
        }
        // Closing loses the write buffer, as a crash does.
        let (_, durable) = states.into_iter().nth(usize::try_from(flushed - 1).unwrap()).unwrap();
        drop(backend);
        let rows = super::backend(folder.path(), Options::default()).snapshot();
        assert_eq!(list(&rows, &[], &[0xff]), list(&durable, &[], &[0xff]));
    }
}
