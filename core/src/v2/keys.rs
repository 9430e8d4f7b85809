//! Writes to keys and directories.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use super::node::{NODE_BYTES, Node};
use super::{Action, Event, Expiry, KeyError, NodeInfo, Path, State};
use crate::rows::RowWrite;

/// The HTTP method of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Method {
    /// Creates or changes the node at the path.
    #[default]
    Put,
    /// Creates an in-order key in the directory at the path.
    Post,
    /// Deletes the node at the path.
    Delete,
}

/// A write with the parameters of its request. [`Write::action`] says which operation they select.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Write {
    /// The method.
    pub method: Method,
    /// The path.
    pub path: Path,
    /// The new value.
    pub value: Arc<str>,
    /// The new expiry. `None` makes the node permanent.
    pub expiry: Option<Expiry>,
    /// Whether to create a directory, or to allow deleting one. (etcd: `dir`)
    pub is_directory: bool,
    /// Whether to allow deleting a directory that has children. (etcd: `recursive`)
    pub is_recursive: bool,
    /// Whether to keep the value, and to hide the change from watchers. (etcd: `refresh`)
    pub is_refresh: bool,
    /// Whether the node must exist, or must not exist. (etcd: `prevExist`)
    pub must_exist: Option<bool>,
    /// The value that the key must have. (etcd: `prevValue`)
    pub previous_value: Option<Arc<str>>,
    /// The modified index that the key must have. (etcd: `prevIndex`)
    pub previous_index: Option<u64>,
}

/// The number of times that each [`Action`] has succeeded and failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Statistics([(u64, u64); Action::Expire as usize + 1]);

impl Statistics {
    /// Returns the successes and the failures of `action`.
    #[must_use]
    pub fn of(&self, action: Action) -> (u64, u64) {
        self.0[action as usize]
    }

    pub(super) fn count(&mut self, action: Action, is_success: bool) {
        let (successes, failures) = &mut self.0[action as usize];
        *if is_success { successes } else { failures } += 1;
    }
}

impl Write {
    /// Returns the operation that the parameters select.
    #[must_use]
    pub fn action(&self) -> Action {
        let compares = self.previous_value.is_some() || self.previous_index.is_some();
        match (self.method, self.must_exist, compares) {
            (Method::Post, ..) | (Method::Put, Some(false), _) => Action::Create,
            (Method::Put, _, true) => Action::CompareAndSwap,
            (Method::Put, Some(true), false) => Action::Update,
            (Method::Put, None, false) => Action::Set,
            (Method::Delete, _, true) => Action::CompareAndDelete,
            (Method::Delete, _, false) => Action::Delete,
        }
    }

    /// Returns whether the write only renews a TTL. A creation ignores `refresh`.
    fn refreshes(&self) -> bool {
        self.is_refresh && matches!(self.action(), Action::Set | Action::Update | Action::CompareAndSwap)
    }

    /// See [`super::Command::cost`].
    pub(super) fn cost(&self) -> u64 {
        if self.method == Method::Delete || self.refreshes() {
            return 0;
        }
        // Every parent may be missing.
        (self.path.depth() as u64 + 1) * (NODE_BYTES + self.path.as_str().len() as u64) + self.value.len() as u64
    }

    /// Checks that `node` is a key that meets the conditions.
    fn compare(&self, node: &Node) -> Result<(), KeyError> {
        let Some(value) = &node.value else { return Err(KeyError::NotAKey(node.path.clone())) };
        let values = self.previous_value.as_ref().filter(|it| *it != value).map(|it| format!("[{it} != {value}]"));
        let modified = node.modified;
        let indexes = self.previous_index.filter(|it| *it != modified).map(|it| format!("[{it} != {modified}]"));
        let failures: Vec<String> = values.into_iter().chain(indexes).collect();
        if failures.is_empty() { Ok(()) } else { Err(KeyError::CompareFailed(failures.join(" "))) }
    }
}

impl State {
    /// Applies `write`. A write that fails changes only the statistics.
    pub(super) fn write(&mut self, write: &Write, writes: &mut Vec<RowWrite>) -> Result<Event, KeyError> {
        let action = write.action();
        let result = match action {
            _ if write.path.is_root() && write.method != Method::Post && action != Action::CompareAndDelete => {
                Err(KeyError::RootIsReadOnly)
            }
            Action::Set | Action::Create => self.create(write, writes),
            Action::Update | Action::CompareAndSwap => self.update(write, writes),
            _ => self.delete(write, writes),
        };
        self.statistics.count(action, result.is_ok());
        let event = result?;
        self.totals.index += 1;
        if !write.refreshes() {
            self.history.add(event.clone(), writes);
        }
        Ok(event)
    }

    /// Creates a node and its missing parents. [`Action::Set`] may replace a key.
    fn create(&mut self, write: &Write, writes: &mut Vec<RowWrite>) -> Result<Event, KeyError> {
        let (action, index) = (write.action(), self.index() + 1);
        let path = if write.method == Method::Post { write.path.in_order(index)? } else { write.path.clone() };
        let previous = match self.find(&path) {
            Ok(_) if action == Action::Create => return Err(KeyError::Exists(path)),
            Ok(node) if node.is_directory() => return Err(KeyError::NotAKey(path)),
            Ok(node) => Some(self.describe(&node)),
            Err(KeyError::NotFound(_)) if !write.refreshes() => None,
            Err(error) => return Err(error),
        };
        for parent in path.parents().filter(|_| previous.is_none()) {
            if self.node(&parent).is_none() {
                self.store(Node { path: parent, modified: index, created: index, ..Node::default() }, writes);
            }
        }
        let value = match &previous {
            _ if write.is_directory => None,
            Some(previous) if write.refreshes() => previous.value.clone(),
            _ => Some(Arc::clone(&write.value)),
        };
        let timer = write.expiry.map(|expiry| expiry.timer(index));
        let node = Node { path, value, timer, modified: index, created: index };
        let event = Event { action, node: self.describe(&node), previous };
        self.store(node, writes);
        Ok(event)
    }

    /// Changes the value and the TTL of an existing node.
    fn update(&mut self, write: &Write, writes: &mut Vec<RowWrite>) -> Result<Event, KeyError> {
        let (action, index, mut node) = (write.action(), self.index() + 1, self.find(&write.path)?);
        if action == Action::CompareAndSwap || !write.value.is_empty() {
            write.compare(&node)?;
        }
        let previous = Some(self.describe(&node));
        node.timer = write.expiry.map(|expiry| expiry.timer(index));
        // As in etcd 3.4, a directory keeps its modified index.
        if !node.is_directory() {
            node.modified = index;
            node.value = if write.refreshes() { node.value } else { Some(Arc::clone(&write.value)) };
        }
        let event = Event { action, node: NodeInfo { modified: index, ..self.describe(&node) }, previous };
        self.store(node, writes);
        Ok(event)
    }

    fn delete(&mut self, write: &Write, writes: &mut Vec<RowWrite>) -> Result<Event, KeyError> {
        let (action, node) = (write.action(), self.find(&write.path)?);
        if action == Action::CompareAndDelete || !(write.is_directory || write.is_recursive) {
            write.compare(&node)?;
        }
        if !write.is_recursive && self.first_child(&node.path).is_some() {
            return Err(KeyError::DirectoryNotEmpty(node.path));
        }
        Ok(self.remove_as(action, &node, writes))
    }

    /// Removes `node` and everything below it. Returns the event, which has the next index.
    pub(super) fn remove_as(&mut self, action: Action, node: &Node, writes: &mut Vec<RowWrite>) -> Event {
        let previous = self.describe(node);
        self.remove(node, writes);
        let node = NodeInfo { value: None, expiry: None, modified: self.index() + 1, ..previous.clone() };
        Event { action, node, previous: Some(previous) }
    }
}
