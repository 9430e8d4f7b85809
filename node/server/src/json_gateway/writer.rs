//! Converts a reply from protobuf to JSON, one field at a time. It builds no tree, and frees the input that it has read.
//!
//! The input comes from this process's own encoder, which omits default values and keeps the elements of a list together.

use std::collections::VecDeque;
use std::io::{self, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Buf, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quorate_member::status::{Code, Status};

/// The conversion of one message.
pub(super) struct MessageWriter<B> {
    input: B,
    /// The messages that have begun and not ended, from the outermost to the innermost.
    open: Vec<Open>,
}

/// A message whose fields are being written.
struct Open {
    descriptor: MessageDescriptor,
    /// The number of input bytes that follow the message.
    bytes_after: usize,
    last_field: Option<FieldDescriptor>,
}

impl<B: Buf> MessageWriter<B> {
    pub(super) fn new(descriptor: MessageDescriptor, input: B) -> Self {
        Self { input, open: vec![Open { descriptor, bytes_after: 0, last_field: None }] }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.open.is_empty()
    }

    /// Appends to `text` until it has at least `bytes`, or the message has ended.
    pub(super) fn write(&mut self, text: &mut Vec<u8>, bytes: usize) -> Result<(), Status> {
        while !self.is_finished() && text.len() < bytes {
            self.step(text)
                .map_err(|error| Status::new(Code::Internal, format!("cannot convert the reply: {error}")))?;
        }
        Ok(())
    }

    /// Writes the next field of the innermost message, or the end of that message.
    fn step(&mut self, text: &mut Vec<u8>) -> io::Result<()> {
        let open = self.open.last_mut().expect("the message has not ended");
        if self.input.remaining() <= open.bytes_after {
            text.extend_from_slice(match &open.last_field {
                None => b"{}",
                Some(field) if field.is_list() => b"]}",
                Some(_) => b"}",
            });
            self.open.pop();
            return Ok(());
        }
        let (number, wire_type) = decode_key(&mut self.input)?;
        let kind = open.begin_field(number, text)?;
        let number = decode_varint(&mut self.input)?;
        match (wire_type, kind) {
            (WireType::Varint, Kind::Bool) => write!(text, "{}", number != 0),
            (WireType::Varint, Kind::Int32 | Kind::Uint32) => write!(text, "{}", number.cast_signed()),
            (WireType::Varint, Kind::Int64) => write!(text, "\"{}\"", number.cast_signed()),
            (WireType::Varint, Kind::Uint64) => write!(text, "\"{number}\""),
            (WireType::Varint, Kind::Enum(names)) => match names.get_value(number as i32) {
                Some(value) => write!(text, "\"{}\"", value.name()),
                None => write!(text, "{}", number as i32),
            },
            (WireType::LengthDelimited, kind) if number <= self.input.remaining() as u64 => {
                self.delimited(kind, number as usize, text)
            }
            (_, kind) => Err(unsupported(&kind)),
        }
    }

    /// Writes or opens the value in the next `length` bytes of the input.
    fn delimited(&mut self, kind: Kind, length: usize, text: &mut Vec<u8>) -> io::Result<()> {
        match kind {
            Kind::Message(descriptor) => {
                self.open.push(Open { descriptor, bytes_after: self.input.remaining() - length, last_field: None });
            }
            Kind::String => {
                let value = self.input.copy_to_bytes(length);
                serde_json::to_writer(text, str::from_utf8(&value).map_err(io::Error::other)?)?;
            }
            Kind::Bytes => {
                let start = text.len() + 1;
                let end = start + 4 * length.div_ceil(3);
                text.resize(end + 1, b'"');
                BASE64
                    .encode_slice(self.input.copy_to_bytes(length), &mut text[start..end])
                    .map_err(io::Error::other)?;
            }
            kind => return Err(unsupported(&kind)),
        }
        Ok(())
    }
}

impl Open {
    /// Writes the text that precedes a value of the field with this `number`. Returns the field's type.
    fn begin_field(&mut self, number: u32, text: &mut Vec<u8>) -> io::Result<Kind> {
        match &self.last_field {
            Some(list) if list.number() == number => {
                text.push(b',');
                return Ok(list.kind());
            }
            Some(last) if last.is_list() => text.extend_from_slice(b"],\""),
            Some(_) => text.extend_from_slice(b",\""),
            None => text.extend_from_slice(b"{\""),
        }
        let field = self.descriptor.get_field(number).ok_or_else(|| io::Error::other("unknown field"))?;
        text.extend_from_slice(field.name().as_bytes());
        text.extend_from_slice(if field.is_list() { b"\":[" } else { b"\":" });
        Ok(self.last_field.insert(field).kind())
    }
}

fn unsupported(kind: &Kind) -> io::Error {
    io::Error::other(format!("unsupported encoding of a field of type {kind:?}"))
}

/// Input that consists of several pieces. Each piece is dropped once it has been read.
#[derive(Default)]
pub(super) struct Pieces {
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

impl Pieces {
    pub(super) fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.bytes += piece.len();
            self.pieces.push_back(piece);
        }
    }

    pub(super) fn last(&self) -> Option<&Bytes> {
        self.pieces.back()
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        while let Some(piece) = self.pieces.front_mut() {
            if count < piece.len() {
                return piece.advance(count);
            }
            count -= piece.len();
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, SerializeOptions, Value};

    use super::super::paths::METHODS;
    use super::*;

    /// Returns a message with random fields, and at most `depth` levels of them.
    fn message(descriptor: &MessageDescriptor, depth: u32, random: &mut dyn FnMut() -> usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|_| depth > 0) {
            let mut values: Vec<Value> = (0..random() % 3).map(|_| value(field.kind(), depth - 1, random)).collect();
            if let Some(value) = if field.is_list() { Some(Value::List(values)) } else { values.pop() } {
                message.set_field(&field, value);
            }
        }
        message
    }

    fn value(kind: Kind, depth: u32, random: &mut dyn FnMut() -> usize) -> Value {
        let number = [0, 1, 2, 300, -1, i64::MIN, i64::MAX][random() % 7];
        match kind {
            Kind::Bool => Value::Bool(number != 0),
            Kind::Int32 => Value::I32(number as i32),
            Kind::Uint32 => Value::U32(number as u32),
            Kind::Int64 => Value::I64(number),
            Kind::Uint64 => Value::U64(number as u64),
            Kind::Enum(_) => Value::EnumNumber(number as i32),
            Kind::String => Value::String("a\"\\\n\0é".repeat(random() % 3)),
            Kind::Bytes => Value::Bytes((0..random() % 6).map(|_| random() as u8).collect()),
            Kind::Message(descriptor) => Value::Message(message(&descriptor, depth, random)),
            kind => panic!("the writer does not support {kind:?}"),
        }
    }

    #[test]
    fn every_reply_follows_the_json_mapping_however_it_is_cut() {
        let mut state = 1_u64;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize
        };
        for descriptor in METHODS.values().flat_map(|method| vec![method.output(); 100]) {
            let (message, mut expected) = (message(&descriptor, 6, &mut random), Vec::new());
            let options = SerializeOptions::new().use_proto_field_name(true);
            message.serialize_with_options(&mut serde_json::Serializer::new(&mut expected), &options).unwrap();

            let mut input = Pieces::default();
            message.encode_to_vec().chunks(1 + random() % 40).for_each(|piece| input.push(piece.to_vec().into()));
            let (mut writer, mut text) = (MessageWriter::new(descriptor, input), String::new());
            while !writer.is_finished() {
                let mut piece = Vec::new();
                writer.write(&mut piece, 1 + random() % 40).unwrap();
                text += str::from_utf8(&piece).unwrap();
            }
            assert_eq!(text, String::from_utf8(expected).unwrap());
        }
    }
}
