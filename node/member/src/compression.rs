//! Decides when a member converts its tables to data format 2, in which they are compressed.
//!
//! The conversion needs the cluster's feature level, room for the copy, and the
//! [turn](quorate_core::replica::turn).

use quorate_core::FeatureLevel;
use quorate_core::entry::COMPRESSED_TABLES;
use quorate_core::knob::Knob;
use quorate_core::reach;
use quorate_core::rows::{Conversion, ConversionStep, DiskUsage};

use crate::space::is_tight;

/// Tables of this total size need no turn, because they take less time than a flush. This includes a new member.
const SMALL_BYTES: u64 = 16 << 20;
/// The number of checks in the backoff after a discarded or stalled copy, and the most times that it doubles.
const REST_CHECKS: u32 = 50;
const REST_DOUBLINGS_MAX: u32 = 8;
/// A member gives up its turn after this many checks without progress, which is ten minutes.
const STALLED_CHECKS_MAX: u32 = 6000;

/// The schedule of one member's conversion. Call [`Schedule::check`] every [`crate::space::CHECK_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// The copy is expected to take a quarter of the tables' size, doubled this many times.
    size_doublings: u32,
    rest_doublings: u32,
    /// The number of checks for which the previous step is repeated.
    resting_checks: u32,
    /// The progress at the previous check, and the number of checks for which copying has not changed it.
    copied_bytes: u64,
    stalled_checks: u32,
}

impl Schedule {
    /// Returns the backend's next step, and whether the member wants the turn. `level` is that of the applied state.
    pub(crate) fn check(&mut self, usage: DiskUsage, level: FeatureLevel, has_turn: bool) -> (ConversionStep, bool) {
        let Some(copy) = usage.conversion.filter(|_| level >= COMPRESSED_TABLES) else {
            return (ConversionStep::Forbidden, false);
        };
        self.resting_checks = self.resting_checks.saturating_sub(1);
        // The room for a merge stays free beside the copy, because the engine may start one at any time.
        let expected_bytes = (usage.table_bytes / 4) << self.size_doublings;
        if is_tight(usage, copy.table_bytes.max(expected_bytes)) {
            if copy.step != ConversionStep::Discard && copy.copied_bytes > 0 {
                reach!(ConversionDiscarded);
                self.size_doublings += u32::from(copy.table_bytes > expected_bytes && self.size_doublings < 2);
                self.rest();
            }
            return (ConversionStep::Discard, false);
        }
        if self.resting_checks > 0 {
            return (copy.step, false);
        }
        if self.has_stalled(copy) {
            self.rest();
            return (ConversionStep::Pause, false);
        }
        let needs_turn = usage.table_bytes > Knob::SmallTableBytes.or(SMALL_BYTES);
        let may_copy = (has_turn || !needs_turn) && !usage.is_reclaiming;
        (if may_copy { ConversionStep::Copy } else { ConversionStep::Pause }, needs_turn && !usage.is_reclaiming)
    }

    fn rest(&mut self) {
        self.resting_checks = Knob::ConversionRestChecks.or(REST_CHECKS) << self.rest_doublings;
        self.rest_doublings = REST_DOUBLINGS_MAX.min(self.rest_doublings + 1);
    }

    fn has_stalled(&mut self, copy: Conversion) -> bool {
        let is_stuck = copy.step == ConversionStep::Copy && copy.copied_bytes == self.copied_bytes;
        (self.copied_bytes, self.stalled_checks) =
            (copy.copied_bytes, if is_stuck { self.stalled_checks + 1 } else { 0 });
        self.stalled_checks > Knob::ConversionStalledChecks.or(STALLED_CHECKS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use ConversionStep::{Copy, Discard, Forbidden, Pause};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the usage of 1,000 MiB of tables and a copy, on a disk with `spare` MiB more than the tables need.
    fn usage(step: ConversionStep, copy: u64, spare: u64) -> DiskUsage {
        DiskUsage {
            free_bytes: Some(1250 * MIB + spare * MIB - copy * MIB),
            table_bytes: 1000 * MIB,
            transient_bytes: copy * MIB,
            conversion: Some(Conversion { step, copied_bytes: copy * MIB, table_bytes: copy * MIB }),
            ..DiskUsage::default()
        }
    }

    #[test]
    fn a_copy_that_did_not_fit_is_repeated_only_with_more_room() {
        let mut schedule = Schedule::default();
        assert_eq!(schedule.check(usage(Forbidden, 0, 9000), FeatureLevel(4), true), (Forbidden, false));
        let mut check = |usage| schedule.check(usage, COMPRESSED_TABLES, true);
        assert_eq!(check(usage(Forbidden, 0, 200)), (Discard, false));
        assert_eq!(check(usage(Discard, 0, 300)), (Copy, true));
        assert_eq!(check(usage(Copy, 310, 300)), (Discard, false));
        assert_eq!(check(usage(Discard, 0, 600)), (Discard, false), "it rests first");
        assert!((0..1000).all(|_| check(usage(Discard, 0, 300)) == (Discard, false)));
        assert_eq!(check(usage(Discard, 0, 600)), (Copy, true));
    }

    #[test]
    fn a_member_without_progress_gives_up_its_turn_for_a_while() {
        let mut schedule = Schedule::default();
        let mut check = |step| schedule.check(usage(step, 0, 9000), COMPRESSED_TABLES, true);
        assert!((0..STALLED_CHECKS_MAX).all(|_| check(Copy) == (Copy, true)));
        assert_eq!(check(Copy), (Pause, false));
        assert!((1..REST_CHECKS).all(|_| check(Pause) == (Pause, false)));
        assert_eq!(check(Pause), (Copy, true));
    }
}
