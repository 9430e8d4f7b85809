//! Selects, renames, checks and keeps the keys of a source.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;

use super::spool::Spool;
use super::{Entry, quote};
use crate::guarded::is_kubernetes_object;

/// The keys to import, and their new names.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    /// The prefix of the selected keys. Without it, all keys are selected.
    pub(super) prefix: Option<&'a str>,
    /// The replacement for `prefix`, or else for the source's own prefix.
    pub(super) destination: Option<&'a str>,
    pub(super) request_bytes_max: usize,
}

/// The selected keys of a source, under their new names.
pub(super) struct Contents<'a> {
    pub(super) selection: Selection<'a>,
    pub(super) spool: Spool<Entry>,
    pub(super) keys: KeySet,
    /// The ID of each lease, and its TTL. The TTL is 0 if an entry lacks it.
    pub(super) leases: BTreeMap<i64, i64>,
    pub(super) largest: Option<Entry>,
    pub(super) has_kubernetes_objects: bool,
    /// Whether the source is the output of a `get` that `--limit` has cut short.
    pub(super) is_partial: bool,
    /// Why the source may lack keys of its prefix, which `--prune` would then delete.
    pub(super) gap: Option<String>,
    /// The number of entries without a lease.
    pub(super) unleased: u64,
    /// Whether text before the header of an export was ignored.
    pub(super) has_preamble: bool,
    /// The first key's old and new name, if only one of the old and the new prefix ends with a slash.
    pub(super) doubtful_rename: Option<[Bytes; 2]>,
}

impl<'a> Contents<'a> {
    pub(super) fn new(selection: Selection<'a>) -> Self {
        Self {
            selection,
            spool: Spool::default(),
            keys: KeySet::default(),
            leases: BTreeMap::new(),
            largest: None,
            has_kubernetes_objects: false,
            is_partial: false,
            gap: None,
            unleased: 0,
            has_preamble: false,
            doubtful_rename: None,
        }
    }

    /// Adds `entry` if it is selected. `source_prefix` is the prefix that the source names for its keys, if any.
    pub(super) fn add(&mut self, mut entry: Entry, source_prefix: Option<&[u8]>) -> Result<(), String> {
        let Selection { prefix, destination, request_bytes_max } = self.selection;
        if prefix.is_some_and(|prefix| !entry.key.starts_with(prefix.as_bytes())) {
            return Ok(());
        }
        if let Some(destination) = destination {
            let old = prefix.map(str::as_bytes).or(source_prefix);
            let old = old.ok_or("--dest-prefix needs --prefix, because the input names no prefix to replace")?;
            let outside = || format!("the key {} does not have the prefix {}", quote(&entry.key), quote(old));
            let renamed =
                Bytes::from([destination.as_bytes(), entry.key.strip_prefix(old).ok_or_else(outside)?].concat());
            if !old.is_empty() && !destination.is_empty() && old.ends_with(b"/") != destination.ends_with('/') {
                self.doubtful_rename.get_or_insert_with(|| [entry.key.clone(), renamed.clone()]);
            }
            entry.key = renamed;
        }
        let size = entry.put_bytes();
        if entry.key.is_empty() {
            return Err("a key is empty".to_owned());
        } else if size > request_bytes_max {
            return Err(format!("the key {} needs --max-request-bytes={size} or more", quote(&entry.key)));
        } else if !self.keys.insert(&entry.key) {
            return Err(format!("the key {} appears for the second time", quote(&entry.key)));
        }
        self.has_kubernetes_objects |= is_kubernetes_object(&entry.key, &entry.value);
        self.unleased += u64::from(entry.lease == 0);
        if entry.lease != 0 {
            self.leases.entry(entry.lease).and_modify(|ttl| *ttl = entry.ttl.min(*ttl)).or_insert(entry.ttl);
        }
        self.spool.push(&entry).map_err(|error| error.to_string())?;
        if self.largest.as_ref().is_none_or(|largest| largest.put_bytes() < size) {
            self.largest = Some(entry);
        }
        Ok(())
    }
}

/// A set that stores a 128-bit hash of each key, which needs less memory than the key.
#[derive(Default)]
pub(super) struct KeySet {
    hashes: HashSet<[u64; 2]>,
    hashers: [RandomState; 2],
}

impl KeySet {
    /// Returns whether `key` is new.
    pub(super) fn insert(&mut self, key: &[u8]) -> bool {
        self.hashes.insert(self.hash(key))
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.hashes.contains(&self.hash(key))
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(key))
    }
}
