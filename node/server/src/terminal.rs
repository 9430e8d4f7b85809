//! Prints messages, decides whether a person reads stderr, and makes text safe for a terminal.

use std::fmt::{Display, Write as _};
use std::io::{IsTerminal as _, Write as _, stderr, stdout};
use std::path::Path;

/// Prints a line to stdout. Unlike `println!`, it does not panic on a closed pipe, as in `quorate --help | head`.
pub(crate) fn print(line: impl Display) {
    let _ = writeln!(stdout(), "{line}");
}

/// Prints a line to stderr. Unlike `eprintln!`, it does not panic on a closed pipe.
pub(crate) fn print_error(line: impl Display) {
    let _ = writeln!(stderr(), "{line}");
}

/// Returns whether the program was started through a link or copy named `etcd`.
pub(crate) fn is_called_etcd() -> bool {
    std::env::args_os().next().is_some_and(|path| Path::new(&path).file_name() == Some("etcd".as_ref()))
}

/// Returns whether stderr is a terminal. It is always false under the name `etcd`, because etcd's own tests and other
/// tools run that program on pseudo-terminals and parse its JSON.
pub(crate) fn is_read_by_person() -> bool {
    stderr().is_terminal() && !is_called_etcd()
}

/// Whether `c` controls a terminal, breaks a line or changes the direction of text.
fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters with JSON's `\u` escapes, so JSON keeps its meaning. Tabs and newlines stay.
pub(crate) fn escape_json(line: String) -> String {
    let mut escaped = String::new();
    let mut done = 0;
    for (at, c) in line.char_indices().filter(|(_, c)| !matches!(c, ' '..='~' | '\t' | '\n') && is_control(*c)) {
        let _ = write!(escaped, "{}\\u{:04x}", &line[done..at], u32::from(c)); // Writing to a string cannot fail.
        done = at + c.len_utf8();
    }
    if done == 0 { line } else { escaped + &line[done..] }
}

/// Escapes control characters, because clients and peers choose some of the texts in the log.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_control(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}
