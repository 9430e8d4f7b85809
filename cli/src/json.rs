//! Writes JSON with the same member order and escapes as Go's `encoding/json`.

use std::fmt::{Display, Write as _};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Most objects fit in this many bytes, so they need only one allocation.
const TYPICAL_BYTES: usize = 256;

/// A JSON object under construction; its members keep the order in which they were added.
#[derive(Clone, Debug, Default)]
pub struct Object {
    /// The text without its closing brace. It is empty before the first member.
    text: String,
}

impl Object {
    /// An object without members.
    pub fn new() -> Object {
        Object::default()
    }

    /// Adds member `name`; `json` must be JSON.
    pub(crate) fn raw(mut self, name: &str, json: impl Display) -> Object {
        write!(self.begin(name), "{json}").expect("a string has room");
        self
    }

    /// Begins the member `name`, and returns the text to which its value must be appended.
    fn begin(&mut self, name: &str) -> &mut String {
        if self.text.is_empty() {
            self.text.reserve(TYPICAL_BYTES);
            self.text.push('{');
        } else {
            self.text.push(',');
        }
        push_string(&mut self.text, name);
        self.text.push(':');
        &mut self.text
    }

    /// Adds the member `name` unless `json` is `None`.
    pub fn some(self, name: &str, json: Option<impl Display>) -> Object {
        match json {
            Some(json) => self.raw(name, json),
            None => self,
        }
    }

    /// Adds a number, unless it is zero.
    pub fn number(self, name: &str, number: impl Into<i128>) -> Object {
        let number = number.into();
        self.some(name, (number != 0).then_some(number))
    }

    /// Adds a boolean, unless it is false.
    pub fn flag(self, name: &str, flag: bool) -> Object {
        self.some(name, flag.then_some(true))
    }

    /// Adds a string, unless it is empty.
    pub fn string(self, name: &str, text: &str) -> Object {
        self.some(name, (!text.is_empty()).then(|| string(text)))
    }

    /// Adds bytes in base64, unless they are empty.
    pub fn bytes(mut self, name: &str, data: &[u8]) -> Object {
        if !data.is_empty() {
            push_bytes(self.begin(name), data);
        }
        self
    }

    /// Adds an array, unless it is empty. Every item must be JSON.
    pub fn list(mut self, name: &str, items: impl IntoIterator<Item = impl Display>) -> Object {
        let mut items = items.into_iter().peekable();
        if items.peek().is_some() {
            push_list(self.begin(name), items);
        }
        self
    }

    /// The object's text.
    pub fn build(self) -> String {
        if self.text.is_empty() { "{}".to_owned() } else { self.text + "}" }
    }
}

/// A list of JSON `items`.
pub fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let mut out = String::new();
    push_list(&mut out, items);
    out
}

fn push_list(out: &mut String, items: impl IntoIterator<Item = impl Display>) {
    out.push('[');
    for (position, item) in items.into_iter().enumerate() {
        if position > 0 {
            out.push(',');
        }
        write!(out, "{item}").expect("a string has room");
    }
    out.push(']');
}

/// `data` as a JSON string in base64.
pub fn bytes(data: &[u8]) -> String {
    let mut out = String::new();
    push_bytes(&mut out, data);
    out
}

fn push_bytes(out: &mut String, data: &[u8]) {
    out.push('"');
    STANDARD.encode_string(data, out);
    out.push('"');
}

/// Encodes `text` as a JSON string. As in Go, HTML's special characters are escaped.
pub fn string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    push_string(&mut out, text);
    out
}

fn push_string(out: &mut String, text: &str) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", c as u32));
            }
            _ => out.push(c),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_their_order_and_zero_values_are_left_out() {
        let json = Object::new()
            .number("b", 1u64)
            .number("zero", 0i64)
            .flag("no", false)
            .string("s", "<a&b>\n\"\u{1}")
            .string("empty", "")
            .bytes("k", b"foo")
            .list("l", ["1", "2"])
            .list("none", Vec::<String>::new())
            .raw("a", "null")
            .build();
        assert_eq!(json, r#"{"b":1,"s":"\u003ca\u0026b\u003e\n\"\u0001","k":"Zm9v","l":[1,2],"a":null}"#);
        assert_eq!(Object::new().build(), "{}");
    }
}
