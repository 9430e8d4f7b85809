//! Removes the header fields for which h2 resets a stream and that grpc-go ignores. (HPACK: RFC 7541)
//!
//! These are an `:authority` that is not a valid URI authority, such as the path of a unix socket, and headers of HTTP/1.1's
//! connections that a client has copied into its metadata.
//!
//! A field cannot simply be cut out, because later requests refer to it by its position in the connection's dynamic table. So
//! this module keeps a copy of that table. Header blocks pass unchanged until the first field must be removed. From then on h2's
//! table differs from the client's, and every field is written out in full.

use std::borrow::Cow;
use std::collections::VecDeque;

use httlib_huffman::DecoderSpeed;
use hyper::http::uri::Authority;

/// The largest header block, before and after rewriting. It is above h2's own limit, which has a more specific response.
pub const BLOCK_BYTES_MAX: usize = 1280 << 10;
/// The size of the dynamic table that clients may use.
const TABLE_BYTES: usize = 4096;
/// The index of the newest entry of the dynamic table. Lower indexes refer to the static table.
const FIRST_DYNAMIC: usize = 62;

/// The header fields of one connection.
#[derive(Default)]
pub struct Fields {
    /// The dynamic table, newest entry first. Sizes are underestimated, so it holds at least the entries that the client's does.
    table: VecDeque<Entry>,
    table_bytes: usize,
    is_rewriting: bool,
}

/// A field in the dynamic table.
struct Entry {
    /// The field as a literal without indexing. Its strings are encoded as the client sent them.
    literal: Vec<u8>,
    /// Where the value starts in `literal`.
    value_start: usize,
    rule: Rule,
    is_removed: bool,
}

impl Entry {
    /// Returns a lower bound for the entry's size in the client's table. A Huffman code has less than four bytes.
    fn size(&self) -> usize {
        const OVERHEAD: usize = 32;
        const PREFIXES_MAX: usize = 11;
        OVERHEAD + self.literal.len().saturating_sub(PREFIXES_MAX) / 4
    }
}

/// Which values of a field h2 accepts.
#[derive(Clone, Copy)]
enum Rule {
    Any,
    Authority,
    Trailers,
    Never,
}

impl Rule {
    fn of_static(index: usize) -> Self {
        match index {
            1 => Self::Authority,
            57 => Self::Never, // transfer-encoding
            _ => Self::Any,
        }
    }

    fn of_name(name: &Text<'_>) -> Self {
        // grpc-go rejects `connection` too.
        match name.decode().as_deref() {
            Some(b":authority") => Self::Authority,
            Some(b"te") => Self::Trailers,
            Some(b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade") => Self::Never,
            _ => Self::Any,
        }
    }

    fn rejects(self, value: &Text<'_>) -> bool {
        match self {
            Self::Any => false,
            Self::Authority => value.decode().is_some_and(|value| Authority::try_from(&*value).is_err()),
            Self::Trailers => value.decode().is_some_and(|value| *value != *b"trailers"),
            Self::Never => true,
        }
    }
}

/// A string literal.
struct Text<'a> {
    /// The literal with its length prefix.
    encoded: &'a [u8],
    content: &'a [u8],
    is_huffman: bool,
}

impl<'a> Text<'a> {
    const EMPTY: Self = Self { encoded: &[0], content: &[], is_huffman: false };

    fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let start = *rest;
        let length = read_integer(rest, 7)?;
        let content = rest.split_off(..length)?;
        Some(Self { encoded: &start[..start.len() - rest.len()], content, is_huffman: start[0] & 0x80 != 0 })
    }

    /// Returns the string, or `None` if its Huffman code is invalid. h2 reports that error.
    fn decode(&self) -> Option<Cow<'a, [u8]>> {
        if !self.is_huffman {
            return Some(Cow::Borrowed(self.content));
        }
        let mut decoded = Vec::new();
        httlib_huffman::decode(self.content, &mut decoded, DecoderSpeed::FourBits).ok()?;
        Some(Cow::Owned(decoded))
    }
}

/// Reads an integer that starts in the lowest `prefix_bits` of the next byte.
fn read_integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

impl Fields {
    /// Returns the header block that h2 should see for `block`, or `None` if it is malformed or too large.
    pub fn filter<'a>(&mut self, block: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut rewritten = self.is_rewriting.then(Vec::new);
        let mut rest = block;
        while !rest.is_empty() {
            let start = block.len() - rest.len();
            let is_removed = self.read_field(&mut rest, rewritten.as_mut())?;
            if is_removed && !self.is_rewriting {
                self.is_rewriting = true;
                rewritten = Some(block[..start].to_vec());
            }
            if rewritten.as_ref().is_some_and(|rewritten| rewritten.len() > BLOCK_BYTES_MAX) {
                return None;
            }
        }
        Some(rewritten.map_or(Cow::Borrowed(block), Cow::Owned))
    }

    /// Returns the value in `block` of each of `names`. Of the static table's names, only `:path` is recognized. An
    /// observer of a connection calls this for each block, instead of [`Fields::filter`].
    pub fn observe<const N: usize>(&mut self, mut block: &[u8], names: [&str; N]) -> Option<[Option<String>; N]> {
        let mut values = [const { None }; N];
        while !block.is_empty() {
            let mut literal = Vec::new();
            self.read_field(&mut block, Some(&mut literal))?;
            let mut rest = &literal[..];
            let name = match rest.split_off_first() {
                Some(0) => Text::read(&mut rest)?.decode()?,
                // The static table has this name twice.
                Some(4 | 5) => Cow::Borrowed(&b":path"[..]),
                _ => continue,
            };
            if let Some(index) = names.iter().position(|it| it.as_bytes() == &*name) {
                values[index] = String::from_utf8(Text::read(&mut rest)?.decode()?.into_owned()).ok();
            }
        }
        Some(values)
    }

    /// Reads one field, and appends it to `output` unless it must be removed. Returns whether it must be removed.
    fn read_field(&mut self, rest: &mut &[u8], output: Option<&mut Vec<u8>>) -> Option<bool> {
        let first = *rest.first()?;
        let (is_removed, parts): (bool, [&[u8]; 3]) = match first {
            // A reference to a whole field.
            0x80.. => match read_integer(rest, 7)? {
                index @ ..FIRST_DYNAMIC => (Rule::of_static(index).rejects(&Text::EMPTY), [&[first], &[], &[]]),
                index => {
                    let entry = self.table.get(index - FIRST_DYNAMIC)?;
                    (entry.is_removed, [&entry.literal, &[], &[]])
                }
            },
            // A new size for the table. It only makes the client's table smaller than this one.
            0x20..0x40 => return (read_integer(rest, 5)? <= TABLE_BYTES).then_some(false),
            _ => return self.read_literal(rest, output),
        };
        append(output, is_removed, parts);
        Some(is_removed)
    }

    /// Reads a field whose value is a literal, like [`Fields::read_field`].
    fn read_literal(&mut self, rest: &mut &[u8], output: Option<&mut Vec<u8>>) -> Option<bool> {
        let is_indexed = rest.first()? & 0x40 != 0;
        // The name, as the start of a literal without indexing.
        let (rule, prefix, name): (Rule, &[u8], &[u8]) = match read_integer(rest, if is_indexed { 6 } else { 4 })? {
            0 => {
                let name = Text::read(rest)?;
                (Rule::of_name(&name), &[0], name.encoded)
            }
            index @ ..15 => (Rule::of_static(index), &[index as u8], &[]),
            index @ ..FIRST_DYNAMIC => (Rule::of_static(index), &[15, index as u8 - 15], &[]),
            index => {
                let entry = self.table.get(index - FIRST_DYNAMIC)?;
                (entry.rule, &entry.literal[..entry.value_start], &[])
            }
        };
        let value = Text::read(rest)?;
        let (is_removed, parts) = (rule.rejects(&value), [prefix, name, value.encoded]);
        append(output, is_removed, parts);
        if is_indexed {
            self.insert(Entry { literal: parts.concat(), value_start: prefix.len() + name.len(), rule, is_removed });
        }
        Some(is_removed)
    }

    fn insert(&mut self, entry: Entry) {
        self.table_bytes += entry.size();
        self.table.push_front(entry);
        while self.table_bytes > TABLE_BYTES {
            self.table_bytes -= self.table.pop_back().expect("the bytes belong to entries").size();
        }
    }
}

fn append(output: Option<&mut Vec<u8>>, is_removed: bool, parts: [&[u8]; 3]) {
    if let Some(output) = output.filter(|_| !is_removed) {
        parts.iter().for_each(|part| output.extend_from_slice(part));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requests_of_the_rfc_pass_unchanged() {
        // RFC 7541, C.4: three requests with Huffman coding that share one table.
        let mut fields = Fields::default();
        for block in [
            &b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"[..],
            b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
            b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf",
        ] {
            assert!(matches!(fields.filter(block), Some(Cow::Borrowed(_))));
        }
    }

    #[test]
    fn references_stay_right_after_a_field_was_removed() {
        let mut fields = Fields::default();
        let mut filter = |block: &[u8]| fields.filter(block).unwrap().into_owned();
        assert_eq!(filter(b"\x83\x40\x01a\x011\x41\x02/s\x40\x01b\x012"), b"\x83\x40\x01a\x011\0\x01b\x012");
        assert_eq!(filter(b"\xbf\xc0\xbe"), b"\0\x01a\x011\0\x01b\x012");
        // The name of the removed entry, with a valid value and with an empty one.
        assert_eq!(filter(b"\x0f\x30\x01h\x0f\x30\0\x81"), b"\x01\x01h");
    }

    #[test]
    fn the_table_and_a_rewritten_block_are_bounded() {
        let mut fields = Fields::default();
        let large = [&b"\x40\x01a\x7f\x81\x1e"[..], &[b'v'; 3968]].concat();
        fields.filter(&[&b"\x81"[..], &large.repeat(100)].concat()).unwrap();
        assert!(fields.table.len() <= 4);
        assert_eq!(fields.filter(&[0xbe; 1000]), None);
    }

    #[test]
    fn malformed_blocks_are_refused() {
        for block in [&b"\xbe"[..], b"\x41\x05ab", b"\x40", b"\xff\xff\xff\xff\xff\xff", b"\x3f\xe2\x1f"] {
            assert_eq!(Fields::default().filter(block), None, "{block:?}");
        }
    }
}
