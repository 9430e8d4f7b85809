//! A controller's cache, like the reflector in Kubernetes. It starts from a list of all objects and applies watch
//! events.

use std::collections::BTreeMap;

use quorate_api::mvccpb;
use quorate_core::request::KeyValue;
use quorate_core::{Blob, Revision};

use crate::plan::wire;

/// A step that changed a cache. Steps are kept until they are checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A list of all objects replaced the cache.
    Listed {
        /// The revision of the list: every page but the first asked for it.
        revision: Revision,
        /// The objects of all pages, in order.
        objects: Vec<KeyValue>,
    },
    /// The cache moved on to a newer revision.
    Reached {
        /// The revision of the last event, or of the bookmark.
        revision: Revision,
        /// The keys that changed, and what the cache has of them now.
        changed: Vec<(Blob, Option<KeyValue>)>,
    },
}

/// All objects under one prefix, as of one revision.
#[derive(Clone, Debug)]
pub(crate) struct Cache {
    /// The objects by key.
    pub objects: BTreeMap<Blob, KeyValue>,
    /// The revision of the cache.
    pub revision: Revision,
    /// The steps since the cache was last checked.
    pub steps: Vec<Step>,
    /// The revision up to which the cache has been checked.
    pub checked_through: Revision,
}

impl Cache {
    /// A list of all objects as of `revision`.
    #[must_use]
    pub(crate) fn listed(objects: Vec<KeyValue>, revision: Revision) -> Self {
        let by_key = objects.iter().map(|kv| (kv.key.clone(), kv.clone())).collect();
        Self { objects: by_key, revision, steps: vec![Step::Listed { revision, objects }], checked_through: revision }
    }

    /// Applies the events of a watch. The last one is the newest.
    pub(crate) fn apply(&mut self, events: Vec<mvccpb::Event>) {
        let mut changed = Vec::new();
        for event in events {
            let is_delete = event.r#type == mvccpb::event::EventType::Delete as i32;
            let kv = wire::key_value(event.kv.unwrap_or_default());
            self.revision = self.revision.max(kv.mod_revision);
            let (key, now) = (kv.key.clone(), (!is_delete).then_some(kv));
            match &now {
                Some(kv) => self.objects.insert(key.clone(), kv.clone()),
                None => self.objects.remove(&key),
            };
            changed.push((key, now));
        }
        self.steps.push(Step::Reached { revision: self.revision, changed });
    }

    /// Applies a progress notification: the watch has reported everything up to `revision`. (Kubernetes: bookmark)
    pub(crate) fn reach(&mut self, revision: Revision) {
        if revision > self.revision {
            self.revision = revision;
            self.steps.push(Step::Reached { revision, changed: Vec::new() });
        }
    }
}

/// Counters of controllers' lists, watches and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct CacheCounters {
    pub lists: u64,
    pub pages: u64,
    pub lists_expired: u64,
    pub watches_expired: u64,
    pub writes_won: u64,
    pub writes_lost: u64,
    pub caches_compared: u64,
}

impl CacheCounters {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        self.lists += other.lists;
        self.pages += other.pages;
        self.lists_expired += other.lists_expired;
        self.watches_expired += other.watches_expired;
        self.writes_won += other.writes_won;
        self.writes_lost += other.writes_lost;
        self.caches_compared += other.caches_compared;
    }
}
