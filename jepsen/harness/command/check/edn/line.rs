//! Parses one line of a `history.edn`, which must contain exactly one value.

use anyhow::{anyhow, ensure};
use clojure_reader::edn::{self, Edn};

/// The deepest nesting of collections and tags. Jepsen's events use fewer than 10 levels.
const DEPTH_MAX: usize = 64;
/// The largest [`Shape::values`] of a line. A read of a set with a million elements must fit.
const VALUES_MAX: usize = 2_000_000;
/// A map or a set needs as much memory as this many other values, even if it has only one element.
const VALUES_PER_MAP: usize = 25;

/// Returns whether `text` contains only white space and a comment.
pub(super) fn is_blank(text: &str) -> bool {
    let rest = text.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
    // A carriage return ends a comment, so an event could follow it.
    rest.is_empty() || rest.starts_with(';') && !rest.contains('\r')
}

/// Returns the value on `line`. An error message continues the sentence "line N".
pub(super) fn parse(line: &str) -> anyhow::Result<Edn<'_>> {
    let too_deep = || format!("is nested more than {DEPTH_MAX} levels deep");
    // The parser needs memory for each value and each open bracket, so those are counted first.
    let Shape { depth, values } = Shape::of(line);
    ensure!(depth <= DEPTH_MAX, too_deep());
    ensure!(values <= VALUES_MAX, "has more than {VALUES_MAX} values");
    let (value, rest) = edn::read(line).map_err(|error| anyhow!("is not EDN: {error}"))?;
    ensure!(is_blank(rest), "has text after its event: put each event on a line of its own");
    ensure!(fits(&value, DEPTH_MAX), too_deep());
    Ok(value)
}

/// The measures of a line that determine the memory for parsing it.
struct Shape {
    /// The greatest number of open brackets outside strings.
    depth: usize,
    /// The number of values, where a map or a set counts as [`VALUES_PER_MAP`].
    values: usize,
}

impl Shape {
    fn of(line: &str) -> Self {
        let mut shape = Self { depth: 0, values: 0 };
        let (mut depth, mut in_string, mut in_word) = (0_usize, false, false);
        let mut chars = line.chars();
        while let Some(c) = chars.next() {
            let continues_word = std::mem::take(&mut in_word);
            match c {
                '\\' => {
                    chars.next();
                    shape.values += usize::from(!in_string);
                }
                '"' => {
                    in_string = !in_string;
                    shape.values += usize::from(in_string);
                }
                _ if in_string || c.is_whitespace() || c == ',' => {}
                '(' | '[' | '{' => {
                    depth += 1;
                    shape.values += if c == '{' { VALUES_PER_MAP } else { 1 };
                }
                ')' | ']' | '}' => depth = depth.saturating_sub(1),
                _ => {
                    in_word = true;
                    // These characters may start a value without a space before it.
                    shape.values += usize::from(!continues_word || "#:^'".contains(c));
                }
            }
            shape.depth = shape.depth.max(depth);
        }
        shape
    }
}

/// Returns the number of values in `value`, where a map or a set counts as [`VALUES_PER_MAP`].
pub(super) fn count(value: &Edn<'_>) -> usize {
    match value {
        Edn::Vector(items) | Edn::List(items) => 1 + items.iter().map(count).sum::<usize>(),
        Edn::Set(items) => VALUES_PER_MAP + items.iter().map(count).sum::<usize>(),
        Edn::Map(entries) => {
            VALUES_PER_MAP + entries.iter().map(|(key, value)| count(key) + count(value)).sum::<usize>()
        }
        Edn::Tagged(_, item) => 1 + count(item),
        _ => 1,
    }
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

    #[test]
    fn the_values_of_a_line_are_counted_before_they_are_parsed() {
        assert_eq!(Shape::of(r#"{:value [10 -2 "a [b"], :f :read}"#).values, VALUES_PER_MAP + 7);
        for item in ["1 ".repeat(VALUES_MAX), "[]".repeat(VALUES_MAX), "#{1}".repeat(VALUES_MAX / VALUES_PER_MAP)] {
            assert_eq!(parse(&format!("[{item}]")).unwrap_err().to_string(), "has more than 2000000 values");
        }
    }
}
