//! Reads of a range whose size in bytes is limited or unknown.

use prost::Message as _;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_member::client::Kind;
use tonic::{Request, Response, Status};

use super::calls::too_long;
use super::{Attempt, Client};

impl Client {
    /// Reads keys as a stream of chunks, and merges the chunks into one response. (etcd: RangeStream)
    ///
    /// # Errors
    /// The server rejects the request, or no endpoint responds before the timeout.
    pub(crate) async fn range_in_pieces(&self, message: RangeRequest) -> Result<RangeResponse, Status> {
        let chunk_bytes_max = self.config.max_recv_bytes;
        self.call(Kind::Read, message, |attempt, request| merge(attempt, request, chunk_bytes_max, usize::MAX)).await
    }

    /// Reads chunks until they have `bytes_max` bytes. A response that is cut there has `more`, but no header or count.
    /// A larger chunk fails the call with `ResourceExhausted`. Failures are not logged.
    pub(crate) async fn range_up_to(&self, message: RangeRequest, bytes_max: usize) -> Result<RangeResponse, Status> {
        let send = |attempt, request| merge(attempt, request, bytes_max, bytes_max);
        self.try_call(Kind::Read, message, send).await.1.map_err(too_long)
    }

    /// Reads keys, and fails with `ResourceExhausted` instead of receiving more than `bytes_max` bytes. Failures are not
    /// logged.
    pub(crate) async fn range_within(&self, message: RangeRequest, bytes_max: usize) -> Result<RangeResponse, Status> {
        let send = |attempt, request: Request<RangeRequest>| async move {
            KvClient::new(attempt).max_decoding_message_size(bytes_max).range(request).await
        };
        self.try_call(Kind::Read, message, send).await.1.map_err(too_long)
    }
}

async fn merge(
    attempt: Attempt,
    request: Request<RangeRequest>,
    chunk_bytes_max: usize,
    total_bytes_max: usize,
) -> Result<Response<RangeResponse>, Status> {
    let mut client = KvClient::new(attempt).max_decoding_message_size(chunk_bytes_max);
    let mut pieces = client.range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    let mut bytes = 0;
    while let Some(piece) = pieces.message().await? {
        let piece = piece.range_response.unwrap_or_default();
        bytes += piece.encoded_len();
        whole.kvs.extend(piece.kvs);
        // Only the last chunk has these fields.
        whole.header = piece.header.or(whole.header);
        whole.more |= piece.more;
        whole.count = whole.count.max(piece.count);
        if bytes >= total_bytes_max {
            whole.more = true;
            break;
        }
    }
    Ok(Response::new(whole))
}
