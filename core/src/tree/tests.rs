//! Tests the tree against a `BTreeMap`, with both kinds of leaves.

use std::collections::BTreeMap;
use std::prelude::rust_2024::*;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::Blob;

#[derive(Clone, Debug)]
enum Op {
    Insert(Vec<u8>, u8),
    Modify(Vec<u8>, u8),
    ModifyMany { from: Vec<u8>, step: usize },
    Remove(Vec<u8>),
    RemoveAll(Vec<u8>),
    Keep,
}

impl Item for u8 {
    fn weight(&self) -> u64 {
        u64::from(*self % 3)
    }

    fn since(&self) -> Revision {
        Revision((*self).into())
    }

    fn due(&self) -> Revision {
        if *self < 128 { NEVER } else { Revision((*self).into()) }
    }
}

/// The second number is usually 0, and otherwise has any width.
impl Numbers<3> for u8 {
    fn to_numbers(&self) -> [u64; 3] {
        let wide = if *self < 64 && self.is_multiple_of(4) { u64::MAX >> *self } else { 0 };
        [u64::from(*self % 16), wide, u64::from(*self / 16)]
    }

    /// Neighbours often form a run, and the numbers have several widths.
    fn stamp(&self) -> Option<Stamp> {
        let (main, first_sub) = match *self {
            0..100 => return None,
            100..200 => (7, 255),
            200.. => (u64::MAX >> (*self - 200), 0),
        };
        Some(Stamp { main, sub: first_sub + u64::from(*self % 3) })
    }

    fn from_numbers(numbers: [u64; 3], stamp: Option<Stamp>) -> Self {
        let item = Self::try_from(numbers[2] * 16 + numbers[0]).unwrap();
        assert_eq!(item.to_numbers(), numbers);
        assert_eq!(item.stamp(), stamp);
        item
    }
}

/// Uses few distinct bytes, so that keys share prefixes and repeat. Some keys exceed a node's byte limit.
fn any_key() -> impl Strategy<Value = Vec<u8>> {
    let long = (any::<u8>(), 4000_usize..9000).prop_map(|(byte, len)| {
        let mut key = vec![b'l'; len];
        key.push(byte);
        key
    });
    prop_oneof![
        20 => vec(prop_oneof![Just(0_u8), Just(1), Just(b'a'), Just(255)], 1..6),
        20 => (0_u16..600).prop_map(|n| n.to_be_bytes().to_vec()),
        1 => long,
    ]
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        12 => (any_key(), any::<u8>()).prop_map(|(key, item)| Op::Insert(key, item)),
        3 => (any_key(), any::<u8>()).prop_map(|(key, item)| Op::Modify(key, item)),
        1 => (any_key(), 1_usize..4).prop_map(|(from, step)| Op::ModifyMany { from, step }),
        6 => any_key().prop_map(Op::Remove),
        1 => vec(any::<u8>(), 0..2).prop_map(Op::RemoveAll),
        2 => Just(Op::Keep),
    ]
}

fn same<L: Items<Item = u8>>(tree: &TreeOf<L>, map: &BTreeMap<Vec<u8>, u8>) {
    tree.check_deep();
    let entries: Vec<_> = tree.range(&[], None).map(|(key, item)| (key.to_vec(), *item.borrow())).collect();
    assert_eq!(entries, map.clone().into_iter().collect::<Vec<_>>());
    assert_eq!(tree.due(), map.values().map(Item::due).min().unwrap_or(NEVER));
    for revision in [0, 128, 130, 200, i64::MAX].map(Revision) {
        let expected = map.iter().find(|(_, item)| **item >= 128 && item.due() <= revision).map(|(key, _)| key.clone());
        assert_eq!(tree.first_due(revision).map(|(key, _)| key.to_vec()), expected);
    }
}

fn check<L: Items<Item = u8>>(ops: Vec<Op>, from: &[u8], to: &[u8]) -> Result<(), TestCaseError> {
    let (mut tree, mut map) = (TreeOf::<L>::default(), BTreeMap::<Vec<u8>, u8>::new());
    let mut kept = Vec::new();
    for op in ops {
        match op {
            Op::Insert(key, item) => prop_assert_eq!(tree.insert(&key, item), map.insert(key, item)),
            Op::Modify(key, item) => prop_assert_eq!(
                tree.modify(&key, |old| core::mem::replace(old, item)),
                map.get_mut(&key).map(|old| core::mem::replace(old, item))
            ),
            Op::ModifyMany { from, step } => {
                let keys = Vec::from_iter(map.range(from..).step_by(step).take(50).map(|(key, _)| key.clone()));
                let mut items = 100..;
                map.extend(keys.iter().cloned().zip(items.clone()));
                tree.modify_many(keys.iter().map(|key| Key::whole(key)), |_, item| *item = items.next().unwrap());
            }
            Op::Remove(key) => prop_assert_eq!(tree.remove(&key), map.remove(&key)),
            Op::RemoveAll(from) => {
                let keys: Vec<_> = map.range(from.clone()..).map(|(key, _)| key.clone()).take(200).collect();
                for key in keys {
                    prop_assert_eq!(tree.remove(&key), map.remove(&key));
                }
            }
            Op::Keep => kept.push((tree.clone(), map.clone())),
        }
    }
    kept.push((tree, map));
    for (tree, map) in &kept {
        same(tree, map);
        let part: Vec<_> = map.iter().filter(|(key, _)| ***key >= *from && ***key < *to).collect();
        let found: Vec<_> = tree.range(from, Some(to)).map(|(key, item)| (key.to_vec(), *item.borrow())).collect();
        prop_assert_eq!(found, part.iter().map(|(key, item)| ((*key).clone(), **item)).collect::<Vec<_>>());
        for order in [Order::Ascending, Order::Descending, Order::OldestFirst, Order::NewestFirst] {
            let mut seen = Vec::new();
            tree.search(
                (from, Some(to)),
                order,
                |summary| summary.oldest.0 > 9,
                |key, item| {
                    let item: &u8 = item.borrow();
                    seen.extend((item.weight() > 0 && *item <= 9).then(|| key.to_vec()));
                    core::ops::ControlFlow::Continue(())
                },
            );
            match order {
                Order::Ascending => {}
                Order::Descending => seen.reverse(),
                Order::OldestFirst | Order::NewestFirst => seen.sort(),
            }
            let wanted = part.iter().filter(|(_, item)| item.weight() > 0 && **item <= 9);
            prop_assert_eq!(seen, wanted.map(|(key, _)| (*key).clone()).collect::<Vec<_>>());
        }
        prop_assert_eq!(tree.weight(from, Some(to)), part.iter().map(|(_, item)| item.weight()).sum::<u64>());
        for revision in [0, 200, 250, 254, 255].map(Revision) {
            let former = part.iter().map(|(_, item)| if item.since() > revision { 7 } else { item.weight() });
            prop_assert_eq!(tree.weight_at(from, Some(to), revision, |_| 7), former.sum::<u64>());
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn tree_is_a_map_and_its_clones_never_change(ops in vec(any_op(), 1..1500), from in any_key(), to in any_key()) {
        check::<Vec<u8>>(ops.clone(), &from, &to)?;
        check::<Packed<u8, 3>>(ops, &from, &to)?;
    }
}

#[test]
fn ascending_inserts_fill_leaves_and_removals_free_them() {
    let mut tree = Tree::default();
    for n in 0..10_000_u32 {
        tree.insert(&n.to_be_bytes(), Blob::EMPTY);
    }
    fn leaves<V>(node: &Node<V>) -> usize {
        match node {
            Node::Leaf(_) => 1,
            Node::Inner(inner) => inner.children.iter().map(|child| leaves(&child.node)).sum(),
        }
    }
    assert!(leaves(&tree.root) <= 10_000 / LEAF_MAX + 1, "{} leaves", leaves(&tree.root));
    for n in (0..10_000_u32).filter(|n| n % 100 != 0) {
        assert!(tree.remove(&n.to_be_bytes()).is_some());
    }
    tree.check_deep();
    assert!(leaves(&tree.root) <= 100 / (LEAF_MAX / 4), "{} leaves for 100 entries", leaves(&tree.root));
}
