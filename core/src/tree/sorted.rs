//! Bulk-loads a tree from sorted entries. This takes a fraction of the time of single inserts, and fills the nodes
//! completely.

use alloc::vec;
use alloc::vec::Vec;

use super::keys::{Key, Packer};
use super::{Child, INNER_MAX, Inner, Items, KEY_BYTES_MAX, LEAF_MAX, Leaf, Node, Summary, TreeOf, separator};
use crate::knob::Knob;

/// Entries with distinct keys in ascending order, packed into full leaves.
#[derive(Debug)]
pub(crate) struct Run<L> {
    leaves: Vec<Child<L>>,
}

/// Builds a [`Run`] from entries that are pushed in key order.
pub(crate) struct RunBuilder<L: Items> {
    leaves: Vec<Child<L>>,
    /// The keys of the leaf that is being filled.
    keys: Packer,
    items: Vec<L::Item>,
}

impl<L: Items> Default for RunBuilder<L> {
    fn default() -> Self {
        Self { leaves: Vec::new(), keys: Packer::default(), items: Vec::new() }
    }
}

impl<L: Items> RunBuilder<L> {
    /// Appends an entry. `key` must be greater than the previous key.
    pub(crate) fn push(&mut self, key: Key<'_>, item: L::Item) {
        let len = self.items.len();
        if len == Knob::TreeLeafKeys.or(LEAF_MAX) || len > 0 && self.keys.bytes() + key.len() > KEY_BYTES_MAX {
            self.end_leaf();
        }
        self.keys.push(key);
        self.items.push(item);
    }

    fn end_leaf(&mut self) {
        let leaf = Leaf { keys: self.keys.take(), items: L::of(&self.items) };
        let summaries = self.items.iter().enumerate().map(|(at, item)| Summary::of(leaf.keys.get(at).len(), item));
        let summary = summaries.fold(Summary::EMPTY, Summary::and);
        self.leaves.push(Child { summary, node: Node::Leaf(leaf).into() });
        self.items.clear();
    }

    pub(crate) fn finish(mut self) -> Run<L> {
        if !self.items.is_empty() {
            self.end_leaf();
        }
        Run { leaves: self.leaves }
    }
}

impl<L: Items> TreeOf<L> {
    /// Builds a tree from `runs`. All keys of a run must be less than those of the next run.
    pub(crate) fn from_runs(runs: Vec<Run<L>>) -> Self {
        // Each node is paired with its separator: a key that is greater than every key in the previous node.
        let (mut nodes, mut last) = (Vec::new(), Vec::new());
        for leaf in runs.into_iter().flat_map(|run| run.leaves) {
            let keys = leaf.node.keys();
            let before = separator(&last, &keys.get(0).to_vec()).to_vec();
            keys.get(keys.len() - 1).copy_into(&mut last);
            nodes.push((before, leaf));
        }
        while nodes.len() > 1 {
            let (mut above, mut rest) = (Vec::new(), nodes.into_iter().peekable());
            while let Some((before, node)) = rest.next() {
                let (mut keys, mut children) = (Packer::default(), vec![node]);
                while children.len() < Knob::TreeChildren.or(INNER_MAX)
                    && let Some((key, node)) =
                        rest.next_if(|(key, _)| children.len() < 3 || keys.bytes() + key.len() <= KEY_BYTES_MAX)
                {
                    keys.push(Key::whole(&key));
                    children.push(node);
                }
                above.push((before, Child::new(Node::Inner(Inner { keys: keys.take(), children }))));
            }
            nodes = above;
        }
        nodes.pop().map_or_else(Self::default, |(_, root)| Self::with_root(root.node))
    }
}
