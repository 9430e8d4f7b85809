//! Reads and writes JSON as etcd does, down to the order of fields and the escapes.

use std::fmt::Write as _;

use quorate_core::knob::Knob;
use quorate_core::v2::{Event, Item, Listing, NodeInfo, State};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A piece of a listing ends after the node that takes it to this size.
const PIECE_BYTES: usize = 64 << 10;

/// The most commas and opening brackets in a request's body. Each begins a value, which can take 700 bytes once decoded.
const SEPARATORS_MAX: usize = 10_000;

/// Returns whether [`decode`] could need much more memory than the size of `body`.
pub(super) fn has_too_many_values(body: &[u8]) -> bool {
    body.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count() > SEPARATORS_MAX
}

/// Encodes `value`. As in Go, the characters that are special in HTML and JavaScript are escaped.
pub(super) fn encode(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("the value has only strings as keys");
    let is_special = |it: char| matches!(it, '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
    let (mut escaped, mut copied) = (String::with_capacity(json.len()), 0);
    for (at, special) in json.char_indices().filter(|(_, it)| is_special(*it)) {
        let _ = write!(escaped, "{}\\u{:04x}", &json[copied..at], u32::from(special));
        copied = at + special.len_utf8();
    }
    escaped + &json[copied..]
}

/// The reason why a JSON body is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error("unexpected end of JSON input")]
    Empty,
    #[error("the body is not a JSON object")]
    NotAnObject,
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

/// Decodes the first value in `body`. As in Go, the case of field names does not matter, and `null` is the default. The
/// fields of `T` must have lower-case names.
pub(super) fn decode<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, BodyError> {
    fn normalized(value: Value) -> Value {
        let Value::Object(fields) = value else { return value };
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        fields.map(|(name, value)| (name.to_lowercase(), normalized(value))).collect()
    }
    let first = serde_json::Deserializer::from_slice(body).into_iter().next().ok_or(BodyError::Empty)?;
    match first? {
        Value::Null => Ok(T::default()),
        value @ Value::Object(_) => Ok(serde_json::from_value(normalized(value))?),
        _ => Err(BodyError::NotAnObject),
    }
}

/// Formats Unix nanoseconds in RFC 3339.
#[must_use]
pub fn timestamp(nanoseconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanoseconds.into()).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).expect("the year is between 1677 and 2262")
}

/// Returns the line for `event`. `wall_clock` is used for nodes from etcd whose timer has not started.
pub(super) fn event(event: &Event, wall_clock: i64) -> String {
    let mut json = format!(r#"{{"action":"{}""#, event.action.name());
    for (name, node) in [("node", Some(&event.node)), ("prevNode", event.previous.as_ref())] {
        if let Some(node) = node {
            let _ = write!(json, r#","{name}":"#);
            begin_node(node, wall_clock, &mut json);
            end_node(node, &mut json);
        }
    }
    json + "}\n"
}

/// Writes the fields that come before `nodes`.
fn begin_node(node: &NodeInfo, wall_clock: i64, json: &mut String) {
    let key = (!node.path.is_root()).then(|| format!(r#""key":{}"#, encode(&node.path.as_str())));
    let value = node.value.as_deref().map(|value| format!(r#""value":{}"#, encode(&value)));
    let directory = node.is_directory.then(|| r#""dir":true"#.to_owned());
    let expiration = node.expiry.map(|expiry| format!(r#""expiration":"{}""#, timestamp(expiry.expiration)));
    let by_wall_clock =
        |expiration: i64| expiration.saturating_sub(wall_clock).max(0).cast_unsigned().div_ceil(1_000_000_000);
    let ttl = node.expiry.map(|expiry| expiry.ttl.unwrap_or_else(|| by_wall_clock(expiry.expiration)));
    let ttl = ttl.filter(|ttl| *ttl > 0).map(|ttl| format!(r#""ttl":{ttl}"#));
    json.push('{');
    json.push_str(&[key, value, directory, expiration, ttl].into_iter().flatten().collect::<Vec<_>>().join(","));
}

/// Writes the fields that come after `nodes`.
fn end_node(node: &NodeInfo, json: &mut String) {
    if !node.path.is_root() {
        let _ = write!(json, r#","modifiedIndex":{},"createdIndex":{}"#, node.modified, node.created);
    }
    json.push('}');
}

/// The reply to a read, as an iterator of pieces. All pieces show the same state.
#[derive(Clone, Debug)]
pub struct ListingBody {
    /// The item that the next piece begins with.
    next: Option<Item>,
    rest: Listing,
    /// The text before the next node: the beginning of the reply, a comma or nothing.
    separator: &'static str,
    wall_clock: i64,
}

impl ListingBody {
    pub(super) fn new(state: &State, node: NodeInfo, is_recursive: bool, wall_clock: i64) -> Self {
        let (first, rest) = Listing::new(state, node, is_recursive);
        Self { next: Some(first), rest, separator: r#"{"action":"get","node":"#, wall_clock }
    }

    /// Returns whether all pieces have been taken.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.next.is_none()
    }
}

impl Iterator for ListingBody {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let mut json = String::new();
        while json.len() < Knob::ListingPieceBytes.or(PIECE_BYTES)
            && let Some(item) = self.next.take()
        {
            if let Item::Leaf(node) | Item::Begin(node) = &item {
                json.push_str(self.separator);
                begin_node(node, self.wall_clock, &mut json);
            }
            self.separator = if matches!(item, Item::Begin(_)) { "" } else { "," };
            match &item {
                Item::Leaf(node) => end_node(node, &mut json),
                Item::Begin(_) => json.push_str(r#","nodes":["#),
                Item::End(node) => {
                    json.push(']');
                    end_node(node, &mut json);
                }
            }
            self.next = self.rest.next();
            if self.is_finished() {
                json.push_str("}\n");
            }
        }
        (!json.is_empty()).then_some(json)
    }
}
