//! The recent events, from which watches are answered.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use super::{NodeInfo, rows};
use crate::rows::RowWrite;
use crate::tree::Tree;

/// A new watch may start at one of this many last indexes, as in etcd.
pub(crate) const EVENTS_FOR_NEW_WATCHES: u64 = 1000;

/// The number of events that are kept. It is higher than `EVENTS_FOR_NEW_WATCHES`, so that one large batch of writes
/// does not overtake the running watches.
pub const EVENTS_MAX: u64 = 10_000;

/// The most bytes of paths and values that are kept. The last event is kept regardless of its size.
const BYTES_MAX: u64 = 64 << 20;

/// The operation that an [`Event`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum Action {
    Set,
    Create,
    Update,
    CompareAndSwap,
    Delete,
    CompareAndDelete,
    Expire,
}

impl Action {
    /// Every action.
    pub const ALL: [Self; 7] = [
        Self::Set,
        Self::Create,
        Self::Update,
        Self::CompareAndSwap,
        Self::Delete,
        Self::CompareAndDelete,
        Self::Expire,
    ];

    /// Returns the action's name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }

    /// Returns whether the action removes its node.
    #[must_use]
    pub fn removes(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete | Self::Expire)
    }
}

/// A change to one node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// The operation.
    pub action: Action,
    /// The node after the change. Its modified index is the event's index.
    pub node: NodeInfo,
    /// The node before the change, if it existed.
    pub previous: Option<NodeInfo>,
}

impl Event {
    /// Returns the index of the change.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.node.modified
    }

    pub(super) fn bytes(&self) -> u64 {
        let bytes = |node: &NodeInfo| node.path.as_str().len() + node.value.as_deref().map_or(0, str::len);
        (bytes(&self.node) + self.previous.as_ref().map_or(0, bytes)) as u64
    }
}

impl crate::tree::Item for Arc<Event> {}

/// The last events. Refreshes are not kept, because no watch reports them.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The events by their big-endian index.
    events: Tree<Arc<Event>>,
    pub(super) bytes: u64,
    /// The history is complete only after this index.
    pub(super) cleared: u64,
}

impl History {
    /// Returns the events from index `from` on.
    pub(super) fn since(&self, from: u64) -> impl Iterator<Item = &Arc<Event>> {
        self.events.range(&from.to_be_bytes(), None).map(|(_, event)| event)
    }

    /// Adds the newest event, and drops the oldest ones that exceed the limits.
    pub(super) fn add(&mut self, event: Event, writes: &mut Vec<RowWrite>) {
        let newest = event.index();
        writes.push(rows::event(newest, Some(&event)));
        self.insert(event);
        while (self.bytes > BYTES_MAX || self.events.weight(&[], None) > EVENTS_MAX)
            && let Some(oldest) = self.oldest().filter(|oldest| *oldest < newest)
        {
            self.forget_through(oldest, writes);
        }
    }

    /// Adds an event in memory.
    pub(super) fn insert(&mut self, event: Event) {
        self.bytes += event.bytes();
        self.events.insert(&event.index().to_be_bytes(), Arc::new(event));
    }

    /// Drops the events up to `index`.
    pub(super) fn forget_through(&mut self, index: u64, writes: &mut Vec<RowWrite>) {
        self.cleared = index;
        while let Some(oldest) = self.oldest().filter(|oldest| *oldest <= index) {
            self.bytes -= self.events.remove(&oldest.to_be_bytes()).map_or(0, |event| event.bytes());
            writes.push(rows::event(oldest, None));
        }
    }

    fn oldest(&self) -> Option<u64> {
        self.since(0).next().map(|event| event.index())
    }
}
