//! The stored form of the state. Backups contain the same rows.
//!
//! | key | value |
//! |---|---|
//! | `0d 00` | the index, the clock and the number of ticks |
//! | `0d 01` depth, path | a node |
//! | `0d 02` | a record that exists while authentication is enabled |
//! | `0d 03` name | a user |
//! | `0d 04` name | a role |
//! | `0e 00` | the last index that the history lacks, and the statistics |
//! | `0e 01` index | an event |
//!
//! The `0e` rows are not part of the state hash, because members that take over from etcd may find different ones.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use bincode::{Decode, Encode};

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
    row([&NODE[..], &path.sort_key()].concat(), node)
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
        [row(TOTALS.into(), Some(&self.totals)), row(RECENT.into(), Some(&recent))].into_iter()
    }

    /// Returns the keys and values of all rows, in no particular order. An [unused](State::is_unused) state has none.
    pub fn rows(&self) -> impl Iterator<Item = (Blob, Blob)> {
        let nodes = self.nodes.range(&[], None).map(|(_, it)| node(&it.path, Some(it)));
        let events = self.history.since(0).map(|it| event(it.index(), Some(it)));
        let all = self.summary_rows().chain(nodes).chain(self.auth.records().map(auth)).chain(events);
        all.filter_map(|row| Some((row.key, row.value?))).take(if self.is_unused() { 0 } else { usize::MAX })
    }

    /// Reads the state from the rows of a store.
    ///
    /// # Errors
    /// A row is malformed, or contradicts another row.
    pub fn load(rows: &dyn Rows) -> Result<Self, Damaged> {
        let (mut state, mut result) = (Self::default(), Ok(()));
        rows.scan(&[SHARED], &[LOCAL + 1], &mut |key, value| {
            result = state.add_row(key, &value);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result.map(|()| state)
    }

    /// Adds one row to a state that is being loaded. The rows must come in ascending key order.
    ///
    /// # Errors
    /// The row is malformed, or contradicts an earlier row.
    pub fn add_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), Damaged> {
        let own_key = match key.first_chunk().copied() {
            Some(TOTALS) => {
                self.totals = decode(value)?;
                check(self.totals.index.max(self.totals.ticks) < 1 << 63, "the index is out of range")?;
                TOTALS.to_vec()
            }
            Some(RECENT) => {
                (self.history.cleared, self.statistics) = decode(value)?;
                check(self.history.cleared <= self.index(), "the history begins after the index")?;
                RECENT.to_vec()
            }
            Some(NODE) => {
                let stored: Node = decode(value)?;
                let own_key = node(&stored.path, None).key.to_vec();
                self.add_node(stored)?;
                own_key
            }
            Some(EVENT) => {
                let stored: Event = decode(value)?;
                let own_key = event(stored.index(), None).key.to_vec();
                self.add_event(stored)?;
                own_key
            }
            Some(ENABLED | USER | ROLE) => {
                let record: AuthRecord = decode(value)?;
                let own_key = auth_key(&record);
                self.auth.insert(record);
                own_key
            }
            _ => Vec::new(),
        };
        check(!key.is_empty() && key == own_key, "a row has the wrong key")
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

fn check(is_valid: bool, otherwise: &str) -> Result<(), Damaged> {
    if is_valid { Ok(()) } else { Err(Damaged(otherwise.into())) }
}

fn decode<T: Decode<Source>>(value: &[u8]) -> Result<T, Damaged> {
    codec::decode_copying(value).map_err(|error| Damaged(error.to_string()))
}
