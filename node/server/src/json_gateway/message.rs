//! Converts a message from JSON to protobuf by the rules of Go's protojson, as etcd configures it. Unknown fields and unknown enum
//! names are skipped. A field or oneof that is set twice is an error.
//!
//! Each field is encoded as soon as it has been read, because a tree of the message would need 50 times the size of its text.

use std::borrow::Cow;
use std::fmt;

use axum::body::Bytes;
use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Number;

use crate::telemetry::metrics::refusals::{Limit, count_refusal};

/// The maximum nesting of messages. The protobuf decoder has the same limit.
const DEPTH_MAX: u32 = 100;

/// Reads an object as a message of one type, and returns its encoding.
pub(super) struct MessageReader<'a> {
    descriptor: &'a MessageDescriptor,
    /// The number of messages around this one.
    depth: u32,
}

impl<'a> MessageReader<'a> {
    pub(super) fn new(descriptor: &'a MessageDescriptor) -> Self {
        Self { descriptor, depth: 0 }
    }
}

impl<'de> DeserializeSeed<'de> for MessageReader<'_> {
    type Value = Vec<u8>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for MessageReader<'_> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object for {}", self.descriptor.name())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Vec<u8>, A::Error> {
        if self.depth > DEPTH_MAX {
            count_refusal(Limit::Nesting);
            return Err(A::Error::custom("recursion limit reached"));
        }
        let (mut message, mut seen, mut choices) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(name) = fields.next_key::<Cow<'_, str>>()? {
            let field =
                self.descriptor.get_field_by_json_name(&name).or_else(|| self.descriptor.get_field_by_name(&name));
            let Some(field) = field else {
                fields.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&field.number()) {
                return Err(A::Error::custom(format!("duplicate field {name:?}")));
            }
            seen.push(field.number());
            let reader = FieldReader { field: &field, is_list: field.is_list(), depth: self.depth };
            match fields.next_value_seed(reader)? {
                Parsed::Value(value) if !field.supports_presence() && value.is_default_for_field(&field) => {}
                Parsed::Value(value) => encode(&field, value, &mut message),
                Parsed::List(elements) => message.extend(elements),
                Parsed::Null | Parsed::Unknown => continue,
            }
            if let Some(choice) = field.containing_oneof() {
                if choices.contains(&choice) {
                    let text = format!("error parsing {name:?}, oneof {} is already set", choice.full_name());
                    return Err(A::Error::custom(text));
                }
                choices.push(choice);
            }
        }
        Ok(message)
    }
}

/// Appends `value` to `message`. A nested message is passed as its bytes. The API has no fixed-size or zigzag integers.
fn encode(field: &FieldDescriptor, value: Value, message: &mut Vec<u8>) {
    let number = field.number();
    match value {
        Value::Bool(value) => encoding::bool::encode(number, &value, message),
        Value::I32(value) | Value::EnumNumber(value) => encoding::int32::encode(number, &value, message),
        Value::I64(value) => encoding::int64::encode(number, &value, message),
        Value::U32(value) => encoding::uint32::encode(number, &value, message),
        Value::U64(value) => encoding::uint64::encode(number, &value, message),
        Value::F32(value) => encoding::float::encode(number, &value, message),
        Value::F64(value) => encoding::double::encode(number, &value, message),
        Value::String(value) => encoding::string::encode(number, &value, message),
        Value::Bytes(value) => encoding::bytes::encode(number, &value, message),
        Value::Message(_) | Value::List(_) | Value::Map(_) => unreachable!("the reader builds no tree"),
    }
}

/// The result of parsing a field's value.
enum Parsed {
    Value(Value),
    /// The encoded elements of a list.
    List(Vec<u8>),
    /// `null`, which leaves the field as it is.
    Null,
    /// An enum value that this version does not know: skipped.
    Unknown,
}

/// Reads the value of a field, or one element of a list.
struct FieldReader<'a> {
    field: &'a FieldDescriptor,
    is_list: bool,
    /// The depth of the message that has the field.
    depth: u32,
}

impl FieldReader<'_> {
    fn invalid<E: Error>(&self, value: impl fmt::Display) -> E {
        let kind = match self.field.kind() {
            Kind::Enum(_) => "enum".to_owned(),
            Kind::Message(_) => "message".to_owned(),
            scalar => format!("{scalar:?}"),
        };
        E::custom(format!("invalid value for {kind} field {}: {value}", self.field.json_name()))
    }

    fn number<E: Error>(&self, number: &Number) -> Result<Parsed, E> {
        // Go also accepts 1.0 and 1e3 as integers.
        let integer = number.as_i128().or_else(|| {
            let float = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 1e19)?;
            Some(float as i128)
        });
        let value = match self.field.kind() {
            _ if self.is_list => None,
            Kind::Int32 => integer.and_then(|it| it.try_into().ok()).map(Value::I32),
            Kind::Int64 => integer.and_then(|it| it.try_into().ok()).map(Value::I64),
            Kind::Uint32 => integer.and_then(|it| it.try_into().ok()).map(Value::U32),
            Kind::Uint64 => integer.and_then(|it| it.try_into().ok()).map(Value::U64),
            Kind::Double => number.as_f64().map(Value::F64),
            Kind::Float => number.as_f64().map(|it| Value::F32(it as f32)),
            _ => None,
        };
        value.map(Parsed::Value).ok_or_else(|| self.invalid(number))
    }
}

impl<'de> DeserializeSeed<'de> for FieldReader<'_> {
    type Value = Parsed;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Parsed, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldReader<'_> {
    type Value = Parsed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for {:?} field {}", self.field.kind(), self.field.json_name())
    }

    fn visit_unit<E: Error>(self) -> Result<Parsed, E> {
        Ok(Parsed::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Parsed, E> {
        match self.field.kind() {
            Kind::Bool if !self.is_list => Ok(Parsed::Value(Value::Bool(value))),
            _ => Err(self.invalid(value)),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Parsed, E> {
        self.any_number(&value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Parsed, E> {
        self.any_number(&value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Parsed, E> {
        self.any_number(&Number::from_f64(value).ok_or_else(|| self.invalid(value))?)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Parsed, E> {
        let invalid = || self.invalid(format_args!("{text:?}"));
        let value = match self.field.kind() {
            _ if self.is_list => return Err(invalid()),
            Kind::String => Value::String(text.to_owned()),
            Kind::Bytes => Value::Bytes(bytes(text).ok_or_else(invalid)?),
            Kind::Enum(names) => match names.get_value_by_name(text) {
                Some(value) => Value::EnumNumber(value.number()),
                None => return Ok(Parsed::Unknown),
            },
            Kind::Bool | Kind::Message(_) => return Err(invalid()),
            // 64-bit numbers are sent as strings, because JavaScript numbers have only 53 bits of precision.
            _ if text.trim() != text => return Err(invalid()),
            _ => return self.number(&serde_json::from_str(text).map_err(|_| invalid())?),
        };
        Ok(Parsed::Value(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Parsed, A::Error> {
        if !self.is_list {
            return Err(self.invalid("["));
        }
        let mut list = Vec::new();
        while let Some(element) = elements.next_element_seed(FieldReader { is_list: false, ..self })? {
            match element {
                Parsed::Value(value) => encode(self.field, value, &mut list),
                Parsed::List(_) => unreachable!("an element is not a list"),
                Parsed::Null => return Err(self.invalid("null")),
                Parsed::Unknown => {}
            }
        }
        Ok(Parsed::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Parsed, A::Error> {
        match self.field.kind() {
            Kind::Message(descriptor) if !self.is_list => {
                let message = MessageReader { descriptor: &descriptor, depth: self.depth + 1 }.visit_map(fields)?;
                Ok(Parsed::Value(Value::Bytes(message.into())))
            }
            _ => Err(self.invalid("{")),
        }
    }
}

impl FieldReader<'_> {
    /// Parses an unquoted number, which may also be an enum value.
    fn any_number<E: Error>(&self, number: &Number) -> Result<Parsed, E> {
        if !matches!(self.field.kind(), Kind::Enum(_)) || self.is_list {
            return self.number(number);
        }
        let float = number.as_f64().filter(|it| it.fract() == 0.0 && it.abs() <= f64::from(i32::MAX));
        float.map(|it| Parsed::Value(Value::EnumNumber(it as i32))).ok_or_else(|| self.invalid(number))
    }
}

/// Decodes base64 as Go does: either alphabet, optional padding, line breaks, and any trailing bits.
fn bytes(text: &str) -> Option<Bytes> {
    const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true);
    const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
    const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);
    if text.contains('\n') || text.contains('\r') {
        return bytes(&text.replace(['\n', '\r'], ""));
    }
    if text.ends_with('=') && !text.len().is_multiple_of(4) {
        return None;
    }
    let engine = if text.contains(['-', '_']) { URL_SAFE } else { STANDARD };
    engine.decode(text).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use prost_reflect::{DescriptorPool, DynamicMessage};

    use super::*;

    /// The message that `text` becomes, as JSON; or why it does not.
    fn read(message: &str, text: &str) -> Result<String, String> {
        let pool = DescriptorPool::decode(quorate_api::DESCRIPTORS).unwrap();
        let descriptor = pool.get_message_by_name(&format!("etcdserverpb.{message}")).unwrap();
        let message = MessageReader::new(&descriptor).deserialize(&mut serde_json::Deserializer::from_str(text));
        let message = message.map(|bytes| DynamicMessage::decode(descriptor, &bytes[..]).unwrap());
        message.map(|it| serde_json::to_string(&it).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn values_are_taken_as_protojson_does() {
        for (value, read_as) in [
            (r#""key":"-_8""#, r#""key":"+/8=""#),
            (r#""key":"YR==""#, r#""key":"YQ==""#),
            (r#""key":"a2V5\n""#, r#""key":"a2V5""#),
            (r#""key":"a2V5\r\nYQ==\r\n""#, r#""key":"a2V5YQ==""#),
            (r#""lease":"1e1""#, r#""lease":"10""#),
            (r#""lease":10.0"#, r#""lease":"10""#),
            (r#""lease":-9223372036854775808"#, r#""lease":"-9223372036854775808""#),
            (r#""prev_kv":true"#, r#""prevKv":true"#),
            (r#""prevKv":true,"unknown":{"a":1,"a":[2]}"#, r#""prevKv":true"#),
            (r#""key":null,"lease":null"#, ""),
        ] {
            assert_eq!(read("PutRequest", &format!("{{{value}}}")).unwrap(), format!("{{{read_as}}}"), "{value}");
        }
        for bad in [
            r#""key":"YQ=""#,
            r#""key":"-/+_""#,
            r#""key":"a b""#,
            r#""key":1"#,
            r#""key":["YQ=="]"#,
            r#""key":{}"#,
            r#""lease":"""#,
            r#""lease":" 1""#,
            r#""lease":"+1""#,
            r#""lease":"01""#,
            r#""lease":1.5"#,
            r#""lease":true"#,
            r#""lease":9223372036854775808"#,
            r#""prev_kv":1"#,
            r#""prev_kv":"true""#,
        ] {
            let error = read("PutRequest", &format!("{{{bad}}}")).unwrap_err();
            assert!(error.starts_with("invalid value for "), "{bad}: {error}");
        }
    }

    #[test]
    fn enums_have_names_and_numbers_and_unknown_names_are_skipped() {
        for (value, read_as) in
            [("\"DESCEND\"", r#"{"sortOrder":"DESCEND"}"#), ("2", r#"{"sortOrder":"DESCEND"}"#), ("\"descend\"", "{}")]
        {
            assert_eq!(read("RangeRequest", &format!("{{\"sort_order\":{value}}}")).unwrap(), read_as);
        }
        assert!(read("RangeRequest", r#"{"sort_order":1.5}"#).is_err());
        assert_eq!(read("WatchCreateRequest", r#"{"filters":["NOPUT","new"]}"#).unwrap(), r#"{"filters":["NOPUT"]}"#);
    }

    #[test]
    fn nothing_is_given_twice() {
        let twice = read("PutRequest", r#"{"prev_kv":true,"prevKv":true}"#).unwrap_err();
        assert!(twice.starts_with("duplicate field \"prevKv\""), "{twice}");
        let both = read("RequestOp", r#"{"request_put":{},"request_range":{}}"#).unwrap_err();
        assert!(both.contains("oneof etcdserverpb.RequestOp.request is already set"), "{both}");
        assert!(read("RequestOp", r#"{"request_put":null,"request_range":{}}"#).is_ok());
        for bad in ["null", "[]", "1"] {
            assert!(read("PutRequest", bad).is_err(), "{bad}");
        }
        assert!(read("TxnRequest", r#"{"compare":[null]}"#).is_err());
        assert!(read("TxnRequest", r#"{"compare":{}}"#).is_err());
    }
}
