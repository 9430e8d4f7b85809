//! Recognizes the text that may precede an export.
//!
//! A remote terminal, as with `ssh -t`, has only one output. A password prompt or a warning then ends up in the file.

use std::io::{self, Read};

use super::FORMAT;

/// The header of an export must start within this many bytes.
const BYTES_MAX: u64 = 64 << 10;
/// Text with one of these is the rest of other data or of a failed command, so it is never ignored.
const SIGNIFICANT: [&str; 5] = ["\"key", "\"value", "\"format\"", "\"header\"", "Error:"];

/// Replaces the text before the header with spaces, which keeps the line numbers. Also returns whether there was any.
pub(super) fn blank(mut source: impl Read) -> io::Result<(impl Read, bool)> {
    let mut start = Vec::new();
    source.by_ref().take(BYTES_MAX).read_to_end(&mut start)?;
    let length = find(&start, &format!("{{\"format\":\"{FORMAT}\"")).unwrap_or(0);
    let preamble = &mut start[..length];
    let is_ignored = !preamble.trim_ascii().is_empty() && SIGNIFICANT.iter().all(|text| find(preamble, text).is_none());
    if is_ignored {
        preamble.split_mut(|byte| *byte == b'\n').for_each(|line| line.fill(b' '));
    }
    Ok((io::Cursor::new(start).chain(source), is_ignored))
}

/// Whether input that begins with `start` is a file to import, and has no password in its first line.
pub(super) fn is_data(start: &[u8]) -> bool {
    const STARTS: [&[u8]; 9] =
        [b"{\"", b"{\n", b"{\r", b"{ ", b"{\0", b"\0{", b"\xef\xbb\xbf{", b"\xff\xfe", b"\xfe\xff"];
    let start = start.trim_ascii_start();
    let first_line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
    STARTS.iter().any(|it| start.starts_with(it))
        || ["Password: ", "Warning: "].iter().any(|message| find(first_line, message).is_some())
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}
