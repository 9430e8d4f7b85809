//! Finds the refusals in the bytes that a connection sends, because hyper enforces its limits without reporting them.

use super::frame::{GOAWAY, HEADER_BYTES, Header, RST_STREAM};
use crate::telemetry::metrics::refusals::Limit;

const REFUSED_STREAM: u32 = 7;
const ENHANCE_YOUR_CALM: u32 = 11;

/// The scanner of one connection's output.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// `None` until the first byte, which is zero only in HTTP/2.
    is_http2: Option<bool>,
    /// The start of the current frame, up to the end of its error code.
    start: [u8; HEADER_BYTES + 8],
    /// Bytes of `start` that have been seen.
    have: usize,
    /// Bytes of the previous frame that have not been seen yet.
    skip: usize,
}

impl Refusals {
    /// Returns whether the output is HTTP/2, and ends with a whole frame.
    pub(super) fn is_between_frames(&self) -> bool {
        self.is_http2 == Some(true) && self.have == 0 && self.skip == 0
    }

    /// Calls `found` for each refusal in the next `bytes` of the output.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(Limit)) {
        let Some(first) = bytes.first() else { return };
        if !*self.is_http2.get_or_insert(*first == 0) {
            if bytes.starts_with(b"HTTP/1.1 431 ") {
                found(Limit::HeaderBytes);
            }
            return;
        }
        while let Some((&byte, rest)) = bytes.split_first() {
            if self.skip > 0 {
                let skipped = self.skip.min(bytes.len());
                (self.skip, bytes) = (self.skip - skipped, &bytes[skipped..]);
                continue;
            }
            (self.start[self.have], bytes) = (byte, rest);
            self.have += 1;
            let Some((header, payload)) = self.start[..self.have].split_first_chunk() else { continue };
            let header = Header::decode(*header);
            let wanted = match header.kind {
                RST_STREAM => 4,
                GOAWAY => 8,
                _ => 0,
            };
            if payload.len() < wanted.min(header.length) {
                continue;
            }
            match (header.kind, payload.last_chunk().copied().map(u32::from_be_bytes)) {
                (RST_STREAM, Some(REFUSED_STREAM)) => found(Limit::Streams),
                (GOAWAY, Some(ENHANCE_YOUR_CALM)) => found(Limit::Frames),
                _ => {}
            }
            (self.have, self.skip) = (0, header.length - payload.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::{DATA, frame};
    use super::*;

    #[test]
    fn refusals_are_found_however_the_output_is_cut() {
        let refused = frame(RST_STREAM, 0, 1, &[0, 0, 0, 7]);
        let (cancelled, calm) =
            (frame(RST_STREAM, 0, 3, &[0, 0, 0, 8]), frame(GOAWAY, 0, 0, b"\0\0\0\x07\0\0\0\x0bwhy"));
        let output = [frame(4, 0, 0, &[]), frame(DATA, 0, 1, &refused), refused, cancelled, calm].concat();
        for piece in 1..output.len() {
            let (mut refusals, mut found) = (Refusals::default(), Vec::new());
            output.chunks(piece).for_each(|bytes| refusals.scan(bytes, |limit| found.push(limit)));
            assert_eq!(found, [Limit::Streams, Limit::Frames]);
        }
    }
}
