//! The stored form of the state. Backups contain the same rows.
//!
//! | key | value |
//! |---|---|
//! | `0d 00` | the index, the clock, the number of ticks and the total size of the nodes |
//! | `0d 01` depth, path | a node, with an empty value if it is a key |
//! | `0d 02` | a record that exists while authentication is enabled |
//! | `0d 03` name | a user |
//! | `0d 04` name | a role |
//! | `0d 05` depth, path | the value of a key, unless it is empty |
//! | `0e 00` | the last index that the history lacks, and the statistics |
//! | `0e 01` index | an event |
//!
//! A value has its own row, so that a refresh or a tick does not copy it.
//!
//! The `0e` rows are not part of the state hash, because members that migrate from etcd may find different ones.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::node::Node;
use super::{AuthRecord, Event, NodeInfo, Path, State};
use crate::Blob;
use crate::blob::Source;
use crate::format::codec;
use crate::rows::{RowWrite, Rows};

const SHARED: u8 = 0x0d;
const LOCAL: u8 = 0x0e;

const TOTALS: [u8; 2] = [SHARED, 0];
const NODE: [u8; 2] = [SHARED, 1];
const ENABLED: [u8; 2] = [SHARED, 2];
const USER: [u8; 2] = [SHARED, 3];
const ROLE: [u8; 2] = [SHARED, 4];
const VALUE: [u8; 2] = [SHARED, 5];
const RECENT: [u8; 2] = [LOCAL, 0];
const EVENT: [u8; 2] = [LOCAL, 1];

/// The reason why rows are not a valid v2 state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the v2 data is damaged: {0}")]
pub struct Damaged(String);

/// Returns whether the row with this key belongs to the v2 state.
#[must_use]
pub fn is_row(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(SHARED | LOCAL)))
}

/// Returns whether the row with this key belongs to the v2 state, and is the same on all members.
pub(crate) fn is_shared_row(key: &[u8]) -> bool {
    key.first() == Some(&SHARED)
}

fn row<T: Encode>(key: Vec<u8>, value: Option<&T>) -> RowWrite {
    RowWrite { key: key.into(), value: value.map(codec::encode) }
}

pub(super) fn node(path: &Path, node: Option<&Node>) -> RowWrite {
    let stored = node.map(|node| Node { value: node.value.as_ref().map(|_| Arc::default()), ..node.clone() });
    row([&NODE[..], &path.sort_key()].concat(), stored.as_ref())
}

pub(super) fn value(path: &Path, value: &str) -> RowWrite {
    let value = (!value.is_empty()).then(|| Blob::copy(value.as_bytes()));
    RowWrite { key: [&VALUE[..], &path.sort_key()].concat().into(), value }
}

pub(super) fn event(index: u64, event: Option<&Event>) -> RowWrite {
    row([&EVENT[..], &index.to_be_bytes()].concat(), event)
}

pub(super) fn auth(record: &AuthRecord) -> RowWrite {
    row(auth_key(record), Some(record).filter(|record| !record.is_absent()))
}

pub(super) fn auth_key(record: &AuthRecord) -> Vec<u8> {
    match record {
        AuthRecord::Enabled(_) => ENABLED.into(),
        AuthRecord::User(name, _) => [&USER, name.as_bytes()].concat(),
        AuthRecord::Role(name, _) => [&ROLE, name.as_bytes()].concat(),
    }
}

impl State {
    /// Returns the two rows that every command rewrites.
    pub(super) fn summary_rows(&self) -> impl Iterator<Item = RowWrite> + use<> {
        let recent = (self.history.cleared, &self.statistics);
        [row(TOTALS.into(), Some(&(self.totals, self.node_bytes))), row(RECENT.into(), Some(&recent))].into_iter()
    }

    /// Returns the keys and values of all rows, in no particular order. An [unused](State::is_unused) state has none.
    pub fn rows(&self) -> impl Iterator<Item = (Blob, Blob)> {
        let nodes =
            self.nodes.range(&[], None).flat_map(|(_, it)| [node(&it.path, Some(it)), value(&it.path, it.text())]);
        let events = self.history.since(0).map(|it| event(it.index(), Some(it)));
        let all = self.summary_rows().chain(nodes).chain(self.auth.records().map(auth)).chain(events);
        all.filter_map(|row| Some((row.key, row.value?))).take(if self.is_unused() { 0 } else { usize::MAX })
    }

    /// Returns a digest of the rows that are the same on all members. It is 0 for an unused state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let shared = self.rows().filter(|(key, _)| is_shared_row(key));
        shared.fold(0, |digest, (key, value)| xxh3_64_with_seed(&value, xxh3_64_with_seed(&key, digest)))
    }

    /// Reads the state from the rows of a store.
    ///
    /// # Errors
    /// A row is missing or malformed, or contradicts another row.
    pub fn load(rows: &dyn Rows) -> Result<Self, Damaged> {
        let (mut loader, mut result) = (Loader::default(), Ok(()));
        rows.scan(&[SHARED], &[LOCAL + 1], &mut |key, value| {
            result = loader.add(key, &value);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result.and_then(|()| loader.finish())
    }

    /// Builds the state that an etcd had at `index`. `nodes` must list each directory before its children, and `events`
    /// must be all events after the index `cleared`. The result is an unused state if it would be empty.
    ///
    /// # Errors
    /// The nodes or events contradict each other or the index.
    pub fn from_etcd(
        index: u64,
        nodes: Vec<NodeInfo>,
        records: Vec<AuthRecord>,
        (cleared, events): (u64, Vec<Event>),
    ) -> Result<Self, Damaged> {
        let mut state = Self::default();
        check(index < 1 << 63, "the index is out of range")?;
        (state.totals.index, state.history.cleared) = (index, cleared.min(index));
        for NodeInfo { path, value, expiry, modified, created, .. } in nodes {
            state.add_node(Node { path, value, timer: expiry.map(|it| it.timer(modified)), modified, created })?;
        }
        records.into_iter().for_each(|record| state.auth.insert(record));
        events.into_iter().try_for_each(|event| state.add_event(event))?;
        Ok(if state.is_empty() { Self::default() } else { state })
    }

    fn add_node(&mut self, node: Node) -> Result<(), Damaged> {
        let path = &node.path;
        let has_parent = path.parents().last().is_none_or(|it| self.node(&it).is_some_and(Node::is_directory));
        let is_normal = !path.is_root() && Path::parse(path.as_str()).as_ref() == Ok(path);
        if !has_parent || !is_normal || node.modified > self.index() {
            return Err(Damaged(format!("node {:?} does not fit into the tree", path.as_str())));
        }
        self.insert(node);
        Ok(())
    }

    fn add_event(&mut self, event: Event) -> Result<(), Damaged> {
        let is_next = event.index() <= self.index() && self.history.since(event.index()).next().is_none();
        check(is_next, "an event is out of order")?;
        self.history.insert(event);
        Ok(())
    }
}

/// Builds a [`State`] from its rows.
#[derive(Debug, Default)]
pub struct Loader {
    state: State,
    /// The total size that the nodes must have.
    node_bytes: u64,
}

impl Loader {
    /// Adds one row. The rows must come in ascending key order.
    ///
    /// # Errors
    /// The row is malformed, or contradicts an earlier row.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Damaged> {
        let state = &mut self.state;
        match key.split_first_chunk() {
            Some((&TOTALS, [])) => {
                (state.totals, self.node_bytes) = decode(value)?;
                check(state.totals.index.max(state.totals.ticks) < 1 << 63, "the index is out of range")
            }
            Some((&RECENT, [])) => {
                (state.history.cleared, state.statistics) = decode(value)?;
                check(state.history.cleared <= state.index(), "the history begins after the index")
            }
            Some((&NODE, sort_key)) => {
                let node: Node = decode(value)?;
                check(sort_key == node.path.sort_key(), WRONG_KEY).and_then(|()| state.add_node(node))
            }
            Some((&VALUE, sort_key)) => {
                let key = state.nodes.get(sort_key).filter(|node| !node.is_directory()).cloned();
                let value = str::from_utf8(value).map_err(|error| Damaged(error.to_string()))?;
                state.insert(Node { value: Some(value.into()), ..key.ok_or_else(|| Damaged(WRONG_KEY.into()))? });
                Ok(())
            }
            Some((&EVENT, index)) => {
                let event: Event = decode(value)?;
                check(index == event.index().to_be_bytes(), WRONG_KEY).and_then(|()| state.add_event(event))
            }
            Some((&(ENABLED | USER | ROLE), _)) => {
                let record: AuthRecord = decode(value)?;
                check(key == auth_key(&record), WRONG_KEY).map(|()| state.auth.insert(record))
            }
            _ => check(false, WRONG_KEY),
        }
    }

    /// Returns the state.
    ///
    /// # Errors
    /// The row of a node or of a value is missing.
    pub fn finish(self) -> Result<State, Damaged> {
        check(self.state.node_bytes == self.node_bytes, "a node or a value is missing").map(|()| self.state)
    }
}

const WRONG_KEY: &str = "a row has the wrong key";

fn check(is_valid: bool, otherwise: &str) -> Result<(), Damaged> {
    if is_valid { Ok(()) } else { Err(Damaged(otherwise.into())) }
}

fn decode<T: Decode<Source>>(value: &[u8]) -> Result<T, Damaged> {
    codec::decode_copying(value).map_err(|error| Damaged(error.to_string()))
}
