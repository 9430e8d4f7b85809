//! A fast path that reads a unary request from HTTP/2 and writes its reply.
//!
//! Nearly every request is one uncompressed message in one frame. tonic would copy it into an 8 KiB buffer, allocate
//! another buffer for the reply, and treat both as streams. This module handles such calls directly and leaves all
//! others to tonic.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::{BufMut as _, Bytes};
use futures_util::{StreamExt as _, stream};
use hyper::body::Frame;
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic::server::UnaryService;

use super::message::{AnyCodec, Reply};
use super::messages;

/// The size of a gRPC message's prefix, which holds the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Calls `method` with the message in `request`, and encodes the reply. Rejects messages larger than `bytes_max`.
pub async fn answer<M>(mut method: M, request: Request, bytes_max: usize) -> Response
where
    M: UnaryService<Bytes, Response = Box<dyn Reply>>,
{
    let (head, body) = request.into_parts();
    let mut body = body.into_data_stream();
    let mut frames = [None, None];
    if !head.headers.contains_key("grpc-encoding") {
        frames[0] = body.next().await;
    }
    if let Some(Ok(first)) = &frames[0]
        && let Some(message) = whole_message(first).filter(|message| message.len() <= bytes_max)
    {
        frames[1] = body.next().await;
        // Some clients end their request with an empty frame.
        if frames[1].as_ref().is_none_or(|next| next.as_ref().is_ok_and(Bytes::is_empty) && body.is_end_stream()) {
            let request = tonic::Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, message);
            let reply = method.call(request).await;
            return reply.and_then(|reply| response(&**reply.get_ref())).unwrap_or_else(Status::into_http);
        }
    }
    let mut grpc = messages(AnyCodec, bytes_max, &head.headers);
    let body = Body::from_stream(stream::iter(frames.into_iter().flatten()).chain(body));
    Box::pin(grpc.unary(method, Request::from_parts(head, body))).await.map(Body::new)
}

/// Returns the message if `frame` contains exactly one uncompressed message.
fn whole_message(frame: &Bytes) -> Option<Bytes> {
    let (&[0, length @ ..], message) = frame.split_first_chunk::<PREFIX_BYTES>()? else { return None };
    (u32::from_be_bytes(length) as usize == message.len()).then(|| frame.slice(PREFIX_BYTES..))
}

fn response(reply: &dyn Reply) -> Result<Response, Status> {
    let length = reply.encoded_len();
    let too_large = |_| Status::resource_exhausted(format!("grpc: message too large ({length} bytes)"));
    let stated = u32::try_from(length).map_err(too_large)?;
    let mut message = Vec::with_capacity(PREFIX_BYTES + length);
    message.put_u8(0);
    message.put_u32(stated);
    reply.encode(&mut message);
    let mut response = Response::new(Body::new(ReplyBody::Message(message.into())));
    response.headers_mut().insert(header::CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
    Ok(response)
}

/// The next part to send of a successful response.
enum ReplyBody {
    Message(Bytes),
    Trailers,
    End,
}

impl HttpBody for ReplyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(match std::mem::replace(&mut *self, Self::End) {
            Self::Message(message) => {
                *self = Self::Trailers;
                Some(Ok(Frame::data(message)))
            }
            Self::Trailers => {
                let ok = (Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
                Some(Ok(Frame::trailers(HeaderMap::from_iter([ok]))))
            }
            Self::End => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::End)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    async fn parts(response: Response) -> (HeaderMap, Option<HeaderMap>, Bytes) {
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        (head.headers, body.trailers().cloned(), body.to_bytes())
    }

    #[tokio::test]
    async fn answers_are_those_of_tonic_however_the_request_is_cut() {
        let echo = tower::service_fn(|request: tonic::Request<Bytes>| async {
            match request.into_inner() {
                message if message == "no" => Err(Status::not_found("refused")),
                message => Ok(tonic::Response::new(Box::new(message) as Box<dyn Reply>)),
            }
        });
        let (good, empty, refused) = ("\0\0\0\0\x03abc", "\0\0\0\0\0", "\0\0\0\0\x02no");
        let (long, cut_off, compressed, followed) =
            ("\0\0\0\0\x04abcd", "\0\0\0\0\x03a", "\x01\0\0\0\x01a", "\0\0\0\0\x01ab");
        for bytes in [good, empty, refused, long, cut_off, compressed, followed, ""] {
            let halves = (0..=bytes.len()).map(|at| vec![&bytes[..at], &bytes[at..]]);
            for frames in halves.chain([vec![bytes], vec![bytes, bytes], vec![]]) {
                let request = || Request::new(Body::from_stream(stream::iter(frames.clone()).map(Ok::<_, Infallible>)));
                let expected = messages(AnyCodec, 3, &HeaderMap::new()).unary(echo, request()).await.map(Body::new);
                assert_eq!(parts(answer(echo, request(), 3).await).await, parts(expected).await, "{frames:?}");
            }
        }
    }
}
