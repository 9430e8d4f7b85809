//! Lists a directory piece by piece, so that a large reply needs neither much memory nor a long pause.

use alloc::vec;
use alloc::vec::Vec;

use super::node::Node;
use super::{NodeInfo, Path, State};

/// The descendants of a directory in one state, depth first and ordered by name. Hidden nodes are left out.
#[derive(Clone, Debug)]
pub struct Listing {
    state: State,
    is_recursive: bool,
    /// The directories that are being listed, each with the sort key at which its listing continues.
    open: Vec<(NodeInfo, Vec<u8>)>,
}

/// An element of a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A node whose children are not listed, or that has no visible ones.
    Leaf(NodeInfo),
    /// A directory whose children follow, until the matching [`Item::End`].
    Begin(NodeInfo),
    /// The end of this directory's children.
    End(NodeInfo),
}

impl Listing {
    /// Returns the first item for `node`, and the listing of the remaining items. Without `is_recursive`, only the
    /// node's own children are listed.
    #[must_use]
    pub fn new(state: &State, node: NodeInfo, is_recursive: bool) -> (Item, Self) {
        // A slow client must not keep the history or the users in memory.
        let state = State { totals: state.totals, nodes: state.nodes.clone(), ..State::default() };
        let mut listing = Self { state, is_recursive, open: vec![] };
        (listing.visit(node, true), listing)
    }

    fn visit(&mut self, node: NodeInfo, descends: bool) -> Item {
        let first = (descends && node.is_directory).then(|| node.path.child_key(""));
        match first.filter(|first| visible_child(&self.state, &node.path, first).is_some()) {
            Some(first) => {
                self.open.push((node.clone(), first));
                Item::Begin(node)
            }
            None => Item::Leaf(node),
        }
    }
}

impl Iterator for Listing {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        let (directory, from) = self.open.last_mut()?;
        let Some(child) = visible_child(&self.state, &directory.path, from) else {
            return self.open.pop().map(|(directory, _)| Item::End(directory));
        };
        *from = [child.path.sort_key(), vec![0]].concat();
        Some(self.visit(self.state.describe(&child), self.is_recursive))
    }
}

/// Returns the first child from the sort key `from` on that is not hidden. The hidden children are adjacent, and the
/// backtick is the character after the underscore.
fn visible_child(state: &State, directory: &Path, from: &[u8]) -> Option<Node> {
    let child = state.child_from(directory, from)?;
    if child.path.is_hidden() { state.child_from(directory, &directory.child_key("`")) } else { Some(child) }
}
