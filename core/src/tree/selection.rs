//! Lists the keys of a range without copying them.

use alloc::vec::Vec;

use super::{Items, Key, Keys, LEAF_MAX, Node, TreeOf};

/// One or more keys of a leaf. They share the leaf's memory, and later changes to the tree do not affect them.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    keys: Keys,
    /// One bit for each selected position in `keys`.
    positions: u32,
    /// The number of bytes that are left out at the start of each key.
    skipped: u8,
}

const _: () = assert!(LEAF_MAX <= u32::BITS as usize);

impl Selection {
    pub(crate) fn len(&self) -> u32 {
        self.positions.count_ones()
    }

    /// Returns the keys in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Key<'_>> {
        let selected = (0..self.keys.len()).filter(|at| self.positions >> at & 1 == 1);
        selected.map(|at| self.keys.get(at).skip(self.skipped.into()))
    }

    /// Returns the total length of the selected keys.
    pub(crate) fn key_bytes(&self) -> usize {
        self.iter().map(Key::len).sum()
    }

    /// Returns the size of all the leaf's keys, which the selection keeps in memory.
    pub(crate) fn leaf_bytes(&self) -> usize {
        self.keys.bytes()
    }
}

impl<L: Items> TreeOf<L> {
    /// Returns the keys in `from..to` whose items have a weight, in ascending order and without their first `skipped`
    /// bytes. If `to` is `None`, there is no upper bound.
    pub(crate) fn select(&self, from: &[u8], to: Option<&[u8]>, skipped: u8) -> Vec<Selection> {
        let mut found = Vec::new();
        if to.is_none_or(|to| from < to) {
            self.root.select(Some(from), to, skipped, &mut found);
        }
        found
    }
}

impl<L: Items> Node<L> {
    /// See [`TreeOf::select`]. A bound is `None` if it excludes nothing in this node.
    fn select(&self, from: Option<&[u8]>, to: Option<&[u8]>, skipped: u8, found: &mut Vec<Selection>) {
        match self {
            Self::Leaf(leaf) => {
                let place = |key| leaf.keys.search(key).unwrap_or_else(|at| at);
                let places = from.map_or(0, place)..to.map_or(leaf.items.len(), place);
                let items = leaf.summaries(places.clone()).zip(places);
                let positions = items.fold(0, |bits, (item, at)| bits | u32::from(item.weight > 0) << at);
                found.extend((positions != 0).then(|| Selection { keys: leaf.keys.clone(), positions, skipped }));
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |key| inner.child(key));
                let last = to.map_or(inner.children.len() - 1, |key| inner.child(key));
                for at in (first..=last).filter(|at| inner.children[*at].summary.weight > 0) {
                    let (from, to) = (from.filter(|_| at == first), to.filter(|_| at == last));
                    inner.children[at].node.select(from, to, skipped, found);
                }
            }
        }
    }
}
