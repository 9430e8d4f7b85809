//! Reads the frames of a segment in pieces, so that the segment need not fit into memory.

use super::segment::Frame;
use super::{FRAME_BYTES, offset, payload_crc};

/// The contents of a segment file.
pub trait SegmentBytes {
    /// Returns the size of the file.
    fn size(&self) -> usize;

    /// Returns `len` bytes at offset `at`, or `None` if the file ends earlier.
    ///
    /// An implementation that cannot read the bytes returns `None` too. Its owner must then discard all results, because
    /// they mistake the failure for the end of the file.
    fn piece(&mut self, at: usize, len: usize) -> Option<&[u8]>;
}

impl SegmentBytes for &[u8] {
    fn size(&self) -> usize {
        self.len()
    }

    fn piece(&mut self, at: usize, len: usize) -> Option<&[u8]> {
        self.get(at..)?.get(..len)
    }
}

/// Returns the size of a frame with this payload, including its header and padding.
pub(super) fn frame_bytes(payload: &[u8]) -> usize {
    FRAME_BYTES + payload.len().next_multiple_of(8)
}

/// The frames of one segment.
pub(super) struct Frames<'a> {
    pub(super) bytes: &'a mut dyn SegmentBytes,
    pub(super) sequence: u64,
    pub(super) header_crc: u32,
}

impl Frames<'_> {
    /// Returns the payload and the `synced` field of the frame at offset `at`, or `None` if the frame is not intact.
    pub(super) fn payload(&mut self, at: usize) -> Option<(&[u8], u32)> {
        let frame = self.header(at, 0)?;
        let len = frame.len as usize;
        let payload = &self.bytes.piece(at + FRAME_BYTES, len.next_multiple_of(8))?[..len];
        (payload_crc(payload) == frame.payload_crc).then_some((payload, frame.synced))
    }

    /// Returns whether a later frame proves that the frame at offset `bad` had been synced.
    pub(super) fn prove_synced(&mut self, bad: usize) -> bool {
        (bad..self.end_of_data(bad)).step_by(8).skip(1).any(|at| self.header(at, offset(bad) + 1).is_some())
    }

    /// Returns an offset of at least `from` after which the file contains only zeros. Segments are preallocated, so they
    /// usually end in zeros.
    pub(super) fn end_of_data(&mut self, from: usize) -> usize {
        const ZEROS: [u8; 4096] = [0; 4096];
        let (size, mut end) = (self.bytes.size(), from);
        for at in (from..size).step_by(ZEROS.len()) {
            let len = ZEROS.len().min(size - at);
            if self.bytes.piece(at, len).is_some_and(|piece| piece != &ZEROS[..len]) {
                end = at + len;
            }
        }
        end
    }

    /// Returns the frame header at offset `at` if it is intact and its `synced` field is in `synced_min..=at`.
    fn header(&mut self, at: usize, synced_min: u32) -> Option<Frame> {
        let (frame, crc) = Frame::read(self.bytes.piece(at, FRAME_BYTES)?);
        let at = offset(at);
        // Check the range before the checksum, because `prove_synced` tries millions of offsets.
        let plausible = (synced_min..=at).contains(&frame.synced);
        (plausible && frame.crc(self.sequence, self.header_crc, at) == crc).then_some(frame)
    }
}
