//! A sequential model of etcd's v2 keys. It shares no code with `quorate_core::v2`, and produces the JSON of replies.

use std::collections::BTreeMap;

use quorate_core::v2::Tick;
use serde_json::{Value, json};

use crate::devices::time::{Nanos, SECOND};
use crate::plan::workload::v2::{Kind, Write};

/// The bytes that the quota counts for a node, in addition to its path and value.
pub(super) const NODE_BYTES: usize = 128;

/// The body of a reply, or its error code.
pub(super) type Answer = Result<Value, u64>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    pub(super) ttl: u64,
    /// The time at which the client sent the write that set the TTL.
    pub(super) sent: Nanos,
    /// The index of that write.
    index: u64,
    /// The value of the clock at which the node expires, once a tick has started the timer.
    deadline: Option<Nanos>,
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// `None` for a directory.
    value: Option<String>,
    timer: Option<Timer>,
    modified: u64,
    created: u64,
}

/// The keys and directories, by path.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(super) index: u64,
    nodes: BTreeMap<String, Node>,
    pub(super) ticks: u64,
    clock: Nanos,
}

impl Default for Model {
    fn default() -> Self {
        Self { index: 3, nodes: BTreeMap::new(), ticks: 0, clock: 0 }
    }
}

impl Model {
    pub(super) fn is_unused(&self) -> bool {
        (self.index, self.ticks) == (Self::default().index, 0)
    }

    /// Returns the state that a restore of `backup` leaves.
    pub(super) fn replaced_by(&self, backup: &Self, lowest_index: u64) -> Self {
        let index = lowest_index.max(self.index.max(backup.index) + 1);
        Self { index, ticks: self.ticks.max(backup.ticks) + 1, ..backup.clone() }
    }

    /// Returns the number of rows that the nodes need: one for each node, and one for each value that is not empty.
    pub(super) fn rows(&self) -> usize {
        self.nodes.len()
            + self.nodes.values().filter(|node| node.value.as_ref().is_some_and(|it| !it.is_empty())).count()
    }

    pub(super) fn has_timers(&self) -> bool {
        self.nodes.values().any(|node| node.timer.is_some())
    }

    /// Returns the size that counts against the quota.
    pub(crate) fn bytes(&self) -> u64 {
        let bytes =
            |(path, node): (&String, &Node)| NODE_BYTES + path.len() + node.value.as_ref().map_or(0, String::len);
        self.nodes.iter().map(bytes).sum::<usize>() as u64
    }

    pub(super) fn read(&self, path: &str, is_recursive: bool) -> Answer {
        let json = if path.is_empty() { json!({"dir": true}) } else { self.json(path, &self.find(path)?) };
        Ok(json!({"action": "get", "node": self.with_children(json, path, is_recursive)}))
    }

    /// Executes a write that a client sent at time `sent`.
    pub(super) fn write(&mut self, write: &Write, sent: Nanos) -> Answer {
        let index = self.index + 1;
        let path = if write.kind == Kind::InOrder { format!("{}/{index:020}", write.path) } else { write.path.into() };
        let old = match (self.find(&path), write.kind) {
            (Ok(_), Kind::Create | Kind::InOrder) => return Err(105),
            (Err(100), Kind::Create | Kind::InOrder | Kind::Set) if !write.is_refresh => None,
            (old, _) => Some(old?),
        };
        old.as_ref().map_or(Ok(()), |old| self.check_conditions(write, old))?;
        let action = match write.kind {
            Kind::Set => "set",
            Kind::Create | Kind::InOrder => "create",
            Kind::Update => "update",
            Kind::CompareAndSwap => "compareAndSwap",
            Kind::Delete => return Ok(self.remove("delete", &path)),
            Kind::CompareAndDelete => return Ok(self.remove("compareAndDelete", &path)),
        };
        self.index = index;
        let value = (!write.is_directory).then(|| write.value.clone());
        let timer = write.ttl.map(|ttl| Timer { ttl, sent, index, deadline: None });
        let mut node = Node { value, timer, modified: index, created: index };
        let mut event = json!({"action": action});
        if let Some(old) = old {
            event["prevNode"] = self.json(&path, &old);
            node.created = if write.kind == Kind::Set { index } else { old.created };
            node.modified = if old.value.is_some() { index } else { old.modified };
            node.value = if write.is_refresh || old.value.is_none() { old.value } else { node.value };
        }
        event["node"] = self.json(&path, &Node { modified: index, ..node.clone() });
        for parent in parents(&path) {
            self.nodes.entry(parent.into()).or_insert(Node { modified: index, created: index, ..Node::default() });
        }
        self.nodes.insert(path, node);
        Ok(event)
    }

    /// Checks that `write` may change the existing `node`.
    fn check_conditions(&self, write: &Write, node: &Node) -> Result<(), u64> {
        let allows_directory = match write.kind {
            Kind::Update => write.value.is_empty(),
            Kind::Delete => write.is_directory || write.is_recursive,
            _ => false,
        };
        let differs = write.previous_value.as_ref().is_some_and(|value| Some(value) != node.value.as_ref())
            || write.previous_index.is_some_and(|index| index != node.modified);
        let has_children = self.nodes.keys().any(|other| below(other, write.path).is_some());
        match () {
            () if node.value.is_none() && !allows_directory => Err(102),
            () if differs => Err(101),
            () if write.kind == Kind::Delete && has_children && !write.is_recursive => Err(108),
            () => Ok(()),
        }
    }

    /// Executes a tick. Returns the event and the timer of each expiry, or `None` if the tick is stale.
    pub(super) fn tick(&mut self, tick: &Tick) -> Option<Vec<(Value, Timer)>> {
        if tick.after != self.ticks {
            return None;
        }
        (self.ticks, self.clock) = (self.ticks + 1, self.clock + tick.elapsed);
        let mut due = BTreeMap::new();
        for (path, node) in &mut self.nodes {
            let Some(timer) = &mut node.timer else { continue };
            timer.deadline = timer.deadline.or((timer.index <= tick.index).then_some(self.clock + timer.ttl * SECOND));
            if timer.deadline.is_some_and(|deadline| deadline <= self.clock) {
                due.insert((timer.deadline, timer.index), (path.clone(), *timer));
            }
        }
        let expire =
            |(path, timer): (String, _)| self.nodes.contains_key(&path).then(|| (self.remove("expire", &path), timer));
        Some(due.into_values().filter_map(expire).collect())
    }

    /// Removes the node at `path` with everything below it, and returns the event.
    fn remove(&mut self, action: &str, path: &str) -> Value {
        self.index += 1;
        let old = self.nodes.remove(path).expect("the caller has found it");
        self.nodes.retain(|other, _| below(other, path).is_none());
        let mut node = json!({"key": path, "modifiedIndex": self.index, "createdIndex": old.created});
        if old.value.is_none() {
            node["dir"] = true.into();
        }
        json!({"action": action, "node": node, "prevNode": self.json(path, &old)})
    }

    fn find(&self, path: &str) -> Result<Node, u64> {
        let is_below_key = parents(path).any(|parent| self.nodes.get(parent).is_some_and(|it| it.value.is_some()));
        self.nodes.get(path).cloned().ok_or(if is_below_key { 104 } else { 100 })
    }

    /// Returns a node without its children. The `expiration` depends on a wall clock, so it is only `true`.
    fn json(&self, path: &str, node: &Node) -> Value {
        let mut json = json!({"key": path, "modifiedIndex": node.modified, "createdIndex": node.created});
        match &node.value {
            Some(value) => json["value"] = value[..].into(),
            None => json["dir"] = true.into(),
        }
        if let Some(Timer { ttl, deadline, .. }) = node.timer {
            json["expiration"] = true.into();
            if let ttl @ 1.. = deadline.map_or(ttl, |deadline| deadline.saturating_sub(self.clock).div_ceil(SECOND)) {
                json["ttl"] = ttl.into();
            }
        }
        json
    }

    /// Adds the visible children of `path` to its `json`.
    fn with_children(&self, mut json: Value, path: &str, is_recursive: bool) -> Value {
        let is_listed = |rest: &str| !rest[1..].contains('/') && !rest.starts_with("/_");
        let children = self.nodes.iter().filter(|(other, _)| below(other, path).is_some_and(is_listed));
        let child = |(path, node): (&String, _)| match self.json(path, node) {
            json if is_recursive => self.with_children(json, path, true),
            json => json,
        };
        let children: Vec<Value> = children.map(child).collect();
        if !children.is_empty() {
            json["nodes"] = children.into();
        }
        json
    }
}

/// Returns the rest of `path` after `directory`, if the path is below that directory.
pub(super) fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    path.strip_prefix(directory).filter(|rest| rest.starts_with('/'))
}

fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(end, _)| &path[..end])
}
