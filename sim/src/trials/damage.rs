//! The damage that trials do to the disks of a stopped member.

use quorate_core::format::wal;
use quorate_core::rng::Rng;
use quorate_member::disk::Disk as _;

use super::below;
use super::cluster::Disks;
use crate::devices::disk::SimDisk;
use crate::plan::workload::caller::one_of;

/// Returns the names of the log's segments, oldest first.
pub(super) fn segments(disk: &SimDisk) -> Vec<String> {
    let mut names = disk.clone().list().expect("a simulated listing does not fail");
    names.sort();
    names.into_iter().filter(|name| wal::sequence(name).is_some()).collect()
}

/// Damage to one segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentDamage {
    HeaderBit,
    AnyBit,
    /// A bit flips near the end of the newest segment, where damage resembles a torn write.
    TailBit,
    Truncated,
    Removed,
}

impl SegmentDamage {
    pub(super) const ALL: [Self; 5] = [Self::HeaderBit, Self::AnyBit, Self::TailBit, Self::Truncated, Self::Removed];

    /// Damages a segment. Returns its name, and whether it is the newest.
    pub(super) fn apply(self, disk: &SimDisk, rng: &mut Rng) -> (String, bool) {
        let mut names = segments(disk);
        let at = if self == Self::TailBit { names.len() - 1 } else { below(rng, names.len()) };
        let name = names.remove(at);
        disk.edit_at_rest(&name, |mut bytes| {
            let end = bytes.iter().rposition(|byte| *byte != 0).expect("a segment has a header") + 1;
            let offset = match self {
                Self::Removed => return None,
                Self::Truncated => return Some(bytes[..below(rng, end)].to_vec()),
                Self::HeaderBit => below(rng, 32),
                Self::AnyBit => below(rng, end),
                Self::TailBit => end - 1 - below(rng, end.min(64)),
            };
            // A flipped version looks like `Damage::NewerFormat`.
            bytes[if (8..12).contains(&offset) { 0 } else { offset }] ^= 1 << rng.below(8);
            Some(bytes)
        });
        (name, at == names.len())
    }
}

/// Damage to a member's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    Wiped,
    LogMissing,
    /// Only the stamp of the log is left.
    LogAndStateMissing,
    OldLog,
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
        let stamp = disks.state.inventory().stamp;
        match self {
            Self::Wiped | Self::LogAndStateMissing => {
                disks.log = SimDisk::untracked();
                disks.state.wipe();
            }
            Self::LogMissing => disks.log = SimDisk::untracked(),
            Self::OldLog => disks.log = old.log.copy(),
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
