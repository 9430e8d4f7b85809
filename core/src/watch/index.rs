//! Finds the watchers of a key. Single keys are held in an ordered set, and ranges in an interval tree.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::WatcherId;
use crate::request::KeyRange;
use crate::rng::Rng;
use crate::{Blob, StreamId, WatchId};

/// Watchers, indexed by the keys that they watch. A lookup costs O(log n) for the exact key, plus O(log n) per distinct
/// matching range.
#[derive(Clone, Debug)]
pub(super) struct Index {
    exact: BTreeSet<(Blob, WatcherId)>,
    ranges: Tree,
    priorities: Rng,
    len: usize,
}

const FIRST: WatcherId = (StreamId(0), WatchId(i64::MIN));

impl Index {
    /// Creates an empty index. `seed` affects only the shape of the tree.
    pub(super) fn new(seed: u64) -> Self {
        Self { exact: BTreeSet::new(), ranges: None, priorities: Rng::new(seed), len: 0 }
    }

    /// Returns the number of watchers.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a watcher, which must not be in the index.
    pub(super) fn insert(&mut self, range: &KeyRange, id: WatcherId) {
        let new = match range {
            KeyRange::Key(key) => self.exact.insert((key.clone(), id)),
            KeyRange::Bounded { start, end } => self.insert_range(start, End::Before(end.clone()), id),
            KeyRange::From(start) => self.insert_range(start, End::Open, id),
        };
        assert!(new, "watcher {id:?} is indexed twice");
        self.len += 1;
    }

    /// Removes a watcher, which must be in the index.
    pub(super) fn remove(&mut self, range: &KeyRange, id: WatcherId) {
        let old = match range {
            KeyRange::Key(key) => self.exact.remove(&(key.clone(), id)),
            KeyRange::Bounded { start, end } => self.remove_range(start, End::Before(end.clone()), id),
            KeyRange::From(start) => self.remove_range(start, End::Open, id),
        };
        assert!(old, "watcher {id:?} is not indexed");
        self.len -= 1;
    }

    /// Calls `found` once for each watcher whose range contains `key`.
    pub(super) fn matches(&self, key: &Blob, found: &mut impl FnMut(WatcherId)) {
        // The search needs a clone of the key, which costs more than these comparisons.
        let ends = self.exact.first().zip(self.exact.last());
        if ends.is_some_and(|((first, _), (last, _))| first <= key && key <= last) {
            let from_key = self.exact.range((key.clone(), FIRST)..);
            from_key.take_while(|(other, _)| other == key).for_each(|(_, id)| found(*id));
        }
        stab(&self.ranges, key, found);
    }

    fn insert_range(&mut self, start: &Blob, end: End, id: WatcherId) -> bool {
        let at = (start.clone(), end);
        if let Some(node) = find(&mut self.ranges, &at) {
            return node.watchers.insert(id);
        }
        let (left, right) = split(self.ranges.take(), &at);
        let node = Node {
            latest: at.1.clone(),
            at,
            priority: self.priorities.next_u64(),
            watchers: BTreeSet::from([id]),
            left: None,
            right: None,
        };
        self.ranges = merge(merge(left, Some(Box::new(node))), right);
        true
    }

    fn remove_range(&mut self, start: &Blob, end: End, id: WatcherId) -> bool {
        let at = (start.clone(), end);
        let Some(node) = find(&mut self.ranges, &at) else {
            return false;
        };
        let removed = node.watchers.remove(&id);
        if node.watchers.is_empty() {
            self.ranges = without(self.ranges.take(), &at);
        }
        removed
    }
}

/// The end of a range. `Open` sorts after every key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Blob),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

/// A treap of distinct ranges, ordered by (start, end). Each node stores the greatest end in its subtree, so a search
/// skips subtrees that end before the key. The expected depth is logarithmic regardless of the ranges that clients
/// choose.
type Tree = Option<Box<Node>>;

#[derive(Clone, Debug)]
struct Node {
    at: (Blob, End),
    priority: u64,
    /// The greatest end in this subtree.
    latest: End,
    watchers: BTreeSet<WatcherId>,
    left: Tree,
    right: Tree,
}

impl Node {
    fn update(&mut self) {
        let below = [&self.left, &self.right].into_iter().flatten().map(|node| &node.latest);
        self.latest = below.chain([&self.at.1]).max().expect("the node's own end is there").clone();
    }
}

fn find<'t>(tree: &'t mut Tree, at: &(Blob, End)) -> Option<&'t mut Node> {
    let node = tree.as_deref_mut()?;
    match at.cmp(&node.at) {
        core::cmp::Ordering::Equal => Some(node),
        core::cmp::Ordering::Less => find(&mut node.left, at),
        core::cmp::Ordering::Greater => find(&mut node.right, at),
    }
}

/// Calls `found` with the watchers of every range that contains `key`.
fn stab(tree: &Tree, key: &[u8], found: &mut impl FnMut(WatcherId)) {
    let Some(node) = tree.as_deref().filter(|node| node.latest.is_after(key)) else {
        return;
    };
    stab(&node.left, key, found);
    if &node.at.0[..] <= key {
        if node.at.1.is_after(key) {
            node.watchers.iter().copied().for_each(&mut *found);
        }
        stab(&node.right, key, found);
    }
}

/// Splits the tree into the ranges before `at` and the others.
fn split(tree: Tree, at: &(Blob, End)) -> (Tree, Tree) {
    let Some(mut node) = tree else {
        return (None, None);
    };
    if node.at < *at {
        let (middle, right) = split(node.right.take(), at);
        node.right = middle;
        node.update();
        (Some(node), right)
    } else {
        let (left, middle) = split(node.left.take(), at);
        node.left = middle;
        node.update();
        (left, Some(node))
    }
}

/// Joins two trees. Every range in `left` must sort before every range in `right`.
fn merge(left: Tree, right: Tree) -> Tree {
    match (left, right) {
        (None, tree) | (tree, None) => tree,
        (Some(mut left), Some(mut right)) => {
            if left.priority > right.priority {
                left.right = merge(left.right.take(), Some(right));
                left.update();
                Some(left)
            } else {
                right.left = merge(Some(left), right.left.take());
                right.update();
                Some(right)
            }
        }
    }
}

/// Returns the tree without the range `at`.
fn without(tree: Tree, at: &(Blob, End)) -> Tree {
    let mut node = tree?;
    match at.cmp(&node.at) {
        core::cmp::Ordering::Equal => return merge(node.left.take(), node.right.take()),
        core::cmp::Ordering::Less => node.left = without(node.left.take(), at),
        core::cmp::Ordering::Greater => node.right = without(node.right.take(), at),
    }
    node.update();
    Some(node)
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    fn any_range() -> impl Strategy<Value = KeyRange> {
        let key = || (0..12u8).prop_map(|byte| Blob::copy(&[byte]));
        prop_oneof![
            key().prop_map(KeyRange::Key),
            (key(), key()).prop_map(|(start, end)| KeyRange::Bounded { start, end }),
            key().prop_map(KeyRange::From),
        ]
    }

    proptest! {
        #[test]
        fn finds_exactly_the_watchers_whose_range_contains_the_key(
            watchers in proptest::collection::vec(any_range(), 0..60),
            removed in proptest::collection::vec(any::<prop::sample::Index>(), 0..40),
        ) {
            let mut index = Index::new(7);
            let mut held: Vec<(WatcherId, KeyRange)> = Vec::new();
            for (id, range) in (0..).map(WatchId).zip(watchers) {
                index.insert(&range, (StreamId(1), id));
                held.push(((StreamId(1), id), range));
            }
            for choice in removed.iter().take(held.len()) {
                let (id, range) = held.swap_remove(choice.index(held.len()));
                index.remove(&range, id);
            }
            prop_assert_eq!(index.len(), held.len());
            for key in (0..13u8).map(|byte| Blob::copy(&[byte])) {
                let mut found = Vec::new();
                index.matches(&key, &mut |id| found.push(id));
                found.sort();
                let mut wanted: Vec<WatcherId> = held.iter().filter(|(_, range)| range.contains(&key)).map(|(id, _)| *id).collect();
                wanted.sort();
                prop_assert_eq!(found, wanted);
            }
        }
    }

    #[test]
    fn the_tree_stays_shallow_when_ranges_come_in_order() {
        fn depth(tree: &Tree) -> usize {
            tree.as_deref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
        }
        let mut index = Index::new(1);
        for i in 0..20_000u32 {
            let range =
                KeyRange::Bounded { start: Blob::copy(&i.to_be_bytes()), end: Blob::copy(&(i + 1).to_be_bytes()) };
            index.insert(&range, (StreamId(1), WatchId(i64::from(i))));
        }
        let depth = depth(&index.ranges);
        assert!(depth < 64, "depth {depth}"); // about 2.5 log2(20,000) = 36 is usual
    }
}
