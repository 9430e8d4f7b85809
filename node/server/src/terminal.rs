//! Decides whether a person reads stderr, and makes text safe for a terminal.

use std::io::{IsTerminal as _, stderr};
use std::path::Path;

/// Returns whether the program was started through a link or copy named `etcd`.
pub(crate) fn is_called_etcd() -> bool {
    std::env::args_os().next().is_some_and(|path| Path::new(&path).file_name() == Some("etcd".as_ref()))
}

/// Returns whether stderr is a terminal. It is always false under the name `etcd`, because etcd's own tests and other
/// tools run that program on pseudo-terminals and parse its JSON.
pub(crate) fn is_read_by_person() -> bool {
    stderr().is_terminal() && !is_called_etcd()
}

/// Escapes the characters that control a terminal, break a line or change the direction of text. Clients and peers
/// choose some of the texts in the log.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}
