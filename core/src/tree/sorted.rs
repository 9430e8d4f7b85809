//! Bulk-loads a tree from sorted entries. This takes a fraction of the time of single inserts, and fills the nodes
//! completely.

use alloc::boxed::Box;
use alloc::collections::BinaryHeap;
use alloc::collections::binary_heap::PeekMut;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::keys::{Keys, Packer};
use super::{Child, INNER_MAX, Inner, Item, KEY_BYTES_MAX, LEAF_MAX, Leaf, Node, Tree, separator};

/// Entries with distinct keys in ascending order, packed into full leaves.
#[derive(Debug)]
pub(crate) struct Run<V> {
    leaves: Vec<Leaf<V>>,
}

/// Builds a [`Run`] from entries that are pushed in key order.
#[derive(Debug)]
pub(crate) struct RunBuilder<V> {
    leaves: Vec<Leaf<V>>,
    /// The keys of the leaf that is being filled.
    keys: Packer,
    items: Vec<V>,
}

impl<V> Default for RunBuilder<V> {
    fn default() -> Self {
        Self { leaves: Vec::new(), keys: Packer::default(), items: Vec::new() }
    }
}

impl<V> RunBuilder<V> {
    /// The key that was added last.
    pub(crate) fn last(&self) -> Option<&[u8]> {
        self.keys.last()
    }

    /// Appends an entry. `key` must be greater than the previous key.
    pub(crate) fn push(&mut self, key: &[u8], item: V) {
        let len = self.items.len();
        if len == LEAF_MAX || len > 0 && self.keys.bytes() + key.len() > KEY_BYTES_MAX {
            self.end_leaf();
        }
        self.items.reserve_exact(LEAF_MAX - self.items.len());
        self.keys.push(key);
        self.items.push(item);
    }

    fn end_leaf(&mut self) {
        let mut items = core::mem::take(&mut self.items);
        items.shrink_to_fit();
        self.leaves.push(Leaf { keys: self.keys.take(), items });
    }

    pub(crate) fn finish(mut self) -> Run<V> {
        if !self.items.is_empty() {
            self.end_leaf();
        }
        Run { leaves: self.leaves }
    }
}

impl<V: Item> Tree<V> {
    /// Builds a tree from `runs`. All keys of a run must be less than those of the next run.
    pub(crate) fn from_runs(runs: Vec<Run<V>>) -> Self {
        // Each node is paired with its separator: a key that is greater than every key in the previous node.
        let (mut nodes, mut last) = (Vec::new(), Vec::new());
        for leaf in runs.into_iter().flat_map(|run| run.leaves) {
            let before = separator(&last, &leaf.keys.get(0).to_vec()).to_vec();
            leaf.keys.get(leaf.items.len() - 1).copy_into(&mut last);
            nodes.push((before, Node::Leaf(leaf)));
        }
        while nodes.len() > 1 {
            let (mut above, mut rest) = (Vec::new(), nodes.into_iter().peekable());
            while let Some((before, node)) = rest.next() {
                let (mut keys, mut children) = (Packer::default(), vec![Child::new(node)]);
                while children.len() < INNER_MAX
                    && let Some((key, node)) =
                        rest.next_if(|(key, _)| children.len() < 3 || keys.bytes() + key.len() <= KEY_BYTES_MAX)
                {
                    keys.push(&key);
                    children.push(Child::new(node));
                }
                above.push((before, Node::Inner(Inner { keys: keys.take(), children })));
            }
            nodes = above;
        }
        nodes.pop().map_or_else(Self::default, |(_, root)| Self { root: root.into() })
    }
}

/// Partitions `runs` by key, so that all keys of a group are less than those of the next group. Returns one group if
/// there are few entries, and otherwise several groups of roughly equal size.
pub(crate) fn divide<V>(runs: Vec<Run<V>>) -> Vec<Vec<Run<V>>> {
    const GROUPS: usize = 16;
    let leaves: usize = runs.iter().map(|run| run.leaves.len()).sum();
    if leaves < GROUPS * GROUPS {
        return vec![runs];
    }
    let samples = runs.iter().flat_map(|run| run.leaves.iter().step_by(GROUPS)).map(|leaf| leaf.keys.get(0).to_vec());
    let mut samples: Vec<Vec<u8>> = samples.collect();
    samples.sort_unstable();
    let bounds = (1..GROUPS).map(|group| samples[group * samples.len() / GROUPS].clone());
    let mut bounds: Vec<Vec<u8>> = bounds.collect();
    bounds.dedup();
    let mut groups: Vec<Vec<Run<V>>> = Vec::new();
    groups.resize_with(bounds.len() + 1, Vec::new);
    for mut run in runs {
        for (group, bound) in bounds.iter().enumerate().rev() {
            groups[group + 1].push(run.split_off(bound));
        }
        groups[0].push(run);
    }
    groups
}

impl<V> Run<V> {
    /// Removes and returns all entries with keys from `bound` on.
    fn split_off(&mut self, bound: &[u8]) -> Self {
        let at = self.leaves.partition_point(|leaf| leaf.keys.get(0).cmp(bound).is_lt());
        let mut leaves = self.leaves.split_off(at);
        if let Some(leaf) = self.leaves.last_mut() {
            let (Ok(at) | Err(at)) = leaf.keys.search(bound);
            if at < leaf.items.len() {
                leaves.insert(0, Leaf { keys: leaf.keys.split_off(at), items: leaf.items.split_off(at) });
            }
        }
        Self { leaves }
    }
}

/// Calls `visit` for all entries in ascending key order. Entries with equal keys are visited in the order of their
/// runs. Frees the runs' memory as it proceeds.
pub(crate) fn merge<V: Copy>(runs: Vec<Run<V>>, mut visit: impl FnMut(&[u8], V)) {
    let heads = runs.into_iter().enumerate().filter_map(|(run, Run { leaves })| {
        let mut rest = Rest { leaves: leaves.into_iter(), keys: Keys::default(), at: 0, items: Vec::new().into_iter() };
        let mut key = Vec::new();
        let item = rest.next(&mut key)?;
        Some(Box::new(Head { key, run, item, rest }))
    });
    let mut heads: BinaryHeap<Box<Head<V>>> = heads.collect();
    while let Some(mut head) = heads.peek_mut() {
        visit(&head.key, head.item);
        let Head { key, item, rest, .. } = &mut **head;
        match rest.next(key) {
            Some(next) => *item = next,
            None => _ = PeekMut::pop(head),
        }
    }
}

/// A run that is being merged: its next entry and its remaining entries.
struct Head<V> {
    key: Vec<u8>,
    run: usize,
    item: V,
    rest: Rest<V>,
}

struct Rest<V> {
    leaves: vec::IntoIter<Leaf<V>>,
    /// The keys of the leaf that is being read.
    keys: Keys,
    at: usize,
    items: vec::IntoIter<V>,
}

impl<V> Rest<V> {
    /// Returns the next item, and writes its key into `key`.
    fn next(&mut self, key: &mut Vec<u8>) -> Option<V> {
        loop {
            if let Some(item) = self.items.next() {
                self.keys.get(self.at).copy_into(key);
                self.at += 1;
                return Some(item);
            }
            let leaf = self.leaves.next()?;
            (self.keys, self.at, self.items) = (leaf.keys, 0, leaf.items.into_iter());
        }
    }
}

/// Reverses the order for the max-heap: the smallest key comes first, and the earlier run wins a tie.
impl<V> Ord for Head<V> {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.key, other.run).cmp(&(&self.key, self.run))
    }
}

impl<V> PartialOrd for Head<V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<V> PartialEq for Head<V> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<V> Eq for Head<V> {}
