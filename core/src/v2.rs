//! The data of etcd's v2 API: a tree of directories and keys, with its own index, event history and users. It shares
//! nothing with the v3 keys.
//!
//! [`State`] is part of the [store](crate::store), which applies each [`Command`] to it. The whole state is in memory,
//! as in etcd, and every change is also written to the store's rows. Cloning a state is O(1).
//!
//! Two more state machines run on each member and are not replicated. The [`Ticker`] lets the leader advance the clock
//! by which keys expire, and [`Watchers`] holds the watches that wait for an event.

mod auth;
mod error;
mod expiry;
mod history;
mod keys;
mod listing;
mod node;
mod path;
mod rows;
mod watch;

use alloc::vec::Vec;

use bincode::{Decode, Encode};

pub use self::auth::{Access, Auth, AuthChange, AuthError, AuthRecord, GUEST, Permissions, User};
pub use self::error::KeyError;
pub use self::expiry::{Tick, Ticker};
pub(crate) use self::history::EVENTS_FOR_NEW_WATCHES;
pub use self::history::{Action, EVENTS_MAX, Event};
pub use self::keys::{Method, Statistics, Write};
pub use self::listing::{Item, Listing};
pub use self::node::{Expiry, NodeInfo, TTL_MAX};
pub use self::path::{DEPTH_MAX, PATH_BYTES_MAX, Path, PathError};
pub(crate) use self::rows::is_shared_row;
pub use self::rows::{Damaged, Loader, is_row};
pub use self::watch::{Watch, Watchers};

use self::history::History;
use self::node::Node;
use crate::FeatureLevel;
use crate::rows::RowWrite;
use crate::tree::Tree;

/// The feature level that v2 commands and v2 data need.
pub const LEVEL: FeatureLevel = FeatureLevel(4);

/// The index of an unused state. The first key then gets index 4, as in a new etcd with one member.
const FIRST_INDEX: u64 = 3;

/// A change to the v2 state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// Changes a key or a directory.
    Write(Write),
    /// Advances the clock, and removes the nodes that have expired.
    Tick(Tick),
    /// Changes users or roles.
    Auth(AuthChange),
    /// An entry of etcd's log, which a conversion has translated.
    ///
    /// Members convert their directories at different entries, and must reach the same state. The index is therefore
    /// explicit, because etcd also counts records that a state without v2 data does not track. For the same reason, a
    /// state that the entry leaves empty becomes an unused state again.
    Replay {
        /// etcd's v2 index before the effect.
        index: u64,
        /// The effect of the entry.
        effect: Replayed,
    },
}

/// The effect of an entry of etcd's log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Replayed {
    /// The entry changed only the index.
    Nothing,
    /// The entry changed a key or a directory.
    Write(Write),
    /// The entry removed the nodes that expire by this time, in Unix nanoseconds. (etcd: SYNC)
    Sync(i64),
    /// The entry replaced the record of a user, of a role, or of whether authentication is enabled.
    Auth(AuthRecord),
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    /// The result of [`Command::Write`], and the index after it.
    Written(Result<Event, KeyError>, u64),
    /// Whether a [`Command::Tick`] took effect.
    Ticked(bool),
    /// The result of [`Command::Auth`]: the new record, and whether the command created it.
    Auth(Result<(AuthRecord, bool), AuthError>),
    /// The result of [`Command::Replay`]: etcd's v2 index after the effect.
    Replayed(u64),
}

impl Command {
    /// Returns the number of bytes that the command may add to the state, for the quota. It is 0 for a command that is
    /// needed to free space or to keep existing keys alive.
    #[must_use]
    pub fn cost(&self) -> u64 {
        match self {
            Self::Write(write) => write.cost(),
            Self::Auth(change) => change.cost(),
            Self::Tick(_) | Self::Replay { .. } => 0,
        }
    }
}

impl Reply {
    /// Returns the size of the values and texts in the reply.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Written(Ok(event), _) => event.bytes(),
            Self::Written(Err(KeyError::CompareFailed(text)), _) => text.len() as u64,
            Self::Auth(result) => crate::format::codec::encoded_len(result) as u64,
            _ => 0,
        }
    }
}

/// The numbers that describe the whole state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Totals {
    /// The index of the last change to a node.
    index: u64,
    /// The time by which nodes expire, in nanoseconds. Only ticks advance it.
    clock: u64,
    /// The number of ticks that took effect.
    ticks: u64,
}

impl Default for Totals {
    fn default() -> Self {
        Self { index: FIRST_INDEX, clock: 0, ticks: 0 }
    }
}

/// The replicated v2 state.
#[derive(Clone, Debug, Default)]
pub struct State {
    totals: Totals,
    /// Every node except the root, by [`Path::sort_key`].
    nodes: Tree<Node>,
    /// The path of every node that has a TTL, by [`Node::timer_key`].
    timers: Tree<Path>,
    /// The total [size](Node::bytes) of the nodes.
    node_bytes: u64,
    history: History,
    auth: Auth,
    statistics: Statistics,
}

impl State {
    /// Applies `command`, and appends the changes of the state's rows to `writes`.
    pub fn apply(&mut self, command: &Command, writes: &mut Vec<RowWrite>) -> Reply {
        let reply = match command {
            Command::Write(write) => Reply::Written(self.write(write, writes), self.index()),
            Command::Tick(tick) => Reply::Ticked(self.tick(tick, writes)),
            Command::Auth(change) => Reply::Auth(self.auth.change(change, writes)),
            Command::Replay { index, effect } => return Reply::Replayed(self.replay(*index, effect, writes)),
        };
        writes.extend(self.summary_rows());
        reply
    }

    fn replay(&mut self, index: u64, effect: &Replayed, writes: &mut Vec<RowWrite>) -> u64 {
        if self.is_empty() {
            self.history.forget_through(index, writes);
        }
        self.totals.index = index;
        match effect {
            Replayed::Nothing => {}
            Replayed::Write(write) => drop(self.write(write, writes)),
            Replayed::Sync(time) => self.expire_by_wall_clock(*time, writes),
            Replayed::Auth(record) => self.auth.store(record, writes),
        }
        let index = self.index();
        if self.is_empty() {
            self.history.forget_through(u64::MAX, writes);
            writes.extend(self.summary_rows().map(|row| RowWrite { value: None, ..row }));
            *self = Self::default();
        } else {
            writes.extend(self.summary_rows());
        }
        index
    }

    /// Replaces the data with that of `backup`, and appends the changes of the rows to `writes`. The users stay if
    /// authentication is enabled, unless `replaces_users` is set.
    ///
    /// The index and the number of ticks move beyond those of both states, so every watch fails and a late tick is void.
    /// The index also reaches `lowest_index`.
    pub(crate) fn replace(
        &mut self,
        backup: Self,
        lowest_index: u64,
        replaces_users: bool,
        writes: &mut Vec<RowWrite>,
    ) {
        if self.is_unused() && backup.is_unused() && lowest_index == 0 {
            return;
        }
        writes.extend(self.rows().map(|(key, _)| RowWrite { key, value: None }));
        let Self { totals, auth, statistics, .. } = core::mem::replace(self, backup);
        self.totals.index = lowest_index.max(self.totals.index.max(totals.index) + 1);
        self.totals.ticks = self.totals.ticks.max(totals.ticks) + 1;
        (self.history, self.statistics) = (History::default(), statistics);
        self.history.cleared = self.totals.index;
        if auth.is_enabled() && !replaces_users {
            self.auth = auth;
        }
        writes.extend(self.rows().map(|(key, value)| RowWrite { key, value: Some(value) }));
    }

    /// Raises the index to `index` and discards the history, so that every watch from an earlier index fails. Appends the
    /// changes of the rows to `writes`. An [unused](State::is_unused) state stays as it is.
    pub fn skip_to(&mut self, index: u64, writes: &mut Vec<RowWrite>) {
        if self.is_unused() || index <= self.totals.index {
            return;
        }
        self.totals.index = index;
        self.history.forget_through(index, writes);
        writes.extend(self.summary_rows());
    }

    /// Returns the index of the last change to a key or directory.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.totals.index
    }

    /// Returns whether there is any key or directory.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        self.node_bytes > 0
    }

    /// Returns whether there are no keys, directories, users or roles.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_keys() && self.auth.is_empty()
    }

    /// Returns whether the state has nothing that is worth storing: it is empty, and no key was ever written.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.is_empty() && self.totals == Totals::default()
    }

    /// Returns the size that counts against the quota: the keys, directories, users and roles.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.node_bytes + self.auth.bytes()
    }

    /// Returns the memory of the data, including the values.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.bytes() + self.nodes.memory_bytes() + self.timers.memory_bytes()
    }

    /// Returns the size of the paths and values in the history. It does not count against the quota, because deleting keys
    /// does not reduce it.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        self.history.bytes
    }

    /// Returns the users and roles.
    #[must_use]
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns the counts of the applied writes and expiries.
    #[must_use]
    pub fn statistics(&self) -> &Statistics {
        &self.statistics
    }
}
