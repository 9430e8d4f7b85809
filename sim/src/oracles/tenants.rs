//! A model of the prefix quotas, which recounts a list of all changes for each question.

use std::collections::{BTreeMap, BTreeSet};

/// The bytes that a change counts in addition to its key and value.
const CHANGE_BYTES: u64 = 64;

/// A put in a request.
#[derive(Clone, Debug)]
pub(crate) struct Put {
    pub(crate) key: String,
    /// The size of the value, or `None` if the put keeps the current value.
    pub(crate) bytes: Option<usize>,
}

#[derive(Clone, Debug)]
struct Change {
    revision: i64,
    /// The size of the value, or `None` for a delete.
    bytes: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    /// The limit for each prefix, and whether it is for each child.
    pub(crate) rules: BTreeMap<(String, bool), u64>,
    /// The changes of each key, oldest first.
    changes: BTreeMap<String, Vec<Change>>,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
}

impl Model {
    pub(crate) fn put(&mut self, put: &Put, revision: i64) {
        self.record(put.key.clone(), Some(self.value_bytes(put)), revision);
    }

    /// Records a put of a value with this many `bytes`, or a delete.
    pub(crate) fn record(&mut self, key: String, bytes: Option<usize>, revision: i64) {
        self.changes.entry(key).or_default().push(Change { revision, bytes });
        self.revision = self.revision.max(revision);
    }

    /// Returns the keys that `rules` cover, as they were at `revision`.
    pub(crate) fn as_of(&self, revision: i64, compacted: i64, rules: BTreeMap<(String, bool), u64>) -> Self {
        let covered = self.changes.iter().filter(|(key, _)| rules.keys().any(|rule| group(rule, key).is_some()));
        let earlier = |changes: &[Change]| changes[..changes.partition_point(|it| it.revision <= revision)].to_vec();
        let changes = covered.map(|(key, changes)| (key.clone(), earlier(changes))).collect();
        Self { rules, changes, revision, compacted }
    }

    /// Forgets the changes that no longer count once revision `compacted` is compacted.
    pub(crate) fn prune(&mut self, compacted: i64) {
        for changes in self.changes.values_mut() {
            changes.drain(..changes.partition_point(|change| change.revision <= compacted).saturating_sub(1));
        }
    }

    pub(crate) fn delete(&mut self, prefix: &str, revision: i64) {
        for key in self.live_keys().into_iter().filter(|key| key.starts_with(prefix)) {
            self.changes.entry(key).or_default().push(Change { revision, bytes: None });
        }
        self.revision = revision;
    }

    pub(crate) fn live_keys(&self) -> Vec<String> {
        self.changes.keys().filter(|key| self.current_bytes(key).is_some()).cloned().collect()
    }

    /// Returns whether the rules allow a request that makes exactly these puts.
    pub(crate) fn allows(&self, puts: &[Put]) -> bool {
        self.allows_each(&[puts.to_vec()])
    }

    /// Returns whether the rules allow a txn that makes the puts of any one of these `paths`.
    pub(crate) fn allows_each(&self, paths: &[Vec<Put>]) -> bool {
        let puts = || paths.iter().flatten();
        self.rules.iter().all(|(rule, limit)| {
            BTreeSet::from_iter(puts().filter_map(|put| group(rule, &put.key))).into_iter().all(|name| {
                let is_own = |put: &&Put| group(rule, &put.key) == Some(name);
                let size = |put: &Put| cost(&put.key, self.value_bytes(put));
                let added = paths.iter().map(|path| path.iter().filter(is_own).map(size).sum()).fold(0, u64::max);
                let are_updates = puts().filter(is_own).all(|put| self.current_bytes(&put.key).is_some());
                let has_room_for_keys = are_updates || self.live_bytes(rule, name) + added <= *limit;
                has_room_for_keys && self.total_bytes(rule, name) + added <= 2 * limit
            })
        })
    }

    /// Returns the highest usage that `rule` limits.
    pub(crate) fn highest_usage(&self, rule: &(String, bool)) -> u64 {
        self.changes.keys().filter_map(|key| group(rule, key)).map(|name| self.usage(rule, name)).max().unwrap_or(0)
    }

    /// Returns the part of its limit that the keys use which `rule` counts under `name`.
    pub(crate) fn usage(&self, rule: &(String, bool), name: &str) -> u64 {
        self.live_bytes(rule, name).max(self.total_bytes(rule, name).div_ceil(2))
    }

    fn live_bytes(&self, rule: &(String, bool), name: &str) -> u64 {
        let keys = self.changes.keys().filter(|key| group(rule, key) == Some(name));
        keys.filter_map(|key| Some(cost(key, self.current_bytes(key)?))).sum()
    }

    /// Returns the bytes of the keys that `rule` counts under `name`, with their history.
    fn total_bytes(&self, rule: &(String, bool), name: &str) -> u64 {
        let keys = self.changes.iter().filter(|(key, _)| group(rule, key) == Some(name));
        let bytes = keys.flat_map(|(key, changes)| {
            let (old, new) = changes.split_at(changes.partition_point(|change| change.revision <= self.compacted));
            let counted = old.last().filter(|change| change.bytes.is_some()).into_iter().chain(new);
            counted.map(|change| cost(key, change.bytes.unwrap_or(0)))
        });
        bytes.sum()
    }

    fn current_bytes(&self, key: &str) -> Option<usize> {
        self.changes.get(key)?.last()?.bytes
    }

    fn value_bytes(&self, put: &Put) -> usize {
        put.bytes.or(self.current_bytes(&put.key)).unwrap_or(0)
    }
}

/// Returns the prefix or key under which a rule counts `key`, if the rule applies. A rule for each child ends with a slash.
fn group<'a>((prefix, each): &(String, bool), key: &'a str) -> Option<&'a str> {
    let child = key.strip_prefix(prefix)?.split_inclusive('/').next().filter(|_| *each);
    Some(&key[..prefix.len() + child.map_or(0, str::len)])
}

fn cost(key: &str, value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + CHANGE_BYTES
}
