//! Serves many small, consecutive reads of a file with few system calls.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// The limit on the bytes that are read at once. They should stay in the processor's cache until they are used.
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// A larger read is not buffered, because copying it would cost more than its system call.
const READ_BYTES_MAX: usize = 16 << 10;

/// A part of a file that does not change. It doubles while reads are consecutive, so random reads take no extra bytes.
#[derive(Default)]
pub(crate) struct ReadAhead {
    start: u64,
    buffer: Vec<u8>,
}

impl std::fmt::Debug for ReadAhead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadAhead").finish_non_exhaustive()
    }
}

impl ReadAhead {
    /// Reads exactly `len` bytes at `offset`. It does not read ahead beyond `file_bytes`.
    pub(crate) fn read(&mut self, file: &File, file_bytes: u64, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let rest = offset.checked_sub(self.start).and_then(|at| self.buffer.get(usize::try_from(at).ok()?..));
        if let Some(bytes) = rest.and_then(|rest| rest.get(..len)) {
            return Ok(bytes.to_vec());
        }
        if len > READ_BYTES_MAX {
            let mut bytes = vec![0; len];
            return file.read_exact_at(&mut bytes, offset).map(|()| bytes);
        }
        let wanted = if rest.is_some() { BUFFER_BYTES_MAX.min(2 * self.buffer.len()) } else { 0 };
        let left = usize::try_from(file_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.resize(wanted.min(left).max(len), 0);
        file.read_exact_at(&mut buffer, offset)?;
        *self = Self { start: offset, buffer };
        Ok(self.buffer[..len].to_vec())
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::rng::Rng;

    use super::*;

    #[test]
    fn reads_in_any_order_return_the_bytes_of_the_file() {
        const BYTES: usize = 400_000;
        let (file, mut rng, mut reader) = (tempfile::tempfile().unwrap(), Rng::new(1), ReadAhead::default());
        let content: Vec<u8> = (0..BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        file.write_all_at(&content, 0).unwrap();
        let (mut below, mut at) = (|end: usize| usize::try_from(rng.below(end as u64)).unwrap(), 0);
        for _ in 0..2000 {
            let len = below(READ_BYTES_MAX + 1000);
            let found = reader.read(&file, BYTES as u64, at as u64, len).ok();
            assert!(found.as_deref() == content.get(at..at + len), "{len} bytes at {at}");
            at = if found.is_none() || below(20) == 0 { below(BYTES) } else { at + len * below(2) };
        }
    }
}
