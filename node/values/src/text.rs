//! Makes text and binary data safe to show.

use std::fmt::Write as _;

/// A hex dump ends after this many bytes.
const DUMP_BYTES_MAX: usize = 64 << 10;
const DUMP_WIDTH: usize = 16;

/// Whether `c` controls a terminal, breaks the line or changes the direction of the text.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes control characters other than newlines and tabs, in a form that strings of both JSON and YAML accept.
/// Stops before the result exceeds `bytes_max`, and also returns whether it has stopped early.
pub(crate) fn escape(text: &str, bytes_max: usize) -> (String, bool) {
    let mut escaped = String::with_capacity(text.len().min(bytes_max));
    for c in text.chars() {
        let length = escaped.len();
        match c {
            '\r' => escaped.push_str("\\r"),
            _ if is_control(c) && !matches!(c, '\n' | '\t') => {
                write!(escaped, "\\u{:04x}", u32::from(c)).expect("a string accepts any text");
            }
            _ => escaped.push(c),
        }
        if escaped.len() > bytes_max {
            escaped.truncate(length);
            return (escaped, true);
        }
    }
    (escaped, false)
}

/// Returns the start of a name from a value, escaped so that it fits in one line.
pub(crate) fn label(name: &str) -> String {
    const CHARS_MAX: usize = 256;
    escape(&String::from_iter(name.chars().take(CHARS_MAX)), usize::MAX).0.replace('\n', "\\n")
}

/// Returns lines with an offset, the bytes in hexadecimal, and the printable ones as text.
pub(crate) fn hex_dump(bytes: &[u8]) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(DUMP_BYTES_MAX));
    let lines = shown.chunks(DUMP_WIDTH).enumerate().map(|(index, row)| {
        let digits = String::from_iter(row.iter().map(|byte| format!("{byte:02x} ")));
        let text = row.iter().map(|byte| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '.' });
        format!("{:04x}  {digits:width$} {}", index * DUMP_WIDTH, String::from_iter(text), width = 3 * DUMP_WIDTH)
    });
    let note = (!rest.is_empty()).then(|| format!("# {} more bytes are not shown.", rest.len()));
    Vec::from_iter(lines.chain(note)).join("\n")
}
