//! Writes the lines of an export.

use std::io::{self, BufWriter, Write};

use serde::Serialize;

use super::{Entry, FORMAT};
use crate::history::{Filter, Keys};
use crate::json::{self, Base64, Escapes, object};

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

    pub(super) fn header(&mut self, keys: &Keys, revision: i64) -> io::Result<()> {
        let (text, base64) = text_or_base64(&keys.prefix);
        // The mark stops `import --prune`. Release 0.5.0 refuses it, so it is omitted where the prefix has that effect.
        let filtered = keys.filter != Filter::All && (keys.filter != Filter::Exact || keys.prefix.ends_with(b"/"));
        self.line(&object! { format: FORMAT, prefix?: text, prefix_base64?: base64, filtered?, revision })
    }

    pub(super) fn entry(&mut self, Entry { key, value, lease, ttl, .. }: &Entry) -> io::Result<()> {
        self.keys += 1;
        self.leased += u64::from(*lease != 0);
        let (key, key_base64) = text_or_base64(key);
        let (value, value_base64) = text_or_base64(value);
        self.line(&object! {
            key?,
            key_base64?,
            value?,
            value_base64?,
            // The ID is a string, because many JSON tools round large numbers.
            lease?: (*lease != 0).then(|| format!("{lease:016x}")),
            ttl?,
        })
    }

    /// Writes the last line, which shows that the file is complete.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.line(&object! { keys: self.keys })?;
        self.out.flush()
    }

    fn line(&mut self, object: &impl Serialize) -> io::Result<()> {
        json::write(&mut self.out, object, Escapes::NonAscii)?;
        self.out.write_all(b"\n")
    }
}

/// Returns `bytes` in exactly one form: as text if they are text, and otherwise for base64.
fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<Base64<'_>>) {
    let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r'));
    let text = str::from_utf8(bytes).ok().filter(is_text);
    (text, text.is_none().then_some(Base64(bytes)))
}
