//! Escapes control characters in names. Any client of a cluster may have chosen a name, and a terminal would execute
//! the escape sequences in it.

use std::fmt::Write as _;

pub(crate) use quorate_values::is_control;

use crate::terminal::is_read_on;

/// `name` with control characters, and bytes that are not UTF-8, written as escapes such as `\n` and `\x1b`.
pub(crate) fn name(name: impl AsRef<[u8]>) -> String {
    let mut text = String::new();
    for chunk in name.as_ref().utf8_chunks() {
        for c in chunk.valid().chars() {
            // Writing to a string cannot fail.
            let _ = match c {
                _ if !is_control(c) => text.write_char(c),
                '\0'..='\x7f' => write!(text, "{}", (c as u8).escape_ascii()),
                _ => write!(text, "\\u{:04x}", u32::from(c)),
            };
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// `text` with its control characters escaped, except for newlines and tabs.
pub(crate) fn lines(text: &str) -> String {
    let line = |line: &str| line.split('\t').map(name).collect::<Vec<_>>().join("\t");
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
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

/// Writes a line to stderr, with control characters escaped if a person reads it.
macro_rules! report {
    ($($format:tt)*) => { eprintln!("{}", $crate::escape::on_stderr(&format!($($format)*))) };
}
pub(crate) use report;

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
