//! Escapes control characters. Any client of a cluster may have chosen a name or a value, and a terminal would execute
//! the escape sequences in it.
//!
//! All text for a terminal passes through [`lines`]: on stdout in [`write_stdout`](crate::print::write_stdout), and on
//! stderr in this module's `eprint!` and `eprintln!`. Newlines pass, so format a name with [`name`], which keeps it from
//! forging a line.

use std::fmt::Write as _;

pub(crate) use quorate_values::is_control;

use crate::terminal::is_read_on;

/// Replaces the standard macro, and escapes control characters if a person reads stderr.
macro_rules! eprint {
    ($($format:tt)*) => { std::eprint!("{}", $crate::escape::on_stderr(&format!($($format)*))) };
}

/// Replaces the standard macro, and escapes control characters if a person reads stderr.
macro_rules! eprintln {
    ($($format:tt)*) => { std::eprintln!("{}", $crate::escape::on_stderr(&format!($($format)*))) };
}

/// `name` with control characters, and bytes that are not UTF-8, written as escapes such as `\n` and `\x1b`.
pub(crate) fn name(name: impl AsRef<[u8]>) -> String {
    escape(name.as_ref(), &[])
}

/// `text`, escaped as a [`name`] except for newlines and tabs.
pub(crate) fn lines(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), &['\n', '\t'])
}

fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            // Writing to a string cannot fail.
            let _ = match c {
                _ if !is_control(c) || kept.contains(&c) => text.write_char(c),
                '\0'..='\x7f' => write!(text, "{}", (c as u8).escape_ascii()),
                _ => write!(text, "\\u{:04x}", u32::from(c)),
            };
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// `json` with the same meaning, but with `\u` escapes for the control characters that JSON allows in strings.
pub(crate) fn json(json: &str) -> String {
    json.chars().map(|c| if is_control(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }).collect()
}

/// `text`, escaped as a [`name`] if a person reads stdout.
pub(crate) fn on_stdout(text: &str) -> String {
    if is_read_on(&std::io::stdout()) { name(text) } else { text.to_owned() }
}

/// `message`, escaped as [`lines`] if a person reads stderr.
pub(crate) fn on_stderr(message: &str) -> String {
    if is_read_on(&std::io::stderr()) { lines(message) } else { message.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(name("a\n\x1b]0;t\x07\x7f\u{9b}\u{202e}"), r"a\n\x1b]0;t\x07\x7f\u009b\u202e");
        assert_eq!(name(b"\x9b\xff"), r"\x9b\xff");
        assert_eq!(name(r#"CORP\jdoe "Zoë" 日"#), r#"CORP\jdoe "Zoë" 日"#);
        assert_eq!(lines("a\n\tb\r"), "a\n\tb\\r");
        assert_eq!(json("[\"\u{9b}é\"]"), r#"["\u009bé"]"#);
    }
}
