//! Reads and checks an export, its lines without the header, or the output of `get -w json`, one key at a time.
//!
//! All checks run inside serde's visitors, because serde_json then adds the line to their errors.

use std::cell::Cell;
use std::fmt;
use std::io::{BufReader, Read};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{self, DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::contents::Contents;
use super::input::{self, Metered};
use super::{Entry, FORMAT, keys, preamble, quote};
use crate::progress::Progress;
use crate::small_json::Budget;
use crate::{go, terminal};

const FOREIGN: &str = "expected the first line of an export, a line with \"key\" and \"value\", or the output of \
                       \"get -w json\". For other JSON or for YAML, add --format json or --format yaml";
/// The longest TTL that a server grants, in seconds.
const TTL_MAX: u64 = 9_000_000_000;

type Result<T> = std::result::Result<T, String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    prefix: Option<String>,
    prefix_base64: Option<String>,
    #[serde(default)]
    filtered: bool,
    #[serde(rename = "revision", default)]
    _revision: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<String>,
    ttl: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Trailer {
    keys: u64,
}

/// The output of `get`, without its `kvs`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Response {
    #[serde(default)]
    more: bool,
    #[serde(rename = "header", default)]
    _header: IgnoredAny,
    #[serde(rename = "count", default)]
    _count: IgnoredAny,
}

/// An item of `kvs`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pair {
    key: String,
    value: Option<String>,
    #[serde(default)]
    lease: i64,
    #[serde(rename = "create_revision", default)]
    _create_revision: IgnoredAny,
    #[serde(rename = "mod_revision", default)]
    _mod_revision: IgnoredAny,
    #[serde(rename = "version", default)]
    _version: IgnoredAny,
}

struct Parser<'a, 'b> {
    allowance: &'a Cell<u64>,
    contents: &'a mut Contents<'b>,
    /// The prefix of an export whose last line has not been read yet.
    open: Option<Bytes>,
    /// The number of lines with a key since the first or last line of an export.
    keys: u64,
}

/// Reads all of `source`. Several exports or responses may follow each other.
pub(super) fn read(source: impl Read, progress: &Progress, contents: &mut Contents<'_>) -> Result<()> {
    let allowance = &Cell::new(entry_bytes_max(contents));
    let text = input::utf8(Metered { source, progress, position: 0, allowance });
    let (text, has_preamble) = text.and_then(preamble::blank).map_err(|error| go::system_error(&error))?;
    contents.has_preamble = has_preamble;
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(text));
    let mut parser = Parser { allowance, contents, open: None, keys: 0 };
    let mut is_empty = true;
    while let Err(more) = json.end() {
        let result = if more.is_io() { Err(more) } else { de::Deserializer::deserialize_map(&mut json, &mut parser) };
        result.map_err(|error| match error {
            _ if error.is_eof() => format!("line {}: the file ends too early, so it is incomplete", error.line()),
            _ if is_empty && error.is_syntax() && error.column() <= 1 => format!("line {}: {FOREIGN}", error.line()),
            _ => with_line(&error),
        })?;
        is_empty = false;
    }
    match parser.open {
        _ if is_empty => Err("it is empty".to_owned()),
        Some(_) => Err(format!(
            "it is incomplete, because it ends after {} without the last line {{\"keys\":COUNT}}",
            keys(parser.keys)
        )),
        None => {
            parser.note_uncounted();
            Ok(())
        }
    }
}

/// Returns the message of `error` with its line first. serde_json puts the position last.
pub(super) fn with_line(error: &serde_json::Error) -> String {
    let (text, line, column) = (without_value(error.to_string()), error.line(), error.column());
    match text.strip_suffix(&format!(" at line {line} column {column}")) {
        Some(problem) if error.is_syntax() => format!("line {line}: {problem} in column {column}"),
        Some(problem) => format!("line {line}: {problem}"),
        None => text,
    }
}

/// Removes the text that serde quotes in `invalid type: string "text", expected a map`, unless it may be shown.
fn without_value(message: String) -> String {
    let quoted = message.strip_prefix("invalid type: ").and_then(|rest| rest.rsplit_once(", expected "));
    match quoted {
        Some((_, expected)) if !terminal::may_show_values() => format!("invalid type, expected {expected}"),
        _ => message,
    }
}

/// Returns the most bytes per entry. An escape has six characters, which take two bytes each in UTF-16.
fn entry_bytes_max(contents: &Contents<'_>) -> u64 {
    (contents.selection.request_bytes_max as u64).saturating_mul(12).saturating_add(1 << 20)
}

impl Parser<'_, '_> {
    /// Handles an object at the top level of the file. `has_kvs` is true if its `kvs` have been read already.
    fn object(&mut self, mut fields: Map<String, Value>, has_kvs: bool) -> Result<()> {
        let is_open = self.open.is_some();
        match fields.remove("format") {
            format if is_open && (has_kvs || format.is_some()) => {
                Err("an export is incomplete, because another one starts".to_owned())
            }
            Some(format) if format == FORMAT && !has_kvs => {
                let Header { prefix, prefix_base64, filtered, .. } = convert(fields)?;
                let prefix = either("prefix", prefix, prefix_base64)?;
                self.note_uncounted();
                self.note_coverage(&prefix, filtered);
                self.open = Some(prefix);
                Ok(())
            }
            Some(format) => Err(format!("expected the format {FORMAT:?}, but found {format}")),
            None if has_kvs || !is_open && fields.contains_key("header") => {
                self.contents.is_partial |= convert::<Response>(fields)?.more;
                Ok(())
            }
            None if fields.contains_key("keys") && (is_open || self.keys > 0) => self.close(&convert(fields)?),
            None if is_open || fields.contains_key("key") || fields.contains_key("key_base64") => {
                self.line(convert(fields)?)
            }
            None => Err(FOREIGN.to_owned()),
        }
    }

    /// Records a gap if lines with keys have ended without their count, because they may have been cut off.
    fn note_uncounted(&mut self) {
        if std::mem::take(&mut self.keys) > 0 {
            let gap = "the lines may be incomplete. To confirm their number, add the last line {\"keys\":COUNT}";
            self.contents.gap = Some(gap.to_owned());
        }
    }

    /// Records a gap unless an export with this header has all keys of the selected prefix, and that is a whole level.
    fn note_coverage(&mut self, exported: &[u8], is_filtered: bool) {
        let selected = self.contents.selection.prefix.map_or(exported, str::as_bytes);
        self.contents.gap = Some(if is_filtered {
            "the export has only the keys of a pattern or a namespace".to_owned()
        } else if !selected.starts_with(exported) {
            format!("the export has only the keys with the prefix {}", quote(exported))
        } else if !selected.ends_with(b"/") {
            format!("the prefix {} does not end with a slash. Select the export's keys with --prefix", quote(selected))
        } else {
            return;
        });
    }

    /// Checks the last line of an export, even if the first line is missing.
    fn close(&mut self, trailer: &Trailer) -> Result<()> {
        self.open = None;
        match std::mem::take(&mut self.keys) {
            found if found == trailer.keys => Ok(()),
            found => Err(format!(
                "found {} instead of {}. If you added or removed keys, correct the number, or keep only the lines that \
                 have a key",
                keys(found),
                trailer.keys
            )),
        }
    }

    fn line(&mut self, line: Line) -> Result<()> {
        self.keys += 1;
        let lease = line.lease.map_or(Ok(0), |id| {
            u64::from_str_radix(&id, 16).map_err(|_| format!("the lease {id:?} is not a hexadecimal ID"))
        })?;
        let ttl = line.ttl.unwrap_or(0);
        if ttl > TTL_MAX {
            return Err(format!("the TTL {ttl} exceeds the maximum of {TTL_MAX} seconds"));
        }
        let key = either("key", line.key, line.key_base64)?;
        let value = either("value", line.value, line.value_base64)?;
        self.add(Entry { lease: lease.cast_signed(), ttl: ttl.cast_signed(), ..Entry::new(key, value) })
    }

    fn add(&mut self, entry: Entry) -> Result<()> {
        self.allowance.set(entry_bytes_max(self.contents));
        self.contents.add(entry, self.open.as_deref())
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object of an export or of \"get -w json\"")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> std::result::Result<(), A::Error> {
        let (mut fields, mut has_kvs, budget) = (Map::new(), false, Budget::default());
        while let Some(name) = access.next_key::<String>()? {
            if name == "kvs" {
                has_kvs = true;
                access.next_value_seed(Pairs(&mut *self))?;
            } else if fields.insert(name.clone(), access.next_value_seed(&budget)?).is_some() {
                return Err(de::Error::custom(format!("the field {name:?} appears for the second time")));
            }
        }
        self.object(fields, has_kvs).map_err(de::Error::custom)
    }
}

/// Reads the `kvs` of a response, which may be too many for the memory.
struct Pairs<'a, 'b, 'c>(&'a mut Parser<'b, 'c>);

impl<'de> DeserializeSeed<'de> for Pairs<'_, '_, '_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Pairs<'_, '_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> std::result::Result<(), A::Error> {
        let (mut has_keys, mut has_values) = (false, false);
        while let Some(Pair { key, value, lease, .. }) = access.next_element()? {
            (has_keys, has_values) = (true, has_values || value.is_some());
            let decoded = base64("key", &key).and_then(|key| Ok((key, base64("value", &value.unwrap_or_default())?)));
            let added = decoded.and_then(|(key, value)| self.0.add(Entry { lease, ..Entry::new(key, value) }));
            added.map_err(de::Error::custom)?;
        }
        if has_keys && !has_values {
            return Err(de::Error::custom(
                "no key has a value. Either \"get\" ran with --keys-only, or all values are empty. Create the file \
                 with \"export\" instead",
            ));
        }
        Ok(())
    }
}

fn convert<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T> {
    serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())
}

/// Returns the bytes of the field `name`, which must be either text or base64.
fn either(name: &str, text: Option<String>, encoded: Option<String>) -> Result<Bytes> {
    match (text, encoded) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(encoded)) => base64(name, &encoded),
        _ => Err(format!("expected either \"{name}\" or \"{name}_base64\"")),
    }
}

fn base64(name: &str, text: &str) -> Result<Bytes> {
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|_| format!("a {name} is not valid base64"))
}
