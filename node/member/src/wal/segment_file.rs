//! Reads a segment file through a small buffer.

use std::io;

use quorate_core::format::wal::{SegmentBytes, file_name};
use quorate_core::knob::Knob;

use crate::disk::Disk;

/// The disk is read in pieces of this size, or of one record if that is larger.
const PIECE_BYTES: usize = 64 << 10;

/// A segment that is being read.
pub(super) struct SegmentFile<'a, D> {
    disk: &'a mut D,
    name: String,
    pub(super) size: usize,
    /// The offset of `buffer` in the file.
    start: usize,
    buffer: Vec<u8>,
    /// The first failure.
    status: io::Result<()>,
}

/// Calls `read` with segment `sequence`. Returns its result only if all reads of the disk have succeeded.
pub(super) fn with_segment<D: Disk, T>(
    disk: &mut D,
    sequence: u64,
    read: impl FnOnce(&mut SegmentFile<'_, D>) -> T,
) -> io::Result<T> {
    let name = file_name(sequence);
    let size = usize::try_from(disk.size(&name)?).map_err(io::Error::other)?;
    let mut file = SegmentFile { disk, name, size, start: 0, buffer: Vec::new(), status: Ok(()) };
    let result = read(&mut file);
    file.status.map(|()| result)
}

impl<D: Disk> SegmentBytes for SegmentFile<'_, D> {
    fn size(&self) -> usize {
        self.size
    }

    fn piece(&mut self, at: usize, len: usize) -> Option<&[u8]> {
        if at > self.size || len > self.size - at || self.status.is_err() {
            return None;
        }
        if at < self.start || at + len > self.start + self.buffer.len() {
            self.start = at;
            self.buffer = vec![0; len.max(Knob::WalReadBytes.or(PIECE_BYTES)).min(self.size - at)];
            self.status = self.disk.read_at(&self.name, at as u64, &mut self.buffer);
            self.status.as_ref().ok()?;
        }
        Some(&self.buffer[at - self.start..at - self.start + len])
    }
}
