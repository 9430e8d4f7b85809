//! Thresholds that a simulation can move, so that a small run crosses them in both directions. (FoundationDB: knobs)
//!
//! Code reads a threshold as `Knob::Name.or(CONSTANT)`. A server sets no knob, so it always gets the constant. To add a
//! knob, add its name here, and its range to `sim/src/plan/thresholds.rs`. A knob must not affect the replicated state.

use core::time::Duration;

macro_rules! knobs {
    ($($name:ident)*) => {
        /// A threshold. The constant that it replaces has the description.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs)]
        pub enum Knob {
            $($name,)*
        }

        impl Knob {
            /// All knobs.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

knobs! {
    OfferLapseRounds LogReadBytes OldEntryBytes CatchupAgeMicros UnsettledBytes BacklogWindows CongestedBytes
    ReadRounds LightLoadMicros BatchCommands ForwardBytes SmallCommandBytes ReadRequests SnapshotChunkBytes
    LeasesPerProposal CatchUpBytes TreeLeafKeys TreeChildren ScanValues ScanPassedRows ScanDeletedVersions
    ScanDeletedRevisions ListJobBytes ValuePartCost InlineSteps LoadBucketEntries LoadBlockBytes LoadSpanRecords
    LoadPassedRecords SortCandidates SortGroupBytes ExportChanges ExportPartBytes WatchBatchRevisions
    WatchUnbatchedRevisions WatchGroup RingAgeMicros RingIdleBytes WalWriteBytes WalReadBytes FlushBytes
    ReclaimPauseMicros SpaceRecoveryChecks ListingPieceBytes RangeStreamBytes
    EventPartBytes SharedEvents CachedReplies LogRunBytes KeptEntries RebuildDelayMicros LoadChunkRecords
    SentByteWeight ChokedPeriods MergedRoles RecentHistoryMicros
}

#[cfg(feature = "knobs")]
extern crate std;

#[cfg(feature = "knobs")]
std::thread_local! {
    static VALUES: [core::cell::Cell<Option<u32>>; Knob::ALL.len()] =
        const { [const { core::cell::Cell::new(None) }; Knob::ALL.len()] };
}

impl Knob {
    /// Returns the value that this thread has set, or else `constant`.
    #[inline]
    #[must_use]
    pub fn or<T: Value>(self, constant: T) -> T {
        #[cfg(feature = "knobs")]
        if let Some(value) = VALUES.with(|values| values[self as usize].get()) {
            return T::from_knob(value);
        }
        constant
    }

    /// Sets the knob for the rest of this thread's life.
    #[cfg(feature = "knobs")]
    pub fn set(self, value: u32) {
        VALUES.with(|values| values[self as usize].set(Some(value)));
    }
}

/// The type of a threshold.
pub trait Value {
    /// Converts the value of a knob. A duration is given in microseconds.
    fn from_knob(value: u32) -> Self;
}

macro_rules! values {
    ($($type:ty: $convert:expr,)*) => {$(
        impl Value for $type {
            fn from_knob(value: u32) -> Self {
                $convert(value)
            }
        }
    )*};
}

values! {
    u32: core::convert::identity,
    u64: u64::from,
    i64: i64::from,
    usize: |value| value as usize,
    Duration: |value| Duration::from_micros(u64::from(value)),
}
