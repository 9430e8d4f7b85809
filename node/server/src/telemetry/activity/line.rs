//! The format of the audit log. `docs/operations/audit.md` describes its fields.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use super::record::{Key, Op, Record, Verdict};
use crate::terminal::escape_json;

/// A fixed width lets tools sort and compare times as text.
const TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");

/// The record of a call without effect keeps this many keys or list items, and this many bytes of each key or name.
/// Otherwise a client without any permission could fill the queue with a few requests.
const ITEMS_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 512;

/// A record that waits to be written.
pub(super) struct Line {
    time: OffsetDateTime,
    member: u64,
    record: Record,
    /// An estimate of the memory that the line occupies.
    pub(super) bytes: usize,
}

impl Line {
    pub(super) fn new(member: u64, mut record: Record) -> Self {
        if record.result != Verdict::Denied {
            record.keys.retain(|key| key.op != Op::Read);
        }
        if matches!(record.result, Verdict::Denied | Verdict::Failed) {
            truncate(&mut record);
        }
        record.keys.shrink_to_fit();
        let texts = record.client.len() + record.address.len() + record.error.as_ref().map_or(0, String::len);
        let bytes = size_of::<Self>() + texts + content_bytes(&record);
        Self { time: OffsetDateTime::now_utc(), member, record, bytes }
    }

    /// Appends the line to `buffer`.
    pub(super) fn write(&self, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        serde_json::to_writer(&mut *buffer, self).expect("all field names are strings");
        // serde_json escapes every ASCII control character except DEL, so most lines need no copy.
        if !buffer[start..].is_ascii() || buffer[start..].contains(&0x7f) {
            let json = String::from_utf8(buffer.split_off(start)).expect("JSON is UTF-8");
            buffer.extend_from_slice(escape_json(json).as_bytes());
        }
        buffer.push(b'\n');
    }
}

/// Returns the line that reports `count` missing records.
pub(super) fn dropped(member: u64, count: u64) -> String {
    let time = timestamp(OffsetDateTime::now_utc());
    format!("{{\"time\":\"{time}\",\"member\":\"{member:x}\",\"dropped\":{count}}}\n")
}

fn timestamp(time: OffsetDateTime) -> String {
    time.format(TIME).expect("the time has all components")
}

fn content_bytes(record: &Record) -> usize {
    let keys = record.keys.iter().map(|key| size_of::<Key>() + key.key.len() + key.range_end.len());
    keys.chain(record.details.iter().map(|(_, value)| value_bytes(value))).sum()
}

fn value_bytes(value: &Value) -> usize {
    let items = value.as_array().into_iter().flatten();
    size_of::<Value>() + value.as_str().map_or(0, str::len) + items.map(value_bytes).sum::<usize>()
}

fn truncate(record: &mut Record) {
    let before = content_bytes(record);
    record.keys.truncate(ITEMS_MAX);
    for bytes in record.keys.iter_mut().flat_map(|key| [&mut key.key, &mut key.range_end]) {
        bytes.truncate(TEXT_BYTES_MAX);
        bytes.shrink_to_fit();
    }
    record.details.iter_mut().for_each(|(_, value)| truncate_value(value));
    if content_bytes(record) < before {
        record.set("truncated", true);
    }
}

fn truncate_value(value: &mut Value) {
    match value {
        Value::String(text) if text.len() > TEXT_BYTES_MAX => {
            *text = (0..=TEXT_BYTES_MAX).rev().find_map(|end| text.get(..end)).unwrap_or_default().to_owned();
        }
        Value::Array(items) => {
            items.truncate(ITEMS_MAX);
            items.shrink_to_fit();
            items.iter_mut().for_each(truncate_value);
        }
        _ => {}
    }
}

impl Serialize for Line {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (mut map, record) = (serializer.serialize_map(None)?, &self.record);
        map.serialize_entry("time", &timestamp(self.time))?;
        map.serialize_entry("member", &format_args!("{:x}", self.member))?;
        map.serialize_entry("client", &record.client)?;
        map.serialize_entry("address", &record.address)?;
        map.serialize_entry("api", record.api)?;
        map.serialize_entry("method", record.method)?;
        map.serialize_entry("result", &record.result)?;
        if let Some(error) = &record.error {
            map.serialize_entry("error", error)?;
        }
        for (name, value) in &record.details {
            map.serialize_entry(name, value)?;
        }
        if !record.keys.is_empty() {
            map.serialize_entry("keys", &record.keys)?;
        }
        map.end()
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("op", &self.op)?;
        serialize_bytes(&mut map, "key", &self.key)?;
        if !self.range_end.is_empty() {
            serialize_bytes(&mut map, "range_end", &self.range_end)?;
        }
        if self.lease != 0 {
            map.serialize_entry("lease", &format_args!("{:016x}", self.lease))?;
        }
        if let Some(deleted) = self.deleted {
            map.serialize_entry("deleted", &deleted)?;
        }
        map.end()
    }
}

/// Adds `bytes` as text, so that a search for a prefix finds them. Bytes that are not UTF-8 also get an exact form.
fn serialize_bytes<M: SerializeMap>(map: &mut M, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
    let text = String::from_utf8_lossy(bytes);
    map.serialize_entry(name, &text)?;
    if text.as_bytes() != bytes {
        map.serialize_entry(&format!("{name}_base64"), &BASE64_STANDARD.encode(bytes))?;
    }
    Ok(())
}
