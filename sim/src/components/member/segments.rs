//! Lists and damages the segments of a write-ahead log.

use quorate_core::format::wal;
use quorate_core::rng::Rng;
use quorate_member::disk::Disk as _;

use crate::components::below;
use crate::devices::disk::SimDisk;

/// Returns the names of the log's segments, oldest first.
pub(crate) fn segments(disk: &SimDisk) -> Vec<String> {
    let mut names = disk.clone().list().expect("a simulated listing does not fail");
    names.sort();
    names.into_iter().filter(|name| wal::sequence(name).is_some()).collect()
}

/// Damage to one segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentDamage {
    HeaderBit,
    AnyBit,
    /// A bit flips near the end of the newest segment, where damage resembles a torn write.
    TailBit,
    Truncated,
    Removed,
}

impl SegmentDamage {
    pub(crate) const ALL: [Self; 5] = [Self::HeaderBit, Self::AnyBit, Self::TailBit, Self::Truncated, Self::Removed];

    /// Damages a segment. Returns its name, and whether it is the newest.
    pub(crate) fn apply(self, disk: &SimDisk, rng: &mut Rng) -> (String, bool) {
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
