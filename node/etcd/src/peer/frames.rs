//! The framing of etcd's Raft messages. (etcd: rafthttp)
//!
//! ```text
//! stream   = frame*
//! snapshot = frame, then a bbolt file up to the end of the body
//! pipeline = message
//! frame    = length:u64 message; big endian
//! ```

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::{Kind, Message};

/// The maximum length of a message, as in etcd.
pub const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The keep-alive of the `message` stream: a frame with a heartbeat that has no sender and no receiver.
pub const KEEP_ALIVE: Bytes = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 2, 8, 8]);

/// The keep-alive of the `msgapp` stream. Quorate sends nothing else on that stream.
pub const APPEND_KEEP_ALIVE: Bytes = Bytes::from_static(&[0]);

/// The maximum number of entries in a message. etcd sends 1 MiB of entries at a time, and each takes 4 bytes or more.
pub const ENTRIES_MAX: usize = 1 << 18;

/// The maximum length of a message's context. etcd's contexts have at most 16 bytes.
const CONTEXT_BYTES_MAX: usize = 1024;

/// The maximum length of a snapshot's metadata. It has room for more than 5,000 members.
const METADATA_BYTES_MAX: usize = 64 << 10;

const LENGTH_BYTES: usize = size_of::<u64>();

/// The reason why bytes from a peer are rejected. The rest of their stream cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A message, or a part of it, exceeds its limit.
    #[error("a message from etcd has {found} {what}, and the limit is {limit}")]
    TooLarge {
        /// The unit that was counted, such as `entries`.
        what: &'static str,
        /// The count.
        found: u64,
        /// The limit.
        limit: usize,
    },
    /// The bytes are not valid protobuf.
    #[error("a message from etcd is malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The body of a snapshot request begins with another message.
    #[error("a snapshot from etcd does not begin with a snapshot message")]
    NotSnapshot,
}

/// Returns the frame that carries `message` on a stream.
#[must_use]
pub fn encode(message: &Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(LENGTH_BYTES + length);
    frame.put_u64(length as u64);
    message.encode(&mut frame).expect("a vector grows as needed");
    frame.into()
}

/// Returns `message` without a length, as the body of a pipeline request.
#[must_use]
pub fn encode_message(message: &Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Decodes a message without a length, such as the body of a pipeline request. Its entries are slices of `bytes`.
///
/// # Errors
/// The message is malformed or exceeds a limit.
pub fn decode_message(bytes: Bytes) -> Result<Message, FrameError> {
    check_limits(&bytes)?;
    Ok(Message::decode(bytes)?)
}

/// Checks the parts of a message that take much more memory when they are decoded, or that the receiver keeps.
fn check_limits(message: &[u8]) -> Result<(), FrameError> {
    const ENTRIES: u32 = 7;
    const SNAPSHOT: u32 = 9;
    const CONTEXT: u32 = 12;
    const SNAPSHOT_METADATA: u32 = 2;

    check("bytes", message.len() as u64, MESSAGE_BYTES_MAX)?;
    let (mut entries, mut metadata_bytes) = (0, 0);
    each_delimited_field(message, |tag, content| match tag {
        ENTRIES => {
            entries += 1;
            check("entries", entries, ENTRIES_MAX).map(drop)
        }
        CONTEXT => check("bytes of context", content.len() as u64, CONTEXT_BYTES_MAX).map(drop),
        // Protobuf merges the occurrences of a field, so the limit applies to their sum.
        SNAPSHOT => each_delimited_field(content, |tag, content| {
            metadata_bytes += if tag == SNAPSHOT_METADATA { content.len() as u64 } else { 0 };
            check("bytes of snapshot metadata", metadata_bytes, METADATA_BYTES_MAX).map(drop)
        }),
        _ => Ok(()),
    })
}

/// Returns `found` if it is within `limit`.
fn check(what: &'static str, found: u64, limit: usize) -> Result<usize, FrameError> {
    usize::try_from(found).ok().filter(|found| *found <= limit).ok_or(FrameError::TooLarge { what, found, limit })
}

/// Calls `visit` with the tag and the content of each length-delimited field of a protobuf message.
fn each_delimited_field(
    mut rest: &[u8],
    mut visit: impl FnMut(u32, &[u8]) -> Result<(), FrameError>,
) -> Result<(), FrameError> {
    while !rest.is_empty() {
        let (tag, wire_type) = decode_key(&mut rest)?;
        let mut field = rest;
        skip_field(wire_type, tag, &mut rest, DecodeContext::default())?;
        if wire_type == WireType::LengthDelimited {
            decode_varint(&mut field)?;
            visit(tag, &field[..field.len() - rest.len()])?;
        }
    }
    Ok(())
}

/// Decodes the frames of a body that arrives in chunks. Its buffer grows with the bytes that have arrived, whatever
/// length a frame claims.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: BytesMut,
}

impl Decoder {
    /// Appends the next chunk of the body. Take all complete messages before you append another chunk.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next message of a `message` stream, or `None` if more bytes are needed. Keep-alives are skipped.
    ///
    /// # Errors
    /// The message is malformed or exceeds a limit.
    pub fn next_message(&mut self) -> Result<Option<Message>, FrameError> {
        while let Some(message) = self.next_frame()? {
            if (message.kind(), message.from, message.to) != (Kind::Heartbeat, 0, 0) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Returns the message at the start of a snapshot's body, and the bytes of the database that have arrived with it.
    /// Returns `None` if more bytes are needed. All later chunks belong to the database.
    ///
    /// # Errors
    /// The message is malformed, exceeds a limit, or does not describe a snapshot.
    pub fn snapshot_head(&mut self) -> Result<Option<(Message, Bytes)>, FrameError> {
        let Some(message) = self.next_frame()? else { return Ok(None) };
        let has_metadata = message.snapshot.as_ref().is_some_and(|snapshot| snapshot.metadata.is_some());
        if message.kind() != Kind::Snapshot || !has_metadata {
            return Err(FrameError::NotSnapshot);
        }
        Ok(Some((message, std::mem::take(&mut self.buffer).freeze())))
    }

    fn next_frame(&mut self) -> Result<Option<Message>, FrameError> {
        let Some((length, rest)) = self.buffer.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = check("bytes", u64::from_be_bytes(*length), MESSAGE_BYTES_MAX)?;
        if rest.len() < length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        let bytes = self.buffer.split_to(length).freeze();
        if self.buffer.is_empty() {
            // Otherwise the stream would keep the memory of its largest message.
            self.buffer = BytesMut::new();
        }
        decode_message(bytes).map(Some)
    }
}
