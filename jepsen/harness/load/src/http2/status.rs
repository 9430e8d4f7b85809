//! Extracts the gRPC status from response headers, which are compressed with HPACK (RFC 7541).

use std::collections::VecDeque;
use std::io;

use httlib_huffman::DecoderSpeed;
use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue};

/// The size of HPACK's static table, which contains neither header of a status.
const STATIC_ENTRIES: usize = 61;
/// The most entries that a dynamic table of the default size can have. Indexes count from the newest entry, so keeping
/// entries that the server has evicted does no harm.
const DYNAMIC_ENTRIES: usize = 4096 / 32;
const STATUS: &str = "grpc-status";
const MESSAGE: &str = "grpc-message";

/// A header of a status, or `None` for any other header.
type Field = Option<(&'static str, Vec<u8>)>;

/// Decodes all header blocks of one connection, in order.
#[derive(Debug, Default)]
pub(super) struct StatusDecoder {
    /// The dynamic table, newest entry first.
    table: VecDeque<Field>,
}

impl StatusDecoder {
    /// Returns the status in `block`, unless it is missing or reports success.
    pub(super) fn decode(&mut self, mut block: &[u8]) -> io::Result<Option<Status>> {
        let mut failure = HeaderMap::new();
        while !block.is_empty() {
            let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid response headers");
            self.field(&mut block, &mut failure).ok_or_else(invalid)?;
        }
        Ok(if failure.is_empty() { None } else { Status::from_header_map(&failure) })
    }

    /// Decodes one field, and adds it to `failure` if it describes a failed call.
    fn field(&mut self, block: &mut &[u8], failure: &mut HeaderMap) -> Option<()> {
        let mut note = |field: &Field| match field {
            Some((name, value)) if !matches!(value[..], [] | [b'0']) => {
                failure.insert(*name, HeaderValue::from_bytes(value).ok()?);
                Some(())
            }
            _ => Some(()),
        };
        match block[0] {
            0x80.. => note(self.entry(integer(block, 7)?)?),
            0x40.. => {
                let field = self.literal(block, 6)?;
                note(&field)?;
                self.table.truncate(DYNAMIC_ENTRIES - 1);
                self.table.push_front(field);
                Some(())
            }
            // A change of the table's size.
            0x20.. => integer(block, 5).map(drop),
            _ => note(&self.literal(block, 4)?),
        }
    }

    fn entry(&self, index: usize) -> Option<&Field> {
        index.checked_sub(STATIC_ENTRIES + 1).map_or(Some(&None), |index| self.table.get(index))
    }

    fn literal(&self, block: &mut &[u8], prefix_bits: u32) -> Option<Field> {
        let name = match integer(block, prefix_bits)? {
            0 => {
                let name = text(string(block)?)?;
                [STATUS, MESSAGE].into_iter().find(|known| known.as_bytes() == name)
            }
            index => self.entry(index)?.as_ref().map(|(name, _)| *name),
        };
        let value = string(block)?;
        Some(match name {
            Some(name) => Some((name, text(value)?)),
            None => None,
        })
    }
}

/// Takes an integer that starts in the lowest `prefix_bits` of the first byte.
fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Takes a string without decoding it. Also returns whether it is Huffman-coded.
fn string<'a>(block: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = *block.first()? >= 0x80;
    let length = integer(block, 7)?;
    Some((is_coded, block.split_off(..length)?))
}

fn text((is_coded, bytes): (bool, &[u8])) -> Option<Vec<u8>> {
    if !is_coded {
        return Some(bytes.to_vec());
    }
    let mut text = Vec::new();
    httlib_huffman::decode(bytes, &mut text, DecoderSpeed::FiveBits).ok()?;
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_decoded_from_literals_and_from_the_table() {
        let mut decoder = StatusDecoder::default();
        let mut decode = |block: &[u8]| {
            let status = decoder.decode(block).unwrap();
            status.map(|status| (status.code() as i32, status.message().to_owned()))
        };
        assert_eq!(decode(b"\x88\x5f\x01x\x40\x0bgrpc-status\x010"), None);
        let mut coded = Vec::new();
        httlib_huffman::encode(b"too%20old", &mut coded).unwrap();
        let block = [&b"\x7e\x0211\x40\x0cgrpc-message"[..], &[0x80 | coded.len() as u8], &coded].concat();
        assert_eq!(decode(&block), Some((11, "too old".to_owned())));
        assert_eq!(decode(b"\xbf\xbe"), Some((11, "too old".to_owned())));
        assert_eq!(decode(b"\xc0"), None);
        assert_eq!(decode(b"\x0f\x30\x018"), Some((8, String::new())));
        assert!(decoder.decode(b"\xc2").is_err(), "the table has four entries");
    }
}
