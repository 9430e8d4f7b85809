//! Parses a JSON document with serde_json.

use std::cell::Cell;
use std::fmt;
use std::io::{self, Read};
use std::rc::Rc;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::{Budget, Fields, Node, Value, check_new};
use crate::commands::transfer::read::with_line;

pub(super) fn parse(text: &str) -> super::Result<Rc<Node>> {
    let cursor = Cursor { text, offset: Cell::new(0), line: Cell::new(1) };
    let mut parser = serde_json::Deserializer::from_reader(&cursor);
    let root = Seed { cursor: &cursor, budget: &mut Budget::default(), depth: 0 }.deserialize(&mut parser);
    root.and_then(|root| parser.end().map(|()| root)).map_err(|error| with_line(&error))
}

/// The parser's position. serde reports only the value of a number, so its spelling has to be taken from the text.
struct Cursor<'a> {
    text: &'a str,
    offset: Cell<usize>,
    line: Cell<usize>,
}

impl Read for &Cursor<'_> {
    /// Returns one byte at a time, so that the parser is never more than one byte ahead.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (Some(slot), Some(&byte)) = (buffer.first_mut(), self.text.as_bytes().get(self.offset.get())) else {
            return Ok(0);
        };
        *slot = byte;
        self.offset.update(|offset| offset + 1);
        self.line.update(|line| line + usize::from(byte == b'\n'));
        Ok(1)
    }
}

impl Cursor<'_> {
    /// Returns the text of the number that the parser has just read, together with the byte after it.
    fn number(&self) -> Value {
        let end = self.text.floor_char_boundary(self.offset.get() - 1);
        let start = self.text[..end].trim_end_matches(|c: char| c.is_ascii_digit() || "+-.eE".contains(c)).len();
        Value::Scalar(self.text[start..end].to_owned())
    }
}

struct Seed<'a> {
    cursor: &'a Cursor<'a>,
    budget: &'a mut Budget,
    depth: usize,
}

impl Seed<'_> {
    fn child(&mut self) -> Seed<'_> {
        Seed { cursor: self.cursor, budget: self.budget, depth: self.depth + 1 }
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Rc<Node>;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Rc<Node>, D::Error> {
        self.budget.spend(self.depth).map_err(de::Error::custom)?;
        let line = self.cursor.line.get();
        Ok(Node::new(deserializer.deserialize_any(self)?, line))
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Scalar(String::new()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Scalar(value.to_string()))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Value, E> {
        Ok(self.cursor.number())
    }

    fn visit_u64<E>(self, _: u64) -> Result<Value, E> {
        Ok(self.cursor.number())
    }

    fn visit_f64<E>(self, _: f64) -> Result<Value, E> {
        Ok(self.cursor.number())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Scalar(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut access: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| access.next_element_seed(self.child()).transpose())
            .collect::<Result<_, _>>()
            .map(Value::List)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Fields::new();
        while let Some(name) = access.next_key::<String>()? {
            check_new(&fields, &name).map_err(de::Error::custom)?;
            fields.insert(name, access.next_value_seed(self.child())?);
        }
        Ok(Value::Map(fields))
    }
}
