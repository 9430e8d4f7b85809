//! Writes a tree as YAML, in the layout of kubectl.

mod lines;

use std::io;

use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};

use crate::text::is_control;
use crate::tree::Node;

/// The plain words that YAML 1.1 or 1.2 does not read as strings, in lower case.
const KEYWORDS: &[&str] = &[
    "", "~", "<<", "=", "null", "true", "false", "y", "n", "yes", "no", "on", "off", ".inf", "+.inf", "-.inf", ".nan",
];

/// Returns a document without its final newline. It stops once the result exceeds `bytes_max`.
///
/// Any remaining control characters are in double quotes, so the caller can escape them without changing the meaning.
pub(crate) fn write(node: &Node, bytes_max: usize) -> String {
    let mut out = Limited {
        bytes: Vec::new(),
        bytes_max: bytes_max.saturating_add(1),
        uses_stand_ins: !lines::has_stand_in(node),
    };
    // The events are valid, so an error means that the output has reached its limit.
    if document(&mut out, node).is_ok() && out.bytes.ends_with(b"\n") {
        out.bytes.pop();
    }
    String::from_utf8_lossy(&out.bytes).into_owned()
}

fn document(out: &mut Limited, node: &Node) -> libyaml_safer::Result<()> {
    let uses_stand_ins = out.uses_stand_ins;
    let mut emitter = Emitter::new();
    emitter.set_output(out);
    emitter.set_unicode(true);
    emitter.set_width(-1);
    emitter.emit(Event::stream_start(Encoding::Utf8))?;
    emitter.emit(Event::document_start(None, &[], true))?;
    emit(&mut emitter, node, 0, uses_stand_ins)?;
    emitter.emit(Event::document_end(true))
}

fn emit(emitter: &mut Emitter<'_>, node: &Node, depth: usize, uses_stand_ins: bool) -> libyaml_safer::Result<()> {
    let plain = |text: &str| Event::scalar(None, None, text, true, true, ScalarStyle::Plain);
    match node {
        Node::Null => emitter.emit(plain("null")),
        Node::Bool(value) => emitter.emit(plain(&value.to_string())),
        Node::Integer(number) => emitter.emit(plain(&number.to_string())),
        Node::Float(number) => emitter.emit(plain(&float(*number))),
        Node::Text(text) if uses_stand_ins && text.contains('\n') => emitter.emit(multiline(text, depth)),
        Node::Text(text) => emitter.emit(string(text)),
        Node::List(items) => {
            emitter.emit(Event::sequence_start(None, None, true, SequenceStyle::Block))?;
            items.iter().try_for_each(|item| emit(emitter, item, depth + 1, uses_stand_ins))?;
            emitter.emit(Event::sequence_end())
        }
        Node::Map(entries) => {
            emitter.emit(Event::mapping_start(None, None, true, MappingStyle::Block))?;
            for (key, value) in entries {
                emitter.emit(string(key))?;
                emit(emitter, value, depth + 1, uses_stand_ins)?;
            }
            emitter.emit(Event::mapping_end())
        }
    }
}

/// Formats a number so that YAML 1.1 reads it too, which needs a point and a signed exponent.
fn float(number: f64) -> String {
    let text = format!("{number:?}");
    match text.split_once('e') {
        _ if !number.is_finite() => text.replace("inf", ".inf").replace("NaN", ".nan"),
        None => text,
        Some((digits, exponent)) => {
            let point = if digits.contains('.') { "" } else { ".0" };
            format!("{digits}{point}e{}{exponent}", if exponent.starts_with('-') { "" } else { "+" })
        }
    }
}

/// The emitter adds the quotes that the syntax needs. It does not know which words would change their type.
fn string(text: &str) -> Event {
    let style = if text.contains(|c| is_control(c) && c != '\n') || may_change_type(text) {
        ScalarStyle::DoubleQuoted
    } else if text.contains('\n') {
        ScalarStyle::Literal
    } else {
        ScalarStyle::Any
    };
    Event::scalar(None, None, text, true, true, style)
}

fn multiline(text: &str, depth: usize) -> Event {
    match lines::for_block(text) {
        Some(block) => Event::scalar(None, None, &block, true, true, ScalarStyle::Literal),
        None => Event::scalar(None, None, &lines::for_quotes(text, depth), true, true, ScalarStyle::DoubleQuoted),
    }
}

/// Whether a parser might read `text` as a number, a time, a boolean or null.
fn may_change_type(text: &str) -> bool {
    let unsigned = text.trim_start_matches(['+', '-']).to_ascii_lowercase();
    let is_numeric = unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && (unsigned.chars().all(|c| c.is_ascii_digit() || "+-._: etz".contains(c))
            || ["0b", "0o", "0x"].iter().any(|radix| unsigned.starts_with(radix)));
    is_numeric || KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// A buffer that refuses further writes once it exceeds `bytes_max`.
struct Limited {
    bytes: Vec<u8>,
    bytes_max: usize,
    uses_stand_ins: bool,
}

impl io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if !self.uses_stand_ins {
            return self.bytes.write(bytes);
        }
        // The emitter writes whole characters.
        let restored = String::from_iter(String::from_utf8_lossy(bytes).chars().map(lines::restore));
        self.bytes.extend_from_slice(restored.as_bytes());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
