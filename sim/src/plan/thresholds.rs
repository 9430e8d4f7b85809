//! Draws the product's thresholds, so that small runs cross them in both directions. See [`quorate_core::knob`].

use std::ops::RangeInclusive;

use quorate_core::knob::Knob;
use quorate_core::rng::Rng;

use super::schedule::Fault;
use super::swarm::{Setup, named_stream, pick};

/// Returns the values that a run may give to `knob`. They lie around the sizes that a short run reaches.
pub(super) fn range(knob: Knob) -> RangeInclusive<u32> {
    use Knob::*;
    match knob {
        OfferLapseRounds | ReadRounds | BatchCommands | LeasesPerProposal | WatchGroup | SharedEvents => 1..=3,
        ChokedPeriods | MergedRoles => 1..=2,
        ScanValues | ScanPassedRows | ScanDeletedVersions | SortCandidates | LoadPassedRecords => 1..=4,
        ScanDeletedRevisions | InlineSteps | WatchBatchRevisions | WatchUnbatchedRevisions => 1..=16,
        ReadRequests | CachedReplies | SpaceRecoveryChecks => 2..=10,
        TreeLeafKeys | TreeChildren => 4..=6,
        LoadBucketEntries | LoadSpanRecords | ExportChanges | ValuePartCost | BacklogWindows | LoadChunkRecords => {
            4..=64
        }
        ForwardBytes | ListJobBytes | ListingPieceBytes | EventPartBytes | SortGroupBytes => 1..=1_000,
        LoadBlockBytes | ExportPartBytes | WalWriteBytes | WalReadBytes | SmallCommandBytes | KeptEntries => {
            100..=2_000
        }
        LogReadBytes | OldEntryBytes | RingIdleBytes | CongestedBytes | FlushBytes | LogRunBytes => 200..=4_000,
        SnapshotChunkBytes | RangeStreamBytes | UnsettledBytes | CatchUpBytes => 2_000..=20_000,
        LightLoadMicros => 5_000..=200_000,
        CatchupAgeMicros | RingAgeMicros | ReclaimPauseMicros => 500_000..=4_000_000,
        RecentHistoryMicros => 600_000..=3_000_000,
        RebuildDelayMicros => 10_000..=1_000_000,
        SentByteWeight => 1..=1 << 20,
    }
}

fn draw_value(knob: Knob, rng: &mut Rng) -> u32 {
    let (low, high) = range(knob).into_inner();
    low + ((rng.below(u64::from(high - low + 1)) as u32) >> rng.below(3))
}

/// Moves three quarters of the thresholds for the rest of this thread's life, for a test without a [`Setup`].
pub(crate) fn move_most(rng: &mut Rng) {
    for &knob in Knob::ALL {
        if rng.chance(3, 4) {
            knob.set(draw_value(knob, rng));
        }
    }
}

/// Draws the thresholds that differ from the server's. A run moves none, a quarter or three quarters of them.
pub(super) fn draw(setup: &Setup) -> Vec<(Knob, u32)> {
    let quarters = pick(&mut named_stream(setup.seed, "thresholds"), &[(1, 0), (2, 1), (2, 3)]);
    let has_bloat = setup.schedule.iter().any(|it| matches!(it.fault, Fault::Bloat { .. }));
    let draw = |&knob: &Knob| {
        let rng = &mut named_stream(setup.seed, &format!("{knob:?}"));
        let value = draw_value(knob, rng);
        // A short run would end before the server's delay.
        let is_needed = knob == Knob::RebuildDelayMicros && has_bloat;
        ((rng.chance(quarters, 4) || is_needed) && !setup.is_migration()).then_some((knob, value))
    };
    // The weight of a sent byte follows from the size of a row on the run's disks.
    Knob::ALL.iter().filter(|knob| **knob != Knob::SentByteWeight).filter_map(draw).collect()
}
