//! Stores that grow to thousands of keys and shrink again.

use quorate_core::auth::{AuthCommand, Author};
use quorate_core::command::Command;
use quorate_core::operation::OperationResult;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, Lease, PutRequest, RangeRequest, RequestOp,
    SortOrder, SortTarget, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::rows::Rows;
use quorate_core::store::View;
use quorate_core::{LeaseId, Ttl, quota};
use quorate_jepsen::history::Op;
use quorate_jepsen::model::Model;
use quorate_member::proxy::namespace::Namespace;

use super::backup::{check_history, readable_revision, round_trip};
use super::replies::{check_events, check_op, check_reply_limit, check_stream};
use super::usage::check_usage;
use crate::components::Outcome;
use crate::components::standalone::{Standalone, put};
use crate::plan::draw::one_of;
use crate::plan::swarm::{Mix, pick};
use crate::plan::thresholds;
use crate::plan::workload::{Generator, Known};

pub(in crate::components) const LEASE: LeaseId = LeaseId(7);
pub(in crate::components) const MIX: Mix = Mix { puts: 2, ranges: 2, deletes: 1, txns: 4, compactions: 0, leases: 0 };

/// The numbers of keys, each with its weight. An index has three levels from about 400 keys on. It is loaded in several
/// buckets from 8,192 keys on, and HashKV needs several jobs from 32,768 on.
const SIZES: [(u64, u64); 5] = [(300, 40), (160, 450), (25, 1_200), (8, 8_500), (1, 34_000)];

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let keys = pick(rng, &SIZES);
    fill(&mut member, rng, keys)?;
    use_and_shrink(&mut member, rng, keys)?;
    if keys < 100 {
        check_usage(&mut member, &mut rng.clone())?;
    }
    check_exports(&mut member)
}

/// Uses a small store under low thresholds. Neighbouring keys fill the nodes of the index, and may not fit in the key of a row.
pub(super) fn exercise_long_keys(mut member: Standalone, rng: &mut Rng) -> Outcome {
    const KEYS: u64 = 40;
    check_lone_key()?;
    thresholds::move_most(rng);
    fill(&mut member, rng, KEYS)?;
    let prefix =
        format!("k{:03}", one_of(rng, &[0, KEYS / 2, KEYS])) + &"y".repeat(one_of(rng, &[3_000, 9_000, 66_000]));
    for _ in 0..12 {
        let value = vec![b'v'; one_of(rng, &[1, 1, 20_000])];
        member.prepare(Command::Put(put(format!("{prefix}{}", rng.below(10)), value)))?;
    }
    let (range, target) = (KeyRange::From(prefix.into_bytes().into()), CompareTarget::Value("".into()));
    let compare = vec![Compare { range, result: CompareResult::Greater, target }];
    check_op(&mut member, &Namespace::default(), &Op::Txn(TxnRequest { compare, ..TxnRequest::default() }))?;
    use_and_shrink(&mut member, rng, KEYS)?;
    // `Usage` shows all of these keys under one truncated name, and defines no order for those of equal size.
    check_exports(&mut member)
}

/// The first key of a store overfills its node of the index, which cannot be split.
fn check_lone_key() -> Outcome {
    let mut member = Standalone::new();
    member.prepare(Command::Put(put("k".repeat(9_000), "v")))?;
    check_op(&mut member, &Namespace::default(), &Op::Range(RangeRequest::new(KeyRange::From("k".into()))))
}

/// Restores the backup of a store with this many `keys`, and deletes most of them. Clients read and write between these steps.
fn use_and_shrink(member: &mut Standalone, rng: &mut Rng, keys: u64) -> Outcome {
    check_range_compares(member)?;
    if rng.chance(1, 2) {
        compact(member, rng)?;
    }
    if rng.chance(1, 2) || keys > 1_000 {
        member.restore(rng)?;
    } else if rng.chance(1, 2) {
        member.load(&member.rows.clone())?;
    }
    use_keys(member, rng, keys)?;
    for _ in 0..3 {
        let mut ends = [(); 2].map(|()| format!("k{:03}", rng.below(keys)).into_bytes().into());
        ends.sort();
        let [start, end] = ends;
        let range = KeyRange::Bounded { start, end };
        member.prepare(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }))?;
    }
    member.prepare(Command::LeaseRevoke(LEASE))?;
    compact(member, rng)?;
    use_keys(member, rng, keys)?;
    member.store.check_deep(&member.rows);
    Ok(())
}

fn check_exports(member: &mut Standalone) -> Outcome {
    check_history(&member.store.view(), &member.rows, &member.model)?;
    check_replaced_at_floor(member)
}

/// Checks a compare that holds for all keys but the one that was written last, and one that holds for all keys.
fn check_range_compares(member: &mut Standalone) -> Outcome {
    let latest = member.model.revision();
    for target in [latest, latest.next()].map(CompareTarget::Mod) {
        let compare = vec![Compare { range: KeyRange::From("k".into()), result: CompareResult::Less, target }];
        check_op(member, &Namespace::default(), &Op::Txn(TxnRequest { compare, ..TxnRequest::default() }))?;
    }
    Ok(())
}

/// An export omits a change that the compacted revision itself has replaced, even while its row exists.
fn check_replaced_at_floor(member: &mut Standalone) -> Outcome {
    let delete = DeleteRangeRequest { range: KeyRange::From("z".into()), prev_kv: false };
    let success = vec![RequestOp::DeleteRange(delete), RequestOp::Put(put("z", ""))];
    member.prepare(Command::Txn(TxnRequest { success, ..TxnRequest::default() }))?;
    member.prepare(Command::Compact { revision: member.model.revision() })?;
    check_history(&member.store.view(), &member.rows, &member.model).map(drop)
}

/// Backs up and restores a state that must equal `model`, and continues to use the restored store. The model refuses no
/// call for its user, an alarm or a prefix quota, so these are removed first.
pub(crate) fn restore_and_use(view: &View, rows: &(dyn Rows + Sync), model: &Model, rng: &mut Rng) -> Outcome {
    let mut member = Standalone::new();
    (member.store, member.rows) = round_trip(view, rows, model, rng)?;
    member.model = model.clone();
    member.prepare(Command::Auth(AuthCommand::Disable))?;
    member.store.view().alarms().try_for_each(|alarm| member.prepare(Command::ClearAlarm(alarm)))?;
    for rule in member.store.view().quotas().all() {
        let removed = member.apply(Author::Member, quota::Command::Remove(rule.scope.clone()));
        same!("the removal of a restored quota", removed, Ok(OperationResult::Quota(Ok(()))));
    }
    use_keys(&mut member, rng, 20)?;
    compact(&mut member, rng)?;
    super::usage::check_usage(&mut member, rng)?;
    check_history(&member.store.view(), &member.rows, &member.model).map(drop)
}

/// Returns what a client knows about the store.
pub(in crate::components) fn known(member: &Standalone) -> Known {
    Known { revision: member.model.revision(), compacted: member.model.compacted(), lease: Some(LEASE) }
}

/// Creates `keys` keys in ascending, descending or scattered order, and gives a few of them a long history.
fn fill(member: &mut Standalone, rng: &mut Rng, keys: u64) -> Outcome {
    member.prepare(Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(60) }))?;
    let (stride, per_txn) = (one_of(rng, &[1, keys - 1, 7_919]), one_of(rng, &[1 + keys / 300, 16, 100]));
    let write = |rng: &mut Rng, number: u64, suffix: &str| {
        let padding = pick(rng, &[(keys, 0), (3, 2_000)]);
        let request = put(format!("k{number:03}{suffix}"), rng.below(1_000).to_string() + &".".repeat(padding));
        PutRequest { lease: rng.chance(1, 8).then_some(LEASE), ..request }
    };
    for first in (0..keys).step_by(per_txn as usize) {
        let op = |number| {
            let suffix = pick(rng, &[(6, ""), (1, "\0"), (1, "/registry/pods/default")]);
            RequestOp::Put(write(rng, number * stride % keys, suffix))
        };
        let success = (first..keys.min(first + per_txn)).map(op).collect();
        member.prepare(Command::Txn(TxnRequest { success, ..TxnRequest::default() }))?;
    }
    let hot = rng.below(keys);
    for _ in 0..pick(rng, &[(4, 10), (2, 80), (1, 300)]) {
        let number = if rng.chance(3, 4) { hot } else { rng.below(keys) };
        let request = write(rng, number, "");
        let delete = DeleteRangeRequest { range: KeyRange::Key(request.key.clone()), prev_kv: false };
        member.prepare(if rng.chance(1, 20) { Command::DeleteRange(delete) } else { Command::Put(request) })?;
    }
    // The longest key does not fit in the key of a row, and the largest value fills a page of a backup.
    let (key_bytes, value_bytes) =
        pick(rng, &[(30, (1, 0)), (6, (9_000, 70_000)), (3, (66_000, 1)), (1, (1, 1 << 20))]);
    member.prepare(Command::Put(put(format!("k{hot:03}") + &"x".repeat(key_bytes), vec![b'v'; value_bytes])))?;
    member.prepare(Command::Put(write(rng, hot, "")))
}

/// Compacts the history. Sometimes the removal of the rows is left unfinished.
fn compact(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let revision =
        if rng.chance(1, 2) { member.model.revision() } else { readable_revision(&member.store.view(), rng) };
    if revision > member.model.compacted() {
        member.prepare(Command::Compact { revision })?;
    }
    for _ in 0..pick(rng, &[(1, 1), (2, 10_000)]) {
        let slice = member.store.compact_slice(&member.rows, one_of(rng, &[1, 20, 500]), None);
        member.rows.write(&slice.writes);
        if slice.finished {
            break;
        }
    }
    Ok(())
}

/// Sends the usual operations of clients, and long reads. A larger store gets fewer of them.
fn use_keys(member: &mut Standalone, rng: &mut Rng, keys: u64) -> Outcome {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let (mut generator, namespace) = (Generator::new(Rng::new(rng.next_u64()), 0, keys, MIX), Namespace::default());
    for round in 0..(2_000 / keys).clamp(1, 8) {
        member.first_allowance = one_of(rng, &[0, 1_000, 30_000, 1 << 30]);
        check_op(member, &namespace, &generator.operation(known(member)))?;
        let mut range = RangeRequest::new(if rng.chance(1, 2) { KeyRange::From("k".into()) } else { generator.keys() });
        let past = readable_revision(&member.store.view(), rng);
        (range.limit, range.keys_only) = (one_of(rng, &[0, 1, 10, 25, 300]), rng.chance(1, 4));
        (range.revision, range.count_only) = (rng.chance(1, 3).then_some(past), rng.chance(1, 10));
        if round % 4 == 1 {
            check_stream(member, rng, &range)?;
        }
        range.sort_order = one_of(rng, &[SortOrder::None, SortOrder::Ascend, SortOrder::Descend]);
        range.sort_target = one_of(rng, &[Key, Create, Create, Mod, Value, Version]);
        match rng.below(6) {
            0 => range.min_create_revision = past,
            1 => range.max_create_revision = past,
            _ => {}
        }
        check_op(member, &namespace, &Op::Range(range))?;
    }
    check_events(member, rng)?;
    check_reply_limit(member, rng)
}
