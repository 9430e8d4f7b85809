//! A snapshot of the simulated backend, which reads one generation as it was after one batch.

use std::ops::{Bound, ControlFlow};

use quorate_core::Blob;
use quorate_core::rows::{DiskUsage, Rows};

use super::{GenerationState, Shared, lock};

/// Rows between two bounds of [`Rows::divide`].
const ROWS_PER_PART: usize = 100;

/// The rows as of one batch.
#[derive(Debug)]
pub(crate) struct SimSnapshot {
    rows: Shared,
    batch: u64,
}

impl SimSnapshot {
    pub(super) fn of(rows: &Shared, batch: Option<u64>) -> Self {
        let mut locked = lock(rows);
        let batch = batch.unwrap_or(locked.last);
        *locked.snapshots.entry(batch).or_default() += 1;
        Self { rows: rows.clone(), batch }
    }
}

impl Clone for SimSnapshot {
    fn clone(&self) -> Self {
        Self::of(&self.rows, Some(self.batch))
    }
}

impl Drop for SimSnapshot {
    fn drop(&mut self) {
        let mut rows = lock(&self.rows);
        // After a crash the snapshots of the former process do not count any more.
        if let Some(count) = rows.snapshots.get_mut(&self.batch) {
            *count -= 1;
            if *count == 0 {
                rows.snapshots.remove(&self.batch);
                rows.tables.iter_mut().for_each(|tables| tables.unpin(self.batch));
            }
        }
    }
}

impl SimSnapshot {
    /// Returns how often the snapshots of this generation have needed the disk.
    pub(crate) fn disk_reads(&self) -> u64 {
        lock(&self.rows).disk_reads
    }

    /// Each snapshot has another quarter of its rows only on the disk.
    fn is_resident(&self, key: &[u8]) -> bool {
        !(self.batch + key.iter().copied().map(u64::from).sum::<u64>()).is_multiple_of(4)
    }
}

impl Rows for SimSnapshot {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        let mut state = lock(&self.rows);
        state.disk_reads += u64::from(!self.is_resident(key));
        state.rows.get(key).and_then(|versions| GenerationState::at(versions, self.batch).cloned())
    }

    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        self.is_resident(key).then(|| self.get(key))?
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        if from >= to {
            return;
        }
        lock(&self.rows).disk_reads += 1;
        let mut next = Bound::Included(Blob::copy(from));
        loop {
            // In portions, without the lock: `visit` may read from the same generation.
            let mut portion = Vec::new();
            let rows = lock(&self.rows);
            for (key, versions) in rows.rows.range::<[u8], _>((next.as_ref().map(|key| &key[..]), Bound::Excluded(to)))
            {
                if portion.len() == 64 {
                    break;
                }
                portion.push((key.clone(), GenerationState::at(versions, self.batch).cloned()));
            }
            drop(rows);
            let full = portion.len() == 64;
            for (key, value) in portion {
                if let Some(value) = value
                    && visit(&key, value).is_break()
                {
                    return;
                }
                next = Bound::Excluded(key);
            }
            if !full {
                return;
            }
        }
    }

    /// No reply may depend on this estimate, so it is often far too high.
    fn deleted_between(&self, from: &[u8], _: &[u8]) -> usize {
        if (self.batch + from.len() as u64).is_multiple_of(4) { 1 << 20 } else { 0 }
    }

    fn disk_usage(&self) -> DiskUsage {
        lock(&self.rows).usage
    }

    fn kept_bytes(&self) -> u64 {
        let state = lock(&self.rows);
        state.tables.as_ref().map_or(state.kept_bytes, |tables| tables.kept_bytes(self.batch))
    }

    /// Uses small parts, so that a small state takes the same code path as a large one.
    fn divide(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        let rows = lock(&self.rows);
        let keys = rows.rows.range::<[u8], _>((Bound::Excluded(from), Bound::Excluded(to))).map(|(key, _)| key);
        keys.skip(ROWS_PER_PART).step_by(ROWS_PER_PART).cloned().collect()
    }
}
