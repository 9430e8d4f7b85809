//! Translates tonic's own errors to the statuses that etcd returns.

use quorate_member::status::{Code, Status};

/// etcd's status for a message that tonic could not read; `None` for every other status.
pub(crate) fn transport_error(status: &tonic::Status) -> Option<Status> {
    if let Some(sizes) = status.message().strip_prefix("Error, decoded message length too large: found ") {
        let (found, limit) = sizes.split_once(" bytes, the limit is: ")?;
        let limit = limit.strip_suffix(" bytes")?;
        let text = format!("grpc: received message larger than max ({found} vs. {limit})");
        return Some(Status::new(Code::ResourceExhausted, text));
    }
    if let Some(encoding) = status.message().strip_prefix("Content is compressed with `") {
        let encoding = encoding.strip_suffix("` which isn't supported")?;
        let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
        return Some(Status::new(Code::Unimplemented, text));
    }
    status.message().starts_with(UNREADABLE).then(|| unreadable(status.message()))
}

/// The prefix of prost's decoding errors.
const UNREADABLE: &str = "failed to decode Protobuf message: ";

/// etcd's status for a request that prost could not decode, with prost's `reason`.
pub(super) fn unreadable(reason: &str) -> Status {
    let reason = reason.strip_prefix(UNREADABLE).unwrap_or(reason);
    Status::new(Code::Internal, format!("grpc: error unmarshalling request: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_unreadable_messages_are_etcds() {
        let of = |text: &str| transport_error(&tonic::Status::internal(text));
        let large = "Error, decoded message length too large: found 9 bytes, the limit is: 8 bytes";
        let expected = Status::new(Code::ResourceExhausted, "grpc: received message larger than max (9 vs. 8)");
        assert_eq!(of(large), Some(expected));
        let expected = Status::new(Code::Internal, "grpc: error unmarshalling request: buffer underflow");
        assert_eq!(of("failed to decode Protobuf message: buffer underflow"), Some(expected));
        let text = r#"grpc: Decompressor is not installed for grpc-encoding "zstd""#;
        let expected = Status::new(Code::Unimplemented, text);
        assert_eq!(of("Content is compressed with `zstd` which isn't supported"), Some(expected));
        assert_eq!(of("etcdserver: mvcc: required revision has been compacted"), None);
    }
}
