//! The revisions at which some items of a leaf were deleted.
//!
//! A delete gives its keys consecutive sub revisions. Only the first stamp of such a *run* is stored, so deleting all keys
//! of a leaf adds about as much memory as deleting one.

use alloc::vec::Vec;

use super::words::{MASKS, WORD, width, word};

/// A main and a sub revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) main: u64,
    pub(crate) sub: u64,
}

/// The encoded stamps of up to 63 positions. The first stamp of each run is followed by a footer, which has the widths of a
/// stamp's two numbers, and then the masks `stamped` and `starts`.
#[derive(Clone, Copy)]
pub(super) struct Stamps<'a> {
    bytes: &'a [u8],
    /// One bit for each position that has a stamp.
    stamped: u64,
    /// One bit for each position at which a run starts.
    starts: u64,
}

const MASKS_BYTES: usize = 2 * WORD;
const FOOTER_BYTES: usize = 2 + MASKS_BYTES;

/// Returns the mask of the positions before `at`.
#[inline]
fn before(at: usize) -> u64 {
    (1 << at) - 1
}

/// Encodes the stamp of each position in turn. The result is empty if no position has a stamp.
pub(super) fn encode(stamps: impl Iterator<Item = Option<Stamp>>) -> Vec<u8> {
    let (mut stamped, mut starts) = (0_u64, 0_u64);
    let mut runs = Vec::new();
    let mut expected = None;
    for (at, stamp) in stamps.enumerate() {
        let Some(stamp) = stamp else { continue };
        stamped |= 1 << at;
        if expected != Some(stamp) {
            starts |= 1 << at;
            runs.push(stamp);
        }
        expected = Some(Stamp { sub: stamp.sub + 1, ..stamp });
    }
    if runs.is_empty() {
        return Vec::new();
    }
    let main_width = width(runs.iter().fold(0, |bits, run| bits | run.main));
    let sub_width = width(runs.iter().fold(0, |bits, run| bits | run.sub));
    let mut bytes = Vec::with_capacity(runs.len() * usize::from(main_width + sub_width) + FOOTER_BYTES);
    for run in runs {
        bytes.extend_from_slice(&run.main.to_le_bytes()[..main_width.into()]);
        bytes.extend_from_slice(&run.sub.to_le_bytes()[..sub_width.into()]);
    }
    bytes.extend([main_width, sub_width]);
    bytes.extend(stamped.to_le_bytes());
    bytes.extend(starts.to_le_bytes());
    bytes
}

/// Inserts a position without a stamp into the encoded stamps at the end of `bytes`.
pub(super) fn insert_position(bytes: &mut [u8], at: usize) {
    for mask in bytes.rchunks_exact_mut(WORD).take(MASKS_BYTES / WORD) {
        let old = word(mask, 0);
        let new = (old & before(at)) | ((old & !before(at)) << 1);
        mask.copy_from_slice(&new.to_le_bytes());
    }
}

impl<'a> Stamps<'a> {
    /// Wraps a result of [`encode`] that is not empty.
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, stamped: word(bytes, bytes.len() - MASKS_BYTES), starts: word(bytes, bytes.len() - WORD) }
    }

    #[inline]
    pub(super) fn get(self, at: usize) -> Option<Stamp> {
        if self.stamped >> at & 1 == 0 {
            return None;
        }
        let footer = &self.bytes[self.bytes.len() - FOOTER_BYTES..];
        let [main_width, sub_width] = [footer[0], footer[1]].map(usize::from);
        let start = (self.starts & before(at + 1)).ilog2() as usize;
        let offset = (self.starts & before(start)).count_ones() as usize * (main_width + sub_width);
        let earlier_in_run = ((self.stamped & before(at)) >> start).count_ones();
        Some(Stamp {
            main: word(self.bytes, offset) & MASKS[main_width],
            sub: (word(self.bytes, offset + main_width) & MASKS[sub_width]) + u64::from(earlier_in_run),
        })
    }
}
