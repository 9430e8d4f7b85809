//! Tests how many rows the long reads touch.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_core::error::Error;
use quorate_core::store::{ChangeWindow, ValueParts};

use super::*;

/// Rows whose scans also step over deleted rows, as those of a log-structured merge tree do.
struct Tombstones<'a> {
    live: &'a MemRows,
    ever_written: MemRows,
    steps: Cell<usize>,
    reports_deleted: bool,
}

impl Rows for Tombstones<'_> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.live.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.ever_written.scan(from, to, &mut |key, _| {
            self.steps.set(self.steps.get() + 1);
            self.live.get(key).map_or(ControlFlow::Continue(()), |value| visit(key, value))
        });
    }

    fn deleted_between(&self, from: &[u8], to: &[u8]) -> usize {
        let keys = self.ever_written.iter().map(|(key, _)| key).filter(|key| (from..to).contains(&&key[..]));
        keys.filter(|key| self.reports_deleted && self.live.get(key).is_none()).count()
    }
}

/// Returns the number of rows that a list steps over after a compaction and a restart.
fn steps_after_compaction(mut member: Member, reports_deleted: bool) -> usize {
    let (expected, ever_written) = (member.list(&member.rows, SortTarget::Key, None), member.rows.clone());
    member.apply(Command::Compact { revision: member.store.view().revision() });
    let slice = member.store.compact_slice(&member.rows, 10_000, None);
    assert!(slice.finished);
    member.rows.write(&slice.writes);
    member.store = Store::load(NodeId(1), &member.rows).unwrap();
    let rows = Tombstones { live: &member.rows, ever_written, steps: Cell::new(0), reports_deleted };
    assert_eq!(member.list(&rows, SortTarget::Key, None), expected);
    rows.steps.get()
}

#[test]
fn a_list_avoids_the_compacted_versions_of_a_hot_key() {
    let mut member = Member::new();
    (0..50).chain([25; 500]).for_each(|key| member.put(&[key], "v"));
    assert_eq!(steps_after_compaction(member, false), 50);
}

#[test]
fn a_list_avoids_the_consumed_keys_of_queues() {
    let mut member = Member::new();
    for n in 0..320 {
        member.put(format!("a{n:03}").as_bytes(), "v");
        member.put(format!("b{n:03}").as_bytes(), "v");
    }
    // The first key is never consumed.
    for (start, end) in [("a001", "a300"), ("b000", "b300")] {
        let range = KeyRange::Bounded { start: start.into(), end: end.into() };
        member.apply(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
    }
    assert_eq!(steps_after_compaction(member, false), 40);
}

#[test]
fn a_list_of_overwritten_keys_scans_only_if_their_values_are_not_in_memory() {
    struct Cached<'a>(Tombstones<'a>, bool);
    impl Rows for Cached<'_> {
        fn get(&self, key: &[u8]) -> Option<Blob> {
            self.0.get(key)
        }
        fn get_resident(&self, key: &[u8]) -> Option<Blob> {
            self.0.get(key).filter(|_| self.1)
        }
        fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
            self.0.scan(from, to, visit);
        }
    }
    let mut member = Member::new();
    (0..200).for_each(|n: u8| member.put(&[n % 50], &n.to_string()));
    let [cold, warm] = [false, true].map(|is_resident| {
        let (live, ever_written) = (&member.rows, member.rows.clone());
        let rows = Cached(Tombstones { live, ever_written, steps: Cell::new(0), reports_deleted: false }, is_resident);
        (member.list(&rows, SortTarget::Key, None), rows.0.steps.get())
    });
    assert_eq!(warm, (cold.0, 0));
    assert!(cold.1 > 150);
}

#[test]
fn a_list_scans_only_where_few_keys_were_deleted() {
    let mut member = Member::new();
    for n in (0..128).map(|n: u8| n.wrapping_mul(37) % 128) {
        member.put(&[n], "v");
        if n >= 64 {
            (0..10).for_each(|other| member.put(&[n, other], "v"));
            let range = KeyRange::Bounded { start: Blob::copy(&[n, 0]), end: Blob::copy(&[n + 1]) };
            member.apply(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
        }
    }
    assert_eq!(steps_after_compaction(member, true), 64);
}

/// Returns a member whose keys were written out of order.
fn scattered(puts: u32) -> Member {
    let mut member = Member::new();
    (0..puts).for_each(|n| member.put(&(n * 379 % 1009).to_be_bytes(), &n.to_string()));
    member
}

#[test]
fn catch_up_reads_only_the_watched_values() {
    let member = scattered(100);
    let (view, rows) = (member.store.view(), Counted::new(&member.rows));
    let (all, last) = view.history(&member.rows, Revision(1), view.revision(), u64::MAX, false).unwrap();
    let found = view.history_within(&rows, (Revision(1), last), (u64::MAX, u64::MAX), false, &|key| {
        *key == all[7].events[0].kv.key
    });
    assert_eq!(found, Ok((all[7..8].to_vec(), last)));
    assert_eq!(rows.gets.get(), 1);
}

#[test]
fn catch_up_scans_the_values_of_neighbouring_keys() {
    let mut member = scattered(100);
    member.put(&379_u32.to_be_bytes(), "again");
    let (view, rows) = (member.store.view(), Counted::new(&member.rows));
    let (found, _) = view.history(&rows, Revision(1), view.revision(), u64::MAX, false).unwrap();
    let values = Vec::from_iter(found.iter().map(|revision| revision.events[0].kv.value.to_vec()));
    let expected = (0..100).map(|n| n.to_string()).chain(["again".to_owned()]);
    assert_eq!(values, Vec::from_iter(expected.map(String::into_bytes)));
    assert_eq!(rows.gets.get(), 0);
}

#[test]
fn the_past_of_deleted_keys_is_listed_without_their_records() {
    let mut member = scattered(100);
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(7), ttl: Ttl(60) }));
    member.put_with_lease(&379_u32.to_be_bytes(), "leased", Some(LeaseId(7)));
    let (range, last) = (KeyRange::From("\0".into()), member.store.view().revision());
    let list = |member: &Member, revision| {
        let rows = Counted::new(&member.rows);
        let request = RangeRequest { revision: Some(revision), ..RangeRequest::new(range.clone()) };
        (member.store.view().range(&rows, &request).unwrap().kvs, rows.gets.get())
    };
    let revisions = [Revision(last.0 - 1), last];
    let expected = revisions.map(|revision| (list(&member, revision).0, 0));

    member.apply(Command::DeleteRange(DeleteRangeRequest { range: range.clone(), prev_kv: false }));
    assert_eq!(revisions.map(|revision| list(&member, revision)), expected);
    member.store = Store::load(NodeId(1), &member.rows).unwrap();
    assert_eq!(revisions.map(|revision| list(&member, revision)), expected);
}

#[test]
fn the_past_of_recreated_keys_is_listed_with_their_records_in_order() {
    struct Noted<'a>(&'a MemRows, std::cell::RefCell<Vec<Vec<u8>>>);
    impl Rows for Noted<'_> {
        fn get(&self, key: &[u8]) -> Option<Blob> {
            self.1.borrow_mut().push(key.to_vec());
            self.0.get(key)
        }
        fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
            self.0.scan(from, to, visit);
        }
    }
    let mut member = scattered(100);
    let (expected, past) = (member.list(&member.rows, SortTarget::Key, None), member.store.view().revision());
    member.apply(Command::DeleteRange(DeleteRangeRequest { range: KeyRange::From("\0".into()), prev_kv: false }));
    expected.iter().for_each(|(key, _)| member.put(key, "again"));
    let rows = Noted(&member.rows, Default::default());
    assert_eq!(member.list(&rows, SortTarget::Key, Some(past)), expected);
    let records = rows.1.into_inner();
    assert_eq!((records.len(), records.is_sorted()), (100, true));
}

#[test]
fn a_hash_scans_each_record_and_value_once() {
    let member = scattered(100);
    let rows = Counted::new(&member.rows);
    member.store.view().hash_kv(&rows, None).unwrap();
    assert_eq!((rows.gets.get(), rows.scanned.get()), (1, 200), "the only point read is for the bump mark");
}

#[test]
fn a_hash_stops_when_its_caller_has_gone() {
    struct GoneAfter<'a>(Counted<'a>, usize);
    impl Rows for GoneAfter<'_> {
        fn get(&self, key: &[u8]) -> Option<Blob> {
            self.0.get(key)
        }
        fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
            self.0.scan(from, to, visit);
        }
        fn is_abandoned(&self) -> bool {
            self.0.scanned.get() >= self.1
        }
    }
    let member = scattered(100);
    for limit in [50, 150] {
        let rows = GoneAfter(Counted::new(&member.rows), limit);
        assert_eq!(member.store.view().hash_kv(&&rows, None), Err(Error::Stopped));
        assert!(rows.0.scanned.get() <= limit + 1);
    }
}

#[test]
fn windows_of_any_size_return_the_same_changes() {
    let mut member = scattered(20_000);
    member.put(b"empty", "");
    member.put(&vec![1; 70_000], "long");
    member.apply(Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key("empty".into()), prev_kv: false }));
    let (view, rows, start) = (member.store.view(), &member.rows, Some((Revision(0), 0)));
    let (mut expected, mut from) = (Vec::new(), start);
    let mut page;
    while let Some(at) = from {
        (page, from) = view.changes(rows, at, true);
        expected.append(&mut page);
    }
    let (parts, mut total) = (std::sync::Arc::new(ValueParts::new(&view)), 0);
    view.change_sizes(|size| total += ChangeWindow::bytes_of(size));
    for bytes in [0, 100_000, usize::try_from(total).unwrap()] {
        let (mut found, mut from) = (Vec::new(), start);
        while let Some(at) = from {
            let mut window = ChangeWindow::new(&view, rows, &parts, at, bytes);
            while !window.is_finished() {
                (page, from) = window.next_page(rows, &Sequential);
                found.append(&mut page);
            }
        }
        assert!(found == expected, "windows of {bytes} bytes");
    }
}

#[test]
fn a_window_scans_only_the_parts_of_which_it_needs_much() {
    let member = scattered(20_000);
    let view = member.store.view();
    let parts = std::sync::Arc::new(ValueParts::new(&view));
    struct Tally<'a>(&'a MemRows, [AtomicUsize; 2]);
    impl Rows for Tally<'_> {
        fn get(&self, key: &[u8]) -> Option<Blob> {
            self.1[0].fetch_add(1, Ordering::Relaxed);
            self.0.get(key)
        }
        fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
            self.0.scan(from, to, &mut |key, value| {
                self.1[1].fetch_add(1, Ordering::Relaxed);
                visit(key, value)
            });
        }
    }
    let gets_and_scanned = |bytes| {
        let rows = Tally(&member.rows, Default::default());
        let mut window = ChangeWindow::new(&view, &member.rows, &parts, (Revision(0), 0), bytes);
        let mut changes = 0;
        while !window.is_finished() {
            changes += window.next_page(&rows, &Sequential).0.len();
        }
        (changes, rows.1.map(AtomicUsize::into_inner))
    };
    assert_eq!(gets_and_scanned(usize::MAX), (20_000, [0, 20_000]));
    let (changes, counts) = gets_and_scanned(10_000);
    assert_eq!(counts, [changes, 0]);
}

#[test]
fn a_previous_value_does_not_enter_the_cache() {
    struct Uncached<'a>(&'a MemRows);
    impl Rows for Uncached<'_> {
        fn get(&self, key: &[u8]) -> Option<Blob> {
            panic!("{key:?} would be cached")
        }
        fn get_uncached(&self, key: &[u8]) -> Option<Blob> {
            self.0.get(key)
        }
        fn scan(&self, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {}
    }
    let mut member = Member::new();
    ["old", "new"].into_iter().for_each(|value| member.put(b"k", value));
    let view = member.store.view();
    let (events, _) = view.history(&member.rows, Revision(3), Revision(3), u64::MAX, true).unwrap();
    assert_eq!(view.previous(&Uncached(&member.rows), &events[0].events[0]).unwrap().value, "old".into());
}

#[test]
fn a_get_of_an_overwritten_key_fills_the_cache() {
    struct Cached<'a>(&'a MemRows);
    impl Rows for Cached<'_> {
        fn get(&self, key: &[u8]) -> Option<Blob> {
            self.0.get(key)
        }
        fn get_uncached(&self, key: &[u8]) -> Option<Blob> {
            panic!("{key:?} would not be cached")
        }
        fn scan(&self, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {}
    }
    let mut member = Member::new();
    ["1", "2", "3", "4"].into_iter().for_each(|value| member.put(b"k", value));
    let got = member.store.view().range(&Cached(&member.rows), &RangeRequest::new(KeyRange::Key("k".into())));
    assert_eq!(got.unwrap().kvs[0].value, "4".into());
}

#[test]
fn a_list_that_is_read_by_several_jobs_has_the_value_of_each_key() {
    let (mut member, value) = (Member::new(), |n: usize| format!("{n:04}").repeat(5_000));
    (0..203).for_each(|n| member.put(format!("k{n:04}").as_bytes(), &value(n)));
    let got = member.store.view().range(&member.rows, &RangeRequest::new(KeyRange::From("k".into()))).unwrap();
    assert!(got.kvs.iter().map(|kv| kv.value.to_vec()).eq((0..203).map(|n| value(n).into_bytes())));
}

#[test]
fn a_window_returns_a_history_of_one_key_that_needs_several_parts() {
    let mut member = Member::new();
    let values: Vec<String> = ('a'..='z').map(|letter| letter.to_string().repeat(1 << 20)).collect();
    values.iter().for_each(|value| member.put(b"k", value));
    let view = member.store.view();
    let parts = std::sync::Arc::new(ValueParts::new(&view));
    let mut window = ChangeWindow::new(&view, &member.rows, &parts, (Revision(0), 0), usize::MAX);
    let mut found = Vec::new();
    while !window.is_finished() {
        found.extend(window.next_page(&member.rows, &Sequential).0.into_iter().map(|change| change.kv.value));
    }
    assert!(found.iter().map(|value| &value[..]).eq(values.iter().map(String::as_bytes)));
}
