//! The write buffer of a connection.
//!
//! A connection usually sends all of its output in the poll that produced it. The connections of a thread therefore take
//! turns with one allocation, which never grows and stays in the CPU's cache.

use std::cell::Cell;
use std::ops::Deref;

/// The buffer is sent once it holds this many bytes, even before the poll ends. This also bounds the memory used for a
/// client that does not read.
pub(super) const BYTES_MAX: usize = 64 << 10;
/// The contents begin at this offset of the allocation, because rustls copies them to offset 5 of its own allocations.
/// On AMD Zen 3, glibc's `memcpy` is more than five times slower if the destination is 1 to 31 bytes further into its
/// page than the source.
const START: usize = 2 << 10;

thread_local! {
    /// The allocation that a connection has released last.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Up to [`BYTES_MAX`] bytes that wait to be sent.
#[derive(Default)]
pub(super) struct Unsent(Vec<u8>);

impl Unsent {
    /// Appends as many of `bytes` as fit.
    pub(super) fn fill(&mut self, bytes: &[u8]) {
        if self.0.is_empty() {
            self.0 = SPARE.take();
            self.0.resize(START, 0);
            self.0.reserve_exact(BYTES_MAX);
        }
        self.0.extend_from_slice(&bytes[..bytes.len().min(BYTES_MAX - self.len())]);
    }

    /// Removes the first `count` bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.0.drain(START..START + count);
    }

    /// Discards the contents, and leaves the allocation to the next connection that writes on this thread.
    pub(super) fn release(&mut self) {
        if !self.0.is_empty() {
            SPARE.set(std::mem::take(&mut self.0));
        }
    }
}

impl Deref for Unsent {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.get(START..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_order_and_only_those_that_fit_are_taken() {
        let (mut unsent, bytes) = (Unsent::default(), Vec::from_iter((0..=250).cycle().take(BYTES_MAX + 10)));
        unsent.fill(&bytes);
        assert!(*unsent == bytes[..BYTES_MAX]);
        unsent.consume(7);
        unsent.fill(&bytes[BYTES_MAX..]);
        assert!(*unsent == bytes[7..BYTES_MAX + 7]);
    }

    #[test]
    fn connections_share_the_allocation_but_not_its_contents() {
        let [mut first, mut second, mut third] = [(); 3].map(|()| Unsent::default());
        first.fill(b"first");
        let address = first.as_ptr();
        first.release();
        second.fill(b"2");
        third.fill(b"3");
        assert_eq!(second.as_ptr(), address);
        assert_eq!([&*first, &*second, &*third], [&b""[..], b"2", b"3"]);
    }
}
