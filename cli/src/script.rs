//! Reads values and the scripts of `txn` and `watch -i` from stdin, within a size limit.

use std::io::{BufRead, BufReader, IsTerminal as _, Read as _, Stdin};

use quorate_system::secrets::HIDDEN;

use crate::failure::{Failure, Result};
use crate::flags::Word;
use crate::go;
use crate::terminal::{is_read_on, may_show_values};

/// The size limit of a script, or of a value on stdin, unless `--max-request-bytes` allows a larger request.
pub(crate) const INPUT_MAX: usize = 16 << 20;

/// An error message shows at most this many bytes of a line.
pub(crate) const SHOWN_MAX: usize = 1000;

/// Reads a value of at most `limit` bytes from stdin.
pub(crate) fn read_value(limit: u64) -> Result<Vec<u8>> {
    if is_read_on(&std::io::stdin()) && is_read_on(&std::io::stderr()) {
        eprintln!("Type the value, then press Ctrl-D on an empty line to finish.");
    }
    let mut value = Vec::new();
    let read = std::io::stdin().take(limit + 1).read_to_end(&mut value);
    read.map_err(|error| Failure::bad_args(format!("cannot read the value: {}", go::system_error(&error))))?;
    if value.len() as u64 > limit {
        return Err(Failure::error(format!("the value is longer than the limit of {limit} bytes")));
    }
    Ok(value)
}

/// A script that is being read.
pub(crate) struct Script<R> {
    input: R,
    limit: usize,
    /// Bytes that count against the limit.
    used: usize,
    lines_read: usize,
}

impl<R: BufRead> Script<R> {
    /// A script of at most `limit` bytes.
    pub(crate) fn new(input: R, limit: usize) -> Self {
        Self { input, limit, used: 0, lines_read: 0 }
    }

    /// The number of the line that was read last, counted from 1.
    pub(crate) fn line_number(&self) -> usize {
        self.lines_read
    }

    /// The next line, with its newline if it has one. The line is empty at the end of the input.
    pub(crate) fn line(&mut self) -> Result<Vec<u8>> {
        let mut line = Vec::new();
        let room = (self.limit - self.used) as u64;
        let read = (&mut self.input).take(room.saturating_add(1)).read_until(b'\n', &mut line);
        read.map_err(|error| Failure::invalid_input(go::system_error(&error)))?;
        if line.len() as u64 > room {
            return Err(Failure::invalid_input(format!("the input is longer than the limit of {} bytes", self.limit)));
        }
        self.used += line.len();
        self.lines_read += 1;
        if self.lines_read == 1 {
            if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
                return Err(Failure::invalid_input("the input is encoded as UTF-16: save it as UTF-8"));
            }
            // Windows editors write a byte order mark.
            if line.starts_with(b"\xef\xbb\xbf") {
                line.drain(..3);
            }
        }
        Ok(line)
    }

    /// Stops counting the lines read so far against the limit.
    pub(crate) fn reset_limit(&mut self) {
        self.used = 0;
    }
}

impl Script<BufReader<Stdin>> {
    /// The script on stdin.
    pub(crate) fn on_stdin(limit: usize) -> Self {
        Self::new(BufReader::with_capacity(64 << 10, std::io::stdin()), limit)
    }

    /// Skips white space and returns the start of any text that has already arrived after it. Does not wait for more
    /// input, because a program may keep the pipe open until it has the reply.
    pub(crate) fn unread_text(&mut self) -> Result<Option<Vec<u8>>> {
        let stdin = std::io::stdin();
        // A device such as `/dev/null` cannot report a count.
        let has_more = || rustix::io::ioctl_fionread(&stdin).is_ok_and(|count| count > 0);
        while !stdin.is_terminal() && self.used <= self.limit && (!self.input.buffer().is_empty() || has_more()) {
            let buffer = self.input.fill_buf().map_err(|error| Failure::invalid_input(go::system_error(&error)))?;
            if let Some(text) = buffer.split(|byte| *byte == b'\n').map(trim).find(|line| !line.is_empty()) {
                return Ok(Some(text.to_vec()));
            }
            let count = buffer.len();
            if count == 0 {
                break;
            }
            self.input.consume(count);
            self.used += count;
        }
        Ok(None)
    }
}

/// `line` without Unicode white space at its ends. The line need not be UTF-8. (Go: strings.TrimSpace)
pub(crate) fn trim(line: &[u8]) -> &[u8] {
    let first = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let line = &line[first.len() - first.trim_start().len()..];
    let last = line.utf8_chunks().last().filter(|chunk| chunk.invalid().is_empty()).map_or("", |chunk| chunk.valid());
    &line[..line.len() - (last.len() - last.trim_end().len())]
}

/// `line` as an error message shows it: shortened if it is very long.
pub(crate) fn shown(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(&line[..line.len().min(SHOWN_MAX)]);
    if line.len() > SHOWN_MAX { format!("{text}...") } else { text.into_owned() }
}

/// Returns `text` as [`shown`] does, unless the message must not quote a value, which any part of a malformed line may be.
pub(crate) fn echoed(text: &[u8]) -> String {
    if may_show_values() { shown(text) } else { HIDDEN.to_owned() }
}

/// Refuses a line with more than two `arguments`, unless the third starts a comment. etcdctl ignores the extra
/// arguments, so it stores `hello` for `put key hello world`.
pub(crate) fn check_argument_count(arguments: &[Word], line: &[u8]) -> Result<()> {
    match arguments.get(2) {
        Some(extra) if !extra.starts_with(b"#") => Err(Failure::invalid_input(format!(
            "too many arguments: {} (put quotes around a key or value that contains spaces)",
            echoed(line)
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_covers_all_lines_since_the_last_reset() {
        let mut script = Script::new(&b"ab\ncd\nef\ngh\ni"[..], 6);
        assert_eq!([script.line().unwrap(), script.line().unwrap()], [b"ab\n", b"cd\n"]);
        script.reset_limit();
        assert_eq!([script.line().unwrap(), script.line().unwrap()], [b"ef\n", b"gh\n"]);
        assert_eq!(script.line().unwrap_err().message.unwrap(), "the input is longer than the limit of 6 bytes");
    }

    #[test]
    fn a_byte_order_mark_is_skipped_and_utf16_is_refused() {
        assert_eq!(Script::new("\u{feff}a\n".as_bytes(), 99).line().unwrap(), b"a\n");
        assert!(Script::new(&b"\xff\xfe\n\0"[..], 99).line().unwrap_err().message.unwrap().contains("UTF-16"));
    }

    #[test]
    fn trimming_keeps_bytes_that_are_not_utf8() {
        assert_eq!(trim(b"\xc2\xa0 \xff a \xa0 \r\n"), b"\xff a \xa0");
        assert_eq!(trim(b" a \xff"), b"a \xff");
        assert_eq!(trim(b" \t\r\n"), b"");
    }
}
