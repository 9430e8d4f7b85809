//! Shrinks the write buffers and the row cache to the sizes that the store, its recent load and the memory justify.

use std::time::{Duration, Instant};

use quorate_system::heap;
use quorate_system::memory::Memory;

use super::engine::LEVEL_0_TABLES;
use super::shared::Shared;
use super::{Options, ROW_CACHE_PART};

/// The interval over which the write rate is measured.
const INTERVAL: Duration = Duration::from_secs(1);
/// A write buffer may hold the writes of this period. A cached row stays for one to two periods after its last read.
const PERIOD: Duration = Duration::from_secs(20);
/// The size that write buffers may have during the period after a flush, even without any writes.
const PAUSED_BYTES: u64 = 16 << 20;
/// Write buffers and the row cache are left alone up to this size.
const IDLE_BYTES: u64 = 2 << 20;
/// The row cache keeps unused entries if the tables have at least this size, because a miss is then likely to reach the disk.
const LARGE_STORE_BYTES: u64 = 2 << 30;

pub(super) struct Shrinker {
    /// The time of the latest run, and the bytes that had been written by then.
    latest: (Instant, u64),
    rows_aged: Instant,
    /// The memory for which the row cache is sized.
    memory: Memory,
}

impl Shrinker {
    pub(super) fn new(now: Instant) -> Self {
        Self { latest: (now, 0), rows_aged: now, memory: Memory::at_start() }
    }

    /// Call this at least once per [`INTERVAL`].
    pub(super) fn run_if_due(&mut self, shared: &Shared, now: Instant) {
        let (then, written_then) = self.latest;
        if now < then + INTERVAL {
            return;
        }
        let ((written, frozen), table_bytes) = (shared.written(), shared.uncompressed_bytes());
        self.latest = (now, written);
        let per_period =
            u128::from(written.saturating_sub(written_then)) * PERIOD.as_millis() / (now - then).as_millis();
        let for_rate = u64::try_from(per_period).unwrap_or(u64::MAX);
        // Smaller buffers would make fjall rewrite all tables for fewer new bytes than they have.
        let for_store = table_bytes / u64::from(LEVEL_0_TABLES);
        let least = if now < frozen + PERIOD { PAUSED_BYTES } else { IDLE_BYTES };
        shared.shrink_buffers(for_rate.max(for_store).max(least));
        let memory = Memory::of_process();
        if std::mem::replace(&mut self.memory, memory) != memory {
            shared.cache.resize(memory.cache_bytes(Options::default().cache_bytes / ROW_CACHE_PART));
        }
        if table_bytes < memory.scale(LARGE_STORE_BYTES) && now >= self.rows_aged + PERIOD {
            self.rows_aged = now;
            shared.cache.age(IDLE_BYTES);
        }
        heap::collect();
    }
}
