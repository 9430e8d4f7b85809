//! Measures how much a leader commits, so that it does not yield to a member whose links could not carry as much.

use core::time::Duration;

use crate::Instant;

/// Each measurement takes this many periods.
const PERIODS: u32 = 5;

#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct Workload {
    /// When the current measurement began, and the bytes that had committed by then.
    began: Option<(Instant, u64)>,
    bytes_per_second: u64,
}

impl Workload {
    /// Records that this leader has committed `committed_total` bytes so far.
    pub(super) fn observe(&mut self, now: Instant, committed_total: u64, period: Duration) {
        let (since, before) = *self.began.get_or_insert((now, committed_total));
        if now >= since + period * PERIODS {
            let rate = u128::from(committed_total - before) * 1_000 / now.since(since).as_millis();
            self.bytes_per_second = u64::try_from(rate).unwrap_or(u64::MAX);
            self.began = Some((now, committed_total));
        }
    }

    /// Returns the result of the last complete measurement, or 0 before the first one.
    pub(in crate::replica) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }
}
