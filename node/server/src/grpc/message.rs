//! Type-erased messages. The transport code is compiled once for all methods, and only the handlers know the types.

use std::any::Any;

use bytes::{Buf as _, BufMut as _, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A protobuf reply of any type.
pub trait Reply: Any + Send {
    /// Returns the encoded length in bytes.
    fn encoded_len(&self) -> usize;
    /// Appends the encoded message to `buffer`.
    fn encode(&self, buffer: &mut Vec<u8>);
}

impl<M: prost::Message + 'static> Reply for M {
    fn encoded_len(&self) -> usize {
        self.encoded_len()
    }

    fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_raw(buffer);
    }
}

/// A codec that passes requests through as raw bytes and encodes replies.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = Box<dyn Reply>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = Box<dyn Reply>;
    type Error = Status;

    fn encode(&mut self, reply: Box<dyn Reply>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = Vec::with_capacity(reply.encoded_len());
        reply.encode(&mut bytes);
        buffer.put_slice(&bytes);
        Ok(())
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
