//! Converts between protobuf and JSON using protobuf's JSON mapping. Fields are named as in the `.proto` files, 64-bit
//! numbers are strings, bytes are base64, enums are names, and default values are omitted. [`MessageReader`] does the
//! parsing.

use std::sync::Arc;

use axum::body::Bytes;
use prost_reflect::prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use quorate_member::budget::{Client, Cost};
use quorate_member::status::{Code, Status};
use serde::de::DeserializeSeed as _;

use super::message::MessageReader;
use crate::grpc::Format;
use crate::workers::Workers;

/// A message of up to this many bytes is converted on the network thread.
const INLINE_BYTES_MAX: usize = 4 << 10;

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
    pub(super) async fn encode(&self, message: Bytes) -> Result<Bytes, Status> {
        let (method, mut text) = (self.method.clone(), Vec::new());
        self.run(message.len(), move || append(&method, message, &mut text).map(|()| text.into())).await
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
    let message = MessageReader(descriptor).deserialize(&mut serde_json::Deserializer::from_slice(text));
    let message = message.map_err(|error| {
        let (line, column) = (error.line(), error.column());
        let text = error.to_string();
        let reason = text.split_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
        Status::new(Code::InvalidArgument, format!("proto: (line {line}:{column}): {reason}"))
    })?;
    Ok(message.encode_to_vec().into())
}

/// Appends a reply of `method` to `text` as JSON. Each reply of a stream is one line.
fn append(method: &MethodDescriptor, message: Bytes, text: &mut Vec<u8>) -> Result<(), Status> {
    text.reserve(2 * message.len() + 16);
    if !method.is_server_streaming() {
        return write(&method.output(), message, text);
    }
    text.extend(b"{\"result\":");
    write(&method.output(), message, text)?;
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

fn write(descriptor: &MessageDescriptor, message: Bytes, text: &mut Vec<u8>) -> Result<(), Status> {
    let internal = |error: &dyn std::error::Error| Status::new(Code::Internal, error.to_string());
    let message = DynamicMessage::decode(descriptor.clone(), message).map_err(|error| internal(&error))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut serializer = serde_json::Serializer::new(text);
    message.serialize_with_options(&mut serializer, &options).map_err(|error| internal(&error))
}
