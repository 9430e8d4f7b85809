//! The settings of runs with small disks: their sizes, the backups, and the times at which another program takes space.

use quorate_core::rng::Rng;

use super::{Classes, Setup, Stream, pick, stream};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::devices::volume::MIB;
use crate::plan::draw::below;
use crate::plan::schedule::{Fault, ScheduledFault};

/// The backend quota. A run with any quota has an operator who frees space and clears alarms, and only clients that
/// tolerate a refusal.
pub(super) const QUOTA_BYTES: u64 = 64 * MIB;

/// The clients of a run write about this many bytes per second to each disk.
const WRITE_RATE: u64 = 16 * MIB;

/// The real size of a typical row.
const REAL_ROW_BYTES: u64 = 128;

/// The settings of a run whose members have small disks, and monitor them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SmallDisks {
    /// The capacity of the smallest disks. The others are two or 16 times as large.
    pub(crate) disk_bytes: u64,
    /// The space that a row takes.
    pub(crate) row_bytes: u64,
    /// The mean time from the start of one backup in the cluster to the next.
    pub(crate) backup_pause: Nanos,
}

impl SmallDisks {
    /// Returns the disk space that one real byte of a row stands for.
    pub(crate) fn byte_weight(self) -> u32 {
        u32::try_from(self.row_bytes.div_ceil(REAL_ROW_BYTES)).expect("a row takes at most a mebibyte")
    }
}

/// Returns random stream `number` of the small disks.
pub(crate) fn space_stream(seed: u64, number: usize) -> Rng {
    stream(seed, Stream::Space, number)
}

/// Returns whether the default run of `seed` has small disks. A sixth of the seeds do.
pub(super) fn is_drawn(seed: u64) -> bool {
    space_stream(seed, 1_000).chance(1, 6)
}

impl Setup {
    /// Draws the sizes that suit this run's load and duration.
    pub(super) fn draw_small_disks(&self) -> SmallDisks {
        let v2_rate = self.v2_pause.map_or(0, |pause| 6 * SECOND / pause);
        let requests_per_second = self.clients as u64 * SECOND / self.think + v2_rate;
        // A burst grants hundreds of leases per second.
        let row_bytes_max = if self.policies.lease_bursts { MIB / 8 } else { MIB };
        SmallDisks {
            disk_bytes: pick(&mut space_stream(self.seed, 1_001), &[(2, 160), (2, 190), (1, 300)]) * MIB,
            row_bytes: (WRITE_RATE / requests_per_second.max(1)).min(row_bytes_max),
            backup_pause: (self.duration / 32 / MILLI).max(100) * MILLI,
        }
    }

    /// Whether most initial members have ample disks, as in half of the runs with small disks.
    pub(super) fn has_ample_majority(&self) -> bool {
        space_stream(self.seed, 1_003).chance(1, 2)
    }

    /// Returns the capacity of the disk of `machine`, if the run has small disks.
    pub(crate) fn disk_bytes(&self, machine: usize) -> Option<u64> {
        let is_rich = machine < self.members && self.has_ample_majority();
        let factor =
            pick(&mut space_stream(self.seed, 1_100 + machine), &[(2, 1), (1, 2), (if is_rich { 20 } else { 1 }, 16)]);
        self.small_disks.map(|disks| disks.disk_bytes * factor)
    }

    /// Adds the faults in which another program takes most of a disk's free space for a while. Half of them coincide
    /// with another fault of that member, from the `allowed` classes.
    pub(super) fn schedule_disk_pressure(&mut self, allowed: Classes) {
        let rng = &mut space_stream(self.seed, 1_002);
        for _ in 0..pick(rng, &[(1, 0), (2, 4), (4, 10)]) {
            let member = usize::try_from(rng.below(self.machines() as u64)).expect("few machines");
            let room_max = pick(rng, &[(1, 2), (3, 40), (4, 200)]) * MIB;
            let room = MIB / 2 + rng.below(room_max);
            let span = pick(rng, &[(1, 150), (2, 1_000), (2, 3_000), (1, 10_000)]) * MILLI;
            let at = rng.below(self.duration).min(rng.below(self.duration)) / MICRO * MICRO;
            self.schedule.push(ScheduledFault { at, fault: Fault::DiskFull { member, room, span } });
            let (soon, has_peers) = ((1 + rng.below(800)) * MILLI, self.machines() > 1);
            let companions = [
                (allowed.kill, Fault::Kill { member, down: soon }),
                (allowed.partition && has_peers, Fault::Partition { side: 1 << member, span: 2 * soon }),
                (allowed.transfer && has_peers, Fault::Transfer { member }),
            ];
            let ((is_allowed, fault), at) = (
                pick(rng, &companions.map(|it| (1, it))),
                at + pick(rng, &[(1, soon), (1, span.saturating_sub(soon))]),
            );
            if rng.chance(1, 2) && is_allowed && at < self.duration {
                self.schedule.push(ScheduledFault { at, fault });
            }
        }
        // A rebuild needs a quorum with room, and a store that has grown before it shrinks.
        if self.has_ample_majority() && self.members >= 3 {
            let rng = &mut space_stream(self.seed, 1_004);
            let at = (self.duration / 6 + rng.below(self.duration / 3)) / MICRO * MICRO;
            let fault = Fault::Bloat { member: below(rng, self.members), room: (24 + rng.below(12)) * MIB };
            self.schedule.push(ScheduledFault { at, fault });
        }
        self.schedule.sort_by_key(|fault| fault.at);
    }
}
