//! Parses a JSON value that is expected to have few parts. A [`Value`] can need a hundred times the memory of its text,
//! so a limit on the size of a file is not enough.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The most values that one [`Budget`] allows, including lists and objects.
const VALUES_MAX: usize = 100_000;

/// Counts the values that were parsed through a reference to it, and fails at the first one beyond the limit.
#[derive(Default)]
pub(crate) struct Budget {
    used: Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for &Budget {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.used.set(self.used.get() + 1);
        if self.used.get() > VALUES_MAX {
            let text = format!("an object has more than {VALUES_MAX} values, so this is another kind of JSON file");
            return Err(D::Error::custom(text));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &Budget {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| access.next_element_seed(self).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = access.next_key()? {
            fields.insert(name, access.next_value_seed(self)?);
        }
        Ok(fields.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_parsed_unchanged_unless_it_has_too_many_parts() {
        let parse = |text: &str| Budget::default().deserialize(&mut serde_json::Deserializer::from_str(text));
        let text = r#"{"a":[null,true,-1,18446744073709551615,0.5,"\n"],"b":{}}"#;
        assert_eq!(parse(text).unwrap().to_string(), text);
        let list = |length: usize| format!("[{}0]", "0,".repeat(length - 1));
        assert!(parse(&list(VALUES_MAX - 1)).is_ok());
        assert!(parse(&list(VALUES_MAX)).unwrap_err().to_string().starts_with("an object has more than 100000"));
    }
}
