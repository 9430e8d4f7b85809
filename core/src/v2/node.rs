//! A node of the tree, which is a key or a directory, and the primitive changes to the tree.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use super::{KeyError, Path, State, rows};
use crate::rows::RowWrite;

/// The longest TTL, about 190 years. A longer one is shortened to it, so that its expiration has a Unix time in
/// nanoseconds.
pub const TTL_MAX: Duration = Duration::from_secs(6_000_000_000);

/// The overhead that the quota counts for each node, in addition to its path and value.
pub(super) const NODE_BYTES: u64 = 128;

/// When a node expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Expiry {
    /// The expiration in Unix nanoseconds, by the wall clock of the member that received the write. Unless `ttl` is
    /// `None`, it is only shown to clients.
    pub expiration: i64,
    /// The remaining time in seconds, rounded up. It is `None` for a node from etcd, which stores only the expiration,
    /// until the first tick after the conversion.
    pub ttl: Option<u64>,
}

/// A node as clients see it, without its children.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeInfo {
    /// The path.
    pub path: Path,
    /// The value. It is `None` for a directory, and in the event of a deletion.
    pub value: Option<Arc<str>>,
    /// Whether the node is a directory.
    pub is_directory: bool,
    /// `None` if the node is permanent.
    pub expiry: Option<Expiry>,
    /// The index of the last change.
    pub modified: u64,
    /// The index of the creation.
    pub created: u64,
}

/// The state of a node's TTL. See [`super::expiry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Timer {
    /// The write with this index has set a TTL in seconds, and no tick has started it yet.
    Pending { index: u64, ttl: u64 },
    /// The node comes from etcd, and expires by the wall clock until a tick starts its timer.
    FromEtcd,
    /// The node expires when the state's clock reaches `deadline`. `index` orders nodes with the same deadline.
    Running { deadline: u64, index: u64 },
}

/// The first byte of the [`Node::timer_key`] of each kind of [`Timer`].
pub(super) const PENDING: u8 = 0;
pub(super) const FROM_ETCD: u8 = 1;
pub(super) const RUNNING: u8 = 2;

/// A stored node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Node {
    pub(super) path: Path,
    /// `None` for a directory.
    pub(super) value: Option<Arc<str>>,
    /// The [`Expiry::expiration`] and the timer, if the node has a TTL.
    pub(super) timer: Option<(i64, Timer)>,
    pub(super) modified: u64,
    pub(super) created: u64,
}

impl crate::tree::Item for Node {}

impl Expiry {
    /// Returns the stored form of the expiry that the write with `index` sets.
    pub(super) fn timer(self, index: u64) -> (i64, Timer) {
        let pending = |ttl: u64| Timer::Pending { index, ttl: ttl.min(TTL_MAX.as_secs()) };
        (self.expiration, self.ttl.map_or(Timer::FromEtcd, pending))
    }
}

impl Node {
    pub(super) fn is_directory(&self) -> bool {
        self.value.is_none()
    }

    /// Returns the value, or an empty text for a directory.
    pub(super) fn text(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    /// Returns the size that counts against the quota.
    pub(super) fn bytes(&self) -> u64 {
        NODE_BYTES + (self.path.as_str().len() + self.text().len()) as u64
    }

    /// Returns the key that orders the timers: first by kind, and then in the order in which ticks handle them.
    pub(super) fn timer_key(&self) -> Option<Vec<u8>> {
        let (kind, first, second) = match self.timer? {
            (_, Timer::Pending { index, .. }) => (PENDING, index, 0),
            (expiration, Timer::FromEtcd) => (FROM_ETCD, expiration.max(0).cast_unsigned(), 0),
            (_, Timer::Running { deadline, index }) => (RUNNING, deadline, index),
        };
        Some([&[kind][..], &first.to_be_bytes(), &second.to_be_bytes(), self.path.as_str().as_bytes()].concat())
    }
}

impl State {
    /// Returns the node at `path`.
    ///
    /// # Errors
    /// [`KeyError::NotFound`] or [`KeyError::NotADirectory`], with the first part of the path that is wrong.
    pub fn get(&self, path: &Path) -> Result<NodeInfo, KeyError> {
        self.find(path).map(|node| self.describe(&node))
    }

    pub(super) fn find(&self, path: &Path) -> Result<Node, KeyError> {
        if path.is_root() {
            return Ok(Node::default());
        }
        if let Some(node) = self.node(path) {
            return Ok(node.clone());
        }
        for parent in path.parents() {
            match self.node(&parent) {
                None => return Err(KeyError::NotFound(parent)),
                Some(node) if !node.is_directory() => return Err(KeyError::NotADirectory(parent)),
                Some(_) => {}
            }
        }
        Err(KeyError::NotFound(path.clone()))
    }

    pub(super) fn node(&self, path: &Path) -> Option<&Node> {
        self.nodes.get(&path.sort_key())
    }

    /// Returns the first child of `directory` whose sort key is at least `from`.
    pub(super) fn child_from(&self, directory: &Path, from: &[u8]) -> Option<Node> {
        self.nodes.range(from, Some(&directory.children_end())).next().map(|(_, node)| node.clone())
    }

    pub(super) fn first_child(&self, directory: &Path) -> Option<Node> {
        self.child_from(directory, &directory.child_key(""))
    }

    pub(super) fn describe(&self, node: &Node) -> NodeInfo {
        let ttl = |timer| match timer {
            Timer::Pending { ttl, .. } => Some(ttl),
            Timer::FromEtcd => None,
            Timer::Running { deadline, .. } => Some(deadline.saturating_sub(self.totals.clock).div_ceil(1_000_000_000)),
        };
        NodeInfo {
            path: node.path.clone(),
            value: node.value.clone(),
            is_directory: node.is_directory(),
            expiry: node.timer.map(|(expiration, timer)| Expiry { expiration, ttl: ttl(timer) }),
            modified: node.modified,
            created: node.created,
        }
    }

    /// Adds `node`, or replaces the node at its path.
    pub(super) fn store(&mut self, node: Node, writes: &mut Vec<RowWrite>) {
        writes.push(rows::node(&node.path, Some(&node)));
        // A refresh keeps the same pointer, so it does not compare the whole value.
        let (old, new) = (self.node(&node.path).map_or("", Node::text), node.text());
        if !core::ptr::eq(old, new) && old != new {
            writes.push(rows::value(&node.path, new));
        }
        self.insert(node);
    }

    /// Does the work of [`State::store`] in memory.
    pub(super) fn insert(&mut self, node: Node) {
        let (timer, path) = (node.timer_key(), node.path.clone());
        self.node_bytes += node.bytes();
        if let Some(old) = self.nodes.insert(&path.sort_key(), node) {
            self.forget(&old);
        }
        if let Some(timer) = timer {
            self.timers.insert(&timer, path);
        }
    }

    /// Removes `node` and everything below it.
    pub(super) fn remove(&mut self, node: &Node, writes: &mut Vec<RowWrite>) {
        while node.is_directory()
            && let Some(child) = self.first_child(&node.path)
        {
            self.remove(&child, writes);
        }
        self.nodes.remove(&node.path.sort_key());
        self.forget(node);
        writes.push(rows::node(&node.path, None));
        writes.extend((!node.text().is_empty()).then(|| rows::value(&node.path, "")));
    }

    /// Drops the size and the timer of a node that is no longer in the tree.
    fn forget(&mut self, node: &Node) {
        self.node_bytes -= node.bytes();
        if let Some(timer) = node.timer_key() {
            self.timers.remove(&timer);
        }
    }
}
