//! Sizes a process with the server's rules (`quorate_member::sizing`), and shrinks the result to fit a run's small store.

use quorate_core::replica::io::Input;
use quorate_core::rng::Rng;
use quorate_core::watch::RevisionLimits;
use quorate_member::driver::io::Event;
use quorate_member::sizing::{self, Sizes, Sizing};
use quorate_member::wire::Limits;
use quorate_member::{budget, memory};

use super::Process;
use crate::plan::draw::one_of;
use crate::plan::swarm::Knobs;

/// A simulated store is about this many times smaller than a real one, so a member with 128 MiB has 17 KB for its index.
const SHRINKAGE: u64 = 4_096;
/// Buffers are in proportion to the memory within this range, as `quorate_system::memory::Memory::scale` makes them.
const SCARCE_BYTES: u64 = 128 << 20;
const AMPLE_BYTES: u64 = 2 << 30;

/// The memory of a machine. By default, it has no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    /// The memory of the real machine that it stands for.
    pub(crate) bytes: Option<u64>,
    /// A limit for the index that a script has chosen to fit the store.
    pub(crate) index_bytes: Option<u64>,
}

/// The inputs from which a process's sizes follow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizer {
    knobs: Knobs,
    /// These are drawn for each start, so that the members of a cluster apply the same delete in different ways.
    revisions: RevisionLimits,
    /// Whether even a small index is unloaded for a snapshot.
    always_unloads: bool,
    /// The limits of the run's tiny memory budget, with the commands between two flushes that suit them.
    pub(super) tiny_budget: Option<(budget::Limits, u64)>,
    memory: Memory,
    /// The limits that follow from `memory`. They are needed at every tick.
    limits: memory::Limits,
}

impl Sizer {
    pub(super) fn new(knobs: &Knobs, memory: Memory, rng: &mut Rng) -> Self {
        let small_bytes = one_of(rng, &[250, 1_000, 8 << 20, 8 << 20]);
        let pass_bytes = small_bytes * one_of(rng, &[4, 64]);
        let sizer = Self {
            knobs: *knobs,
            revisions: RevisionLimits { small_bytes, pass_bytes, response_bytes: u64::MAX },
            always_unloads: rng.chance(3, 4),
            tiny_budget: None,
            memory,
            limits: memory::Limits::new(u64::MAX),
        };
        Self { limits: sizer.sizes().memory, ..sizer }
    }

    pub(super) fn sizes(&self) -> Sizes {
        let Self { knobs, memory: Memory { bytes, index_bytes }, .. } = *self;
        let sizing = Sizing {
            // `tiny_budget` replaces this flag, because no run fills the smallest budget that it allows.
            budget_bytes: None,
            // This flag has the same effect as the memory.
            memory_limit_bytes: None,
            message_bytes_max: Limits::default().message_bytes_max(),
            segment_bytes: u32::try_from(knobs.segment_bytes).expect("small segments"),
        };
        let scale = |full_bytes| {
            bytes.map_or(full_bytes, |bytes| full_bytes * bytes.clamp(SCARCE_BYTES, AMPLE_BYTES) / AMPLE_BYTES)
        };
        let shrink = |real_bytes| if bytes.is_some() { real_bytes / SHRINKAGE } else { real_bytes };
        let Sizes {
            log_memory_bytes,
            // The run's knobs draw these two, and schedule files can set them.
            catchup_bytes: _,
            ring_bytes: _,
            snapshot_window_bytes,
            flush_bytes,
            message_bytes_max,
            budget,
            // The oracles expect every event, so no watcher may be canceled for the size of a revision. The trial
            // `member/large-revisions` tests the server's limits.
            revisions: _,
            memory,
            kept_index_bytes,
        } = sizing.sizes(sizing::Memory { bytes, hard_bytes: bytes }, scale);
        let (budget, flush_bytes) = self.tiny_budget.unwrap_or((budget, shrink(flush_bytes)));
        let is_limited = bytes.or(index_bytes).is_some();
        Sizes {
            log_memory_bytes: shrink(log_memory_bytes).min(knobs.log_memory_bytes()),
            catchup_bytes: knobs.catchup_bytes(),
            ring_bytes: knobs.ring_bytes_max,
            snapshot_window_bytes,
            flush_bytes,
            message_bytes_max,
            budget,
            // Tight memory would lower `response_bytes`, which applies only to large revisions.
            revisions: if is_limited { RevisionLimits::NONE } else { self.revisions },
            memory: memory::Limits { index_bytes: index_bytes.unwrap_or(shrink(memory.index_bytes)), ..memory },
            kept_index_bytes: if self.always_unloads { 0 } else { shrink(kept_index_bytes) },
        }
    }
}

impl Process {
    /// Resizes the process if its `memory` has changed, and reports the size of its index to the driver.
    pub(crate) fn follow_memory(&mut self, memory: Memory) {
        let before = std::mem::replace(&mut self.sizer.memory, memory);
        if before != memory {
            self.resize_budget(memory.bytes.unwrap_or(u64::MAX) < before.bytes.unwrap_or(u64::MAX));
            let sizes = self.sizer.sizes();
            self.sizer.limits = sizes.memory;
            self.applier.resize(&sizes);
            self.events.push(Event::Input(Input::LogMemoryChanged(sizes.log_memory_bytes)));
        }
        self.events.push(Event::Input(Input::IndexMeasured(self.sizer.limits.index_usage(&self.published.view))));
    }

    /// Whether a copy of the index would not fit in the memory, so that the applier limits its batches.
    pub(crate) fn has_tight_memory(&self) -> bool {
        self.published.view.index_bytes() > self.sizer.limits.index_bytes / 2
    }
}
