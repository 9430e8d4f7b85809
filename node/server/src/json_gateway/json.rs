//! Converts between protobuf and JSON using protobuf's JSON mapping. Fields are named as in the `.proto` files, 64-bit
//! numbers are strings, bytes are base64, enums are names, and default values are omitted. [`MessageReader`] does the
//! parsing.

use axum::body::Bytes;
use prost_reflect::prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use quorate_member::status::{Code, Status};
use serde::de::DeserializeSeed as _;

use super::message::MessageReader;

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

/// Converts a protobuf message to JSON.
pub(super) fn encode(descriptor: &MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    let mut text = Vec::with_capacity(2 * message.len());
    write(descriptor, message, &mut text)?;
    Ok(text)
}

/// Formats one reply of a stream as a line.
pub(super) fn result_line(descriptor: &MessageDescriptor, message: Bytes) -> Result<Bytes, Status> {
    let mut line = Vec::with_capacity(2 * message.len() + 16);
    line.extend(b"{\"result\":");
    write(descriptor, message, &mut line)?;
    line.extend(b"}\n");
    Ok(line.into())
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
