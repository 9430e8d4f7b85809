//! Hashes a stream that is in revision order, but reads its values in the order of their rows.

use alloc::vec::Vec;
use core::ops::ControlFlow;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicU32, AtomicUsize};

use crate::error::Error;
use crate::format::crc32c::{Crc32c, Shift};
use crate::rows::Rows;
use crate::store::rows;
use crate::{Blob, Revision};

/// A CRC-32C of a stream that has holes in place of the values.
#[derive(Default)]
pub(super) struct Digest {
    crc: Crc32c,
    /// The values that have not been read, in revision order.
    holes: Vec<Hole>,
    /// The number of bytes after the last hole.
    tail_bytes: u64,
}

struct Hole {
    main: Revision,
    sub: u32,
    /// The distance from the end of the previous hole to the end of this hole. [`Digest::fill`] replaces it with the
    /// distance to the end of the stream.
    shift: Shift,
}

impl Digest {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.tail_bytes += bytes.len() as u64;
    }

    /// Leaves a hole for the value of the put at (`main`, `sub`).
    pub(super) fn skip_value(&mut self, main: Revision, sub: u32, bytes: u32) {
        self.crc.skip(bytes.into());
        let shift = Shift::by(core::mem::take(&mut self.tail_bytes) + u64::from(bytes));
        self.holes.push(Hole { main, sub, shift });
    }

    pub(super) fn holes(&self) -> usize {
        self.holes.len()
    }

    /// Fills the holes with one pass over the values, and returns the checksum so far. Each pair of neighbours in `bounds`
    /// is the range of one job.
    pub(super) fn fill(&mut self, rows: &dyn Rows, bounds: &[Blob]) -> Result<u32, Error> {
        let mut to_end = Shift::by(self.tail_bytes);
        for hole in self.holes.iter_mut().rev() {
            (hole.shift, to_end) = (to_end, to_end.plus(hole.shift));
        }
        let (all_terms, all_found) = (AtomicU32::new(0), AtomicUsize::new(0));
        rows.run_jobs(bounds.len() - 1, &|rows, job| {
            let (mut terms, mut found) = (0, 0);
            rows.scan(&bounds[job], &bounds[job + 1], &mut |key, value| {
                let revision = rows::parse_value(key).unwrap_or_else(|| panic!("row key {key:?} is damaged"));
                if let Ok(at) = self.holes.binary_search_by_key(&revision, |hole| (hole.main, hole.sub)) {
                    terms ^= self.holes[at].shift.term(&value);
                    found += 1;
                }
                while_wanted(rows)
            });
            all_terms.fetch_xor(terms, Relaxed);
            all_found.fetch_add(found, Relaxed);
        });
        (!rows.is_abandoned()).then_some(()).ok_or(Error::Stopped)?;
        assert!(all_found.into_inner() >= self.holes.len(), "a value is missing from the backend");
        self.holes.clear();
        self.crc.fill(all_terms.into_inner());
        Ok(self.crc.finalize())
    }
}

/// Continues a scan unless its caller has gone.
pub(super) fn while_wanted(rows: &dyn Rows) -> ControlFlow<()> {
    if rows.is_abandoned() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::rows::MemRows;

    proptest! {
        #[test]
        fn the_checksum_equals_the_sequential_one(
            changes in vec((any::<u8>(), vec(any::<u8>(), 0..9), 0_u32..700, 0..8), 0..30),
            split: u8,
        ) {
            let value = |key: u8, bytes: u32| (key..=u8::MAX).cycle().take(bytes as usize).collect::<Vec<u8>>();
            let changes = || (0_u32..).map(|at| (Revision((at / 3).into()), at % 3)).zip(&changes);
            let mut stored = MemRows::default();
            for ((main, sub), (key, _, bytes, _)) in changes() {
                stored.write(&[rows::write(rows::value(&[*key], main, sub), value(*key, *bytes).into())]);
            }
            let bounds = rows::value_bounds([Blob::copy(&[split])].into_iter());
            let (mut digest, mut stream) = (Digest::default(), Vec::new());
            for ((main, sub), (key, tail, bytes, choice)) in changes() {
                if *choice != 0 {
                    digest.skip_value(main, sub, *bytes);
                    stream.extend(value(*key, *bytes));
                }
                digest.update(tail);
                stream.extend(tail);
                if *choice == 1 {
                    digest.fill(&stored, &bounds).unwrap();
                }
            }
            let expected = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(&stream);
            prop_assert_eq!(digest.fill(&stored, &bounds), Ok(expected));
        }
    }
}
