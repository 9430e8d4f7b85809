//! An in-process gRPC call that uses no socket.

use std::io::BufRead as _;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use bytes::{Buf as _, BytesMut};
use http_body_util::BodyExt as _;
use quorate_member::status::{Code, Status};
use tower_service::Service as _;

use super::json::Converter;
use super::writer::Pieces;
use crate::grpc::{Format, Prepaid, ViaGateway, WHOLE_JSON_BYTES_MAX};
use crate::http2::grpc_message::{self, PREFIX_BYTES};
use crate::listener::{ConnectionInfo, deadline};

/// The prefix of HTTP headers that become metadata of the call. (etcd: grpc-gateway)
const METADATA_PREFIX: &str = "grpc-metadata-";

/// A call whose replies are being read.
pub(super) struct Exchange {
    body: Body,
    /// `None` if the handler sends JSON itself.
    converter: Option<Converter>,
    /// The gRPC messages that have not been converted yet.
    received: BytesMut,
    /// The lines of JSON that have not been returned yet. A handler may send several together.
    lines: Bytes,
    /// The call's status, once it is known.
    status: Option<Status>,
}

/// The reply of a unary call as JSON.
pub(super) enum Reply {
    Whole(Bytes),
    /// A large reply, which is converted as the client reads it.
    InPieces(Body),
}

/// Adds the gRPC prefix to a message.
pub(super) fn frame(message: &[u8]) -> Bytes {
    grpc_message::framed(message).into()
}

impl Exchange {
    /// Calls the converter's method of `grpc` with framed `requests`, on behalf of the client that sent `head`.
    pub(super) async fn open(
        grpc: &Router,
        converter: Converter,
        head: &Parts,
        requests: Body,
    ) -> Result<Self, Status> {
        let method = &converter.method;
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut request = axum::extract::Request::new(requests);
        *request.method_mut() = axum::http::Method::POST;
        *request.uri_mut() = path.parse().expect("names of methods are paths");
        *request.version_mut() = axum::http::Version::HTTP_2;
        *request.headers_mut() = metadata(&head.headers)?;
        request.extensions_mut().insert(converter.client.clone());
        request.extensions_mut().insert(converter.format());
        request.extensions_mut().insert(ViaGateway(head.extensions.get().cloned()));
        if let Some(connection) = head.extensions.get::<ConnectionInfo>() {
            request.extensions_mut().insert(*connection);
        }
        if let Some(charge) = head.extensions.get::<Prepaid>() {
            request.extensions_mut().insert(charge.clone());
        }
        let response = match deadline::timeout(request.headers()) {
            Some(timeout) => deadline::call(grpc.clone(), request, timeout).await,
            None => grpc.clone().call(request).await.unwrap_or_else(|never| match never {}),
        };
        let status = tonic::Status::from_header_map(response.headers()).map(from_tonic);
        if status.is_none() && !response.status().is_success() {
            return Err(Status::new(Code::Unknown, format!("unexpected HTTP status: {}", response.status())));
        }
        let converter = response.extensions().get::<Format>().is_none().then_some(converter);
        Ok(Self { body: response.into_body(), converter, received: BytesMut::new(), lines: Bytes::new(), status })
    }

    /// Returns the reply of a unary call, once the call has succeeded.
    pub(super) async fn only_reply(mut self) -> Result<Reply, Status> {
        let mut message = Pieces::default();
        while let Some(data) = self.data().await? {
            message.push(data);
        }
        let no_reply = || Status::new(Code::Internal, "no reply");
        let Some(converter) = self.converter else {
            return message.last().cloned().map(Reply::Whole).ok_or_else(no_reply);
        };
        message.try_copy_to_slice(&mut [0; PREFIX_BYTES]).map_err(|_| no_reply())?;
        if message.remaining() <= WHOLE_JSON_BYTES_MAX {
            converter.encode(message).await.map(Reply::Whole)
        } else {
            Ok(Reply::InPieces(converter.encode_in_pieces(message)))
        }
    }

    /// Returns the next reply of a stream as a line of JSON, or `None` once the call has succeeded.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while self.lines.is_empty() {
            if let Some(message) = self.message()
                && let Some(converter) = self.converter.clone()
            {
                return converter.encode(message).await.map(Some);
            }
            match self.data().await? {
                Some(lines) if self.converter.is_none() => self.lines = lines,
                Some(data) => self.received.extend_from_slice(&data),
                None => return Ok(None),
            }
        }
        let length = self.lines.as_ref().skip_until(b'\n').expect("reading from memory cannot fail");
        // The last line takes the buffer with it, so that an idle stream holds no part of the memory budget.
        Ok(Some(if length < self.lines.len() { self.lines.split_to(length) } else { std::mem::take(&mut self.lines) }))
    }

    /// Returns the next bytes from the handler, or `None` once the call has succeeded.
    async fn data(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            match self.status.take() {
                Some(Status { code: Code::Ok, .. }) => return Ok(None),
                Some(status) => return Err(status),
                None => {}
            }
            match self.body.frame().await {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => return Ok(Some(data)),
                    Err(frame) => {
                        let trailers = frame.trailers_ref().expect("a frame without data has trailers");
                        self.status = tonic::Status::from_header_map(trailers).map(from_tonic);
                    }
                },
                Some(Err(error)) => return Err(Status::new(Code::Internal, error.to_string())),
                None => return Err(Status::new(Code::Internal, "the reply ended without a status")),
            }
        }
    }

    fn message(&mut self) -> Option<Bytes> {
        let end = PREFIX_BYTES + grpc_message::stated_length(&self.received)?;
        if self.received.len() < end {
            return None;
        }
        let mut message = self.received.split_to(end).freeze();
        message.advance(PREFIX_BYTES);
        Some(message)
    }
}

/// The call's metadata: the token, the timeout, and headers with [`METADATA_PREFIX`].
fn metadata(headers: &HeaderMap) -> Result<HeaderMap, Status> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let inner = match name.as_str().strip_prefix(METADATA_PREFIX) {
            Some(inner) => HeaderName::from_bytes(inner.as_bytes()).ok(),
            None => Some(name.clone()).filter(|name| *name == header::AUTHORIZATION || name == "grpc-timeout"),
        };
        if let Some(inner) = inner {
            metadata.append(inner, value.clone());
        }
    }
    metadata.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    if let Some(timeout) = headers.get("grpc-timeout")
        && deadline::timeout(&metadata).is_none()
    {
        let text = format!("invalid grpc-timeout: {}", String::from_utf8_lossy(timeout.as_bytes()));
        return Err(Status::new(Code::InvalidArgument, text));
    }
    Ok(metadata)
}

fn from_tonic(status: tonic::Status) -> Status {
    Status::new(Code::from(status.code()), status.message())
}
