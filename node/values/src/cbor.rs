//! Reads CBOR (RFC 8949) as Kubernetes writes it, with strings as byte strings and with a tag on binary data.

use ciborium_io::Read as _;
use ciborium_ll::{Decoder, Header, simple};

use crate::tree::{Budget, Error, Node, Result};

/// The tag "self-described CBOR", with which Kubernetes starts each value.
pub(crate) const MAGIC: &[u8] = b"\xd9\xd9\xf7";
/// The tag "expected conversion to base64".
const BASE64: u64 = 22;

/// Reads a document that is `depth` levels below the root of its value.
pub(crate) fn parse(bytes: &[u8], budget: &mut Budget, depth: usize) -> Result<Node> {
    let mut reader = Reader { decoder: Decoder::from(bytes), length: bytes.len(), budget };
    let node = reader.node(depth)?;
    if reader.decoder.offset() == bytes.len() { Ok(node) } else { Err(Error::Malformed) }
}

struct Reader<'a> {
    decoder: Decoder<&'a [u8]>,
    length: usize,
    budget: &'a mut Budget,
}

impl Reader<'_> {
    fn header(&mut self) -> Result<Header> {
        self.decoder.pull().map_err(|_| Error::Malformed)
    }

    fn node(&mut self, depth: usize) -> Result<Node> {
        let header = self.header()?;
        self.node_after(header, depth)
    }

    fn node_after(&mut self, header: Header, depth: usize) -> Result<Node> {
        self.budget.spend(depth)?;
        Ok(match header {
            Header::Positive(number) => Node::Integer(number.into()),
            Header::Negative(number) => Node::Integer(-1 - i128::from(number)),
            Header::Float(number) => Node::Float(number),
            Header::Simple(simple::FALSE) => Node::Bool(false),
            Header::Simple(simple::TRUE) => Node::Bool(true),
            Header::Simple(simple::NULL | simple::UNDEFINED) => Node::Null,
            Header::Simple(_) | Header::Break => return Err(Error::Malformed),
            Header::Bytes(length) | Header::Text(length) => Node::string(&self.bytes(length)?),
            Header::Tag(tag) => match self.header()? {
                Header::Bytes(length) if tag == BASE64 => Node::binary(&self.bytes(length)?),
                tagged => self.node_after(tagged, depth + 1)?,
            },
            Header::Array(length) => {
                let mut items = Vec::new();
                while let Some(item) = self.next_item(length, items.len())? {
                    items.push(self.node_after(item, depth + 1)?);
                }
                Node::List(items)
            }
            Header::Map(length) => {
                let mut entries = Vec::new();
                while let Some(key) = self.next_item(length, entries.len())? {
                    let key = match self.node_after(key, depth + 1)? {
                        Node::Text(text) => text,
                        Node::Integer(number) => number.to_string(),
                        _ => return Err(Error::Malformed),
                    };
                    entries.push((key, self.node(depth + 1)?));
                }
                // CBOR sorts names by their length. This order matches the same object in JSON.
                entries.sort_by(|a, b| a.0.cmp(&b.0));
                Node::Map(entries)
            }
        })
    }

    /// Returns the header of a collection's next item, after `count` items. Without a `length`, a break ends it.
    fn next_item(&mut self, length: Option<usize>, count: usize) -> Result<Option<Header>> {
        if length == Some(count) {
            return Ok(None);
        }
        Ok(Some(self.header()?).filter(|header| length.is_some() || *header != Header::Break))
    }

    /// Reads the content of a string. Without a `length`, it consists of chunks.
    fn bytes(&mut self, length: Option<usize>) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match length {
            Some(length) if length > self.length - self.decoder.offset() => return Err(Error::Malformed),
            Some(length) => {
                bytes.resize(length, 0);
                self.decoder.read_exact(&mut bytes).map_err(|_| Error::Malformed)?;
            }
            None => {
                while let Some(chunk) = self.next_item(None, 0)? {
                    let (Header::Bytes(length @ Some(_)) | Header::Text(length @ Some(_))) = chunk else {
                        return Err(Error::Malformed);
                    };
                    bytes.extend(self.bytes(length)?);
                }
            }
        }
        Ok(bytes)
    }
}
