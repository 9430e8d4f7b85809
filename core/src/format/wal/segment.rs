//! Encodes the header and frames of a segment, and tracks which segments are still needed.

use alloc::vec::Vec;

use super::positions::{Position, Run, Runs};
use super::{CRC, Checkpoint, FRAME_BYTES, HEADER_BYTES, MAGIC, VERSION, offset, payload_crc, u32_at};
use crate::LogIndex;
use crate::entry::Record;
use crate::format::codec;

/// The encoder for the segment that is being written. It tracks the offset of the next frame and how much of the file
/// has been synced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    sequence: u64,
    /// The CRC of the segment's header. Each frame's checksum covers it, which ties the frame to this file.
    header_crc: u32,
    /// The offset of the next frame. `stated <= synced <= end`
    end: u32,
    synced: u32,
    /// The highest `synced` offset that has been written in a frame.
    stated: u32,
}

impl Segment {
    /// Starts segment `sequence` with `checkpoint` as the current state of the log. `previous_end` is the offset up to
    /// which the previous segment is synced, or 0 for the first segment.
    ///
    /// Returns the encoder and the first bytes of the file. The caller must sync these bytes before it renames the file
    /// to its final name.
    #[must_use]
    pub fn begin(sequence: u64, previous_end: u32, checkpoint: &Checkpoint) -> (Self, Vec<u8>) {
        let mut bytes = Vec::new();
        bytes.extend(MAGIC);
        bytes.extend(VERSION.to_le_bytes());
        bytes.extend([0; 4]);
        bytes.extend(sequence.to_le_bytes());
        bytes.extend(previous_end.to_le_bytes());
        bytes.extend([0; 4]);
        assert_eq!(bytes.len(), HEADER_BYTES);
        codec::encode_into(checkpoint, &mut bytes);
        let checkpoint_len = offset(bytes.len() - HEADER_BYTES);
        bytes[28..32].copy_from_slice(&checkpoint_len.to_le_bytes());
        let header_crc = header_crc(&bytes);
        bytes[12..16].copy_from_slice(&header_crc.to_le_bytes());
        pad(&mut bytes);
        let end = offset(bytes.len());
        (Self { sequence, header_crc, end, synced: end, stated: end }, bytes)
    }

    /// Appends a frame containing `record` to `buffer`. The caller must write the frame at the file offset that
    /// [`Segment::end`] returned before this call.
    pub fn frame(&mut self, record: &Record, buffer: &mut Vec<u8>) {
        self.write(buffer, |buffer| codec::encode_into(record, buffer));
    }

    /// Appends a mark to `buffer`. A mark is a frame without a record, which proves how much of the segment has been
    /// synced. Does nothing if an earlier frame already proves that.
    pub fn mark(&mut self, buffer: &mut Vec<u8>) {
        if self.stated < self.synced {
            self.write(buffer, |_| ());
        }
    }

    /// Records that everything up to [`Segment::end`] is on stable storage.
    pub fn synced(&mut self) {
        self.synced = self.end;
    }

    /// Returns the file offset of the next frame.
    #[must_use]
    pub fn end(&self) -> u32 {
        self.end
    }

    /// Returns the position of the next frame.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { sequence: self.sequence, header_crc: self.header_crc, offset: self.end }
    }

    /// Returns the segment's sequence number.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    fn write(&mut self, buffer: &mut Vec<u8>, payload: impl FnOnce(&mut Vec<u8>)) {
        let start = buffer.len();
        buffer.extend([0; FRAME_BYTES]);
        payload(buffer);
        let len = offset(buffer.len() - start - FRAME_BYTES);
        let payload_crc = payload_crc(&buffer[start + FRAME_BYTES..]);
        let frame = Frame { len, synced: self.synced, payload_crc };
        let header = &mut buffer[start..start + FRAME_BYTES];
        header[0..4].copy_from_slice(&len.to_le_bytes());
        header[4..8].copy_from_slice(&self.synced.to_le_bytes());
        header[8..12].copy_from_slice(&payload_crc.to_le_bytes());
        let crc = frame.crc(self.sequence, self.header_crc, self.end);
        header[12..16].copy_from_slice(&crc.to_le_bytes());
        while !(buffer.len() - start).is_multiple_of(8) {
            buffer.push(0);
        }
        self.end = self.end.checked_add(offset(buffer.len() - start)).expect("segments are shorter than 4 GiB");
        self.stated = self.synced;
    }
}

/// A frame's header without its CRC.
pub(super) struct Frame {
    pub(super) len: u32,
    pub(super) synced: u32,
    pub(super) payload_crc: u32,
}

impl Frame {
    /// Parses the frame header at the start of `bytes`. Returns the header and its stored CRC, which is not verified.
    pub(super) fn read(bytes: &[u8]) -> (Self, u32) {
        let frame = Self { len: u32_at(bytes, 0), synced: u32_at(bytes, 4), payload_crc: u32_at(bytes, 8) };
        (frame, u32_at(bytes, 12))
    }

    pub(super) fn crc(&self, sequence: u64, header_crc: u32, at: u32) -> u32 {
        let mut covered = [0; 28];
        covered[0..8].copy_from_slice(&sequence.to_le_bytes());
        for (i, part) in [header_crc, at, self.len, self.synced, self.payload_crc].into_iter().enumerate() {
            covered[8 + 4 * i..12 + 4 * i].copy_from_slice(&part.to_le_bytes());
        }
        CRC.checksum(&covered)
    }
}

/// Computes the CRC of a segment header and its checkpoint. It covers the version and everything after the CRC field.
pub(super) fn header_crc(header: &[u8]) -> u32 {
    let mut digest = CRC.digest();
    digest.update(&header[8..12]);
    digest.update(&header[16..]);
    digest.finalize()
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(8), 0);
}

/// The list of existing segments. It determines which segments can be deleted after a compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The segments in order, each as its sequence number and the highest entry index written to it. A snapshot resets
    /// these indexes to 0.
    segments: Vec<(u64, LogIndex)>,
    runs: Runs,
}

impl Layout {
    /// Records that segment `sequence` has been started.
    pub fn begin(&mut self, sequence: u64) {
        self.segments.push((sequence, LogIndex(0)));
    }

    /// Records that `record` was written to the newest segment.
    pub fn note(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) => {
                let (_, high) = self.segments.last_mut().expect("a segment has been begun");
                *high = entry.index.max(*high);
            }
            Record::Snapshot { .. } => self.segments.iter_mut().for_each(|(_, high)| *high = LogIndex(0)),
            Record::Identity(_) | Record::HardState(_) | Record::Compact { .. } => {}
        }
    }

    /// Records the position of `record`, for [`Layout::runs`].
    pub fn note_position(&mut self, record: &Record, at: Position) {
        self.runs.note(record, at);
    }

    /// Returns the parts of the segments that contain the entries `first ..= last`.
    pub fn runs(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = Run> {
        self.runs.covering(first, last)
    }

    /// Removes and returns the sequence numbers of the segments that can be deleted, in ascending order. These are the
    /// oldest segments that have no entry after `start_index`, the log's compaction point. The newest segment is always
    /// kept.
    pub fn release(&mut self, start_index: LogIndex) -> Vec<u64> {
        let older = &self.segments[..self.segments.len().saturating_sub(1)];
        let free = older.iter().take_while(|(_, high)| *high <= start_index).count();
        self.segments.drain(..free).map(|(sequence, _)| sequence).collect()
    }
}
