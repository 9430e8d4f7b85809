//! Encodes replies for the wire, and keeps their memory charged until the connection has sent them.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Frame;
use quorate_member::budget::{Charge, Cost};
use quorate_member::status::{Code, Status};
use tokio::sync::mpsc;

use super::message::Reply;
use super::pieces;
use crate::http2::grpc_message::{self, PREFIX_BYTES};

/// An uncompressed unary reply is encoded in pieces if more than this many bytes are charged for it.
const WHOLE_BYTES_MAX: u64 = 2 << 20;
/// A unary reply with more bytes of protobuf than this reaches the JSON gateway in pieces, and the gateway converts it.
pub(crate) const WHOLE_JSON_BYTES_MAX: usize = 4 * pieces::PIECE_BYTES;

/// Converts a protobuf message to JSON, and appends it to a buffer.
type ToJson = dyn Fn(&mut dyn Buf, &mut Vec<u8>) -> Result<(), Status> + Send + Sync;

/// The encoding of a call's replies.
#[derive(Clone)]
pub(crate) enum Format {
    /// gRPC messages.
    Plain,
    /// gRPC messages that are compressed with gzip.
    Gzip,
    /// JSON without gRPC's prefix. The gateway asks for it by adding this value to the request's extensions. A handler
    /// that complies adds it to the response's extensions.
    Json(Arc<ToJson>),
}

impl Format {
    /// Returns the format for the replies to a request. They use gzip if the request does.
    pub(crate) fn of(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let accepts_gzip = || {
            let accepted = headers.get("grpc-accept-encoding").and_then(|value| value.to_str().ok());
            accepted.is_some_and(|accepted| accepted.split(',').any(|encoding| encoding.trim() == "gzip"))
        };
        match extensions.get::<Self>() {
            Some(format) => format.clone(),
            None if headers.get("grpc-encoding").is_some_and(|it| it == "gzip") && accepts_gzip() => Self::Gzip,
            None => Self::Plain,
        }
    }

    /// Returns how many times its own size a reply needs until it is encoded.
    pub(crate) fn copies(&self) -> u64 {
        match self {
            Self::Plain => 2,
            Self::Gzip => 3,
            Self::Json(_) => 5,
        }
    }

    /// Like [`Format::copies`], but for [`Format::encode_unary`].
    pub(super) fn unary_copies(&self) -> u64 {
        if matches!(self, Self::Gzip) { self.copies() } else { 1 }
    }

    /// Returns the cost of encoding `bytes`, or `None` if it is low enough for a network thread.
    pub(crate) fn cost(&self, bytes: u64) -> Option<Cost> {
        let inline_bytes_max: u64 = if matches!(self, Self::Plain) { 256 << 10 } else { 4 << 10 };
        (bytes > inline_bytes_max).then_some(if bytes > 16 * inline_bytes_max { Cost::Long } else { Cost::Short })
    }

    /// Appends `reply` to `buffer`. Returns the length of its protobuf encoding.
    pub(super) fn append(&self, reply: &dyn Reply, buffer: &mut Vec<u8>) -> Result<usize, Status> {
        let length = reply.encoded_len();
        let encode = |buffer: &mut Vec<u8>| {
            buffer.reserve(length);
            reply.encode(buffer);
        };
        self.append_with(length, encode, buffer).map(|()| length)
    }

    /// Appends a reply to `buffer`. Each call of `encode` appends the next part of the reply's protobuf encoding, which
    /// has this `length`, to its argument.
    pub(super) fn append_with(
        &self,
        length: usize,
        mut encode: impl FnMut(&mut Vec<u8>),
        buffer: &mut Vec<u8>,
    ) -> Result<(), Status> {
        if let Self::Json(to_json) = self {
            return to_json(&mut Parts::new(length, &mut encode), buffer);
        }
        let start = buffer.len();
        if let Self::Gzip = self {
            buffer.extend([0; PREFIX_BYTES]);
            // The default level takes several times as long, and saves few more bytes.
            let mut gzip = GzEncoder::new(&mut *buffer, Compression::fast());
            let mut message = Parts::new(length, &mut encode).reader();
            io::copy(&mut message, &mut gzip).and_then(|_| gzip.try_finish()).expect("writing to memory cannot fail");
        } else {
            buffer.reserve(PREFIX_BYTES + length);
            buffer.extend([0; PREFIX_BYTES]);
            while buffer.len() < start + PREFIX_BYTES + length {
                encode(buffer);
            }
        }
        let prefix = grpc_message::prefix(matches!(self, Self::Gzip), buffer.len() - start - PREFIX_BYTES);
        buffer[start..start + PREFIX_BYTES].copy_from_slice(&prefix.ok_or_else(|| too_large(length))?);
        Ok(())
    }

    /// Encodes `reply` and drops it. `charge` shrinks to the size of the result, and ends when that is dropped.
    pub(super) fn encode(&self, reply: Box<dyn Reply>, mut charge: Charge) -> Result<Encoded, Status> {
        let mut buffer = Vec::new();
        let length = self.append(&*reply, &mut buffer)?;
        drop(reply);
        charge.expose(buffer.len() as u64);
        Ok(Encoded { frame: charged(buffer, charge), length })
    }

    /// Like [`Format::encode`], but may return pieces that precede the frame. The frame owns the charge for all of them.
    /// A reply in pieces is always in [`Format::Plain`].
    pub(super) fn encode_unary(
        &self,
        reply: Box<dyn Reply>,
        mut charge: Charge,
    ) -> Result<(Vec<Bytes>, Encoded), Status> {
        let is_whole = match self {
            Self::Plain => charge.bytes() <= WHOLE_BYTES_MAX,
            Self::Gzip => true,
            Self::Json(_) => reply.encoded_len() <= WHOLE_JSON_BYTES_MAX,
        };
        if is_whole {
            return Ok((Vec::new(), self.encode(reply, charge)?));
        }
        let length = reply.encoded_len();
        let prefix = grpc_message::prefix(false, length).ok_or_else(|| too_large(length))?;
        let mut pieces = pieces::encode(&prefix, reply);
        charge.expose((PREFIX_BYTES + length) as u64);
        let frame = charged(pieces.pop().expect("the prefix is in a piece"), charge);
        Ok((pieces.into_iter().map(Bytes::from).collect(), Encoded { frame, length }))
    }

    /// Encodes the `reply` to a unary call, and returns the call's response.
    pub(crate) fn respond(&self, reply: Box<dyn Reply>, charge: Charge) -> Result<Response, Status> {
        self.encode_unary(reply, charge).map(|(pieces, rest)| self.unary_response(pieces, rest.frame))
    }

    /// Returns the response of a unary call that has succeeded. Its message consists of `pieces` and then `frame`.
    pub(super) fn unary_response(&self, pieces: Vec<Bytes>, frame: Bytes) -> Response {
        let format = if pieces.is_empty() { self } else { &Self::Plain };
        format.response(Frames::One(pieces.into_iter(), Some(frame)))
    }

    /// Returns the response of a streaming call. An error in `frames` ends the call.
    pub(super) fn stream_response(&self, frames: mpsc::Receiver<Result<Bytes, tonic::Status>>) -> Response {
        self.response(Frames::Many(frames))
    }

    fn response(&self, frames: Frames) -> Response {
        let mut response = Response::new(Body::new(frames));
        response.headers_mut().insert(header::CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
        match self {
            Self::Plain => {}
            Self::Gzip => drop(response.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"))),
            Self::Json(_) => drop(response.extensions_mut().insert(self.clone())),
        }
        response
    }
}

/// A protobuf message that is encoded as it is read, so that it is never in memory as a whole beside its conversion.
struct Parts<'a> {
    encode: &'a mut dyn FnMut(&mut Vec<u8>),
    part: Bytes,
    /// The length of the parts that have not been encoded yet.
    later_bytes: usize,
}

impl<'a> Parts<'a> {
    fn new(length: usize, encode: &'a mut dyn FnMut(&mut Vec<u8>)) -> Self {
        let mut parts = Self { encode, part: Bytes::new(), later_bytes: length };
        parts.advance(0);
        parts
    }
}

impl Buf for Parts<'_> {
    fn remaining(&self) -> usize {
        self.part.len() + self.later_bytes
    }

    fn chunk(&self) -> &[u8] {
        &self.part
    }

    fn advance(&mut self, mut count: usize) {
        while count >= self.part.len() && self.later_bytes > 0 {
            count -= self.part.len();
            let mut next = Vec::with_capacity(self.later_bytes.min(pieces::PIECE_BYTES));
            (self.encode)(&mut next);
            assert!(!next.is_empty(), "{} bytes of a message are missing", self.later_bytes);
            self.later_bytes -= next.len();
            self.part = next.into();
        }
        self.part.advance(count);
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        // A part ends between two fields.
        let field = self.part.split_to(length);
        self.advance(0);
        field
    }
}

fn too_large(length: usize) -> Status {
    Status::new(Code::ResourceExhausted, format!("grpc: message too large ({length} bytes)"))
}

/// A reply that is ready to be sent.
pub(super) struct Encoded {
    pub(super) frame: Bytes,
    /// The length of the protobuf message, for metrics.
    pub(super) length: usize,
}

/// Returns `buffer` as bytes that own `charge`. The connection drops them once it has sent them.
pub(crate) fn charged(mut buffer: Vec<u8>, charge: impl Send + 'static) -> Bytes {
    struct Owner<C> {
        buffer: Vec<u8>,
        _charge: C,
    }
    impl<C> AsRef<[u8]> for Owner<C> {
        fn as_ref(&self) -> &[u8] {
            &self.buffer
        }
    }
    buffer.shrink_to_fit();
    Bytes::from_owner(Owner { buffer, _charge: charge })
}

/// The body of a response: encoded replies, and then the status.
enum Frames {
    One(std::vec::IntoIter<Bytes>, Option<Bytes>),
    Many(mpsc::Receiver<Result<Bytes, tonic::Status>>),
    End,
}

impl HttpBody for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = match &mut *self {
            Self::One(pieces, frame) => pieces.next().or_else(|| frame.take()).map(Ok),
            Self::Many(frames) => ready!(frames.poll_recv(context)),
            Self::End => return Poll::Ready(None),
        };
        let mut trailers = HeaderMap::new();
        match next {
            Some(Ok(frame)) => return Poll::Ready(Some(Ok(Frame::data(frame)))),
            Some(Err(status)) => status.add_header(&mut trailers).expect("a text can be encoded"),
            None => drop(trailers.insert(tonic::Status::GRPC_STATUS, const { HeaderValue::from_static("0") })),
        }
        *self = Self::End;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::End)
    }
}
