//! Visits a range of a tree in a chosen order, and skips the subtrees that the caller has no use for.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::ControlFlow;

use super::{Child, Items, Key, Node, Summary, TreeOf};

/// The order in which [`TreeOf::search`] visits entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// By ascending key.
    Ascending,
    /// By descending key.
    Descending,
    /// Roughly by ascending [`Item::since`](super::Item::since): subtrees are sorted, but the entries of a leaf are not.
    OldestFirst,
    /// Roughly by descending [`Item::since`](super::Item::since): subtrees are sorted, but the entries of a leaf are not.
    NewestFirst,
}

impl<L: Items> TreeOf<L> {
    /// Calls `visit` for the entries with keys in `from..to` until it returns `Break`. If `to` is `None`, there is no
    /// upper bound. `skips` is asked just before each subtree is entered, so it may depend on the earlier visits.
    pub(crate) fn search<'a>(
        &'a self,
        (from, to): (&[u8], Option<&[u8]>),
        order: Order,
        skips: impl Fn(Summary) -> bool,
        mut visit: impl FnMut(Key<'a>, L::Ref<'a>) -> ControlFlow<()>,
    ) {
        if to.is_none_or(|to| from < to) {
            let _ = self.root.search((Some(from), to), order, &skips, &mut visit);
        }
    }
}

impl<L: Items> Node<L> {
    /// See [`TreeOf::search`]. A bound is `None` if it excludes nothing in this node.
    fn search<'a>(
        &'a self,
        (from, to): (Option<&[u8]>, Option<&[u8]>),
        order: Order,
        skips: &impl Fn(Summary) -> bool,
        visit: &mut impl FnMut(Key<'a>, L::Ref<'a>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(leaf) => {
                let place = |key| leaf.keys.search(key).unwrap_or_else(|at| at);
                let mut places = from.map_or(0, place)..to.map_or(leaf.items.len(), place);
                let entry = |at: usize| visit(leaf.keys.get(at), leaf.items.at(at));
                if order == Order::Descending { places.rev().try_for_each(entry) } else { places.try_for_each(entry) }
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |key| inner.child(key));
                let last = to.map_or(inner.children.len() - 1, |key| inner.child(key));
                let enter = |at: usize| {
                    let Child { summary, ref node } = inner.children[at];
                    if skips(summary) {
                        return ControlFlow::Continue(());
                    }
                    node.search((from.filter(|_| at == first), to.filter(|_| at == last)), order, skips, visit)
                };
                match order {
                    Order::Ascending => (first..=last).try_for_each(enter),
                    Order::Descending => (first..=last).rev().try_for_each(enter),
                    Order::OldestFirst => {
                        sorted(first, last, |at| inner.children[at].summary.oldest).try_for_each(enter)
                    }
                    Order::NewestFirst => {
                        sorted(first, last, |at| Reverse(inner.children[at].summary.since)).try_for_each(enter)
                    }
                }
            }
        }
    }
}

fn sorted<K: Ord>(first: usize, last: usize, key: impl Fn(usize) -> K) -> impl Iterator<Item = usize> {
    let mut places: Vec<usize> = (first..=last).collect();
    places.sort_by_key(|at| key(*at));
    places.into_iter()
}
