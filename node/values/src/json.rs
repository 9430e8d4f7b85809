//! Reads and indents JSON.

use std::fmt;

use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::tree::{Budget, DEPTH_MAX, Error, Node, Result};

/// Reads a document that is `depth` levels below the root of its value. Fields keep their order.
pub(crate) fn parse(bytes: &[u8], budget: &mut Budget, depth: usize) -> Result<Node> {
    let (mut reader, mut error) = (serde_json::Deserializer::from_slice(bytes), Error::Malformed);
    let node = Seed { budget, depth, error: &mut error }.deserialize(&mut reader);
    node.and_then(|node| reader.end().map(|()| node)).map_err(|_| error)
}

/// Indents an object or an array. It copies the tokens, because printing a parsed tree would round large numbers.
/// It stops once the result exceeds `bytes_max`.
pub(crate) fn indent(text: &str, bytes_max: usize) -> Result<String> {
    if !text.trim_start().starts_with(['{', '[']) || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return Err(Error::Malformed);
    }
    let (mut out, mut depth, mut is_string, mut is_escape, mut last) = (String::new(), 0, false, false, ' ');
    for c in text.chars() {
        if is_string {
            (is_string, is_escape) = (is_escape || c != '"', !is_escape && c == '\\');
            out.push(c);
        } else if !c.is_ascii_whitespace() {
            let (has_opened, closes) = (matches!(last, '{' | '['), matches!(c, '}' | ']'));
            depth -= usize::from(closes);
            if has_opened != closes || last == ',' {
                out.push('\n');
                out.extend(std::iter::repeat_n("  ", depth));
            } else if last == ':' {
                out.push(' ');
            }
            out.push(c);
            depth += usize::from(matches!(c, '{' | '['));
            (is_string, last) = (c == '"', c);
        }
        if depth > DEPTH_MAX {
            return Err(Error::TooDeep);
        } else if out.len() > bytes_max {
            break;
        }
    }
    Ok(out)
}

struct Seed<'a> {
    budget: &'a mut Budget,
    depth: usize,
    /// Receives the limit that was exceeded, which serde's errors cannot carry.
    error: &'a mut Error,
}

impl Seed<'_> {
    fn child(&mut self) -> Seed<'_> {
        Seed { budget: self.budget, depth: self.depth + 1, error: self.error }
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Node;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> std::result::Result<Node, D::Error> {
        self.budget.spend(self.depth).inspect_err(|error| *self.error = *error).map_err(de::Error::custom)?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> std::result::Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> std::result::Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> std::result::Result<Node, E> {
        Ok(Node::Integer(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> std::result::Result<Node, E> {
        Ok(Node::Integer(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> std::result::Result<Node, E> {
        Ok(Node::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> std::result::Result<Node, E> {
        Ok(Node::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut access: A) -> std::result::Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self.child())? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut access: A) -> std::result::Result<Node, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = access.next_key()? {
            entries.push((key, access.next_value_seed(self.child())?));
        }
        Ok(Node::Map(entries))
    }
}
