//! Keeps the lines of a text apart, so that a diff of two documents shows only the lines that have changed.
//!
//! The emitter puts a whole text on one quoted line if it has a tab, a space at the end of a line, or a control character.
//! So it gets stand-ins, which are Unicode noncharacters, and [`restore`] replaces them in its output.

use std::ops::RangeInclusive;

use crate::text::is_control;
use crate::tree::Node;

const TAB: char = '\u{fdd0}';
const SPACE: char = '\u{fdd1}';
const BACKSLASH: char = '\u{fdd2}';
const NEWLINE: char = '\u{fdd3}';
const STAND_INS: RangeInclusive<char> = TAB..=NEWLINE;
/// A quoted text stays on one line if its lines would need more bytes than this for their indentation.
const INDENTATION_BYTES_MAX: usize = 1 << 20;

/// Whether the document itself has a character that [`restore`] would replace.
pub(super) fn has_stand_in(node: &Node) -> bool {
    let is_in = |text: &str| text.contains(|c| STAND_INS.contains(&c));
    match node {
        Node::Text(text) => is_in(text),
        Node::List(items) => items.iter().any(has_stand_in),
        Node::Map(entries) => entries.iter().any(|(key, value)| is_in(key) || has_stand_in(value)),
        Node::Null | Node::Bool(_) | Node::Integer(_) | Node::Float(_) => false,
    }
}

/// Returns `text` for a literal block, or `None` if it needs quotes.
pub(super) fn for_block(text: &str) -> Option<String> {
    if text
        .contains(|c| is_control(c) && !matches!(c, '\n' | '\t') || matches!(c, '\u{feff}' | '\u{fffe}' | '\u{ffff}'))
    {
        return None;
    }
    let mut block = text.replace('\t', &TAB.to_string()).replace(" \n", &format!("{SPACE}\n"));
    if block.ends_with(' ') {
        block.pop();
        block.push(SPACE);
    }
    // A parser would take leading white space for indentation.
    (!block.starts_with([TAB, SPACE])).then_some(block)
}

/// Returns `text` for double quotes, with an escaped line break after each newline. It is nested `depth` levels deep.
pub(super) fn for_quotes(text: &str, depth: usize) -> String {
    let indentation = "  ".repeat(depth.max(1));
    if text.lines().count() * indentation.len() > INDENTATION_BYTES_MAX {
        return text.to_owned();
    }
    let mut quoted = String::new();
    for line in text.split_inclusive('\n') {
        if !quoted.is_empty() {
            quoted.extend([BACKSLASH, NEWLINE]);
            quoted += &indentation;
            if line.starts_with(' ') {
                quoted.push(BACKSLASH);
            }
        }
        quoted += line;
    }
    quoted
}

pub(super) fn restore(c: char) -> char {
    match c {
        TAB => '\t',
        SPACE => ' ',
        BACKSLASH => '\\',
        NEWLINE => '\n',
        other => other,
    }
}
