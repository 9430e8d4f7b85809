//! Writes the lines of an export.

use std::io::{self, BufWriter, Write};

use super::{Entry, FORMAT};
use crate::json::{self, Object};

pub(super) struct Writer<'a> {
    out: BufWriter<&'a mut dyn Write>,
    pub(super) keys: u64,
    /// The number of keys that have a lease.
    pub(super) leased: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        Self { out: BufWriter::with_capacity(64 << 10, out), keys: 0, leased: 0 }
    }

    pub(super) fn header(&mut self, prefix: &[u8], revision: i64) -> io::Result<()> {
        self.line(with(Object::new().string("format", FORMAT), "prefix", prefix).raw("revision", revision))
    }

    pub(super) fn entry(&mut self, Entry { key, value, lease, ttl }: &Entry) -> io::Result<()> {
        self.keys += 1;
        self.leased += u64::from(*lease != 0);
        // The ID is a string, because many JSON tools round large numbers.
        let lease = if *lease == 0 { String::new() } else { format!("{lease:016x}") };
        self.line(with(with(Object::new(), "key", key), "value", value).string("lease", &lease).number("ttl", *ttl))
    }

    /// Writes the last line, which shows that the file is complete.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.line(Object::new().raw("keys", self.keys))?;
        self.out.flush()
    }

    fn line(&mut self, object: Object) -> io::Result<()> {
        writeln!(self.out, "{}", object.build())
    }
}

/// Adds `bytes` as the string `name`, or as `NAME_base64` if they are not text.
fn with(object: Object, name: &str, bytes: &[u8]) -> Object {
    let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r'));
    match str::from_utf8(bytes).ok().filter(is_text) {
        Some(text) => object.raw(name, ascii_string(text)),
        None => object.raw(&format!("{name}_base64"), json::bytes(bytes)),
    }
}

fn ascii_string(text: &str) -> String {
    let json = serde_json::Value::from(text).to_string();
    if json.is_ascii() {
        return json;
    }
    let mut ascii = String::new();
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x80) => ascii.push(byte.into()),
            _ => ascii.push_str(&format!("\\u{unit:04x}")),
        }
    }
    ascii
}
