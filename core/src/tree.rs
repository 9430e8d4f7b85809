//! A persistent ordered map with byte-string keys, implemented as a copy-on-write B+-tree.
//!
//! Cloning is O(1) and later changes do not affect the clone, so a published clone is a snapshot that any thread can
//! read. A change copies the nodes on its path that a clone still shares, and modifies the other nodes in place. The
//! first change after a clone therefore copies one leaf and the few nodes above it, and later changes copy little or
//! nothing.
//!
//! Nodes store their keys packed and prefix-compressed, so a small entry can take less memory than its own bytes.
//! Copies of a node share the keys until one copy gains or loses a key. A leaf can also pack its items ([`Packed`]).
//!
//! Each subtree stores the total weight of its entries, so counting a range does not visit the entries. It also stores
//! the last revision at which any of its weights changed, so a count at a past revision visits only the subtrees that
//! have changed since. It sums [`Item::stored_bytes`] and [`Item::live_bytes`] in the same way. Finally, it stores the
//! earliest [`Item::due`] of its items, so compaction finds the items that it must change without visiting the others.

mod finder;
mod items;
mod keys;
mod modify_many;
mod search;
mod selection;
mod sorted;
mod sorter;
mod stamps;
mod summary;
mod totals;
mod words;

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::borrow::Borrow;

pub(crate) use finder::Finder;
pub(crate) use items::{Items, Numbers, Packed};
pub(crate) use keys::{Key, common};
use keys::{Keys, grow};
pub(crate) use search::Order;
pub(crate) use selection::Selection;
pub(crate) use sorted::{Run, RunBuilder};
pub(crate) use sorter::Sorter;
pub(crate) use stamps::Stamp;
pub(crate) use summary::Summary;

use crate::Revision;
use crate::knob::Knob;

/// A value in a [`Tree`].
pub(crate) trait Item: Clone {
    /// The item's contribution to the [`TreeOf::weight`] of a range that contains it.
    fn weight(&self) -> u64 {
        1
    }

    /// The item's contribution to [`Summary::stored_bytes`], if its key has `key_len` bytes.
    fn stored_bytes(&self, _key_len: usize) -> u64 {
        0
    }

    /// The item's contribution to [`Summary::live_bytes`], if its key has `key_len` bytes.
    fn live_bytes(&self, _key_len: usize) -> u64 {
        0
    }

    /// The revision since which the item has had its current weight.
    fn since(&self) -> Revision {
        Revision(0)
    }

    /// The lowest revision for which [`TreeOf::first_due`] finds the item.
    fn due(&self) -> Revision {
        NEVER
    }
}

/// The [`Item::due`] of an item that is never due.
pub(crate) const NEVER: Revision = Revision(i64::MAX);

impl Item for () {}
impl Item for crate::Blob {}

/// The maximum number of entries in a leaf: enough to pack well, and few enough to copy on each change.
const LEAF_MAX: usize = 32;
/// The maximum number of children of an inner node. It is lower than [`LEAF_MAX`] because copying the node updates a
/// reference count in each child, and the children are scattered in memory.
const INNER_MAX: usize = 12;
/// A node with more key bytes than this is split early, so that a change never copies many long keys.
const KEY_BYTES_MAX: usize = 8 << 10;

/// A [`TreeOf`] that stores its items as they are.
pub(crate) type Tree<V> = TreeOf<Vec<V>>;

/// A persistent ordered map with byte-string keys, whose leaves store their items in lists of type `L`. Cloning is O(1),
/// and a clone is a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct TreeOf<L> {
    root: Arc<Node<L>>,
    /// The sum of [`Node::bytes`] over all nodes.
    bytes: usize,
    /// The number of items, whatever their weights.
    entries: u64,
}

#[derive(Clone, Debug)]
enum Node<L> {
    Leaf(Leaf<L>),
    Inner(Inner<L>),
}

#[derive(Clone, Debug)]
struct Leaf<L> {
    /// The keys in ascending order, one per item.
    keys: Keys,
    items: L,
}

#[derive(Clone, Debug)]
struct Inner<L> {
    /// The separators between `children`: every key in child `i` < separator `i` <= every key in child `i + 1`.
    keys: Keys,
    children: Vec<Child<L>>,
}

#[derive(Clone, Debug)]
struct Child<L> {
    summary: Summary,
    node: Arc<Node<L>>,
}

/// The right half of a split node, and the smallest key that belongs in it.
struct Split<L> {
    key: Vec<u8>,
    right: Node<L>,
}

impl<L: Items> Default for TreeOf<L> {
    fn default() -> Self {
        Self::with_root(Arc::new(Node::Leaf(Leaf { keys: Keys::default(), items: L::default() })))
    }
}

impl<L: Items> TreeOf<L> {
    fn with_root(root: Arc<Node<L>>) -> Self {
        Self { bytes: root.subtree_bytes(), entries: root.subtree_entries(), root }
    }

    /// Returns the memory of the nodes, without any memory that the items point to.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Returns the number of items, whatever their weights.
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// The item under `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<L::Ref<'_>> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.keys.search(key).ok().map(|at| leaf.items.at(at)),
                Node::Inner(inner) => node = &inner.children[inner.child(key)].node,
            }
        }
    }

    /// Changes the item under `key` in place; `None` if there is none.
    pub(crate) fn modify<R>(&mut self, key: &[u8], change: impl FnOnce(&mut L::Item) -> R) -> Option<R> {
        modify(Arc::make_mut(&mut self.root), key, &mut self.bytes, change).map(|(result, ..)| result)
    }

    /// Stores `item` under `key` and returns the previous item.
    pub(crate) fn insert(&mut self, key: &[u8], item: L::Item) -> Option<L::Item> {
        let root = Arc::make_mut(&mut self.root);
        let (old, split) = insert(root, key, item, &mut self.bytes);
        self.entries += u64::from(old.is_none());
        if let Some(Split { key, right }) = split {
            let left = core::mem::replace(root, Node::Leaf(Leaf { keys: Keys::default(), items: L::default() }));
            let mut keys = Keys::default();
            keys.insert(0, &key);
            *root = Node::Inner(Inner { keys, children: vec![Child::new(left), Child::new(right)] });
            self.bytes += root.bytes();
        }
        old
    }

    /// Removes the item under `key` and returns it.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<L::Item> {
        self.get(key)?; // Avoid copying nodes if the key is absent.
        let removed = remove(Arc::make_mut(&mut self.root), key, &mut self.bytes);
        self.entries -= 1;
        loop {
            match &*self.root {
                Node::Inner(inner) if inner.children.len() == 1 => {
                    self.bytes -= self.root.bytes();
                    self.root = inner.children[0].node.clone();
                }
                Node::Inner(inner) if inner.children.is_empty() => *self = Self::default(),
                _ => return Some(removed),
            }
        }
    }

    /// Returns the entries with keys in `from..to` in ascending order. If `to` is `None`, there is no upper bound.
    pub(crate) fn range<'a>(&'a self, from: &[u8], to: Option<&'a [u8]>) -> Range<'a, L> {
        let mut path = Vec::new();
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (Ok(at) | Err(at)) = leaf.keys.search(from);
                    return Range { path, leaf, at, to };
                }
                Node::Inner(inner) => {
                    let child = inner.child(from);
                    path.push((inner, child + 1));
                    node = &inner.children[child].node;
                }
            }
        }
    }

    /// Returns ascending keys that split the entries into parts of roughly equal size. Returns no keys for a small
    /// tree.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = Key<'_>> {
        let keys = match &*self.root {
            Node::Leaf(_) => None,
            Node::Inner(inner) => Some(&inner.keys),
        };
        keys.into_iter().flat_map(|keys| (0..keys.len()).map(|at| keys.get(at)))
    }

    /// Returns the lowest [`Item::due`] of all items.
    pub(crate) fn due(&self) -> Revision {
        self.root.summary().due
    }

    /// Returns the entry with the smallest key among those whose [`Item::due`] is at most `revision`.
    pub(crate) fn first_due(&self, revision: Revision) -> Option<(Key<'_>, L::Ref<'_>)> {
        let is_due = |due: Revision| due <= revision && due != NEVER;
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let at = leaf.summaries(0..leaf.items.len()).position(|item| is_due(item.due))?;
                    return Some((leaf.keys.get(at), leaf.items.at(at)));
                }
                Node::Inner(inner) => node = &inner.children.iter().find(|child| is_due(child.summary.due))?.node,
            }
        }
    }

    /// Asserts the invariants of the tree, in O(n).
    pub(crate) fn check_deep(&self) {
        let mut last: Option<Vec<u8>> = None;
        for (key, _) in self.range(&[], None) {
            let key = key.to_vec();
            assert!(last.as_ref().is_none_or(|last| *last < key), "keys are not ascending: {last:?}, {key:?}");
            assert!(self.get(&key).is_some(), "{key:?} is not found where it is");
            last = Some(key);
        }
        self.root.check_summaries();
        assert_eq!(self.bytes, self.root.subtree_bytes(), "the size of the tree is that of its nodes");
        assert_eq!(self.entries, self.root.subtree_entries(), "the tree counts its items");
    }
}

/// Modifies the item under `key`. Also returns its summary before and after the change, so that the ancestors rarely need
/// to re-examine their children.
fn modify<L: Items, R>(
    node: &mut Node<L>,
    key: &[u8],
    tree_bytes: &mut usize,
    change: impl FnOnce(&mut L::Item) -> R,
) -> Option<(R, Summary, Summary)> {
    match node {
        Node::Leaf(leaf) => {
            let old_bytes = leaf.items.memory_bytes();
            let changed = leaf.items.modify(leaf.keys.search(key).ok()?, |item| {
                let before = Summary::of(key.len(), item);
                (change(item), before, Summary::of(key.len(), item))
            });
            *tree_bytes = *tree_bytes + leaf.items.memory_bytes() - old_bytes;
            Some(changed)
        }
        Node::Inner(inner) => {
            let at = inner.child(key);
            let child = &mut inner.children[at];
            let (result, before, after) = modify(Arc::make_mut(&mut child.node), key, tree_bytes, change)?;
            child.replace(before, after);
            Some((result, before, after))
        }
    }
}

fn insert<L: Items>(
    node: &mut Node<L>,
    key: &[u8],
    item: L::Item,
    tree_bytes: &mut usize,
) -> (Option<L::Item>, Option<Split<L>>) {
    let old_bytes = node.bytes();
    let (old, split) = match node {
        Node::Leaf(leaf) => match leaf.keys.search(key) {
            Ok(at) => (Some(leaf.items.modify(at, |old| core::mem::replace(old, item))), None),
            Err(at) => {
                leaf.keys.insert(at, key);
                leaf.items.insert(at, item);
                (None, leaf.split(at))
            }
        },
        Node::Inner(inner) => {
            let at = inner.child(key);
            let (child, after) = (&mut inner.children[at], Summary::of(key.len(), &item));
            let (old, split) = insert(Arc::make_mut(&mut child.node), key, item, tree_bytes);
            let Some(Split { key, right }) = split else {
                child.replace(old.as_ref().map_or(Summary::EMPTY, |old| Summary::of(key.len(), old)), after);
                return (old, None);
            };
            child.summary = child.node.summary();
            inner.keys.insert(at, &key);
            grow(&mut inner.children, 1);
            inner.children.insert(at + 1, Child::new(right));
            (old, inner.split(at + 1))
        }
    };
    *tree_bytes = *tree_bytes + node.bytes() + split.as_ref().map_or(0, |split| split.right.bytes()) - old_bytes;
    (old, split)
}

/// Removes and returns the item under `key`, which must exist.
fn remove<L: Items>(node: &mut Node<L>, key: &[u8], tree_bytes: &mut usize) -> L::Item {
    *tree_bytes -= node.bytes();
    let removed = match node {
        Node::Leaf(leaf) => {
            let at = leaf.keys.search(key).expect("the caller has found it");
            leaf.keys.remove(at);
            leaf.items.remove(at)
        }
        Node::Inner(inner) => {
            let at = inner.child(key);
            let child = &mut inner.children[at];
            let removed = remove(Arc::make_mut(&mut child.node), key, tree_bytes);
            child.replace(Summary::of(key.len(), &removed), Summary::EMPTY);
            match child.node.width() {
                0 => {
                    *tree_bytes -= child.node.bytes();
                    inner.remove_child(at);
                }
                // A narrow node is merged with a neighbour if the two fit in one.
                width if width < child.node.width_max() / 4 => inner.merge(at, tree_bytes),
                _ => {}
            }
            removed
        }
    };
    *tree_bytes += node.bytes();
    removed
}

impl<L: Items> Leaf<L> {
    fn summaries(&self, items: core::ops::Range<usize>) -> impl Iterator<Item = Summary> {
        items.map(|at| Summary::of(self.keys.get(at).len(), self.items.at(at).borrow()))
    }

    /// Splits an overfull leaf after an insert at `at`. Ascending inserts leave full leaves behind.
    fn split(&mut self, at: usize) -> Option<Split<L>> {
        let len = self.items.len();
        if len <= Knob::TreeLeafKeys.or(LEAF_MAX) && (self.keys.bytes() <= KEY_BYTES_MAX || len < 2) {
            return None;
        }
        let middle = if at == len - 1 { at } else { self.keys.middle() };
        let right = Self { keys: self.keys.split_off(middle), items: self.items.split_off(middle) };
        let key = separator(&self.keys.get(middle - 1).to_vec(), &right.keys.get(0).to_vec()).to_vec();
        Some(Split { key, right: Node::Leaf(right) })
    }
}

/// Returns the shortest key that is greater than `before` and at most `next`. Requires `before < next`.
fn separator<'a>(before: &[u8], next: &'a [u8]) -> &'a [u8] {
    &next[..=common(before, next)]
}

impl<L: Items> Inner<L> {
    /// The child that would contain `key`.
    fn child(&self, key: &[u8]) -> usize {
        self.keys.search(key).map_or_else(|at| at, |at| at + 1)
    }

    fn split(&mut self, at: usize) -> Option<Split<L>> {
        let len = self.children.len();
        if len <= Knob::TreeChildren.or(INNER_MAX) && (self.keys.bytes() <= KEY_BYTES_MAX || len < 4) {
            return None;
        }
        let middle = if at == len - 1 { len - 2 } else { self.keys.middle() };
        let key = self.keys.get(middle).to_vec();
        let right = self.keys.split_off(middle + 1);
        self.keys.remove(middle);
        let children = self.children.split_off(middle + 1);
        self.children.shrink_to_fit();
        Some(Split { key, right: Node::Inner(Self { keys: right, children }) })
    }

    fn remove_child(&mut self, at: usize) {
        self.children.remove(at);
        if self.keys.len() > 0 {
            self.keys.remove(at.saturating_sub(1));
        }
    }

    /// Joins the child at `at` with a neighbour if both fit in one node with room to grow.
    fn merge(&mut self, at: usize, tree_bytes: &mut usize) {
        if self.children.len() < 2 {
            return;
        }
        let left = at.saturating_sub(1);
        let separator = self.keys.get(left).to_vec();
        let [a, b] = [&self.children[left].node, &self.children[left + 1].node];
        let bytes = a.keys().bytes() + b.keys().bytes() + separator.len();
        if a.width() + b.width() > a.width_max() * 3 / 4 || bytes > KEY_BYTES_MAX {
            return;
        }
        *tree_bytes -= a.bytes() + b.bytes();
        self.keys.remove(left);
        let right = self.children.remove(left + 1);
        let child = &mut self.children[left];
        child.summary = child.summary.and(right.summary);
        match (Arc::make_mut(&mut child.node), Arc::unwrap_or_clone(right.node)) {
            (Node::Leaf(left), Node::Leaf(right)) => {
                left.keys.append(&right.keys);
                left.items = L::of(&[left.items.unpack(), right.items.unpack()].concat());
            }
            (Node::Inner(left), Node::Inner(right)) => {
                left.keys.insert(left.keys.len(), &separator);
                left.keys.append(&right.keys);
                left.children.extend(right.children);
            }
            _ => unreachable!("all leaves are equally deep"),
        }
        *tree_bytes += child.node.bytes();
    }
}

impl<L: Items> Node<L> {
    fn keys(&self) -> &Keys {
        match self {
            Self::Leaf(leaf) => &leaf.keys,
            Self::Inner(inner) => &inner.keys,
        }
    }

    /// Returns the memory of this node and of its slot in the parent, without its children.
    fn bytes(&self) -> usize {
        const REFERENCE_COUNTS_BYTES: usize = 4 * size_of::<usize>();
        let items = if let Self::Leaf(leaf) = self { leaf.items.memory_bytes() } else { 0 };
        size_of::<Self>() + size_of::<Child<L>>() + REFERENCE_COUNTS_BYTES + self.keys().memory_bytes() + items
    }

    fn subtree_bytes(&self) -> usize {
        let Self::Inner(inner) = self else { return self.bytes() };
        self.bytes() + inner.children.iter().map(|child| child.node.subtree_bytes()).sum::<usize>()
    }

    fn subtree_entries(&self) -> u64 {
        let Self::Inner(inner) = self else { return self.width() as u64 };
        inner.children.iter().map(|child| child.node.subtree_entries()).sum()
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.items.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    fn width_max(&self) -> usize {
        match self {
            Self::Leaf(_) => Knob::TreeLeafKeys.or(LEAF_MAX),
            Self::Inner(_) => Knob::TreeChildren.or(INNER_MAX),
        }
    }

    fn summary(&self) -> Summary {
        match self {
            Self::Leaf(leaf) => leaf.summaries(0..leaf.items.len()).fold(Summary::EMPTY, Summary::and),
            Self::Inner(inner) => inner.children.iter().map(|child| child.summary).fold(Summary::EMPTY, Summary::and),
        }
    }

    fn check_summaries(&self) {
        assert!(self.width() <= self.width_max(), "a node is {} wide", self.width());
        if let Self::Inner(inner) = self {
            assert_eq!(inner.keys.len() + 1, inner.children.len(), "keys stand between children");
            for child in &inner.children {
                assert!(child.node.width() > 0, "an empty node was kept");
                let (stored, found) = (child.summary, child.node.summary());
                assert_eq!(stored.weight, found.weight, "a subtree's weight is that of its entries");
                assert_eq!(stored.stored_bytes, found.stored_bytes, "a subtree's size is that of its entries");
                assert_eq!(stored.live_bytes, found.live_bytes, "a subtree's live size is that of its entries");
                assert!(stored.since >= found.since, "a weight has changed after {}", stored.since);
                assert_eq!(stored.oldest, found.oldest, "a subtree knows its oldest item");
                assert_eq!(stored.due, found.due, "a subtree is due when its first entry is");
                child.node.check_summaries();
            }
        }
    }
}

impl<L: Items> Child<L> {
    fn new(node: Node<L>) -> Self {
        Self { summary: node.summary(), node: Arc::new(node) }
    }

    /// Updates the summary after one item below has changed from `before` to `after`.
    fn replace(&mut self, before: Summary, after: Summary) {
        let may_rise =
            |lowest: fn(Summary) -> Revision| lowest(before) == lowest(self.summary) && lowest(after) > lowest(before);
        if may_rise(|it| it.due) || may_rise(|it| it.oldest) {
            self.summary = self.node.summary();
        } else {
            self.summary.weight -= before.weight;
            self.summary.stored_bytes -= before.stored_bytes;
            self.summary.live_bytes -= before.live_bytes;
            self.summary = self.summary.and(after);
        }
    }
}

/// The iterator that [`TreeOf::range`] returns.
#[derive(Debug)]
pub(crate) struct Range<'a, L> {
    /// The path from the root, with the next child to visit in each node.
    path: Vec<(&'a Inner<L>, usize)>,
    leaf: &'a Leaf<L>,
    at: usize,
    to: Option<&'a [u8]>,
}

impl<'a, L: Items> Iterator for Range<'a, L> {
    type Item = (Key<'a>, L::Ref<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        while self.at == self.leaf.items.len() {
            self.next_leaf()?;
        }
        let key = self.leaf.keys.get(self.at);
        if self.to.is_some_and(|to| key.cmp(to).is_ge()) {
            return None;
        }
        self.at += 1;
        Some((key, self.leaf.items.at(self.at - 1)))
    }
}

impl<L: Items> Range<'_, L> {
    fn next_leaf(&mut self) -> Option<()> {
        loop {
            let (inner, next) = self.path.last_mut()?;
            let Some(child) = inner.children.get(*next) else {
                self.path.pop();
                continue;
            };
            *next += 1;
            match &*child.node {
                Node::Inner(inner) => self.path.push((inner, 0)),
                Node::Leaf(leaf) => {
                    (self.leaf, self.at) = (leaf, 0);
                    return Some(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
