//! Reads a text file in the encodings that editors and shells write.

use std::cell::Cell;
use std::io::{self, BufReader, Read};

use crate::progress::Progress;

/// Returns the text of `source` in UTF-8, without a byte order mark. PowerShell 5 writes UTF-16 for `>`.
pub(super) fn utf8<'a>(mut source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    source.by_ref().take(3).read_to_end(&mut start)?;
    let (mark, unit): (usize, Option<Unit>) = match start[..] {
        [0xef, 0xbb, 0xbf] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [b'{', 0, ..] => (0, Some(u16::from_le_bytes)),
        [0, b'{', ..] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    let rest = io::Cursor::new(start.split_off(mark)).chain(source);
    Ok(match unit {
        Some(unit) => Box::new(Utf16 { bytes: BufReader::new(rest).bytes(), unit, pending: Vec::new() }),
        None => Box::new(rest),
    })
}

type Unit = fn([u8; 2]) -> u16;

struct Utf16<R> {
    bytes: io::Bytes<BufReader<R>>,
    unit: Unit,
    /// The converted bytes that have not been returned yet.
    pending: Vec<u8>,
}

impl<R: Read> Utf16<R> {
    fn next_unit(&mut self) -> io::Result<Option<u16>> {
        const LONE_SURROGATE: u16 = 0xdc00;
        let Some(first) = self.bytes.next().transpose()? else { return Ok(None) };
        Ok(Some(self.bytes.next().transpose()?.map_or(LONE_SURROGATE, |second| (self.unit)([first, second]))))
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pending.len() < buffer.len()
            && let Some(first) = self.next_unit()?
        {
            let second = if (0xd800..0xdc00).contains(&first) { self.next_unit()? } else { None };
            match char::decode_utf16([first].into_iter().chain(second)).next() {
                Some(Ok(c)) => self.pending.extend(c.encode_utf8(&mut [0; 4]).bytes()),
                // This byte is invalid in UTF-8, so the parser reports the damage with its line.
                _ => self.pending.push(0xff),
            }
        }
        let length = self.pending.as_slice().read(buffer)?;
        self.pending.drain(..length);
        Ok(length)
    }
}

/// Shows the progress of reading, and stops a line that would fill the memory.
pub(super) struct Metered<'a, R> {
    pub(super) source: R,
    pub(super) progress: &'a Progress,
    pub(super) position: u64,
    /// The number of bytes that may still be read. The parser resets it after each key.
    pub(super) allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.position += length as u64;
        self.progress.set(self.position);
        let left = self.allowance.get().checked_sub(length as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("an entry is far larger than --max-request-bytes"))?);
        Ok(length)
    }
}
