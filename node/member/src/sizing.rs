//! Derives a member's limits and buffers from its machine and its flags. The server and the simulator both use it.

use quorate_core::knob::Knob;
use quorate_core::store::ReplyLimits;
use quorate_core::watch::RevisionLimits;

use crate::applier::{Applier, FLUSH_BYTES};
use crate::backend::Backends;
use crate::{budget, memory};

/// The smallest memory budget.
pub const BUDGET_BYTES_MIN: u64 = 1 << 20;
/// The least memory from which limits are derived.
pub const MEMORY_BYTES_MIN: u64 = 32 << 20;
/// The default budget if the amount of memory is unknown.
const BUDGET_BYTES_FALLBACK: u64 = 1 << 30;

/// The memory of a process. `None` means that the system does not report a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The memory that the process may use.
    pub bytes: Option<u64>,
    /// The memory above which the process is killed.
    pub hard_bytes: Option<u64>,
}

impl Memory {
    /// Returns the size of the memory budget: the value of its `flag`, or else a quarter of the memory. A process survives a
    /// moment above `memory.high`, so the default can reach half of that limit.
    #[must_use]
    pub fn budget_bytes(self, flag: Option<u64>) -> u64 {
        let default = self.bytes.zip(self.hard_bytes).map(|(soft, hard)| (soft / 2).min(hard / 4));
        flag.or(default).unwrap_or(BUDGET_BYTES_FALLBACK).max(BUDGET_BYTES_MIN)
    }

    /// Returns the memory from which the limits of the index follow: the value of its `flag`, or else the memory itself.
    /// Unknown memory means no limit.
    #[must_use]
    pub fn limit_bytes(self, flag: Option<u64>) -> u64 {
        flag.or(self.bytes).unwrap_or(u64::MAX).max(MEMORY_BYTES_MIN)
    }
}

/// The settings from which the sizes follow, together with the memory. They do not change while a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizing {
    /// `--memory-budget-bytes`, if it is set.
    pub budget_bytes: Option<u64>,
    /// `--memory-limit-bytes`, if it is set.
    pub memory_limit_bytes: Option<u64>,
    /// The size of the largest request.
    pub message_bytes_max: u64,
    /// The size of the log's segments, which is smaller on a small disk.
    pub segment_bytes: u32,
}

/// A member's limits and buffers. The simulator names each field, so a new one does not compile until it is simulated.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The committed entries that stay in memory. Older entries are read from the disk.
    pub log_memory_bytes: u64,
    /// The entries that the log keeps for followers that lag.
    pub catchup_bytes: u64,
    /// The chunks of a snapshot that are in flight. They must fit in the queue of their stream.
    pub snapshot_window_bytes: u64,
    /// The recent events that stay in memory for watchers.
    pub ring_bytes: u64,
    /// The commands that are applied between two flushes.
    pub flush_bytes: u64,
    /// The size of the largest request.
    pub message_bytes_max: u64,
    /// The limits for requests and replies in flight.
    pub budget: budget::Limits,
    /// The limits for the events of one revision.
    pub revisions: RevisionLimits,
    /// The limits for the index and for what clients keep open.
    pub memory: memory::Limits,
    /// The size up to which an index stays readable while a snapshot is loaded.
    pub kept_index_bytes: u64,
}

impl Sizing {
    /// Returns the sizes for a process with `memory`. `scale` returns the size of a buffer in that process, given its size if
    /// memory is ample.
    #[must_use]
    pub fn sizes(self, memory: Memory, scale: impl Fn(u64) -> u64) -> Sizes {
        let budget = budget::Limits::scaled(memory.budget_bytes(self.budget_bytes), &scale);
        let limits = memory::Limits::new(memory.limit_bytes(self.memory_limit_bytes));
        Sizes {
            log_memory_bytes: scale(64 << 20),
            catchup_bytes: (2 * u64::from(self.segment_bytes)).min(32 << 20),
            snapshot_window_bytes: scale(16 << 20),
            ring_bytes: scale(8 << 20),
            flush_bytes: scale(FLUSH_BYTES),
            message_bytes_max: self.message_bytes_max,
            budget,
            revisions: RevisionLimits::for_memory(memory.bytes.unwrap_or(u64::MAX)).with_budget(budget.reply_bytes),
            memory: limits,
            kept_index_bytes: limits.kept_index_bytes(),
        }
    }
}

impl<B: Backends> Applier<B> {
    /// Adopts the limits in `sizes`. Call it before the first turn, and whenever the memory has changed.
    pub fn resize(&mut self, sizes: &Sizes) {
        /// A reply and its plain encoding are in memory at the same time.
        const COPIES: u64 = 2;
        let Sizes { budget, message_bytes_max, .. } = *sizes;
        self.limit_revisions(sizes.revisions);
        self.flush_after(Knob::FlushBytes.or(sizes.flush_bytes));
        self.limit_replies(ReplyLimits {
            each: budget.small_bytes,
            batch: budget.reply_bytes_max(COPIES),
            pair: message_bytes_max,
            reserve: budget.request_bytes.max(message_bytes_max),
        });
        self.limit_index(sizes.memory.index_bytes);
        self.unload_above(sizes.kept_index_bytes);
    }
}
