//! Converts between protobuf and JSON using protobuf's JSON mapping. Fields are named as in the `.proto` files, 64-bit
//! numbers are strings, bytes are base64, enums are names, and default values are omitted. [`MessageReader`] does the
//! parsing, and [`MessageWriter`] the writing.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use bytes::Buf;
use futures_util::stream;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use quorate_member::budget::{Client, Cost};
use quorate_member::status::{Code, Status};
use serde::de::DeserializeSeed as _;

use super::message::MessageReader;
use super::writer::{MessageWriter, Pieces};
use crate::grpc::{Format, charged};
use crate::workers::Workers;

/// A message of up to this many bytes is converted on the network thread.
const INLINE_BYTES_MAX: usize = 4 << 10;
/// A piece of a large reply ends after the field that brings it to this size.
const PIECE_BYTES: usize = 128 << 10;

/// Converts the messages of one call. Large messages are converted on the thread pool.
#[derive(Clone)]
pub(super) struct Converter {
    pub(super) method: MethodDescriptor,
    pub(super) workers: Workers,
    pub(super) client: Client,
}

impl Converter {
    /// Converts a request to protobuf.
    pub(super) async fn decode(&self, text: Bytes) -> Result<Bytes, Status> {
        let input = self.method.input();
        self.run(text.len(), move || decode(&input, &text)).await
    }

    /// Converts a reply to JSON.
    pub(super) async fn encode(&self, message: impl Buf + Send + 'static) -> Result<Bytes, Status> {
        let (method, mut text) = (self.method.clone(), Vec::new());
        self.run(message.remaining(), move || append(&method, message, &mut text).map(|()| text.into())).await
    }

    /// Returns a body that converts a unary reply as the client reads it, so that its JSON is never in memory as a whole.
    pub(super) fn encode_in_pieces(self, message: Pieces) -> Body {
        // The last piece of the message owns the charge for all of it. Each piece of the text keeps that charge alive.
        let charge = message.last().cloned();
        let start = (MessageWriter::new(self.method.output(), message), self, charge);
        Body::from_stream(stream::unfold(Some(start), async |state| {
            let (mut writer, this, charge) = state?;
            let convert = move || {
                let mut text = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
                (writer.write(&mut text, PIECE_BYTES).map(|()| text), writer)
            };
            let (text, writer) = {
                let _delay = this.client.delay();
                this.workers.run(&this.client, Cost::Short, convert).await
            };
            let text = text.map(|text| charged(text, charge.clone())).map_err(|status| status.message);
            let continues = text.is_ok() && !writer.is_finished();
            Some((text, continues.then_some((writer, this, charge))))
        }))
    }

    /// Returns the format that makes a handler convert its replies itself, within the memory budget.
    pub(super) fn format(&self) -> Format {
        let method = self.method.clone();
        Format::Json(Arc::new(move |message, text| append(&method, message, text)))
    }

    async fn run<T: Send + 'static>(&self, bytes: usize, convert: impl FnOnce() -> T + Send + 'static) -> T {
        if bytes <= INLINE_BYTES_MAX { convert() } else { self.workers.run(&self.client, Cost::Short, convert).await }
    }
}

/// Converts the first JSON value in `text` to protobuf. Empty input yields an empty message.
pub(super) fn decode(descriptor: &MessageDescriptor, text: &[u8]) -> Result<Bytes, Status> {
    if text.iter().all(u8::is_ascii_whitespace) {
        return Ok(Bytes::new());
    }
    let mut input = serde_json::Deserializer::from_slice(text);
    input.disable_recursion_limit(); // The reader has its own limit, which is that of gRPC.
    let message = MessageReader::new(descriptor).deserialize(&mut input);
    let message = message.map_err(|error| {
        let (line, column) = (error.line(), error.column());
        let text = error.to_string();
        let reason = text.split_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        Status::new(Code::InvalidArgument, format!("proto: (line {line}:{column}): {reason}"))
    })?;
    Ok(message.into())
}

/// Appends a reply of `method` to `text` as JSON. Each reply of a stream is one line.
fn append(method: &MethodDescriptor, message: impl Buf, text: &mut Vec<u8>) -> Result<(), Status> {
    text.reserve(2 * message.remaining() + 16);
    let mut writer = MessageWriter::new(method.output(), message);
    if !method.is_server_streaming() {
        return writer.write(text, usize::MAX);
    }
    text.extend(b"{\"result\":");
    writer.write(text, usize::MAX)?;
    text.extend(b"}\n");
    Ok(())
}

/// Formats the status of a failed call.
pub(super) fn error(status: &Status) -> String {
    let message = serde_json::Value::from(status.message.as_str());
    format!(r#"{{"code":{},"message":{message}}}"#, status.code as i32)
}

/// The last line of a stream that failed.
pub(super) fn error_line(status: &Status) -> Bytes {
    format!("{{\"error\":{}}}\n", error(status)).into()
}
