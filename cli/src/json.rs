//! Writes JSON with `serde_json`, in the style of Go's `encoding/json`.

use std::io::{self, Write};

use base64::prelude::BASE64_STANDARD;
use base64::write::EncoderWriter;
use serde::{Serialize, Serializer};
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};

/// Returns a value of an anonymous struct that derives `Serialize`. Unlike `serde_json::json!`, it keeps the order of
/// the fields and copies nothing. The syntax is that of a struct, with serde's attributes. A field with `?` after its
/// name is omitted if it is [`Empty`], as in `object! { name, lease?: kv.lease }`.
macro_rules! object {
    // `$unused` never matches. It exists because a repetition needs a variable.
    ($($(#[$attribute:meta])* $name:ident $(? $($unused:lifetime)?)? $(: $value:expr)?),* $(,)?) => {{
        #[allow(non_camel_case_types, non_snake_case, clippy::upper_case_acronyms, reason = "the names come from JSON")]
        mod anonymous {
            #[derive(serde::Serialize)]
            pub(super) struct Object<$($name $(: crate::json::Empty $($unused)?)?),*> {$(
                $(#[$attribute])*
                $(#[serde(skip_serializing_if = "crate::json::Empty::is_omitted")] $($unused)?)?
                pub(super) $name: $name,
            )*}
        }
        anonymous::Object { $($name $(: $value)?),* }
    }};
}
pub(crate) use object;

/// Returns `value` as JSON with Go's escapes.
pub(crate) fn text(value: &impl Serialize) -> String {
    let mut text = Vec::with_capacity(256);
    write(&mut text, value, Escapes::Go).expect("all names are strings, and writing to memory cannot fail");
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Writes `value` as JSON without a trailing newline.
pub(crate) fn write(out: &mut impl Write, value: &impl Serialize, escapes: Escapes) -> io::Result<()> {
    Ok(value.serialize(&mut serde_json::Serializer::with_formatter(out, escapes))?)
}

/// The characters that are escaped in strings, in addition to those for which JSON requires it.
#[derive(Clone, Copy)]
pub(crate) enum Escapes {
    /// HTML's special characters and JavaScript's line separators.
    Go,
    /// All characters outside ASCII.
    NonAscii,
}

impl Formatter for Escapes {
    #[inline]
    fn write_string_fragment<W: Write + ?Sized>(&mut self, out: &mut W, fragment: &str) -> io::Result<()> {
        match self {
            Self::NonAscii if fragment.is_ascii() => out.write_all(fragment.as_bytes()),
            Self::NonAscii => write_escaped(out, fragment, |c| !c.is_ascii()),
            Self::Go => write_escaped(out, fragment, |c| matches!(c, '<' | '>' | '&' | '\u{2028}' | '\u{2029}')),
        }
    }

    /// Avoids `\b` and `\f`, because the checksums of saved undo plans cover the long forms.
    fn write_char_escape<W: Write + ?Sized>(&mut self, out: &mut W, escape: CharEscape) -> io::Result<()> {
        match escape {
            CharEscape::Backspace => out.write_all(br"\u0008"),
            CharEscape::FormFeed => out.write_all(br"\u000c"),
            other => CompactFormatter.write_char_escape(out, other),
        }
    }

    /// Writes a whole number without `.0`.
    fn write_f64<W: Write + ?Sized>(&mut self, out: &mut W, value: f64) -> io::Result<()> {
        write!(out, "{value}")
    }

    fn write_byte_array<W: Write + ?Sized>(&mut self, out: &mut W, bytes: &[u8]) -> io::Result<()> {
        out.write_all(b"\"")?;
        let mut encoder = EncoderWriter::new(out, &BASE64_STANDARD);
        encoder.write_all(bytes)?;
        encoder.finish()?.write_all(b"\"")
    }
}

fn write_escaped(out: &mut (impl Write + ?Sized), text: &str, is_escaped: impl Fn(char) -> bool) -> io::Result<()> {
    let mut written = 0;
    for (at, found) in text.match_indices(is_escaped) {
        out.write_all(&text.as_bytes()[written..at])?;
        found.encode_utf16().try_for_each(|unit| write!(out, "\\u{unit:04x}"))?;
        written = at + found.len();
    }
    out.write_all(&text.as_bytes()[written..])
}

/// Bytes that [`text`] and [`write()`] encode as a string in base64.
pub(crate) struct Base64<'a>(pub(crate) &'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// An array of an iterator's items, which are never all in memory.
pub(crate) struct List<I>(pub(crate) I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for List<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

/// An object of an iterator's names and values, in their order.
pub(crate) struct Map<I>(pub(crate) I);

impl<V: Serialize, I: Iterator<Item = (&'static str, V)> + Clone> Serialize for Map<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.clone())
    }
}

/// A type with a value that Go's `omitempty` leaves out: zero, false, `None`, or an empty string or list.
pub(crate) trait Empty {
    fn is_omitted(&self) -> bool;
}

macro_rules! omit_default {
    ($($type:ty),*) => {$(
        impl Empty for $type {
            fn is_omitted(&self) -> bool {
                *self == <$type>::default()
            }
        }
    )*};
}
omit_default!(bool, i32, i64, u32, u64, String, &str);

impl<T> Empty for Option<T> {
    fn is_omitted(&self) -> bool {
        self.is_none()
    }
}

impl<T: Default + PartialEq> Empty for &T {
    fn is_omitted(&self) -> bool {
        **self == T::default()
    }
}

impl Empty for Base64<'_> {
    fn is_omitted(&self) -> bool {
        self.0.is_empty()
    }
}

impl<I: ExactSizeIterator> Empty for List<I> {
    fn is_omitted(&self) -> bool {
        self.0.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order_and_empty_ones_are_omitted() {
        let empty = object! { a?: 0i64, b?: false, c?: "", d?: Base64(b""), e?: List(0..0), f?: None::<u8> };
        let full = object! { z?: Some(0), y?: Base64(b"fo"), x?: List(1..3), w: [1.0, 0.25], v: None::<u8>, u: empty };
        assert_eq!(text(&full), r#"{"z":0,"y":"Zm8=","x":[1,2],"w":[1,0.25],"v":null,"u":{}}"#);
    }

    #[test]
    fn each_style_escapes_its_characters() {
        assert_eq!(text(&"<a&b>\u{2028}\u{2029}é"), r#""\u003ca\u0026b\u003e\u2028\u2029é""#);
        assert_eq!(text(&"\n\"\u{1}\u{8}\u{c}"), r#""\n\"\u0001\u0008\u000c""#);
        let mut out = Vec::new();
        write(&mut out, &"<é\n\u{1f600}>", Escapes::NonAscii).unwrap();
        assert_eq!(out, br#""<\u00e9\n\ud83d\ude00>""#);
    }
}
