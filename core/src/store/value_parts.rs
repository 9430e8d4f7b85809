//! Divides the rows of the values into parts, for readers that need the history in revision order.
//!
//! Values are stored in key order, so such a reader first assigns the puts that it wants to their parts. Each part is then
//! an independent job, whose list of wanted puts fits in the processor's cache.

use alloc::vec;
use alloc::vec::Vec;
use core::ops::ControlFlow::{Break, Continue};

use super::View;
use super::revisions::Rev;
use super::rows::{self, Bank};
use crate::knob::Knob;
use crate::rows::Rows;
use crate::tree::Finder;
use crate::{Blob, Revision};

/// A part ends at the first key after its scan has reached this [`scan_cost`].
pub(super) const PART_COST: u64 = 1 << 13;
/// Finding a single row costs as much as scanning this many small rows.
pub(super) const LOOKUP_COST: u64 = 16;
/// Only the start of a long key bounds a part, which limits the memory of the bounds.
const BOUND_BYTES_MAX: usize = 1024;

/// Returns the cost of scanning the row of a value of `bytes`, in small rows.
pub(super) fn scan_cost(bytes: u32) -> u64 {
    1 + u64::from(bytes / 1024)
}

/// Consecutive ranges that together hold the rows of all values. The last has the values of very long keys.
#[derive(Debug)]
pub struct ValueParts {
    pub(super) bank: Bank,
    finder: Finder,
    /// The first row key of each part, and the end of the last part.
    bounds: Vec<Blob>,
    costs: Vec<u64>,
}

impl ValueParts {
    /// Divides the values of `view`. This reads no rows, but visits every key in the index.
    #[must_use]
    pub fn new(view: &View) -> Self {
        Self::visiting(view, |_| ())
    }

    /// Divides the values of `view`, and calls `visit` for each retained change, in no particular order.
    pub(super) fn visiting(view: &View, mut visit: impl FnMut(Rev)) -> Self {
        let (mut keys, mut costs, mut cost) = (Vec::<Vec<u8>>::new(), Vec::new(), 0);
        for (key, versions) in view.index.all() {
            if cost >= Knob::ValuePartCost.or(PART_COST) {
                let bound = key.to_blob()[..key.len().min(BOUND_BYTES_MAX)].to_vec();
                if keys.last() != Some(&bound) {
                    keys.push(bound);
                    costs.push(core::mem::take(&mut cost));
                }
            }
            for rev in versions.kept(view.floor) {
                cost += scan_cost(rev.value_bytes());
                visit(rev);
            }
        }
        // The last cost makes a reader prefer lookups for very long keys, whose rows are in revision order anyway.
        costs.extend([cost, u64::MAX]);
        let bank = view.bank();
        Self { bank, finder: Finder::new(&keys), bounds: rows::value_bounds(bank, &keys), costs }
    }

    /// Returns an empty `T` for each part.
    pub(super) fn each<T: Clone + Default>(&self) -> Vec<T> {
        vec![T::default(); self.len()]
    }

    pub(super) fn len(&self) -> usize {
        self.costs.len()
    }

    /// Returns the part that has the values of `key`.
    pub(super) fn of(&self, key: &[u8]) -> usize {
        if rows::is_sorted_by_key(self.bank, key) { self.finder.count_through(key) } else { self.len() - 1 }
    }

    /// Returns the [`scan_cost`] of all rows in `part`.
    pub(super) fn cost(&self, part: usize) -> u64 {
        self.costs[part]
    }

    /// Scans `part`, and calls `visit` with each wanted put and its value. `wanted` must be
    /// ascending by `place`, which returns a put's main and sub revision. Stops early if the read is abandoned.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub(super) fn scan<T>(
        &self,
        rows: &dyn Rows,
        part: usize,
        wanted: &[T],
        place: impl Fn(&T) -> (Revision, u32),
        mut visit: impl FnMut(&T, &[u8]),
    ) {
        let mut missing = wanted.len();
        if missing == 0 || rows.is_abandoned() {
            return;
        }
        rows.scan(&self.bounds[part], &self.bounds[part + 1], &mut |key, value| {
            let revision = rows::parse_value(key).unwrap_or_else(|| panic!("row key {key:?} is damaged"));
            if let Ok(at) = wanted.binary_search_by_key(&revision, &place) {
                visit(&wanted[at], &value);
                missing -= 1;
            }
            if missing == 0 || rows.is_abandoned() { Break(()) } else { Continue(()) }
        });
        assert!(missing == 0 || rows.is_abandoned(), "{missing} values are missing from the backend");
    }
}
