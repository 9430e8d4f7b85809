//! Translates the errors of tonic and prost to the statuses that etcd returns.
//!
//! Both libraries distinguish these errors only by their text, so the tests provoke the real errors.

use std::error::Error;

use quorate_member::status::{Code, Limit, Status, too_large_as_in_go};

/// The prefix of prost's decoding errors.
const UNREADABLE: &str = "failed to decode Protobuf message: ";

/// etcd's status for a message that tonic could not read; `None` for every other status.
pub(crate) fn transport_error(status: &tonic::Status) -> Option<Status> {
    if let Some(text) = too_large_as_in_go(status.message()) {
        return Some(Status::exhausted(Limit::RequestBytes, text));
    }
    if let Some(encoding) = status.message().strip_prefix("Content is compressed with `") {
        let encoding = encoding.strip_suffix("` which isn't supported")?;
        let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
        return Some(Status::new(Code::Unimplemented, text));
    }
    status.message().starts_with(UNREADABLE).then(|| unreadable(status.message()))
}

/// etcd's status for a request that prost could not decode, with prost's `reason`.
pub(super) fn unreadable(reason: &str) -> Status {
    let reason = reason.strip_prefix(UNREADABLE).unwrap_or(reason);
    let limit = reason.ends_with("recursion limit reached").then_some(Limit::Nesting);
    Status { limit, ..Status::new(Code::Internal, format!("grpc: error unmarshalling request: {reason}")) }
}

/// Returns the limit that has refused a call, if `response` has the status of that refusal in its headers.
pub(super) fn limit_of<B>(response: &axum::http::Response<B>) -> Option<Limit> {
    let status: &tonic::Status = response.extensions().get()?;
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    match causes.find_map(<dyn Error>::downcast_ref::<Status>) {
        Some(own) => own.limit,
        None if status.message().starts_with("Error decompressing: size limit") => Some(Limit::RequestBytes),
        None => transport_error(status)?.limit,
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::extract::Request;
    use prost::Message as _;
    use quorate_api::etcdserverpb as pb;
    use tonic_prost::ProstCodec;

    use super::*;

    /// Returns etcd's status and the limit for a transaction that tonic refuses to read.
    async fn refusal(encoding: &str, message: &[u8], bytes_max: usize) -> (Option<Status>, Option<Limit>) {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let body = Body::from([&[u8::from(encoding == "gzip")][..], &length, message].concat());
        let request = Request::builder().header("grpc-encoding", encoding).body(body).unwrap();
        let mut grpc = crate::grpc::messages(ProstCodec::<(), pb::TxnRequest>::default(), bytes_max, request.headers());
        let response = grpc.unary(tower::service_fn(|_| async { Ok(tonic::Response::new(())) }), request).await;
        (transport_error(&tonic::Status::from_header_map(response.headers()).unwrap()), limit_of(&response))
    }

    #[tokio::test]
    async fn errors_of_unreadable_messages_are_etcds() {
        let large = Status::new(Code::ResourceExhausted, "grpc: received message larger than max (9 vs. 8)");
        assert_eq!(refusal("identity", &[0; 9], 8).await, (Some(large), Some(Limit::RequestBytes)));
        let invalid = Status::new(Code::Internal, "grpc: error unmarshalling request: invalid tag value: 0");
        assert_eq!(refusal("identity", &[0], 8).await, (Some(invalid), None));
        let text = r#"grpc: Decompressor is not installed for grpc-encoding "zstd""#;
        assert_eq!(refusal("zstd", &[], 8).await, (Some(Status::new(Code::Unimplemented, text)), None));
    }

    #[tokio::test]
    async fn deep_and_inflated_messages_count_towards_their_limits() {
        let nest = |txn, _| pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(txn)) }],
            ..Default::default()
        };
        let deep = (0..60).fold(pb::TxnRequest::default(), nest).encode_to_vec();
        assert_eq!(refusal("identity", &deep, deep.len()).await.1, Some(Limit::Nesting));
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        std::io::Write::write_all(&mut gzip, &[0; 10_000]).unwrap();
        assert_eq!(refusal("gzip", &gzip.finish().unwrap(), 1000).await, (None, Some(Limit::RequestBytes)));
    }

    #[test]
    fn a_limit_survives_the_conversions_of_tonic() {
        let refusal = || tonic::Status::from(Status::exhausted(Limit::Memory, "short"));
        let of_body = tonic::Status::from_error(axum::Error::new(refusal()).into());
        for status in [refusal(), of_body] {
            assert_eq!(limit_of(&status.into_http::<Body>()), Some(Limit::Memory));
        }
    }
}
