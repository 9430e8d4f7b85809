//! The continuous backup of a run: whether the members archive, and with which settings.

use std::time::Duration;

use quorate_core::archive::Policy;
use quorate_member::archive::Config;

use super::{Setup, Stream, pick, stream};
use crate::devices::time::{Nanos, SECOND};

/// The number of the archive's random streams, one for each purpose.
pub(crate) const STREAM: usize = 71_300;

/// Consecutive seeds form blocks of this size, and one seed of each block has the archiver.
const BLOCK: u64 = 5;

/// A longer run has no archiver, because the bucket and its oracle keep the whole history in memory.
pub(super) const DURATION_MAX: Nanos = 120 * SECOND;

/// A backlog of this size overflows only under the load of a steady run.
pub(crate) const AMPLE_BYTES: usize = 1 << 20;

/// The public key of a cluster that encrypts its archive.
pub(crate) const KEY: &str = "key";

/// The settings of each member's archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveSetup {
    pub(crate) config: Config,
    pub(crate) backlog_bytes: usize,
    /// The public key in the members' flags. The simulator only notes for which keys each object is sent.
    pub(crate) key: Option<&'static str>,
    /// A machine with other flags: the shortest retention, and this key.
    pub(crate) careless: Option<(usize, Option<&'static str>)>,
}

impl ArchiveSetup {
    /// Returns the flags of `machine`.
    pub(crate) fn flags(&self, machine: usize) -> Policy {
        let (key, retention) = match self.careless {
            Some((careless, key)) if careless == machine => (key, Some(Duration::ZERO)),
            _ => (self.key, self.config.retention),
        };
        Policy { recipients: key.into_iter().map(str::to_owned).collect(), retention }
    }
}

/// Returns the seed with this position among those that have the archiver.
pub(crate) fn nth_seed(position: u64) -> u64 {
    let block = position % (u64::MAX / BLOCK);
    block * BLOCK + stream(block, Stream::Setup, STREAM).below(BLOCK)
}

/// Whether `seed` has the archiver.
pub(super) fn is_drawn(seed: u64) -> bool {
    nth_seed(seed / BLOCK) == seed
}

impl Setup {
    /// Draws the settings of the archivers, which suit this run's duration.
    pub(super) fn draw_archive(&self) -> ArchiveSetup {
        let rng = &mut stream(self.seed, Stream::Policies, STREAM);
        // A steady run writes far more than a short one.
        let small_bytes = if self.duration < 20 * SECOND { 2_000 } else { 50_000 };
        let mut config = Config::new(Duration::from_nanos(self.knobs.election));
        config.segment_interval = pick(rng, &[(1, config.segment_interval), (2, Duration::from_secs(1))]);
        config.object_bytes = pick(rng, &[(1, config.object_bytes), (1, small_bytes)]);
        config.base_interval = pick(rng, &[(1, config.base_interval), (1, Duration::from_secs(3))]);
        config.retention = pick(rng, &[(1, None), (1, Some(0)), (2, Some(5))]).map(Duration::from_secs);
        (config.base_pause, config.check_interval) = (Duration::from_secs(3), Duration::from_secs(8));
        let backlog_bytes = pick(rng, &[(2, AMPLE_BYTES), (1, 2 * small_bytes)]);
        config.merged_segments = pick(rng, &[(1, config.merged_segments), (2, 3)]);
        config.page_names = pick(rng, &[(1, config.page_names), (1, 4)]);
        let (key, machine) = (pick(rng, &[(1, None), (3, Some(KEY))]), rng.below(self.members as u64) as usize);
        let careless = pick(rng, &[(2, None), (2, Some((machine, None))), (1, Some((machine, Some("other"))))]);
        ArchiveSetup { config, backlog_bytes, key, careless }
    }
}
