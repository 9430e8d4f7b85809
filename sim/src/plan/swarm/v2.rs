//! The settings of runs with clients of the v2 API.

use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, v2};

use super::{Setup, Stream, pick, stream};
use crate::devices::time::{MILLI, Nanos};

/// The number of the stream that selects these runs. It is one that selects none of the seeds that had been recorded for
/// other mutants, in `sim/mutants/seeds.txt` and `sim/src/tests/blindness.rs`.
const STREAM: usize = 567_800;

/// The largest initial error and the largest jump of a wall clock, in seconds. That is about 30 years.
pub(super) const WALL_CLOCK_ERROR_MAX: u64 = 1_000_000_000;

/// Returns whether `seed` has v2 clients. A quarter of the seeds do.
pub(super) fn is_drawn(seed: u64) -> bool {
    stream(seed, Stream::Workload, STREAM).chance(1, 4)
}

/// Draws a jump of a wall clock in seconds, in either direction. Half of the jumps are about as long as a TTL.
pub(super) fn wall_jump(rng: &mut Rng) -> i64 {
    let far = pick(rng, &[(1, 5), (1, WALL_CLOCK_ERROR_MAX)]);
    rng.below(2 * far + 1).cast_signed() - far.cast_signed()
}

impl Setup {
    /// Draws the longest pause of a v2 client between two reads or writes.
    pub(super) fn draw_v2_pause(&self) -> Nanos {
        pick(&mut stream(self.seed, Stream::Workload, STREAM + 1), &[(2, 40), (2, 200), (1, 1_000)]) * MILLI
    }

    /// Returns the feature level of the members' first build. In half of the runs with upgrades, it is below the baseline.
    /// If such a run has v2 clients, that build lacks v2.
    pub(crate) fn first_level(&self) -> FeatureLevel {
        let rng = &mut stream(self.seed, Stream::Workload, STREAM + 2);
        if !(self.classes.upgrade && rng.chance(1, 2)) || self.awaits_restore {
            FEATURE_LEVEL
        } else if is_drawn(self.seed) {
            FeatureLevel(v2::LEVEL.0 - 1)
        } else {
            FeatureLevel(pick(rng, &[(1, 4), (1, 8)]))
        }
    }
}
