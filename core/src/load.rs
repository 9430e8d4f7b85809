//! Tells a light load from a heavy one. Waiting for an earlier batch saves CPU time under a heavy load, and only adds
//! latency under a light one.

use core::time::Duration;

use crate::Instant;
use crate::knob::Knob;

/// A load is light while operations arrive less often than this, on average.
const INTERVAL: Duration = Duration::from_micros(500);
/// The number of operations that may arrive at once under a light load.
const BURST: u32 = 16;
/// The most operations that are remembered. They keep a load heavy during the pauses between its batches.
const MEMORY: u32 = 100;

/// A leaky bucket of recent operations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    empty_at: Instant,
}

impl Load {
    pub(crate) fn add(&mut self, now: Instant, operations: usize) {
        let operations = u32::try_from(operations).unwrap_or(MEMORY);
        let interval = Knob::LightLoadMicros.or(INTERVAL);
        self.empty_at = (self.empty_at.max(now) + interval * operations).min(now + interval * MEMORY);
    }

    pub(crate) fn is_light(self, now: Instant) -> bool {
        self.empty_at <= now + Knob::LightLoadMicros.or(INTERVAL) * BURST
    }
}
