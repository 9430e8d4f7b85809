//! Changes many items, and packs each leaf only once.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::Peekable;

use super::{Items, Key, Node, TreeOf};

impl<L: Items> TreeOf<L> {
    /// Calls `change` for each of `keys` and its item, in the order of `keys`. It is fastest if the keys ascend.
    ///
    /// # Panics
    /// If a key is not in the tree.
    pub(crate) fn modify_many<'a>(
        &mut self,
        keys: impl Iterator<Item = Key<'a>>,
        mut change: impl FnMut(&[u8], &mut L::Item),
    ) {
        let mut keys = keys.peekable();
        let mut key = Vec::new();
        while let Some(first) = keys.next() {
            first.copy_into(&mut key);
            Arc::make_mut(&mut self.root).modify_leaf(&mut key, &mut keys, &mut self.bytes, &mut change);
        }
    }
}

impl<L: Items> Node<L> {
    /// Changes the item of `key`, and those of the `following` keys for as long as they are in the same leaf. Overwrites `key`.
    fn modify_leaf<'a>(
        &mut self,
        key: &mut Vec<u8>,
        following: &mut Peekable<impl Iterator<Item = Key<'a>>>,
        tree_bytes: &mut usize,
        change: &mut impl FnMut(&[u8], &mut L::Item),
    ) {
        match self {
            Self::Leaf(leaf) => {
                let mut items = leaf.items.unpack();
                change(key, &mut items[leaf.keys.search(key).expect("the key is in the tree")]);
                while let Some(next) = following.peek() {
                    next.copy_into(key);
                    let Ok(at) = leaf.keys.search(key) else { break };
                    change(key, &mut items[at]);
                    following.next();
                }
                *tree_bytes -= leaf.items.memory_bytes();
                leaf.items = L::of(&items);
                *tree_bytes += leaf.items.memory_bytes();
            }
            Self::Inner(inner) => {
                let at = inner.child(key);
                let child = &mut inner.children[at];
                Arc::make_mut(&mut child.node).modify_leaf(key, following, tree_bytes, change);
                child.summary = child.node.summary();
            }
        }
    }
}
