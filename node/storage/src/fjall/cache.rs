//! A small cache of rows that were read from fjall. Network threads can read it, unlike fjall's block cache.
//!
//! The rows in fjall change only when a write buffer is flushed, so the number of flushes identifies their state. An
//! entry is valid from the state in which it was read up to the latest state, because each flush removes the entries
//! whose keys it writes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

use quorate_core::Blob;

use super::buffer::Buffer;

/// The number of separately locked parts. It also limits the work that is done under one lock.
const SHARDS: usize = 32;
/// The approximate memory of an entry without its key and value.
const ENTRY_BYTES: usize = 160;

pub(super) struct RowCache {
    shards: [Mutex<Shard>; SHARDS],
    /// The size at which the recent entries of a shard become its older ones.
    recent_bytes_max: usize,
}

/// Entries by the hash of their key. An older entry is evicted unless it is read before `recent` is full again.
#[derive(Default)]
struct Shard {
    recent: HashMap<u64, Entry>,
    older: HashMap<u64, Entry>,
    recent_bytes: usize,
    /// The number of flushes whose keys have been removed.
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
        let recent_bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX) / SHARDS / 2;
        Self { shards: Default::default(), recent_bytes_max }
    }

    /// Returns the value that `key`, whose hash is `hash`, has in fjall after this many `flushes`, if it is cached.
    pub(super) fn get(&self, key: &[u8], hash: u64, flushes: u64) -> Option<Blob> {
        let mut shard = self.shard(hash);
        if let Some(entry) = shard.older.remove(&hash) {
            shard.insert(hash, entry, self.recent_bytes_max);
        }
        let entry = shard.recent.get(&hash)?;
        (*entry.key == *key && entry.flushes <= flushes).then(|| entry.value.clone())
    }

    /// Caches a row that was read from fjall after this many `flushes`, unless it is large or may be outdated.
    ///
    /// Returns a copy of `value` unless it is large, because `value` keeps its whole block in memory.
    pub(super) fn insert(&self, key: &[u8], hash: u64, flushes: u64, value: Blob) -> Blob {
        if key.len() + value.len() > self.recent_bytes_max / 2 {
            return value;
        }
        let value = Blob::copy(&value);
        let entry = Entry { key: key.into(), value: value.clone(), flushes };
        let mut shard = self.shard(hash);
        if shard.flushes == flushes {
            shard.older.remove(&hash);
            shard.insert(hash, entry, self.recent_bytes_max);
        }
        value
    }

    /// Removes the keys that `buffer` writes. Call it for each flush, before readers can see its result.
    pub(super) fn invalidate(&self, buffer: &Buffer) {
        for shard in &self.shards {
            let shard = &mut *shard.lock().expect("no holder panics");
            shard.flushes += 1;
            for entries in [&mut shard.recent, &mut shard.older] {
                entries.retain(|hash, entry| buffer.get(&entry.key, *hash).is_none());
            }
        }
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        self.shards[usize::from(hash.to_le_bytes()[3]) % SHARDS].lock().expect("no holder panics")
    }
}

impl Shard {
    fn insert(&mut self, hash: u64, entry: Entry, recent_bytes_max: usize) {
        let bytes = ENTRY_BYTES + entry.key.len() + entry.value.len();
        if self.recent_bytes + bytes > recent_bytes_max {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        self.recent_bytes += bytes;
        self.recent.insert(hash, entry);
    }
}
