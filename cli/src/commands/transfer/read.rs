//! Reads and checks an export, or the output of `get -w json`, one key at a time.
//!
//! All checks run inside serde's visitors, because serde_json then adds the line to their errors.

use std::cell::Cell;
use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufReader, Read};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::Deserialize;
use serde::de::{self, DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::input::{self, Metered};
use super::spool::Spool;
use super::{Entry, FORMAT, keys, preamble};
use crate::guarded::is_kubernetes_object;
use crate::progress::Progress;
use crate::small_json::Budget;
use crate::{escape, go, terminal};

const FOREIGN: &str = "expected the first line of an export, or the output of \"get -w json\"";
/// The longest TTL that a server grants, in seconds.
const TTL_MAX: u64 = 9_000_000_000;

type Result<T> = std::result::Result<T, String>;

/// The keys to import, and their new names.
pub(super) struct Selection<'a> {
    /// The prefix of the selected keys. Without it, all keys are selected.
    pub(super) prefix: Option<&'a str>,
    /// The replacement for `prefix`, or else for the prefix in the file's header.
    pub(super) destination: Option<&'a str>,
    pub(super) request_bytes_max: usize,
}

/// The selected keys of a valid file.
pub(super) struct Contents {
    pub(super) spool: Spool,
    pub(super) largest: Option<Entry>,
    pub(super) has_kubernetes_objects: bool,
    /// Whether the file is the output of a `get` that `--limit` has cut short.
    pub(super) is_partial: bool,
    /// Whether text before the header was ignored.
    pub(super) has_preamble: bool,
    /// The first key's old and new name, if only one of the old and the new prefix ends with a slash.
    pub(super) doubtful_rename: Option<[Bytes; 2]>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    prefix: Option<String>,
    prefix_base64: Option<String>,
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

/// An export whose last line has not been read yet.
struct Open {
    prefix: Bytes,
    keys: u64,
}

struct Parser<'a> {
    selection: &'a Selection<'a>,
    allowance: &'a Cell<u64>,
    contents: Contents,
    open: Option<Open>,
    /// A 128-bit hash of each key, which needs less memory than the key.
    seen: HashSet<[u64; 2]>,
    hashers: [RandomState; 2],
}

/// Reads all of `source`. Several exports or responses may follow each other.
pub(super) fn read(source: impl Read, selection: &Selection<'_>, progress: &Progress) -> Result<Contents> {
    let allowance = &Cell::new(selection.allowance());
    let text = input::utf8(Metered { source, progress, position: 0, allowance });
    let (text, has_preamble) = text.and_then(preamble::blank).map_err(|error| go::system_error(&error))?;
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(text));
    let contents = Contents {
        spool: Spool::new(),
        largest: None,
        has_kubernetes_objects: false,
        is_partial: false,
        has_preamble,
        doubtful_rename: None,
    };
    let mut parser =
        Parser { selection, allowance, contents, open: None, seen: HashSet::new(), hashers: Default::default() };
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
        Some(open) => Err(format!(
            "it is incomplete, because it ends after {} without the last line {{\"keys\":COUNT}}",
            keys(open.keys)
        )),
        None => Ok(parser.contents),
    }
}

/// Returns the message of `error` with its line first. serde_json puts the position last.
fn with_line(error: &serde_json::Error) -> String {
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

impl Selection<'_> {
    /// Returns the most bytes per entry. An escape has six characters, which take two bytes each in UTF-16.
    fn allowance(&self) -> u64 {
        (self.request_bytes_max as u64).saturating_mul(12).saturating_add(1 << 20)
    }
}

impl Parser<'_> {
    /// Handles an object at the top level of the file. `has_kvs` is true if its `kvs` have been read already.
    fn object(&mut self, mut fields: Map<String, Value>, has_kvs: bool) -> Result<()> {
        let Some(open) = &mut self.open else {
            return match fields.remove("format") {
                Some(format) if format == FORMAT && !has_kvs => {
                    let Header { prefix, prefix_base64, .. } = convert(fields)?;
                    self.open = Some(Open { prefix: either("prefix", prefix, prefix_base64)?, keys: 0 });
                    Ok(())
                }
                Some(format) => Err(format!("expected the format {FORMAT:?}, but found {format}")),
                None if has_kvs || fields.contains_key("header") => {
                    self.contents.is_partial |= convert::<Response>(fields)?.more;
                    Ok(())
                }
                None => Err(FOREIGN.to_owned()),
            };
        };
        if has_kvs || fields.contains_key("format") {
            return Err("an export is incomplete, because another one starts".to_owned());
        } else if fields.contains_key("keys") {
            let (found, expected) = (open.keys, convert::<Trailer>(fields)?.keys);
            self.open = None;
            return if found == expected {
                Ok(())
            } else {
                let found = keys(found);
                Err(format!("found {found} instead of {expected}. If you added or removed keys, correct the number"))
            };
        }
        open.keys += 1;
        let (prefix, line) = (open.prefix.clone(), convert::<Line>(fields)?);
        let lease = line.lease.map_or(Ok(0), |id| {
            u64::from_str_radix(&id, 16).map_err(|_| format!("the lease {id:?} is not a hexadecimal ID"))
        })?;
        let ttl = line.ttl.unwrap_or(0);
        if ttl > TTL_MAX {
            return Err(format!("the TTL {ttl} exceeds the maximum of {TTL_MAX} seconds"));
        }
        let entry = Entry {
            key: either("key", line.key, line.key_base64)?,
            value: either("value", line.value, line.value_base64)?,
            lease: lease.cast_signed(),
            ttl: ttl.cast_signed(),
        };
        self.add(entry, Some(&prefix))
    }

    /// Selects, renames, checks and keeps an entry. `exported` is the prefix in the file's header.
    fn add(&mut self, mut entry: Entry, exported: Option<&[u8]>) -> Result<()> {
        let Selection { prefix, destination, request_bytes_max } = *self.selection;
        self.allowance.set(self.selection.allowance());
        if prefix.is_some_and(|prefix| !entry.key.starts_with(prefix.as_bytes())) {
            return Ok(());
        }
        if let Some(destination) = destination {
            let old = prefix.map(str::as_bytes).or(exported);
            let old = old.ok_or("--dest-prefix needs --prefix, because the output of get names no prefix")?;
            let outside = || format!("the key {} does not have the prefix {}", quote(&entry.key), quote(old));
            let renamed =
                Bytes::from([destination.as_bytes(), entry.key.strip_prefix(old).ok_or_else(outside)?].concat());
            if !old.is_empty() && !destination.is_empty() && old.ends_with(b"/") != destination.ends_with('/') {
                self.contents.doubtful_rename.get_or_insert_with(|| [entry.key.clone(), renamed.clone()]);
            }
            entry.key = renamed;
        }
        let size = entry.put_bytes();
        if entry.key.is_empty() {
            return Err("a key is empty".to_owned());
        } else if size > request_bytes_max {
            return Err(format!("the key {} needs --max-request-bytes={size} or more", quote(&entry.key)));
        } else if !self.seen.insert(self.hashers.each_ref().map(|hasher| hasher.hash_one(&entry.key))) {
            return Err(format!("the key {} appears for the second time", quote(&entry.key)));
        }
        let contents = &mut self.contents;
        contents.has_kubernetes_objects |= is_kubernetes_object(&entry.key, &entry.value);
        let no_room = |error| format!("cannot write a temporary file ({}); set TMPDIR", go::system_error(&error));
        contents.spool.push(&entry).map_err(no_room)?;
        if contents.largest.as_ref().is_none_or(|largest| largest.put_bytes() < size) {
            contents.largest = Some(entry);
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_> {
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
struct Pairs<'a, 'b>(&'a mut Parser<'b>);

impl<'de> DeserializeSeed<'de> for Pairs<'_, '_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> std::result::Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Pairs<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> std::result::Result<(), A::Error> {
        let (mut has_keys, mut has_values) = (false, false);
        while let Some(Pair { key, value, lease, .. }) = access.next_element()? {
            (has_keys, has_values) = (true, has_values || value.is_some());
            let decoded = base64("key", &key).and_then(|key| Ok((key, base64("value", &value.unwrap_or_default())?)));
            let added = decoded.and_then(|(key, value)| self.0.add(Entry { key, value, lease, ttl: 0 }, None));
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

fn quote(key: &[u8]) -> String {
    format!("\"{}\"", escape::name(key))
}
