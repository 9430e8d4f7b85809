//! Ranges over more keys than one node of the index holds: their answers, and the work and memory that they take.

use std::assert_matches;

use proptest::prelude::*;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::request::*;
use quorate_core::rows::MemRows;
use quorate_core::store::{Allowance, PAIR_BYTES, Shortfall, Store};
use quorate_core::{Blob, NodeId, Revision};

use crate::entries::{apply_next, own};
use crate::store_model::any::any_range;
use crate::store_model::attempts::{NoDisk, check_range};
use crate::store_model::model::Model;

struct Member {
    store: Store,
    rows: MemRows,
}

impl Member {
    fn new() -> Self {
        Self { store: Store::load(NodeId(1), &MemRows::default()).unwrap(), rows: MemRows::default() }
    }

    /// Creates each of the keys in a revision of its own.
    fn with(numbers: impl Iterator<Item = u32>) -> Self {
        let mut member = Self::new();
        numbers.for_each(|number| member.apply(Command::Put(put(number, 0))));
        member
    }

    fn apply(&mut self, command: Command) {
        apply_next(&mut self.store, &mut self.rows, own, command, Author::Nobody);
    }

    /// Returns the keys of an inline attempt, which fails if it looks at more than about a hundred keys.
    fn cheaply(&self, request: &RangeRequest) -> Result<Vec<Blob>, Shortfall> {
        let result = self.store.view().range_within(&NoDisk(&self.rows), request, &mut Allowance::inline(1000));
        Ok(result.unwrap()?.kvs.into_iter().map(|kv| kv.key).collect())
    }
}

fn key(number: u32) -> Blob {
    format!("key/{number:05}").into_bytes().into()
}

fn keys(from: u32, to: u32) -> KeyRange {
    KeyRange::Bounded { start: key(from), end: key(to) }
}

fn put(number: u32, value: u8) -> PutRequest {
    PutRequest::new(key(number), vec![value; usize::from(value)])
}

fn delete(from: u32, to: u32) -> Command {
    Command::DeleteRange(DeleteRangeRequest { range: keys(from, to), prev_kv: false })
}

fn first(sort_order: SortOrder, sort_target: SortTarget) -> RangeRequest {
    RangeRequest { limit: 1, sort_order, sort_target, ..RangeRequest::new(keys(0, 99_999)) }
}

#[test]
fn a_range_with_a_limit_looks_at_few_keys_in_either_direction_and_past_deleted_keys() {
    let mut member = Member::with(0..3000);
    member.apply(delete(0, 1000));
    member.apply(delete(2000, 3000));
    assert_eq!(member.cheaply(&first(SortOrder::Ascend, SortTarget::Key)), Ok(vec![key(1000)]));
    assert_eq!(member.cheaply(&first(SortOrder::Descend, SortTarget::Key)), Ok(vec![key(1999)]));
    assert_eq!(member.cheaply(&first(SortOrder::Ascend, SortTarget::Mod)), Err(Shortfall::WouldBlock));
}

/// These are the reads of a lock or an election, in the server and in etcd's client library.
#[test]
fn the_reads_of_a_lock_look_at_few_waiters() {
    for step in [1, 2999, 1237] {
        let waiter = |place: u32| place * step % 3000;
        let mut member = Member::with((0..3000).map(waiter));
        let oldest = first(SortOrder::Ascend, SortTarget::Create);
        let before = |place: u32| RangeRequest {
            max_create_revision: Revision(i64::from(place) + 1),
            ..first(SortOrder::Descend, SortTarget::Create)
        };
        assert_eq!(member.cheaply(&before(2999)), Ok(vec![key(waiter(2998))]));
        for place in 0..100 {
            assert_eq!(member.cheaply(&oldest), Ok(vec![key(waiter(place))]));
            member.apply(delete(waiter(place), waiter(place) + 1));
            assert_eq!(member.cheaply(&before(place + 1)), Ok(vec![]));
        }
    }
}

#[test]
fn a_sorted_range_holds_memory_only_for_its_answer() {
    let member = Member::with(0..1000);
    for target in [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value] {
        let allowance = &mut Allowance::new(PAIR_BYTES + key(0).len() as u64);
        let result = member.store.view().range_within(&member.rows, &first(SortOrder::Descend, target), allowance);
        let kvs = result.unwrap().unwrap().kvs;
        assert!(kvs.len() == 1 && kvs.capacity() <= 8, "{target:?}: room for {} pairs", kvs.capacity());
    }
}

#[test]
fn a_range_that_does_not_fit_is_measured_without_the_disk_and_only_up_to_the_ceiling() {
    let (member, all) = (Member::with(0..1000), RangeRequest::new(keys(0, 1000)));
    let pair = PAIR_BYTES + key(0).len() as u64;
    let attempt = |mut allowance| member.store.view().range_within(&NoDisk(&member.rows), &all, &mut allowance);
    assert_eq!(attempt(Allowance::new(10 * pair)), Ok(Err(Shortfall::Bytes(1000 * pair))));
    assert_eq!(attempt(Allowance::new(10 * pair).up_to(20 * pair)), Ok(Err(Shortfall::Bytes(21 * pair))));
}

#[test]
fn a_txn_with_many_sorts_by_value_needs_only_their_peak() {
    let mut member = Member::with(0..10);
    member.apply(Command::Put(PutRequest { value: vec![1; 10_000].into(), ..put(10, 0) }));
    for keys_only in [false, true] {
        let sort = RequestOp::Range(RangeRequest { keys_only, ..first(SortOrder::Ascend, SortTarget::Value) });
        let txn = TxnRequest { success: vec![sort; 20], ..TxnRequest::default() };
        let attempt = |bytes, ceiling| {
            member.store.view().txn_within(&member.rows, &txn, &mut Allowance::new(bytes).up_to(ceiling)).unwrap()
        };
        let Err(Shortfall::Bytes(needed)) = attempt(0, 30_000) else { panic!("it fits in 0 bytes") };
        assert!(needed <= 30_000 && attempt(needed, 30_000).is_ok(), "{needed} bytes are needed");
        assert_matches!(attempt(0, 15_000), Err(Shortfall::Bytes(needed)) if needed > 15_000);
    }
}

#[test]
fn a_txn_with_many_unlimited_sorts_is_measured_in_one_attempt() {
    let member = Member::with(0..10);
    let sort = RequestOp::Range(RangeRequest { limit: 0, ..first(SortOrder::Ascend, SortTarget::Mod) });
    let txn = TxnRequest { success: vec![sort; 20], ..TxnRequest::default() };
    let attempt = |bytes| member.store.view().txn_within(&member.rows, &txn, &mut Allowance::new(bytes)).unwrap();
    let Err(Shortfall::Bytes(needed)) = attempt(0) else { panic!("it fits in 0 bytes") };
    assert!(attempt(needed).is_ok());
}

fn any_command() -> impl Strategy<Value = Command> {
    let puts = |(from, count, step, value): (u32, u32, u32, u8)| {
        let success = (0..count).map(|at| RequestOp::Put(put((from + at * step) % 997, value ^ (at as u8 & 3))));
        Command::Txn(TxnRequest { success: success.collect(), ..TxnRequest::default() })
    };
    prop_oneof![
        4 => (0_u32..997, 1_u32..120, prop_oneof![Just(1), 1_u32..997], any::<u8>()).prop_map(puts),
        1 => (0_u32..997, 1_u32..300).prop_map(|(from, count)| delete(from, from + count)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn ranges_over_many_keys_agree_with_the_model(
        commands in proptest::collection::vec(any_command(), 40),
        reads in proptest::collection::vec((any_range(), 0_u32..500, 400_u32..1000, 0_u64..12), 50),
    ) {
        let (mut member, mut model) = (Member::new(), Model::new());
        for command in commands {
            model.apply(&command).unwrap();
            member.apply(command);
        }
        member.store.check_deep(&member.rows);
        for (request, from, to, scale) in reads {
            let limit = if scale == 0 { request.limit.saturating_mul(100) } else { request.limit };
            let mut request = RangeRequest { range: keys(from, to), limit: limit.min(1 << 40), ..request };
            if scale > 7 {
                request.sort_target = SortTarget::Create;
                request.sort_order = if scale > 9 { SortOrder::Ascend } else { SortOrder::Descend };
            }
            let expected = model.readable(request.revision).map(|()| model.range(model.newest(), model.revision(), &request));
            check_range(&member.store.view(), &member.rows, &request, &expected);
        }
    }
}
