//! A model of the prefix quotas, which recounts a list of all changes for each question.

use std::collections::{BTreeMap, BTreeSet};

/// The bytes that a change counts in addition to its key and value.
const CHANGE_BYTES: u64 = 64;

/// A put in a request.
#[derive(Clone, Debug)]
pub(super) struct Put {
    pub(super) key: String,
    /// The size of the value, or `None` if the put keeps the current value.
    pub(super) bytes: Option<usize>,
}

#[derive(Clone, Debug)]
struct Change {
    revision: i64,
    /// The size of the value, or `None` for a delete.
    bytes: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// The limit for each prefix, and whether it is for each child.
    pub(super) rules: BTreeMap<(String, bool), u64>,
    /// The changes of each key, oldest first.
    changes: BTreeMap<String, Vec<Change>>,
    pub(super) revision: i64,
    pub(super) compacted: i64,
}

impl Model {
    pub(super) fn put(&mut self, put: &Put, revision: i64) {
        let change = Change { revision, bytes: Some(self.value_bytes(put)) };
        self.changes.entry(put.key.clone()).or_default().push(change);
        self.revision = self.revision.max(revision);
    }

    pub(super) fn delete(&mut self, prefix: &str, revision: i64) {
        for key in self.live_keys().into_iter().filter(|key| key.starts_with(prefix)) {
            self.changes.entry(key).or_default().push(Change { revision, bytes: None });
        }
        self.revision = revision;
    }

    pub(super) fn live_keys(&self) -> Vec<String> {
        self.changes.keys().filter(|key| self.current_bytes(key).is_some()).cloned().collect()
    }

    /// Returns whether the rules allow a request that makes exactly these puts.
    pub(super) fn allows(&self, puts: &[Put]) -> bool {
        self.rules.iter().all(|(rule, limit)| {
            BTreeSet::from_iter(puts.iter().filter_map(|put| group(rule, &put.key))).into_iter().all(|name| {
                let own = || puts.iter().filter(|put| group(rule, &put.key) == Some(name));
                let added: u64 = own().map(|put| cost(&put.key, self.value_bytes(put))).sum();
                let are_updates = own().all(|put| self.current_bytes(&put.key).is_some());
                self.usage(rule, name) + added <= if are_updates { 2 * limit } else { *limit }
            })
        })
    }

    /// Returns the highest usage that `rule` limits.
    pub(super) fn highest_usage(&self, rule: &(String, bool)) -> u64 {
        self.changes.keys().filter_map(|key| group(rule, key)).map(|name| self.usage(rule, name)).max().unwrap_or(0)
    }

    /// Returns the bytes of the keys that `rule` counts under `name`.
    pub(super) fn usage(&self, rule: &(String, bool), name: &str) -> u64 {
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
