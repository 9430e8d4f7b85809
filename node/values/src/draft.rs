//! Turns a value into text that any editor keeps intact, and the edited text back into a value.

use std::fmt::Write as _;

use crate::text::is_control;

/// How the text in an editor stands for a value. The text has only line feeds, tabs and printable characters, because
/// editors change or hide other bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notation {
    /// Whether `\xNN` stands for a byte, and `\\` for a backslash. Any other backslash stands for itself.
    pub is_escaped: bool,
    /// Whether a line feed stands for CRLF.
    pub has_crlf: bool,
}

impl Notation {
    /// Returns the plainest notation that can show `value`.
    pub fn of(value: &[u8]) -> Self {
        let mut terminated =
            value.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")).peekable();
        let has_crlf = terminated.peek().is_some() && terminated.all(|line| line.ends_with(b"\r\n"));
        let plain = Self { is_escaped: false, has_crlf };
        let is_plain = plain.lines(value).all(|line| str::from_utf8(line).is_ok_and(|line| !line.contains(is_odd)));
        Self { is_escaped: !is_plain, has_crlf }
    }

    /// Returns a notation that can show both values. If their line endings differ, it escapes the carriage returns.
    pub fn of_both(first: &[u8], second: &[u8]) -> Self {
        let (first, second) = (Self::of(first), Self::of(second));
        let is_escaped = first.is_escaped || second.is_escaped || first.has_crlf != second.has_crlf;
        Self { is_escaped, has_crlf: first.has_crlf && second.has_crlf }
    }

    /// Returns the notation and the text of `value`.
    pub fn open(value: &[u8]) -> (Self, String) {
        let notation = Self::of(value);
        (notation, notation.show(value))
    }

    /// Returns the text of `value`, which this notation must be able to show.
    pub(crate) fn show(self, value: &[u8]) -> String {
        let show = |line| if self.is_escaped { escape(line) } else { String::from_utf8_lossy(line).into_owned() };
        Vec::from_iter(self.lines(value).map(show)).join("\n")
    }

    /// Returns the value that `text` stands for. An editor may have saved its lines with CRLF.
    pub fn save(self, text: &str) -> Vec<u8> {
        let text = text.replace("\r\n", "\n");
        let read = |line: &str| if self.is_escaped { unescape(line.as_bytes()) } else { line.as_bytes().to_vec() };
        Vec::from_iter(text.split('\n').map(read)).join(self.line_ending())
    }

    fn line_ending(self) -> &'static [u8] {
        if self.has_crlf { b"\r\n" } else { b"\n" }
    }

    /// Returns the lines of `value` without their endings. The last line is empty after a final line ending.
    fn lines(self, value: &[u8]) -> impl Iterator<Item = &[u8]> {
        let lines = value.split_inclusive(|byte| *byte == b'\n');
        let lines = lines.map(move |line| line.strip_suffix(self.line_ending()).unwrap_or(line));
        lines.chain(value.ends_with(b"\n").then_some(&[][..]))
    }
}

/// Whether an editor may drop, hide or obey `c`. That includes the marks of direction and the byte order mark.
fn is_odd(c: char) -> bool {
    c != '\t' && is_control(c) || matches!(c, '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
}

fn escape(line: &[u8]) -> String {
    fn push_bytes(text: &mut String, bytes: &[u8]) {
        for byte in bytes {
            write!(text, "\\x{byte:02x}").expect("a string accepts any text");
        }
    }
    let mut text = String::with_capacity(line.len());
    for chunk in line.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                _ if is_odd(c) => push_bytes(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                _ => text.push(c),
            }
        }
        push_bytes(&mut text, chunk.invalid());
    }
    text
}

fn unescape(mut line: &[u8]) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let mut bytes = Vec::with_capacity(line.len());
    while let [first, rest @ ..] = line {
        let escaped = match line {
            [b'\\', b'\\', rest @ ..] => Some((b'\\', rest)),
            [b'\\', b'x', high, low, rest @ ..] => {
                digit(high).zip(digit(low)).map(|(high, low)| (high << 4 | low, rest))
            }
            _ => None,
        };
        let (byte, rest) = escaped.unwrap_or((*first, rest));
        bytes.push(byte);
        line = rest;
    }
    bytes
}
