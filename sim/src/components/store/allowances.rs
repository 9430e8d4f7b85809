//! Reads under an [`Allowance`]: the memory that they ask for, and the work that they may do inline.

use quorate_core::command::Command;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyValue, Lease, PutRequest, RangeRequest,
    RequestOp, SortOrder, SortTarget, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::store::{Allowance, PAIR_BYTES, Shortfall};
use quorate_core::{Blob, LeaseId, Revision, Ttl};

use super::observed::Observed;
use crate::components::standalone::{Standalone, put, txn_of};
use crate::components::{Checked, require, same, succeeds};
use crate::plan::workload::caller::one_of;

const KEYS: u64 = 280;
const LEASE: LeaseId = LeaseId(7);
/// An inline read looks at no more keys and operations than this.
const INLINE_STEPS: u64 = 128;
/// A sort by a number reports its exact need at once if its limit is at most this.
const EXACT_LIMIT: u64 = 256;

fn key(number: u64) -> Blob {
    format!("k{number:03}").into_bytes().into()
}

fn span(start: u64, count: u64) -> KeyRange {
    KeyRange::Bounded { start: key(start), end: key(start + count) }
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    member.prepare(Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(60) }))?;
    let draw = |rng: &mut Rng, number| {
        let value = vec![rng.below(3) as u8; rng.below(40) as usize];
        PutRequest { lease: rng.chance(1, 8).then_some(LEASE), ..put(key(number), value) }
    };
    let oldest = rng.below(KEYS);
    for first in (oldest..oldest + KEYS).step_by(4) {
        member.prepare(txn_of((first..first + 4).map(|number| draw(rng, number % KEYS))))?;
    }
    let created = member.model.revision();
    for _ in 0..12 {
        let number = rng.below(8);
        member.prepare(Command::Put(draw(rng, number)))?;
    }
    for _ in 0..3 {
        let mut ranges = Vec::from_iter((0..5).map(|_| draw_range(rng)));
        ranges.iter().try_for_each(|range| check_range(&member, range, rng))?;
        ranges.retain(|range| range.limit <= EXACT_LIMIT);
        check_txn(&member, ranges)?;
    }
    check_lease(&member, rng)?;
    check_compares(&member, rng)?;
    check_past(&member, created)?;
    check_inline(&mut member, created)
}

fn draw_range(rng: &mut Rng) -> RangeRequest {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let (count, targets) = if rng.chance(1, 4) {
        (EXACT_LIMIT + 1 + rng.below(2), [Version, Create, Mod, Version])
    } else {
        (2 + rng.below(12), [Key, Value, Value, Version])
    };
    RangeRequest {
        limit: one_of(rng, &[0, count / 2, count - 1, count - 1, count, count + 1]),
        sort_order: one_of(rng, &[SortOrder::Ascend, SortOrder::Descend]),
        sort_target: one_of(rng, &targets),
        keys_only: rng.chance(1, 3),
        ..RangeRequest::new(span(rng.below(KEYS - count), count))
    }
}

/// Returns the smallest, the largest and the total size of `pairs` in a reply.
fn sizes(pairs: &[KeyValue], keys_only: bool) -> (u64, u64, u64) {
    let sizes = pairs.iter().map(|kv| PAIR_BYTES + (kv.key.len() + if keys_only { 0 } else { kv.value.len() }) as u64);
    sizes.fold((u64::MAX, 0, 0), |(min, max, sum), bytes| (min.min(bytes), max.max(bytes), sum + bytes))
}

fn asked_for(allowance: &Allowance) -> Checked<u64> {
    match allowance.shortfall() {
        Some(Shortfall::Bytes(bytes)) => Ok(bytes),
        _ => Err(format!("a reply that does not fit asks for no memory: {allowance:?}")),
    }
}

/// Checks that a range is built with exactly the memory that it needs, and that it asks for that memory otherwise.
fn check_range(member: &Standalone, range: &RangeRequest, rng: &mut Rng) -> Checked {
    let (view, reply) = (member.store.view(), succeeds("the model's range", member.model.range(range))?);
    let all = succeeds("the model's range", member.model.range(&RangeRequest::new(range.range.clone())))?.kvs;
    let (pairs, bytes, (_, largest, total)) = (reply.kvs.len() as u64, sizes(&reply.kvs, false).2, sizes(&all, false));
    // A sort by value may hold any of the pairs along the way.
    let need = if range.sort_target == SortTarget::Value { total.min(largest * pairs) } else { bytes };
    let attempt = |mut allowance| (view.range_within(&member.rows, range, &mut allowance), allowance);
    let (built, allowance) = attempt(Allowance::new(need).up_to(need));
    same(format_args!("{range:?} with {need} bytes"), (built, allowance.used()), (Ok(Ok(reply)), bytes))?;
    let candidates = PAIR_BYTES * pairs;
    for allowed in [candidates - 1, one_of(rng, &[candidates, need - 1])] {
        let is_exact = pairs <= EXACT_LIMIT || pairs != range.limit || allowed >= candidates;
        let asked = asked_for(&attempt(Allowance::new(allowed)).1)?;
        same(
            format_args!("the need of {range:?} with {allowed} bytes"),
            asked,
            if is_exact { need } else { candidates },
        )?;
    }
    if range.sort_target == SortTarget::Key {
        let ceiling = rng.below(need);
        let asked = asked_for(&attempt(Allowance::new(0).up_to(ceiling)).1)?;
        require(ceiling < asked && asked <= ceiling + largest, "a range is not measured just up to its ceiling")?;
    } else if range.sort_target == SortTarget::Value {
        // The later parts of a reply build on the bounds of this part.
        let ((smallest, largest, total), mut allowance) = (sizes(&all, range.keys_only), attempt(Allowance::new(0)).1);
        let least = if pairs == all.len() as u64 { total } else { smallest * pairs };
        allowance.take(need);
        let found = (allowance.used() - need, asked_for(&allowance)? - need);
        same(format_args!("the bounds of {range:?}"), found, (least, total.min(largest * pairs)))?;
    }
    Ok(())
}

/// Checks that the first attempt of a txn asks for enough memory for all its ranges.
fn check_txn(member: &Standalone, ranges: Vec<RangeRequest>) -> Checked {
    let txn = TxnRequest { success: ranges.into_iter().map(RequestOp::Range).collect(), ..TxnRequest::default() };
    let (view, first) = (member.store.view(), &mut Allowance::new(0));
    _ = view.txn_within(&member.rows, &txn, first);
    let second = view.txn_within(&member.rows, &txn, &mut Allowance::new(asked_for(first)?));
    same(format_args!("the second attempt of {txn:?}"), second.map(Result::err), Ok(None))
}

fn check_lease(member: &Standalone, rng: &mut Rng) -> Checked {
    let (keys, each) = (member.model.kv().attached(LEASE).count() as u64, 64 + key(0).len() as u64);
    let fitting = rng.below(2 * keys + 1);
    let allowance = &mut Allowance::new(0).up_to(fitting * each);
    member.store.view().measure_lease(LEASE, allowance);
    same("the measured keys of a lease", allowance.used(), keys.min(fitting + 1) * each)
}

/// A compare must hold for each key of its range, and each key counts as work.
fn check_compares(member: &Standalone, rng: &mut Rng) -> Checked {
    let decide = |range, target| {
        let compare = vec![Compare { range, result: CompareResult::Equal, target }];
        let (txn, allowance) = (TxnRequest { compare, ..TxnRequest::default() }, &mut Allowance::inline(u64::MAX));
        member.store.view().txn_within(&member.rows, &txn, allowance).map(|it| it.map(|it| it.succeeded))
    };
    for _ in 0..4 {
        let range = span(rng.below(KEYS), 6);
        let is_leased = member.model.kv().attached(LEASE).any(|key| range.contains(key));
        same("whether a range is free of leases", decide(range, CompareTarget::Lease(0)), Ok(Ok(!is_leased)))?;
    }
    let found = [2, 1].map(|spare| decide(span(8, INLINE_STEPS - spare), CompareTarget::Version(1)));
    same("the longest inline compare", found, [Ok(Ok(true)), Ok(Err(Shortfall::WouldBlock))])
}

/// The index knows the metadata of an old version, unless that version had a lease.
fn check_past(member: &Standalone, past: Revision) -> Checked {
    let (view, rows, now) = (member.store.view(), Observed::new(&member.rows), member.model.revision());
    let at = |revision| RangeRequest { revision: Some(revision), ..RangeRequest::new(span(0, 8)) };
    let old = succeeds("the model's range", member.model.range(&at(past)))?.kvs;
    let records =
        old.iter().filter(|kv| kv.lease.is_some() && member.model.kv().get(&kv.key, now) != Some(*kv)).count();
    let found = succeeds("a range", view.range(&rows, &at(past)))?.kvs;
    same("the lookups and the pairs of a past range", (rows.take().gets, found), (old.len() + records, old))?;
    let future = view.page_within(&rows, &at(now.next()), &mut Allowance::unlimited());
    same("a page in the future", future.err(), member.model.range(&at(now.next())).err())
}

/// The reads of locks and queues must skip the keys that they do not need. `created` has created the newest keys.
fn check_inline(member: &mut Standalone, created: Revision) -> Checked {
    let check = |member: &Standalone, range: RangeRequest, is_inline: bool| {
        let found = member.store.view().range_within(&member.rows, &range, &mut Allowance::inline(u64::MAX));
        let expected = member.model.range(&range).map(|it| if is_inline { Ok(it) } else { Err(Shortfall::WouldBlock) });
        same(format_args!("{range:?} inline"), found, expected)
    };
    let all = || RangeRequest::new(span(0, KEYS));
    for sort_order in [SortOrder::Ascend, SortOrder::Descend] {
        check(member, RangeRequest { limit: 1, sort_order, sort_target: SortTarget::Create, ..all() }, true)?;
    }
    check(member, RangeRequest { min_create_revision: created, ..all() }, true)?;
    check(member, RangeRequest { max_create_revision: Revision(2), ..all() }, true)?;
    check(member, RangeRequest::new(span(0, INLINE_STEPS)), true)?;
    check(member, RangeRequest::new(span(0, INLINE_STEPS + 1)), false)?;
    member.prepare(Command::DeleteRange(DeleteRangeRequest { range: span(2, KEYS - 4), prev_kv: false }))?;
    let emptied = RangeRequest { revision: Some(member.model.revision()), ..all() };
    check(member, RangeRequest { limit: 3, ..emptied.clone() }, true)?;
    check(member, RangeRequest { revision: Some(Revision(0)), ..all() }, true)?;
    member.prepare(Command::Put(put("a", "")))?;
    let page = member.store.view().page_within(&member.rows, &emptied, &mut Allowance::inline(u64::MAX));
    same("the keys of a past page inline", page.map(|it| it.map(|it| it.kvs.len())), Ok(Ok(4)))?;
    // Counting the keys beyond a limit needs a thread that may block.
    check(member, RangeRequest { limit: 1, ..emptied }, false)
}
