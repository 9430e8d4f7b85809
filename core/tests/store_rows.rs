//! Tests how the store uses its rows: scans for lists, keys that are too long for a row, and damaged rows.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_core::auth::Author;
use quorate_core::command::{Command, Outcome};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{OperationResult, Proposal};
use quorate_core::parallel::Sequential;
use quorate_core::request::*;
use quorate_core::rows::{MemRows, RowWrite, Rows};
use quorate_core::store::{LoadError, Store, TooNew, applied_index};
use quorate_core::{Blob, FeatureLevel, LeaseId, LogIndex, NodeId, Revision, Term, Ttl};

use crate::entries::{apply_next, entry, own};

struct Member {
    store: Store,
    rows: MemRows,
}

impl Member {
    fn new() -> Self {
        let rows = MemRows::default();
        Self { store: Store::load(NodeId(1), &rows).unwrap(), rows }
    }

    fn apply(&mut self, command: Command) {
        let batch = apply_next(&mut self.store, &mut self.rows, own, command, Author::Nobody);
        assert!(batch.applied.results[0].1.is_ok());
    }

    fn put(&mut self, key: &[u8], value: &str) {
        self.put_with_lease(key, value, None);
    }

    fn put_with_lease(&mut self, key: &[u8], value: &str, lease: Option<LeaseId>) {
        let put = PutRequest { lease, ..PutRequest::new(Blob::copy(key), Blob::copy(value.as_bytes())) };
        self.apply(Command::Put(put));
    }

    fn list(&self, rows: &dyn Rows, sort_target: SortTarget, revision: Option<Revision>) -> Vec<(Blob, Blob)> {
        let all = RangeRequest::new(KeyRange::From("\0".into()));
        let request = RangeRequest { sort_target, sort_order: SortOrder::Descend, revision, ..all };
        let found = self.store.view().range(rows, &request).unwrap();
        let mut list: Vec<(Blob, Blob)> = found.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
        list.sort();
        list
    }
}

/// Counts what is read.
struct Counted<'a> {
    rows: &'a MemRows,
    gets: Cell<usize>,
    scanned: Cell<usize>,
}

impl<'a> Counted<'a> {
    fn new(rows: &'a MemRows) -> Self {
        Self { rows, gets: Cell::new(0), scanned: Cell::new(0) }
    }
}

impl Rows for Counted<'_> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.gets.set(self.gets.get() + 1);
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.rows.scan(from, to, &mut |key, value| {
            self.scanned.set(self.scanned.get() + 1);
            visit(key, value)
        });
    }
}

#[test]
fn only_a_value_that_fills_its_entry_keeps_the_entry_in_memory() {
    let put = |bytes| vec![RequestOp::Put(PutRequest::new("k", vec![7; bytes]))];
    for (stored, unused, is_shared) in [(1, 100_000, false), (10_000, 100_000, false), (10_000, 1, true)] {
        let command = Command::Txn(TxnRequest { compare: Vec::new(), success: put(stored), failure: put(unused) });
        let bytes = codec::encode(&Proposal::new(own(LogIndex(1)), command, Author::Nobody));
        let Member { mut store, rows } = Member::new();
        let batch = store
            .execute(&[Entry { term: Term(1), index: LogIndex(1), payload: Payload::Command(bytes.clone()) }], &rows);
        assert_eq!(batch.events[0].events[0].kv.value.len(), stored);
        assert_eq!(bytes.0.is_unique(), !is_shared, "a value of {stored} bytes");
    }
}

#[test]
fn lists_are_read_by_one_scan_unless_that_passes_too_many_rows() {
    let mut member = Member::new();
    let mut expected = Vec::new();
    for n in 0..300 {
        let key = format!("key{n:03}").into_bytes();
        member.put(&key, &format!("v{n}"));
        expected.push((Blob::from(key), Blob::from(format!("v{n}").into_bytes())));
    }
    for target in [SortTarget::Key, SortTarget::Mod, SortTarget::Value] {
        let rows = Counted::new(&member.rows);
        assert_eq!(member.list(&rows, target, None), expected);
        assert_eq!((rows.gets.get(), rows.scanned.get()), (0, 300), "one row is read for each key");
    }

    // One key in the middle with a long history: the scan gives up on it, the answer does not change.
    let then = member.store.view().revision();
    for n in 0..20_000 {
        member.put(b"key150", &format!("again{n}"));
    }
    let rows = Counted::new(&member.rows);
    assert_eq!(member.list(&rows, SortTarget::Key, Some(then)), expected, "the past stays what it was");
    expected[150].1 = "again19999".into();
    let rows_now = Counted::new(&member.rows);
    assert_eq!(member.list(&rows_now, SortTarget::Key, None), expected);
    for rows in [rows, rows_now] {
        assert!(rows.scanned.get() < 300 + 8 * 320, "{} rows passed for 300 keys", rows.scanned.get());
    }
}

#[test]
fn keys_too_long_for_a_row_are_stored_and_compacted_like_others() {
    let mut member = Member::new();
    let mut expected = Vec::new();
    for (n, len) in [1, 65_000, 65_520, 65_521, 70_000, 1_500_000].into_iter().enumerate() {
        for byte in [0, b'x'] {
            let mut key = vec![byte; len];
            key.push(u8::try_from(n).unwrap());
            member.put(&key, "old");
            member.put(&key, &format!("value {n}"));
            expected.push((Blob::from(key), Blob::from(format!("value {n}").into_bytes())));
        }
    }
    for n in 0..40 {
        let key = format!("short{n:02}").into_bytes();
        member.put(&key, "s");
        expected.push((Blob::from(key), "s".into()));
    }
    expected.sort();
    assert!(member.list(&member.rows, SortTarget::Key, None) == expected);
    member.apply(Command::Compact { revision: member.store.view().revision() });
    while !member.store.compact_slice(&member.rows.clone(), 10, None).finished {}
    let mut reloaded = Member { store: Store::load(NodeId(1), &member.rows).unwrap(), rows: member.rows.clone() };
    loop {
        let slice = reloaded.store.compact_slice(&reloaded.rows, 10, None);
        reloaded.rows.write(&slice.writes);
        if slice.finished {
            break;
        }
    }
    reloaded.store.check_deep(&reloaded.rows);
    assert!(reloaded.list(&reloaded.rows, SortTarget::Key, None) == expected);
    let values = reloaded.rows.iter().filter(|(key, _)| matches!(key[0], 0x20 | 0x21)).count();
    assert_eq!(values, expected.len(), "the old values are gone, also those of long keys");
}

/// Also after a restart, with which each compaction but the first begins.
#[test]
fn long_histories_are_read_at_any_revision_and_compaction_frees_them() {
    let mut member = Member::new();
    let key = |revision: i64| if revision % 7 == 0 { "cold" } else { "hot" };
    for revision in 2..600 {
        member.put(key(revision).as_bytes(), &revision.to_string());
    }
    for floor in [20, 300, 590] {
        member.apply(Command::Compact { revision: Revision(floor) });
        let mut finished = false;
        while !finished {
            let slice = member.store.compact_slice(&member.rows, 10, None);
            member.rows.write(&slice.writes);
            finished = slice.finished;
        }
        member.store.check_deep(&member.rows);
        for revision in floor..600 {
            let expected = ["cold", "hot"].map(|name| {
                let last = (2..=revision).rev().find(|revision| key(*revision) == name).unwrap();
                (Blob::from(name), Blob::from(last.to_string().into_bytes()))
            });
            assert_eq!(member.list(&member.rows, SortTarget::Key, Some(Revision(revision))), expected);
        }
        member.store = Store::load(NodeId(1), &member.rows).unwrap();
    }
}

/// So many that their records are sorted in several buckets. Some keys have several, in the same part and in others.
#[test]
#[ignore = "slow: writes a lot of data"]
fn many_keys_are_loaded_as_they_were() {
    const KEYS: u32 = 20_000;
    let mut member = Member::new();
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(7), ttl: Ttl(60) }));
    let key = |n: u32| format!("/registry/object-{:08x}", n.wrapping_mul(0x9E37_79B1)).into_bytes();
    for n in 0..KEYS {
        member.put(&key(n), "first");
        if n % 10 == 0 {
            member.put(&key(n / 2), "second");
        }
        if n % 30 == 0 {
            let range = KeyRange::Key(Blob::from(key(n / 3)));
            member.apply(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
        }
        if n % 60 == 0 {
            let (key, lease) = (Blob::from(key(n / 3)), Some(LeaseId(7)));
            let (value, prev_kv, ignore_value, ignore_lease) = ("third".into(), false, false, false);
            member.apply(Command::Put(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }));
        }
    }
    let floor = Revision(9000);
    for is_compacted in [false, true] {
        if is_compacted {
            member.apply(Command::Compact { revision: floor });
            let slice = member.store.compact_slice(&member.rows, 300, None);
            assert!(!slice.finished, "the rest of the records at or below the floor are still there");
            member.rows.write(&slice.writes);
        }
        let store = if is_compacted {
            Store::load(NodeId(1), &member.rows)
        } else {
            Store::load(NodeId(1), &Undivided(member.rows.clone()))
        };
        let loaded = Member { store: store.unwrap(), rows: member.rows.clone() };
        loaded.store.check_deep(&loaded.rows);
        for revision in [Some(floor), Some(Revision(15_000)), None] {
            let list = |of: &Member| of.list(&of.rows, SortTarget::Key, revision);
            assert!(list(&loaded) == list(&member), "the keys at revision {revision:?}");
        }
    }
}

#[test]
fn revisions_of_long_keys_are_loaded_in_several_batches() {
    let mut member = Member::new();
    for n in 0..200_u8 {
        member.put(&[b'z' - n % 3; 30_000], &n.to_string());
    }
    let loaded = Member { store: Store::load(NodeId(1), &member.rows).unwrap(), rows: member.rows.clone() };
    loaded.store.check_deep(&loaded.rows);
    for revision in 2..=201 {
        let list = |of: &Member| of.list(&of.rows, SortTarget::Key, Some(Revision(revision)));
        assert!(list(&loaded) == list(&member), "the keys at revision {revision}");
    }
}

#[test]
fn a_list_passes_few_large_rows() {
    let mut member = Member::new();
    for n in 0..20 * 8 {
        member.put(&[b'a' + n % 20], &"v".repeat(10_000));
    }
    let rows = Counted::new(&member.rows);
    assert_eq!(member.list(&rows, SortTarget::Key, None).len(), 20);
    assert!(rows.scanned.get() < 20, "{} rows were scanned", rows.scanned.get());
}

/// Ten keys with history, a delete, a lease with keys, a member, a compaction half done.
fn used_member() -> Member {
    let mut member = Member::new();
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(7), ttl: Ttl(60) }));
    for n in 0..30_u8 {
        member.put(&[b'k', n % 10], "v");
    }
    let range = KeyRange::Key("k\0".into());
    member.apply(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
    let put = PutRequest { lease: Some(LeaseId(7)), ..PutRequest::new("leased", "v") };
    member.apply(Command::Put(put));
    member.apply(Command::Members(MemberChange::Bootstrap(vec![published()])));
    let other = quorate_core::request::Member { id: NodeId(2), ..published() };
    member.apply(Command::Members(MemberChange::Bootstrap(vec![other])));
    member.apply(Command::Members(MemberChange::Remove { id: NodeId(2), strict: true }));
    member.apply(Command::Compact { revision: Revision(15) });
    let slice = member.store.compact_slice(&member.rows, 3, None);
    member.rows.write(&slice.writes);
    member
}

fn published() -> quorate_core::request::Member {
    quorate_core::request::Member {
        id: NodeId(1),
        name: "n1".into(),
        peer_urls: Vec::new(),
        client_urls: Vec::new(),
        is_learner: false,
    }
}

#[test]
fn a_missing_row_is_noticed_on_load_or_when_it_is_read() {
    let member = used_member();
    assert_eq!(applied_index(&member.rows), member.store.applied().0);
    let keys: Vec<Blob> = member.rows.iter().map(|(key, _)| key).collect();
    for key in keys {
        let mut rows = member.rows.clone();
        rows.write(&[RowWrite { key: key.clone(), value: None }]);
        match (key[0], Store::load(NodeId(1), &rows)) {
            // Other rows do not tell whether these are complete: deduplication, members, the progress of compaction.
            (0x02 | 0x04 | 0x05 | 0x0c, loaded) => drop(loaded.unwrap()),
            (0x20 | 0x21, loaded) => {
                let loaded = loaded.unwrap();
                let read = catch_unwind(AssertUnwindSafe(|| loaded.check_deep(&rows)));
                assert!(read.is_err(), "value {key:?} is missing and nobody noticed");
            }
            // An older record below the floor may be missing: no reader could have seen its value any more.
            (0x10, Ok(loaded)) => {
                let main = i64::from_be_bytes(key[1..9].try_into().unwrap());
                assert!(main < 15, "record {key:?} is missing and nobody noticed");
                loaded.check_deep(&rows);
                let now =
                    |store: &Store, rows| store.view().range(rows, &RangeRequest::new(KeyRange::From("\0".into())));
                assert_eq!(now(&loaded, &rows), now(&member.store, &member.rows));
            }
            (_, loaded) => assert!(matches!(loaded, Err(LoadError::Damaged(_))), "{key:?} is missing: {loaded:?}"),
        }
    }
}

#[test]
fn damaged_rows_never_panic_a_load() {
    let member = used_member();
    let rows: Vec<(Blob, Blob)> = member.rows.iter().map(|(key, row)| (key, row.clone())).collect();
    let mut refused = 0;
    for (key, row) in rows {
        for at in 0..row.len() {
            for flip in [0x01, 0x80] {
                let mut bytes = row.to_vec();
                bytes[at] ^= flip;
                let mut rows = member.rows.clone();
                rows.write(&[RowWrite { key: key.clone(), value: Some(Blob::from(bytes)) }]);
                refused += usize::from(Store::load(NodeId(1), &rows).is_err());
            }
        }
        let mut rows = member.rows.clone();
        rows.write(&[RowWrite { key: key.clone(), value: Some(Blob::EMPTY) }]);
        let empty = Store::load(NodeId(1), &rows);
        assert_eq!(empty.is_err(), !matches!(key[0], 0x20 | 0x21), "an empty row at {key:?}");
    }
    assert!(refused > 100, "{refused} flipped bits were noticed");
}

#[test]
#[should_panic(expected = "is missing from the backend")]
fn a_missing_value_panics_instead_of_reading_as_not_found() {
    let mut member = Member::new();
    member.put(b"a", "1");
    let value = member.rows.iter().find(|(key, _)| key[0] == 0x20).map(|(key, _)| key).unwrap();
    member.rows.write(&[RowWrite { key: value, value: None }]);
    member.list(&member.rows, SortTarget::Key, None);
}

#[test]
#[should_panic(expected = "after 1 was applied")]
fn an_entry_out_of_order_is_never_applied() {
    let mut member = Member::new();
    member.put(b"a", "1");
    member.store.execute(&[Entry { term: Term(1), index: LogIndex(3), payload: Payload::Empty }], &member.rows);
}

#[test]
#[should_panic(expected = "is not known to this build")]
fn an_entry_of_an_unknown_kind_stops_the_member() {
    let payload = Payload::Command(Blob::from(vec![1, 1, 1, 1, 200]));
    let mut member = Member::new();
    member.store.execute(&[Entry { term: Term(1), index: LogIndex(1), payload }], &member.rows);
}

#[test]
fn an_old_build_stops_where_the_feature_level_is_raised_and_a_newer_one_goes_on_there() {
    let entries: Vec<Entry> = [1, 2, 1]
        .into_iter()
        .zip((1..).map(LogIndex))
        .map(|(level, index)| entry(index, own(index), Command::RaiseFeatureLevel(FeatureLevel(level)), Author::Member))
        .collect();
    let too_new = TooNew { level: FeatureLevel(2), supported: FeatureLevel(1) };
    let mut rows = MemRows::default();
    let mut old = Store::load_as(NodeId(1), FeatureLevel(1), &rows, &Sequential).unwrap();
    let batch = old.execute(&entries, &rows);
    assert_eq!(
        (batch.too_new, batch.applied.index, batch.applied.level),
        (Some(too_new), LogIndex(1), FeatureLevel(1))
    );
    assert_eq!((batch.applied.hash, batch.applied.hashes.len()), (old.view().state_hash(), 1));
    rows.write(&batch.writes);
    let batch = old.execute(&entries[1..], &rows);
    assert_eq!((batch.too_new, batch.applied.index, batch.writes.len()), (Some(too_new), LogIndex(1), 0));

    let mut new = Store::load_as(NodeId(1), FeatureLevel(2), &rows, &Sequential).unwrap();
    let batch = new.execute(&entries[1..], &rows);
    assert_eq!(
        (batch.too_new, batch.applied.level, new.view().feature_level()),
        (None, FeatureLevel(2), FeatureLevel(2))
    );
    rows.write(&batch.writes);
    let Err(LoadError::TooNew(found)) = Store::load_as(NodeId(1), FeatureLevel(1), &rows, &Sequential) else {
        panic!("it is loaded")
    };
    assert_eq!(found, too_new);
    let text = "the cluster's feature level is 2, and this version supports levels up to 1: start this member with";
    assert!(found.to_string().starts_with(text), "{found}");
}

#[test]
fn a_put_reads_no_rows_and_writes_two() {
    let mut member = used_member();
    let index = member.store.applied().0.next();
    let put = Command::Put(PutRequest::new("leased", "w"));
    let rows = Counted::new(&member.rows);
    let batch = member.store.execute(&[entry(index, own(index), put, Author::Nobody)], &rows);
    assert_eq!((rows.gets.get(), rows.scanned.get()), (0, 0));
    let kinds: Vec<u8> = batch.writes.iter().map(|write| write.key[0]).collect();
    assert_eq!(kinds, [0x20, 0x10, 0x05, 0x01], "value and record; once a batch what was applied, and for whom");
}

#[test]
fn overlong_numbers_unknown_alarms_and_records_of_impossible_revisions_are_damage() {
    let mut member = Member::new();
    member.put(b"k", "v");
    let (key, record) = member.rows.iter().find(|(key, _)| key[0] == 0x10).unwrap();
    let with_number = |last: u8| Blob::from([&record[..1], &[0x80; 9], &[last], &record[2..]].concat());
    let mut revision_1 = key.to_vec();
    revision_1[8] = 1;
    for (key, value) in [
        (key.clone(), with_number(0x7f)),
        (key.clone(), with_number(0x81)),
        (Blob::from(revision_1), record.clone()),
        (Blob::copy(&[0x0a, 9, 0, 0, 0, 0, 0, 0, 0, 1]), Blob::EMPTY),
    ] {
        let mut rows = member.rows.clone();
        rows.write(&[RowWrite { key: key.clone(), value: Some(value) }]);
        assert!(matches!(Store::load(NodeId(1), &rows), Err(LoadError::Damaged(_))), "{key:?}");
    }
}

#[test]
#[should_panic(expected = "missing")]
fn a_list_panics_instead_of_returning_another_keys_value_if_a_row_is_missing() {
    let mut member = Member::new();
    (0..100).for_each(|n| member.put(&[b'k', n], "v"));
    let (key, _) = member.rows.iter().filter(|(key, _)| key[0] == 0x20).nth(50).unwrap();
    member.rows.write(&[RowWrite { key, value: None }]);
    member.list(&member.rows, SortTarget::Key, None);
}

#[test]
fn a_txn_reads_an_old_revision_that_its_own_batch_wrote() {
    let (key, value) = (Blob::from("k"), Blob::from("v"));
    let range = KeyRange::Key(key.clone());
    let put = PutRequest::new(key, value);
    let read = RangeRequest { revision: Some(Revision(3)), ..RangeRequest::new(range.clone()) };
    let commands = [
        Command::Put(put.clone()),
        Command::Put(put.clone()),
        Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }),
        Command::Put(put),
        Command::Txn(TxnRequest { compare: vec![], success: vec![RequestOp::Range(read)], failure: vec![] }),
    ];
    let entries = (1..).map(LogIndex).zip(commands).map(|(index, it)| entry(index, own(index), it, Author::Nobody));
    let mut member = Member::new();
    let batch = member.store.execute(&entries.collect::<Vec<_>>(), &member.rows);
    let Ok(OperationResult::V3(Outcome::Txn(txn))) = &batch.applied.results[4].1 else { panic!("the txn failed") };
    let ResponseOp::Range(range) = &txn.responses[0] else { panic!("{txn:?}") };
    assert_eq!((range.kvs[0].create_revision, range.kvs[0].version), (Revision(2), 2));
}

/// Rows that use the default of [`Rows::divide`].
struct Undivided(MemRows);

impl Rows for Undivided {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.0.scan(from, to, visit);
    }
}

#[test]
fn a_store_is_loaded_through_a_reference_to_rows_that_cannot_be_divided() {
    let mut member = Member::new();
    member.put(b"k", "v");
    let rows = &Undivided(member.rows.clone());
    let loaded = Store::load_as(NodeId(1), quorate_core::entry::FEATURE_LEVEL, &rows, &Sequential).unwrap();
    assert_eq!(loaded.hash(), member.store.hash());
    assert_eq!(Rows::divide(&rows, &[0], &[0xff]), Vec::<Blob>::new());
}

/// Rows that [`Rows::divide`] splits in the middle, so that a load combines two ranges of interleaved keys.
struct Halved(MemRows);

impl Rows for Halved {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.0.scan(from, to, visit);
    }

    fn divide(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        let keys: Vec<Blob> = self.0.iter().map(|(key, _)| key).filter(|key| (from..to).contains(&&key[..])).collect();
        vec![keys[keys.len() / 2].clone()]
    }
}

#[test]
fn interleaved_keys_from_two_ranges_of_records_are_loaded_in_order() {
    let mut member = Member::new();
    for n in 0..20_000_u32 {
        member.put(&n.wrapping_mul(0x9E37_79B1).to_be_bytes(), "v");
    }
    let store = Store::load(NodeId(1), &Halved(member.rows.clone())).unwrap();
    store.check_deep(&member.rows);
    assert_eq!(store.view().keys(), 20_000);
}

#[test]
fn compaction_reads_no_rows_and_takes_steps_only_for_the_revisions_that_it_removes() {
    let mut member = Member::new();
    let key = |n: u32| format!("/registry/object-{:08x}", n.wrapping_mul(0x9E37_79B1)).into_bytes();
    (0..3000).chain(0..30).for_each(|n| member.put(&key(n), "v"));
    let floor = member.store.view().revision();
    (30..3000).for_each(|n| member.put(&key(n), "above the floor"));
    member.apply(Command::Compact { revision: floor });
    for is_last in [false, false, true] {
        let rows = Counted::new(&member.rows);
        let slice = member.store.compact_slice(&rows, 10, None);
        assert_eq!((rows.gets.get(), rows.scanned.get(), slice.finished), (0, 0, is_last));
        assert_eq!(slice.writes.iter().filter(|write| write.value.is_none()).count(), 2 * 10);
        member.rows.write(&slice.writes);
    }
    member.store.check_deep(&member.rows);
}

/// An earlier version that receives these rows in a snapshot compacts only the keys of the records from the cursor on.
#[test]
fn the_compaction_cursor_never_passes_a_record_whose_key_is_not_compacted() {
    let mut member = Member::new();
    for n in (0..20_u8).rev().chain(0..20).chain((0..20).rev()) {
        member.put(&[b'k', n], "v");
        if n % 6 == 0 {
            let range = KeyRange::Key(Blob::copy(&[b'k', n]));
            member.apply(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
        }
    }
    let floor = member.store.view().revision();
    member.apply(Command::Compact { revision: floor });
    let (mut cursor, mut finished) = (Revision(0), false);
    while !finished {
        let slice = member.store.compact_slice(&member.rows, 1, None);
        member.rows.write(&slice.writes);
        finished = slice.finished;
        let Some(row) = member.rows.get(&[0x02]) else { continue };
        (_, cursor, _) = codec::decode_copying::<(Revision, Revision, u32)>(&row).unwrap();
        let mut keys = std::collections::BTreeSet::new();
        member.rows.scan(&[0x10], &[&[0x10], &cursor.0.to_be_bytes()[..]].concat(), &mut |_, record| {
            let is_put = record[0] & 1 == 1;
            assert!(is_put && keys.insert(record[record.len() - 1]), "{record:?} is left before {cursor}");
            ControlFlow::Continue(())
        });
    }
    assert_eq!(cursor, floor);
}

#[test]
fn an_uncached_read_is_an_ordinary_read_by_default() {
    let mut rows = MemRows::default();
    rows.write(&[RowWrite { key: "a".into(), value: Some("1".into()) }]);
    assert_eq!(<&MemRows as Rows>::get_uncached(&&rows, b"a"), Some("1".into()));
    assert_eq!(rows.get_uncached(b"b"), None);
}

#[path = "store_rows/reads.rs"]
mod reads;
