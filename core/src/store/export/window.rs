//! Reads the values of many consecutive changes in key order, so that the values in one block share a disk read.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{Change, PIECE, PageSize, READ_JOBS};
use crate::Revision;
use crate::parallel::Parallel;
use crate::rows::Rows;
use crate::store::View;
use crate::store::values::{Values, detach};

/// The memory that a change takes in a window, in addition to its key and value.
const CHANGE_BYTES: usize = 192;
/// The maximum number of changes in a window. It bounds the pause in which they are collected and sorted.
const CHANGES_MAX: usize = 1 << 18;
/// The values that one call reads ahead.
const STEP: PageSize = PageSize { changes: 4096, bytes: 8 << 20, bytes_per_change: 0 };
/// The size of a page while values are still being read ahead.
const SHORT_PIECE: PageSize = PageSize { bytes: 8 << 10, bytes_per_change: 32, ..PIECE };

/// Consecutive changes whose values are read ahead in key order.
#[derive(Debug)]
pub struct ChangeWindow {
    /// The changes that have not been returned.
    changes: VecDeque<Change>,
    /// The number of changes that have been returned.
    returned: usize,
    /// The positions in the whole window of the puts that have not been read ahead, in key order.
    unread: VecDeque<usize>,
    /// The start of the next window.
    next: Option<(Revision, u32)>,
    floor: Revision,
}

impl ChangeWindow {
    /// Collects the changes from the main and sub revision `from` on, until they need `bytes` of memory with their values.
    #[must_use]
    pub fn new(view: &View, rows: &dyn Rows, from: (Revision, u32), bytes: usize) -> Self {
        let size = PageSize { changes: CHANGES_MAX, bytes: bytes.max(1), bytes_per_change: CHANGE_BYTES };
        let (changes, next) = view.changes_without_values(rows, from, true, size);
        let puts = changes.iter().enumerate().filter(|(_, change)| !change.deleted);
        let mut puts: Vec<(&[u8], usize)> = puts.map(|(at, change)| (&change.kv.key[..], at)).collect();
        puts.sort_unstable();
        let unread = puts.iter().map(|(_, at)| *at).collect();
        Self { changes: changes.into(), returned: 0, unread, next, floor: view.floor }
    }

    /// Returns the memory that a change of this size takes in a window.
    #[must_use]
    pub fn bytes_of(size: super::ChangeSize) -> u64 {
        (CHANGE_BYTES + size.key_bytes) as u64 + u64::from(size.value_bytes)
    }

    /// Whether all changes have been returned.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns the next changes with their values, and the position after them, as [`View::changes`] does.
    ///
    /// Reading a whole window can take longer than the receiver's timeout. Each call therefore reads only some values
    /// ahead, and returns a short page until all have been read.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn next_page(
        &mut self,
        rows: &(dyn Rows + Sync),
        parallel: &impl Parallel,
    ) -> (Vec<Change>, Option<(Revision, u32)>) {
        self.read_ahead(rows, parallel);
        let size = if self.unread.is_empty() { PIECE } else { SHORT_PIECE };
        let (mut page, mut bytes) = (Vec::new(), 0);
        while !size.is_reached(page.len(), bytes)
            && let Some(mut change) = self.changes.pop_front()
        {
            if change.kv.value.len() != change.value_bytes as usize {
                change.kv.value = Values::stored(rows).value(&change.kv.key, change.kv.mod_revision, change.sub);
            }
            bytes += change.kv.key.len() + change.kv.value.len();
            page.push(change);
        }
        self.returned += page.len();
        (page, self.changes.front().map(|change| (change.kv.mod_revision, change.sub)).or(self.next))
    }

    fn read_ahead(&mut self, rows: &(dyn Rows + Sync), parallel: &impl Parallel) {
        let (mut positions, mut puts, mut bytes) = (Vec::new(), Vec::new(), 0);
        while !STEP.is_reached(puts.len(), bytes)
            && let Some(at) = self.unread.pop_front()
        {
            let Some(at) = at.checked_sub(self.returned) else { continue };
            let change = &self.changes[at];
            bytes += change.value_bytes as usize;
            positions.push(at);
            puts.push((change.kv.clone(), change.sub));
        }
        let per_job = puts.len().div_ceil(READ_JOBS).max(1);
        parallel.map(puts.chunks_mut(per_job).collect(), &|puts| Values::stored(rows).fill(puts, self.floor));
        for (at, (kv, _)) in positions.into_iter().zip(puts) {
            self.changes[at].kv.value = detach(kv.value);
        }
    }
}
