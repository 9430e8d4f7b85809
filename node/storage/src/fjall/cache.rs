//! A cache of rows that were read from fjall. Network threads can read it, unlike fjall's block cache.
//!
//! The rows in fjall change only when a write buffer is flushed, so the number of flushes identifies their state. An
//! entry is valid from the state in which it was read up to the latest state, because each flush removes the entries
//! whose keys it writes.
//!
//! A large cache takes a row at its second read, so that reading many rows once does not fill it.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_core::Blob;

use super::buffer::Buffer;

/// The minimum number of separately locked parts.
const SHARDS_MIN: usize = 32;
/// The size of each part of a large cache. It limits the work that is done under one lock.
const SHARD_BYTES: usize = 512 << 10;
/// The approximate memory of an entry without its key and value.
const ENTRY_BYTES: usize = 160;
/// The approximate memory of a hash in [`Shard::read_once`].
const HASH_BYTES: usize = 16;
/// A row is cached at its first read while the recent entries of all shards take less than this.
const FIRST_READ_BYTES: usize = 32 << 20;

pub(super) struct RowCache {
    shards: Box<[Mutex<Shard>]>,
    /// The size at which the recent entries of a shard become its older ones.
    recent_bytes_max: AtomicUsize,
}

/// Entries by the hash of their key. An older entry is evicted unless it is read before `recent` is full again, or before
/// the next [`RowCache::age`].
#[derive(Default)]
struct Shard {
    recent: HashMap<u64, Entry>,
    older: HashMap<u64, Entry>,
    /// The hashes of the rows that were read but not cached since `recent` was begun.
    read_once: HashSet<u64>,
    /// The size of `recent` and `read_once`.
    recent_bytes: usize,
    /// The size that `older` had at first.
    older_bytes: usize,
    /// The number of flushes whose keys have been removed or are being removed.
    flushes: u64,
}

struct Entry {
    key: Box<[u8]>,
    value: Blob,
    /// The number of flushes in the state from which the row was read.
    flushes: u64,
}

impl RowCache {
    pub(super) fn new(bytes: u64) -> Self {
        const SHARDS_MAX: usize = 1 << 16;
        let shards = (usize::try_from(bytes).unwrap_or(usize::MAX) / SHARD_BYTES).clamp(SHARDS_MIN, SHARDS_MAX);
        let cache = Self { shards: (0..shards).map(|_| Mutex::default()).collect(), recent_bytes_max: 0.into() };
        cache.resize(bytes);
        cache
    }

    /// Changes the size, and evicts the rows that exceed it.
    pub(super) fn resize(&self, bytes: u64) {
        let shard_bytes = usize::try_from(bytes).unwrap_or(usize::MAX) / self.shards.len();
        self.recent_bytes_max.store(shard_bytes / 2, Ordering::Relaxed);
        // The first pass evicts the older entries, and the second the recent ones.
        self.age(bytes);
        self.age(bytes);
    }

    fn recent_bytes_max(&self) -> usize {
        self.recent_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns the value that `key`, whose hash is `hash`, has in fjall after this many `flushes`, if it is cached.
    pub(super) fn get(&self, key: &[u8], hash: u64, flushes: u64) -> Option<Blob> {
        let mut shard = self.shard(hash);
        let value = |entry: &Entry| (*entry.key == *key && entry.flushes <= flushes).then(|| entry.value.clone());
        if let Some(entry) = shard.recent.get(&hash) {
            return value(entry);
        }
        let entry = shard.older.remove(&hash)?;
        let found = value(&entry);
        shard.insert(hash, entry, self.recent_bytes_max());
        found
    }

    /// Caches a row that was read from fjall after this many `flushes`, unless it is large or may be outdated.
    ///
    /// Returns a copy of `value` unless it is large, because `value` keeps its whole block in memory.
    pub(super) fn insert(&self, key: &[u8], hash: u64, flushes: u64, value: Blob) -> Blob {
        if key.len() + value.len() > self.recent_bytes_max() / 2 {
            return value;
        }
        let value = Blob::copy(&value);
        let mut shard = self.shard(hash);
        if shard.recent_bytes > FIRST_READ_BYTES / self.shards.len() && shard.read_once.insert(hash) {
            shard.make_room(HASH_BYTES, self.recent_bytes_max());
        } else if shard.flushes == flushes {
            let entry = Entry { key: key.into(), value: value.clone(), flushes };
            shard.older.remove(&hash);
            shard.insert(hash, entry, self.recent_bytes_max());
        }
        value
    }

    /// Removes the keys that `buffer` writes. Call it for each flush, before readers can see its result.
    pub(super) fn invalidate(&self, buffer: &Buffer) {
        // Counting the flush first keeps readers from inserting a removed row again.
        let mut has_entries = Vec::with_capacity(self.shards.len());
        for shard in &self.shards {
            let shard = &mut *shard.lock().expect("no holder panics");
            shard.flushes += 1;
            has_entries.push(!shard.recent.is_empty() || !shard.older.is_empty());
        }
        for hash in buffer.hashes().filter(|hash| has_entries[self.position(*hash)]) {
            let mut shard = self.shard(hash);
            shard.recent.remove(&hash);
            shard.older.remove(&hash);
        }
    }

    /// Evicts the rows that have not been read since the previous call, if the cache has more than about `kept_bytes`.
    pub(super) fn age(&self, kept_bytes: u64) {
        let shards = || self.shards.iter().map(|shard| shard.lock().expect("no holder panics"));
        if shards().map(|shard| (shard.recent_bytes + shard.older_bytes) as u64).sum::<u64>() > kept_bytes {
            shards().for_each(|mut shard| shard.age());
        }
    }

    fn position(&self, hash: u64) -> usize {
        let [_, _, _, low, high, ..] = hash.to_le_bytes();
        usize::from(u16::from_le_bytes([low, high])) % self.shards.len()
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        self.shards[self.position(hash)].lock().expect("no holder panics")
    }
}

impl Shard {
    fn insert(&mut self, hash: u64, entry: Entry, recent_bytes_max: usize) {
        self.make_room(ENTRY_BYTES + entry.key.len() + entry.value.len(), recent_bytes_max);
        self.recent.insert(hash, entry);
    }

    fn make_room(&mut self, bytes: usize, recent_bytes_max: usize) {
        if self.recent_bytes + bytes > recent_bytes_max {
            self.age();
        }
        self.recent_bytes += bytes;
    }

    fn age(&mut self) {
        self.older = std::mem::take(&mut self.recent);
        self.older_bytes = std::mem::take(&mut self.recent_bytes);
        self.read_once = HashSet::new();
    }
}
