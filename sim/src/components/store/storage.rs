//! The store's use of its rows: the cost of a list, forged records, and the shape of the tree.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_core::command::Command;
use quorate_core::request::{DeleteRangeRequest, KeyRange, RangeRequest, SortOrder, SortTarget};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, RowWrite, Rows};
use quorate_core::store::{PAIR_BYTES, Store};
use quorate_core::{Blob, Revision};

use super::observed::{Observed, RECORD};
use crate::components::standalone::{Standalone, put, txn_of};
use crate::components::{Checked, require, same, succeeds};
use crate::plan::workload::caller::one_of;

/// Lists keys whose layout is at the limit for a single scan, or just beyond it.
pub(super) fn exercise_lists(mut member: Standalone, rng: &mut Rng) -> Checked {
    for layout in 0..8 {
        member.load(&MemRows::default())?;
        member.model = Default::default();
        let beyond = rng.below(2);
        let expected = lay_out(&mut member, layout, beyond)?[beyond as usize];
        let sort_order = one_of(rng, &[SortOrder::None, SortOrder::Descend]);
        let range = RangeRequest { sort_order, ..RangeRequest::new(KeyRange::From("k".into())) };
        let rows = Observed::new(&member.rows);
        let list = succeeds("a list", member.store.view().range(&rows, &range))?;
        same("a list", Ok(&list), member.model.range(&range).as_ref())?;
        let buffers = BTreeSet::from_iter(member.rows.iter().map(|(_, value)| value.as_ptr()));
        let shared = list.kvs.iter().filter(|kv| buffers.contains(&kv.value.as_ptr())).count();
        let reads = rows.take();
        let found = (reads.value_scans, reads.gets, shared);
        same(format_args!("the scans, point reads and uncopied values of layout {layout}"), found, expected)?;
    }
    // A sort by value reads 64 KiB at a time, which is one scan of 16 such pairs.
    member.prepare(txn_of((0..32).map(|at| put([b'v', at], vec![!at; 4_096 - 2 - PAIR_BYTES as usize]))))?;
    let range = RangeRequest { sort_target: SortTarget::Value, ..RangeRequest::new(KeyRange::From("v".into())) };
    let rows = Observed::new(&member.rows);
    same("a sort by value", member.store.view().range(&rows, &range), member.model.range(&range))?;
    same("the scans of a sort by value", rows.take().value_scans, 2)
}

/// Writes keys. Returns the scans, point reads and uncopied values of their list, if `beyond` is 0 and if it is 1.
fn lay_out(member: &mut Standalone, layout: u8, beyond: u64) -> Checked<[(usize, usize, usize); 2]> {
    let mut puts = Vec::new();
    let create = |numbers: Range<u64>| numbers.map(|number| put(format!("k{number:02}"), "value"));
    let repeat = |key: &str, times: u64, bytes: u64| vec![put(key, vec![1; bytes as usize]); times as usize];
    let expected = match layout {
        // Few keys.
        0 => {
            puts.extend(create(0..16 - beyond));
            [(1, 0, 16), (0, 15, 0)]
        }
        // A value that fills its buffer.
        1 => {
            puts.extend(create(0..1).chain(repeat("k01", 1, (16 << 10) - beyond)));
            [(0, 2, 1), (0, 2, 0)]
        }
        // Large old values.
        2 => {
            puts.extend(repeat("k04", 20 + beyond, 7 << 10).into_iter().chain(create(0..20)));
            [(1, 0, 4), (1, 16, 4)]
        }
        // The longest key that fits in a row key.
        3 => {
            puts.extend(create(0..20).chain(repeat(&"x".repeat(65_520 + beyond as usize), 1, 1)));
            [(1, 0, 21), (0, 21, 0)]
        }
        // An old value that is as large as the wanted rows so far.
        4 => {
            puts.extend(repeat("k01", 1, 28 + beyond).into_iter().chain(create(0..20)));
            [(1, 0, 20), (1, 0, 19)]
        }
        // Compacted versions of a key.
        5 => {
            puts.extend(create(0..32).chain(repeat("k16", 31 + beyond, 1)));
            [(1, 0, 32), (2, 0, 32)]
        }
        // Compacted revisions within a queue.
        6 => {
            member.prepare(txn_of(create(0..16)))?;
            puts.extend(repeat("a", 255 + beyond, 1).into_iter().chain(create(16..32)));
            [(1, 0, 32), (2, 0, 32)]
        }
        // Several queues, each older than the one before it.
        _ => {
            let queues = (0..6).rev().flat_map(|it| create(it * (6 + beyond)..32.min((it + 1) * (6 + beyond))));
            puts.extend(repeat("a", 256, 1).into_iter().chain(queues));
            [(1, 0, 32), (0, 32, 0)]
        }
    };
    puts.into_iter().try_for_each(|put| member.prepare(Command::Put(put)))?;
    if layout >= 5 {
        member.prepare(Command::Compact { revision: member.model.revision() })?;
        let slice = member.store.compact_slice(&member.rows, 1_000, None);
        member.rows.write(&slice.writes);
    }
    Ok(expected)
}

/// Draws a key that shares long prefixes with other keys, or is a prefix of them.
pub(super) fn nested_key(rng: &mut Rng, long: &str) -> String {
    (0..=rng.below(9)).map(|_| one_of(rng, &["a", "\0", "/pods/a", "/pods/ab", long])).collect()
}

/// Changes single fields of records, so that they are malformed or contradict the history of their key.
pub(super) fn exercise_records(mut member: Standalone, rng: &mut Rng) -> Checked {
    member.prepare(Command::Put(put("first", "")))?;
    for _ in 0..8 {
        let key = one_of(rng, &["a", "b"]);
        let delete = DeleteRangeRequest { range: KeyRange::Key(key.into()), prev_kv: false };
        member.prepare(if rng.chance(1, 3) { Command::DeleteRange(delete) } else { Command::Put(put(key, "")) })?;
    }
    let floor = 1 + rng.below(2) as u8;
    member.prepare(Command::Compact { revision: Revision(floor.into()) })?;
    let load = |rows: &MemRows, is_divided| {
        let mut rows = Observed::new(rows);
        rows.is_divided = is_divided;
        Store::load_offline(&rows)
    };
    succeeds("a load", load(&member.rows, true))?;
    for (main, (key, row)) in (2..).zip(member.rows.iter().filter(|(key, _)| key[0] == RECORD)) {
        // The flags and a number of variable length precede the create revision and the version of a put.
        let create = 2 + row[1..].iter().take_while(|byte| **byte >= 0x80).count();
        let with = |at: usize, bytes: &[u8]| Some([&row[..at], bytes, &row[at + 1..]].concat().into());
        let overflow = [&[0x80; 9][..], &[2]].concat();
        let mut forged = vec![None, with(0, &[row[0] ^ (2 << rng.below(7))]), with(create - 1, &overflow)];
        if row[0] & 1 == 0 {
            forged.push(with(0, &[row[0] | 2]));
        } else if main > floor {
            // Lease 0 follows the size and the digest of the value.
            forged.push(Some([&[row[0] | 2][..], &row[1..create + 11], &[0; 8], &row[create + 11..]].concat().into()));
            forged.extend([create, create + 1].map(|at| with(at, &[one_of(rng, &[row[at] - 1, row[at] + 1])])));
        } else {
            forged.extend([with(create, &[main + 1]), with(create + 1, &[0]), with(create + 1, &[main + 1])]);
        }
        for value in forged {
            let (mut damaged, damage) = (member.rows.clone(), [RowWrite { key: key.clone(), value }]);
            damaged.write(&damage);
            let loaded = load(&damaged, rng.chance(1, 4));
            require(loaded.is_err(), format_args!("a store loads after the damage {damage:?}"))?;
        }
    }
    Ok(())
}

/// Grows and empties a tree. [`MemRows`] is the same tree as the key index, and divides at the children of its root.
pub(super) fn exercise_tree(_: Standalone, rng: &mut Rng) -> Checked {
    let (mut rows, mut model) = (MemRows::default(), BTreeMap::new());
    let (count, long) = one_of(rng, &[(900, 9), (120, 3_000)]);
    let long = "x".repeat(long);
    let mut keys = Vec::from_iter((0..count).map(|_| Blob::from(nested_key(rng, &long).into_bytes())));
    for is_growing in [true, false] {
        if rng.chance(1, 4) {
            keys.sort();
        }
        for batch in keys.chunks(count / 6) {
            for key in batch {
                same("a row", rows.get(key), model.remove(key))?;
                let value = is_growing.then(|| key.clone());
                model.extend(value.clone().map(|value| (key.clone(), value)));
                rows.write(&[RowWrite { key: key.clone(), value }]);
            }
            require(rows.iter().eq(model.iter().map(|(key, value)| (key.clone(), value))), "a scan differs")?;
        }
    }
    check_key_bytes()?;
    let mut check = |numbers: Range<u16>, bytes: usize, exists: bool, children: usize| {
        for number in numbers.clone() {
            let key = number.to_be_bytes().repeat(bytes / 2).into();
            rows.write(&[RowWrite { key, value: exists.then_some(Blob::EMPTY) }]);
        }
        let found = rows.divide(&[], &[0xff]).len() + 1;
        same(format_args!("the root's children after changing keys {numbers:?} of {bytes} bytes"), found, children)
    };
    // Long keys split a leaf early, and prevent a merge.
    for (bytes, fit) in [(9_000, 1), (3_000, 2)] {
        check(0..fit, bytes, true, 1)?;
        check(fit..2 * fit, bytes, true, 2)?;
        check(0..1, bytes, false, fit.into())?;
        check(0..2 * fit - 1, bytes, false, 1)?;
        check(0..2 * fit, bytes, false, 1)?;
    }
    // A leaf below a quarter of its 32 keys joins its neighbour if they fill at most three quarters.
    let left = 16 + rng.below(3) as u16;
    check(0..64, 2, true, 2)?;
    check(left..56, 2, false, 2)?;
    check(56..57, 2, false, if left + 7 <= 24 { 1 } else { 2 })?;
    check(0..64, 2, false, 1)?;
    // Ascending keys leave full nodes behind.
    check(0..32 * 12, 2, true, 12)?;
    check(32 * 12..32 * 24, 2, true, 2)?;
    check(32 * 24..32 * 24 + 1, 2, true, 3)
}

/// A node holds up to 8 KiB of keys, but an inner node may always have three children.
fn check_key_bytes() -> Checked {
    let write =
        |key: String, exists: bool| RowWrite { key: key.into_bytes().into(), value: exists.then_some(Blob::EMPTY) };
    let children = |writes: &[RowWrite]| {
        let mut rows = MemRows::default();
        rows.write(writes);
        rows.divide(&[], &[0xff]).len() + 1
    };
    for beyond in [0, 1] {
        let key = |letter: &str, bytes, exists| write(letter.repeat(bytes), exists);
        same("the leaves for 8 KiB", children(&[key("a", 4_096, true), key("b", 4_096 + beyond, true)]), 1 + beyond)?;
        let merge = [key("a", 4_096, true), key("b", 9, true), key("c", 4_095 + beyond, true), key("b", 9, false)];
        same("the leaves for 8 KiB with their separator", children(&merge), 1 + beyond)?;
        let long = Vec::from_iter((0..3 + beyond).map(|at| write("x".repeat(9_000) + &at.to_string(), true)));
        same("the children of a root with long separators", children(&long), 3 - beyond)?;
    }
    Ok(())
}
