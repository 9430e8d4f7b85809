//! Compares the sums in the index and the search for matching rules with plain scans.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::operation::Provenance;
use quorate_core::quota::{self, Group, RULES_MAX, Rejection, Rule, Rules, Scope};
use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;
use quorate_core::store::usage::Sizes;
use quorate_core::store::{Store, View};
use quorate_core::{Blob, NodeId, Revision};

use crate::entries::apply_next;

fn name(rng: &mut Rng, length_max: u64) -> Vec<u8> {
    (0..1 + rng.below(length_max)).map(|_| b"/ab\0\xff"[rng.below(5) as usize]).collect()
}

fn apply(store: &mut Store, rows: &mut MemRows, command: Command) {
    apply_next(store, rows, Provenance::Converted, command, Author::Member);
}

/// Returns the live and the total size of each group in `scope`, as the command `usage` counts them.
fn scan(view: &View, scope: &Scope) -> BTreeMap<(Vec<u8>, bool), (u64, u64)> {
    let mut sizes = BTreeMap::<_, (u64, u64)>::new();
    Sizes::of(view).each_key(&KeyRange::From(Blob::EMPTY), &mut |key, usage| {
        if key.starts_with(&scope.prefix) {
            let group = scope.group_of(key);
            let name = (group.name().to_vec(), matches!(group, Group::Key(_)));
            let (live, total) = sizes.entry(name).or_default();
            *live += usage.live_bytes;
            *total += usage.live_bytes + usage.history_bytes;
        }
    });
    sizes
}

fn compare(view: &View, rng: &mut Rng) {
    let scope = Scope { prefix: name(rng, 3)[1..].to_vec(), each: rng.chance(3, 4) };
    let expected = scan(view, &scope);
    for ((name, is_key), (live_bytes, bytes)) in &expected {
        let group = if *is_key { Group::Key(name) } else { Group::Prefix(name) };
        let size = view.size_of(group);
        let used = size.live_bytes.max(size.bytes.div_ceil(2));
        assert!(!view.is_well_within(group, used - 1) && view.is_well_within(group, used / 3 * 4 + 4));
        assert_eq!(size.live_bytes, *live_bytes, "{name:?}");
        assert!(size.bytes == *bytes || size.is_shrinking && size.bytes > *bytes, "{name:?}: {size:?}, not {bytes}");
        assert!(view.is_compacting() || !size.is_shrinking);
    }
    if !view.is_compacting() {
        let used = expected.into_values().map(|(live, total)| live.max(total.div_ceil(2)));
        assert_eq!(view.largest_group(&scope).1, used.max().unwrap_or(0), "{scope:?}");
    }
}

#[test]
fn a_lookup_equals_a_scan_once_its_keys_are_compacted() {
    for seed in 0..3 {
        let (rng, mut rows) = (&mut Rng::new(seed), MemRows::default());
        let mut store = Store::load(NodeId(1), &rows).unwrap();
        for _ in 0..12 {
            for _ in 0..250 {
                let key = Blob::from(name(rng, 6));
                let command = match rng.below(200) {
                    0 => {
                        let end = [&key[..], b"b"].concat().into();
                        Command::DeleteRange(DeleteRangeRequest {
                            range: KeyRange::Bounded { start: key, end },
                            prev_kv: false,
                        })
                    }
                    1..40 => Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key(key), prev_kv: false }),
                    _ => Command::Put(PutRequest::new(key, vec![0; 1 << rng.below(10)])),
                };
                apply(&mut store, &mut rows, command);
            }
            let revision = Revision(store.view().revision().0 - rng.below(100).cast_signed());
            apply(&mut store, &mut rows, Command::Compact { revision });
            for keys in [1, 20, usize::MAX] {
                compare(&store.view(), rng);
                let slice = store.compact_slice(&rows, keys, None);
                rows.write(&slice.writes);
            }
            compare(&store.view(), rng);
            if rng.chance(1, 4) {
                store = Store::load(NodeId(1), &rows).unwrap();
                compare(&store.view(), rng);
            }
        }
        store.check_deep(&rows);
    }
}

fn set(prefix: &[u8], each: bool) -> quota::Command {
    quota::Command::Set(Rule { scope: Scope { prefix: prefix.to_vec(), each }, limit_bytes: 1 })
}

#[test]
fn a_full_list_of_rules_can_only_be_changed_or_shortened() {
    let mut rules = Rules::default();
    (0..RULES_MAX).for_each(|number| rules.apply(set(number.to_string().as_bytes(), false)).unwrap());
    assert_eq!(rules.apply(set(b"0", true)), Err(Rejection::TooManyRules));
    assert_eq!(rules.apply(set(b"0", false)), Ok(()));
    let remove = || quota::Command::Remove(Scope { prefix: b"0".to_vec(), each: false });
    assert_eq!([rules.apply(remove()), rules.apply(remove())], [Ok(()), Err(Rejection::NoSuchRule)]);
    assert_eq!(rules.apply(set(b"0", true)), Ok(()));
    assert!(rules.are_valid());
}

proptest! {
    #[test]
    fn every_prefix_of_a_key_matches(scopes in prop::collection::vec(("[ab]{0,4}", any::<bool>()), 0..20), key in "[ab]{0,5}") {
        let mut rules = Rules::default();
        scopes.iter().for_each(|(prefix, each)| rules.apply(set(prefix.as_bytes(), *each)).unwrap());
        let expected = rules.all().iter().rev().filter(|rule| key.as_bytes().starts_with(&rule.scope.prefix));
        prop_assert!(rules.matching(key.as_bytes()).eq(expected));
    }
}
