//! The damage that trials do to the disks of a stopped member.

use quorate_core::format::wal;
use quorate_core::rng::Rng;

use super::cluster::Disks;
use crate::components::member::segments::{SegmentDamage, segments};
use crate::devices::disk::SimDisk;
use crate::plan::draw::one_of;

/// Damage to a member's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    Wiped,
    LogMissing,
    /// Only the stamp of the log is left.
    LogAndStateMissing,
    OldLog,
    /// The stamp is as old as the log, so only the applied state shows that entries are missing.
    OldLogAndStamp,
    Segment(SegmentDamage),
    NewerFormat,
    StateMissing,
    /// The storage engine finds a wrong checksum.
    StateCorrupt,
    /// The storage engine returns a row that the store cannot decode.
    RowMalformed,
    OldState,
}

impl Damage {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 => Self::Wiped,
            1 | 2 => Self::Segment(one_of(rng, &SegmentDamage::ALL)),
            3..6 => one_of(rng, &[Self::StateMissing, Self::StateCorrupt, Self::RowMalformed, Self::OldState]),
            _ => one_of(rng, &[Self::LogMissing, Self::LogAndStateMissing, Self::OldLog, Self::NewerFormat]),
        }
    }

    /// Damages `disks`, of which `old` is an earlier copy.
    pub(super) fn apply(self, disks: &mut Disks, old: &Disks, rng: &mut Rng) {
        let stamp = if self == Self::OldLogAndStamp { &old.state } else { &disks.state }.inventory().stamp;
        match self {
            Self::Wiped | Self::LogAndStateMissing => {
                disks.log = SimDisk::untracked();
                disks.state.wipe();
            }
            Self::LogMissing => disks.log = SimDisk::untracked(),
            Self::OldLog | Self::OldLogAndStamp => disks.log = old.log.copy(),
            Self::Segment(damage) => drop(damage.apply(&disks.log, rng)),
            Self::NewerFormat => {
                disks.log.edit_at_rest(&segments(&disks.log).pop().expect("it has run"), |mut bytes| {
                    bytes[8..12].copy_from_slice(&(wal::VERSION + 1).to_le_bytes());
                    Some(bytes)
                })
            }
            Self::StateMissing => disks.state.wipe(),
            Self::StateCorrupt => disks.state.corrupt(),
            Self::RowMalformed => disks.state.overwrite_row(&[one_of(rng, &[2, 3, 4, 5, 6, 7, 8, 9, 10, 11])], &[]),
            Self::OldState => {
                disks.state = old.state.copy();
                disks.state.crash();
            }
        }
        if let Some(stamp) = stamp.filter(|_| self != Self::Wiped) {
            disks.state.set_stamp(stamp);
        }
    }
}
