//! Formats log lines for a person at a terminal.
//!
//! ```text
//! Jan 31 23:59:59 warn  lost the stream to a peer peer=8211f1d0f64f3269 reason="connection refused"
//! ```

use std::fmt::Write as _;

use serde_json::Value;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, UtcOffset};

use super::Fields;
use crate::terminal::escape;

const TIME: &[BorrowedFormatItem<'_>] = format_description!("[month repr:short] [day] [hour]:[minute]:[second]");

// ANSI codes for the style of a text.
const BOLD: u8 = 1;
const DIM: u8 = 2;
const RED: u8 = 31;
const YELLOW: u8 = 33;
const CYAN: u8 = 36;

/// The settings of the format.
pub(super) struct Readable {
    offset: UtcOffset,
    has_color: bool,
}

impl Readable {
    /// Uses the local time zone, and color unless the environment disables it. See <https://no-color.org>.
    pub(super) fn new() -> Self {
        let variable = |name| std::env::var_os(name).unwrap_or_default();
        Self {
            offset: UtcOffset::current_local_offset().unwrap_or(UtcOffset::UTC),
            has_color: variable("NO_COLOR").is_empty() && variable("TERM") != "dumb",
        }
    }

    /// Returns the lines for one event, each with its newline. The result is empty for a hidden event.
    pub(super) fn lines(&self, level: &str, now: OffsetDateTime, mut fields: Fields) -> String {
        match fields.readable.take() {
            Some(text) if text.is_empty() => return String::new(),
            Some(text) => (fields.message, fields.rest) = (text, serde_json::Map::new()),
            None => {}
        }
        let mut take = |name| fields.rest.remove(name).map(|value| text_of(&value));
        let (error, advice) = (take("error"), take("advice"));
        let time = now.to_offset(self.offset).format(TIME).expect("the time has all components");
        let style = match level {
            "fatal" | "error" => RED,
            "warn" => YELLOW,
            _ => DIM,
        };
        let (time, level) = (self.paint(DIM, &time), self.paint(style, &format!("{level:5}")));
        let mut text = format!("{time} {level} {}", escape(&fields.message));
        // Writing to a string cannot fail.
        for (name, value) in &fields.rest {
            let _ = write!(text, " {}{}", self.paint(DIM, &format!("{name}=")), word(value));
        }
        if let Some(error) = error {
            let _ = write!(text, "\n  {error}");
        }
        if let Some(advice) = advice {
            let _ = write!(text, "\n  {} {advice}", self.paint(CYAN, "Hint:"));
        }
        if let Some(next_step) = fields.next_step {
            let _ = write!(text, "\n\n{}", self.paint(BOLD, &escape(&next_step)));
        }
        text + "\n"
    }

    fn paint(&self, style: u8, text: &str) -> String {
        if self.has_color { format!("\x1b[{style}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// Returns a value as escaped text, without quotation marks around a string.
fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| escape(&value.to_string()), escape)
}

/// Returns a value as one word. A string is quoted if the reader could not tell where it ends.
fn word(value: &Value) -> String {
    match value.as_str() {
        Some(text) if text.is_empty() || text.contains([' ', '"']) => escape(&value.to_string()),
        _ => text_of(value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(level: &str, message: &str, rest: Value, fields: Fields) -> String {
        let readable = Readable { offset: UtcOffset::from_hms(1, 0, 0).unwrap(), has_color: false };
        let rest = serde_json::from_value(rest).unwrap();
        readable.lines(level, OffsetDateTime::UNIX_EPOCH, Fields { message: message.to_owned(), rest, ..fields })
    }

    #[test]
    fn fields_follow_the_message_and_an_error_has_its_own_line() {
        let rest = json!({"advice": "Wait.", "error": "no space", "n": 3, "peer": "m2", "reason": "a b"});
        assert_eq!(
            lines("warn", "lost", rest, Fields::default()),
            "Jan 01 01:00:00 warn  lost n=3 peer=m2 reason=\"a b\"\n  no space\n  Hint: Wait.\n"
        );
    }

    #[test]
    fn an_event_can_be_reworded_or_hidden() {
        let with = |text: &str| {
            lines("info", "etcd", json!({"n": 3}), Fields { readable: Some(text.to_owned()), ..Fields::default() })
        };
        assert_eq!(with("plain"), "Jan 01 01:00:00 info  plain\n");
        assert_eq!(with(""), "");
    }

    #[test]
    fn texts_from_clients_cannot_control_the_terminal() {
        let evil = "\x1b]0;x\x07\n\u{9b}\u{202e}";
        let rest = json!({"error": evil, "key": evil, "list": [evil], "quoted": format!("a {evil}")});
        let text = lines("info", evil, rest, Fields::default());
        assert_eq!(text.matches(|c: char| !c.is_ascii() || c.is_control()).collect::<Vec<_>>(), ["\n", "\n"]);
    }
}
