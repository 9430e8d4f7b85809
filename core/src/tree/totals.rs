//! Sums over a range of keys. They use the summaries of whole subtrees, and visit only the entries at both ends.

use core::borrow::Borrow as _;

use super::{Item as _, Items, Node, Summary, TreeOf};
use crate::Revision;

impl<L: Items> TreeOf<L> {
    /// Returns the total weight of the entries with keys in `from..to`. If `to` is `None`, there is no upper bound.
    pub(crate) fn weight(&self, from: &[u8], to: Option<&[u8]>) -> u64 {
        let end = to.map_or_else(|| self.root.summary().weight, |to| self.weight_before(to));
        end.saturating_sub(self.weight_before(from))
    }

    /// Returns the [`TreeOf::weight`] of a range as of `revision`. `former` returns an item's weight at that revision,
    /// and is called only for items whose weight has changed since.
    pub(crate) fn weight_at(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        revision: Revision,
        former: impl Fn(&L::Item) -> u64,
    ) -> u64 {
        self.root.weight_at(Some(from), to, revision, &former)
    }

    /// Returns the summary of the entries with keys in `from..to`. If `to` is `None`, there is no upper bound.
    ///
    /// At each end of the range, it may include other entries with less than `slack` [stored bytes](Summary::stored_bytes).
    /// That saves the lower levels of the search.
    pub(crate) fn summary(&self, from: &[u8], to: Option<&[u8]>, slack: u64) -> Summary {
        self.root.summary_within(Some(from), to, slack)
    }

    fn weight_before(&self, key: &[u8]) -> u64 {
        let (mut node, mut weight) = (&*self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (Ok(at) | Err(at)) = leaf.keys.search(key);
                    return weight + leaf.summaries(0..at).map(|item| item.weight).sum::<u64>();
                }
                Node::Inner(inner) => {
                    let child = inner.child(key);
                    weight += inner.children[..child].iter().map(|child| child.summary.weight).sum::<u64>();
                    node = &inner.children[child].node;
                }
            }
        }
    }
}

impl<L: Items> Node<L> {
    /// See [`TreeOf::weight_at`]. A bound is `None` if it excludes nothing in this node.
    fn weight_at(
        &self,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
        revision: Revision,
        former: &impl Fn(&L::Item) -> u64,
    ) -> u64 {
        match self {
            Self::Leaf(leaf) => {
                let place = |key| leaf.keys.search(key).unwrap_or_else(|at| at);
                let weight = |item: &L::Item| if item.since() <= revision { item.weight() } else { former(item) };
                let items = from.map_or(0, place)..to.map_or(leaf.items.len(), place);
                items.map(|at| weight(leaf.items.at(at).borrow())).sum()
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |key| inner.child(key));
                let last = to.map_or(inner.children.len() - 1, |key| inner.child(key));
                let weight =
                    |at: usize| match (&inner.children[at], from.filter(|_| at == first), to.filter(|_| at == last)) {
                        (child, None, None) if child.summary.since <= revision => child.summary.weight,
                        (child, from, to) => child.node.weight_at(from, to, revision, former),
                    };
                (first..=last).map(weight).sum()
            }
        }
    }

    /// See [`TreeOf::summary`]. A bound is `None` if it excludes nothing in this node.
    fn summary_within(&self, from: Option<&[u8]>, to: Option<&[u8]>, slack: u64) -> Summary {
        match self {
            Self::Leaf(leaf) => {
                let place = |key| leaf.keys.search(key).unwrap_or_else(|at| at);
                let items = from.map_or(0, place)..to.map_or(leaf.items.len(), place);
                leaf.summaries(items).fold(Summary::EMPTY, Summary::and)
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |key| inner.child(key));
                let last = to.map_or(inner.children.len() - 1, |key| inner.child(key));
                let summary =
                    |at: usize| match (&inner.children[at], from.filter(|_| at == first), to.filter(|_| at == last)) {
                        (child, None, None) => child.summary,
                        (child, ..) if child.summary.stored_bytes < slack => child.summary,
                        (child, from, to) => child.node.summary_within(from, to, slack),
                    };
                (first..=last).map(summary).fold(Summary::EMPTY, Summary::and)
            }
        }
    }
}
