//! A queue of waiting writes that knows their total size.

use alloc::collections::VecDeque;

/// The size limit for proposals that clients are waiting for, and separately for queued proposals. New proposals are
/// rejected once either total reaches the limit.
pub(super) const WAITING_BYTES_MAX: u64 = 64 << 20;

/// A write that waits in a [`Queue`].
pub(super) trait Write {
    /// Returns the size with which the write counts against the limits. It must not change while the write waits.
    fn bytes(&self) -> u64;
}

/// Writes in their order of arrival.
#[derive(Clone, Debug)]
pub(super) struct Queue<T> {
    writes: VecDeque<T>,
    /// The sum of the sizes in `writes`.
    bytes: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { writes: VecDeque::new(), bytes: 0 }
    }
}

impl<T> crate::rest::Temporary for Queue<T> {
    fn is_clear(&self) -> bool {
        self.writes.is_empty() && self.bytes == 0
    }
}

impl<T: Write> Queue<T> {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.writes.front()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.writes.iter()
    }

    pub(super) fn push_back(&mut self, write: T) {
        self.bytes += write.bytes();
        self.writes.push_back(write);
    }

    pub(super) fn push_front(&mut self, write: T) {
        self.bytes += write.bytes();
        self.writes.push_front(write);
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        let write = self.writes.pop_front()?;
        self.bytes -= write.bytes();
        Some(write)
    }

    pub(super) fn retain(&mut self, is_kept: impl FnMut(&T) -> bool) {
        self.writes.retain(is_kept);
        self.bytes = self.writes.iter().map(T::bytes).sum();
    }

    /// Empties the queue, and returns its writes.
    pub(super) fn take_all(&mut self) -> VecDeque<T> {
        core::mem::take(self).writes
    }

    /// Checks the total in O(n) time.
    pub(super) fn check_deep(&self) {
        assert_eq!(self.bytes, self.writes.iter().map(T::bytes).sum::<u64>(), "the total size of a queue");
    }
}
