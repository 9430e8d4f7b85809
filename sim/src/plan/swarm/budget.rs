//! The memory budget of a run: whether members have one, its size, and how slowly clients read.

use super::{Setup, Stream, is_crowded_with, pick, stream};
use crate::devices::time::{MILLI, Nanos, SECOND};

/// The settings of a tiny memory budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BudgetSetup {
    /// The size of each member's budget.
    pub bytes: u64,
    /// The mean time that a client takes to read a reply.
    pub read_time: Nanos,
    /// How many replies in 1,000 are never read, while faults are injected.
    pub unread_per_mille: u64,
}

/// The number of the budget's random stream. Its first draw decides whether a seed has a budget.
const STREAM: usize = 3_000;

/// Returns whether `seed` has a budget. A quarter of the seeds do.
pub(super) fn is_drawn(seed: u64) -> bool {
    stream(seed, Stream::Setup, STREAM).chance(1, 5) || is_crowded_with(seed, "budget")
}

impl Setup {
    /// Draws a budget that suits this run's duration.
    pub(super) fn draw_budget(&self) -> BudgetSetup {
        let rng = &mut stream(self.seed, Stream::Setup, STREAM);
        let _is_drawn = rng.chance(1, 5);
        // The few and small replies of a short run fill only a smaller budget, and only if clients read them more slowly.
        let scarcity = if self.duration < 20 * SECOND { 4 } else { 1 };
        BudgetSetup {
            bytes: pick(rng, &[(1, 4_000), (2, 16_000), (1, 100_000 / scarcity)]) / scarcity,
            read_time: pick(rng, &[(2, 1), (1, 10)]) * scarcity * scarcity * MILLI,
            unread_per_mille: pick(rng, &[(1, 0), (2, 5), (1, 30)]) * scarcity,
        }
    }
}
