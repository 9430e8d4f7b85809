//! Reads the request of a call from HTTP/2.
//!
//! Nearly every unary request is one uncompressed message in one frame. tonic would copy it into an 8 KiB buffer and
//! treat it as a stream. This module reads such requests directly and leaves all others to tonic.

use std::future::ready;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_member::budget::{Charge, Cost};
use tonic::codec::Codec;
use tonic::metadata::MetadataMap;
use tonic::server::UnaryService;
use tonic::{Status, Streaming};

use super::format::Format;
use super::message::{AnyCodec, Reply};
use super::{Prepaid, Resources, messages};
use crate::http2::grpc_message::{self, PREFIX_BYTES};
use crate::timeouts::RequestData;

/// Calls `method` with the message in `request`, and encodes the reply. Rejects messages larger than `bytes_max`.
pub async fn answer<M>(mut method: M, request: Request, bytes_max: usize) -> Response
where
    M: UnaryService<Bytes, Response = Box<dyn Reply>>,
{
    let format = Format::of(request.headers(), request.extensions());
    let request = match receive(request, bytes_max, None).await {
        Ok((request, _)) => request,
        Err(response) => return *response,
    };
    let mut frame = Vec::new();
    let encoded = method.call(request).await.and_then(|reply| Ok(format.append(&**reply.get_ref(), &mut frame)?));
    encoded.map_or_else(Status::into_http, |_| format.unary_response(Vec::new(), frame.into()))
}

/// Reads the only message of `request`, which may have up to `bytes_max` bytes. A large message is charged to
/// `resources` before it is read. The error is the response to the call.
pub(crate) async fn receive(
    request: Request,
    bytes_max: usize,
    resources: Option<&Resources>,
) -> Result<(tonic::Request<Bytes>, Option<Charge>), Box<Response>> {
    let (head, body) = request.into_parts();
    let mut body = RequestData::new(body);
    let mut frames = [body.next().await, None];
    // Flow control can cut the prefix. Without its length, the request would be charged as one of the maximum size.
    while let [Some(Ok(start)), None] = &frames
        && start.len() < PREFIX_BYTES
    {
        match body.next().await {
            Some(Ok(next)) => frames[0] = Some(Ok([&start[..], &next[..]].concat().into())),
            Some(Err(error)) => frames[1] = Some(Err(error)),
            None => break,
        }
    }
    let first = frames[0].as_ref().and_then(|first| first.as_ref().ok());
    let stated = first.and_then(|first| grpc_message::stated_length(first));
    if !head.headers.contains_key("grpc-encoding")
        && let Some(message) = first.and_then(whole_message).filter(|message| message.len() <= bytes_max)
    {
        frames[1] = body.next().await;
        // Some clients end their request with an empty frame.
        if frames[1].as_ref().is_none_or(|next| next.as_ref().is_ok_and(Bytes::is_empty) && body.is_end_stream()) {
            let charge = resources.and_then(|_| head.extensions.get::<Prepaid>()?.take());
            let request = tonic::Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, message);
            return Ok((request, charge));
        }
    }
    let body = Body::from_stream(stream::iter(frames.into_iter().flatten()).chain(body));
    let request = Request::from_parts(head, body);
    match resources {
        Some(resources) => Box::pin(read_charged(request, bytes_max, stated, resources)).await,
        None => Ok((Box::pin(read(request, bytes_max)).await?, None)),
    }
}

/// Reads a message whose prefix has `stated` its length, unless the prefix was cut.
async fn read_charged(
    request: Request,
    bytes_max: usize,
    stated: Option<usize>,
    resources: &Resources,
) -> Result<(tonic::Request<Bytes>, Option<Charge>), Box<Response>> {
    let refusal = |status| Box::new(Status::from(status).into_http());
    let client = resources.client(request.extensions()).clone();
    // tonic refuses an oversized message when it sees the prefix.
    let expected = stated.map_or(bytes_max, |stated| if stated > bytes_max { 0 } else { stated });
    let mut charge = resources.charge_request(&client, expected).await.map_err(refusal)?;
    let request = match request.headers().get("grpc-encoding").is_some_and(|encoding| encoding == "gzip") {
        true => resources.workers.drive(&client, Cost::Short, Box::pin(read(request, bytes_max))).await?,
        false => read(request, bytes_max).await?,
    };
    // The message was compressed, or its length was unknown.
    if request.get_ref().len() != expected {
        drop(charge);
        charge = resources.charge_request(&client, request.get_ref().len()).await.map_err(refusal)?;
    }
    charge.iter_mut().for_each(Charge::conceal);
    Ok((request, charge))
}

/// Lets tonic read the only message of `request`.
async fn read(request: Request, bytes_max: usize) -> Result<tonic::Request<Bytes>, Box<Response>> {
    let mut read = None;
    let keep = tower::service_fn(|request| {
        read = Some(request);
        ready(Err::<tonic::Response<Box<dyn Reply>>, _>(Status::ok("")))
    });
    let refusal = messages(AnyCodec, bytes_max, request.headers()).unary(keep, request).await;
    read.ok_or_else(|| Box::new(refusal.map(Body::new)))
}

/// Returns the stream of messages in `request`, each of up to `bytes_max` bytes. The error is the response to the call.
pub(super) async fn open<C: Codec<Encode = ()>>(
    codec: C,
    request: Request,
    bytes_max: usize,
) -> Result<tonic::Request<Streaming<C::Decode>>, Box<Response>> {
    let mut opened = None;
    let keep = tower::service_fn(|request| {
        opened = Some(request);
        ready(Err::<tonic::Response<stream::Empty<Result<(), Status>>>, _>(Status::ok("")))
    });
    let refusal = messages(codec, bytes_max, request.headers()).streaming(keep, request).await;
    opened.ok_or_else(|| Box::new(refusal.map(Body::new)))
}

/// Returns the message if `frame` contains exactly one uncompressed message.
fn whole_message(frame: &Bytes) -> Option<Bytes> {
    grpc_message::single(frame).map(|_| frame.slice(PREFIX_BYTES..))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::HeaderMap;
    use http_body_util::BodyExt as _;

    use super::*;

    async fn parts(response: Response) -> (HeaderMap, Option<HeaderMap>, Bytes) {
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        (head.headers, body.trailers().cloned(), body.to_bytes())
    }

    #[tokio::test]
    async fn a_small_request_with_a_cut_prefix_does_not_wait_for_memory() {
        use futures_util::FutureExt as _;
        use quorate_member::budget::Lane;
        let resources = Resources::new(1 << 20);
        let _all = resources.budget.try_charge(&resources.own_client, Lane::Requests, u64::MAX).unwrap();
        let body = Body::from_stream(stream::iter(["\0", "", "\0\0", "\0\x03a", "bc"]).map(Ok::<_, Infallible>));
        let received = receive(Request::new(body), 2 << 20, Some(&resources)).now_or_never();
        assert_eq!(received.expect("it has waited").unwrap().0.into_inner(), "abc");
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
