//! Parses one line of a `history.edn`, which must contain exactly one value.

use anyhow::{anyhow, ensure};
use clojure_reader::edn::{self, Edn};

/// The deepest nesting of collections and tags. Jepsen's events use fewer than 10 levels.
const DEPTH_MAX: usize = 64;

/// Returns whether `text` contains only white space and a comment.
pub(super) fn is_blank(text: &str) -> bool {
    let rest = text.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
    // A carriage return ends a comment, so an event could follow it.
    rest.is_empty() || rest.starts_with(';') && !rest.contains('\r')
}

/// Returns the value on `line`. An error message continues the sentence "line N".
pub(super) fn parse(line: &str) -> anyhow::Result<Edn<'_>> {
    let too_deep = || format!("is nested more than {DEPTH_MAX} levels deep");
    // The parser needs memory for each open bracket, so those are counted first.
    ensure!(bracket_depth(line) <= DEPTH_MAX, too_deep());
    let (value, rest) = edn::read(line).map_err(|error| anyhow!("is not EDN: {error}"))?;
    ensure!(is_blank(rest), "has text after its event: put each event on a line of its own");
    ensure!(fits(&value, DEPTH_MAX), too_deep());
    Ok(value)
}

/// Returns the greatest number of open brackets outside strings.
fn bracket_depth(line: &str) -> usize {
    let (mut depth, mut deepest, mut in_string) = (0_usize, 0, false);
    let mut bytes = line.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => in_string = !in_string,
            b'(' | b'[' | b'{' if !in_string => depth += 1,
            b')' | b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Returns whether `value` has at most this many levels of collections and tags.
fn fits(value: &Edn<'_>, levels: usize) -> bool {
    let inner = |item: &Edn<'_>| levels > 0 && fits(item, levels - 1);
    match value {
        Edn::Vector(items) | Edn::List(items) => items.iter().all(inner),
        Edn::Set(items) => items.iter().all(inner),
        Edn::Map(entries) => entries.iter().all(|(key, value)| inner(key) && inner(value)),
        Edn::Tagged(_, item) => inner(item),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_one_value_of_limited_depth() {
        for good in ["{:a 1}", "{:a 1}, ; a comment", &format!("{{:a \"{}\"}}", "[".repeat(100))] {
            assert!(parse(good).is_ok(), "{good}");
        }
        for two in ["{:a 1} {:a 2}", "{:a 1}\r{:a 2}", "{:a 1}]", "{:a 1} ; a comment\r{:a 2}"] {
            assert!(parse(two).unwrap_err().to_string().starts_with("has text after its event"), "{two}");
        }
        for deep in ["[".repeat(1 << 20), "#tag ".repeat(10_000) + "1"] {
            assert_eq!(parse(&deep).unwrap_err().to_string(), "is nested more than 64 levels deep");
        }
    }
}
