//! Measures the table files that fjall's own statistics omit, and estimates the size of future ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::engine::COMPRESSED_BLOCK_BYTES;
use super::folder::TableFiles;
use super::format::Format;
use super::scrub;

/// The sizes of a generation's tables at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) live_bytes: u64,
    /// The size of all tables that merges have replaced since the generation was opened.
    pub(super) replaced_bytes: u64,
}

impl Totals {
    /// Returns the bytes that fjall cannot free while a snapshot from the moment `then` is open. They include the growth
    /// of the live tables, because merges drop no row that was written after the snapshot.
    pub(super) fn kept_since(self, then: Self) -> u64 {
        self.replaced_bytes.saturating_sub(then.replaced_bytes) + self.live_bytes.saturating_sub(then.live_bytes)
    }
}

/// The size of each table that a keyspace's manifest listed at the latest measurement, and the bytes that compression
/// saves in it.
#[derive(Default)]
pub(super) struct TableSizes(BTreeMap<u64, (u64, u64)>);

impl TableSizes {
    /// Notes that the manifest now lists the tables `live`. Returns the size of the tables that it no longer lists.
    pub(super) fn update(&mut self, files: &TableFiles, live: &BTreeSet<u64>) -> u64 {
        let replaced = self.0.iter().filter(|(id, _)| !live.contains(id)).map(|(_, (bytes, _))| bytes).sum();
        self.0.retain(|id, _| live.contains(id));
        for &id in live {
            // A merge may have deleted the table meanwhile.
            self.0.entry(id).or_insert_with(|| (files.bytes(id), scrub::saved_bytes(&files.path(id)).unwrap_or(0)));
        }
        replaced
    }

    pub(super) fn saved_bytes(&self) -> u64 {
        self.0.values().map(|(_, saved)| saved).sum()
    }

    /// Returns the size of the files that are unfinished or have been replaced.
    pub(super) fn transient_bytes(&self, files: &TableFiles) -> u64 {
        files.list().into_iter().filter(|id| !self.0.contains_key(id)).map(|id| files.bytes(id)).sum()
    }
}

/// Estimates the size of the tables for some rows. The average of the existing tables would mislead, because their deleted
/// rows may compress differently.
pub(super) struct Estimate {
    format: Format,
    bytes: u64,
    block: Vec<u8>,
}

impl Estimate {
    /// The bytes that a table needs for a row, besides its key and value.
    const ROW_OVERHEAD_BYTES: u64 = 6;

    pub(super) fn new(format: Format) -> Self {
        Self { format, bytes: 0, block: Vec::new() }
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.bytes += (key.len() + value.len()) as u64 + Self::ROW_OVERHEAD_BYTES;
        if self.format == Format::Compressed {
            self.block.extend_from_slice(key);
            self.block.extend_from_slice(value);
            if self.block.len() >= COMPRESSED_BLOCK_BYTES as usize {
                self.bytes = self.bytes - self.block.len() as u64 + lz4_flex::block::compress(&self.block).len() as u64;
                self.block.clear();
            }
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Returns the size of the tables in the generations beside the one at `path`. They are being received or removed.
pub(super) fn other_generations_bytes(path: &Path) -> u64 {
    let entries = path.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
    let others = entries.map(|entry| entry.path()).filter(|other| other != path);
    let keyspaces = others.flat_map(|other| Format::ALL.map(|format| format.keyspace(&other)));
    keyspaces.map(|keyspace| TableFiles::of(&keyspace).total_bytes()).sum()
}
