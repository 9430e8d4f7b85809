//! JSON gateway calls over WebSocket. (etcd: grpc-websocket-proxy)
//!
//! A connection carries one call. The client's messages form the body of a POST request to the same path, and each line of the
//! response becomes a text message.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::{SinkExt as _, Stream, StreamExt as _, stream};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use sha1::{Digest as _, Sha1};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::arrival::Metered;
use super::{Framing, Gateway, InPieces};
use crate::listener::Successor;
use crate::listener::fallback::plain_text;
use crate::telemetry::metrics::refusals::{Limit, count_refusal};

/// How long a client may take to close the connection after the call has ended.
const LINGER: Duration = Duration::from_secs(5);
/// The subprotocol that announces a token: browsers cannot set an `Authorization` header.
const BEARER: &str = "Bearer";
/// The size of the header of a client's ping or pong.
const CONTROL_HEADER_BYTES: usize = 6;

type Socket = WebSocketStream<Metered<TokioIo<Upgraded>>>;

/// Returns whether a request with these headers asks for a WebSocket.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    lists(headers, header::UPGRADE, "websocket") && lists(headers, header::CONNECTION, "upgrade")
}

/// Returns whether the comma-separated header `name` contains `token`.
fn lists(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    items(headers, name, b',').any(|item| item.eq_ignore_ascii_case(token.as_bytes()))
}

fn items(headers: &HeaderMap, name: HeaderName, separator: u8) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(move |value| value.as_bytes().split(move |byte| *byte == separator)).map(<[u8]>::trim_ascii)
}

/// Answers the handshake, and arranges for the call to be served afterwards.
pub(super) fn accept(gateway: Arc<Gateway>, mut request: Request) -> Response {
    if request.method() != Method::GET {
        return refuse(StatusCode::METHOD_NOT_ALLOWED);
    }
    let successor = request.extensions_mut().remove::<Successor>();
    let headers = request.headers();
    let (Some(digest), Some(successor), true) = (
        headers.get(header::SEC_WEBSOCKET_KEY).and_then(digest),
        successor,
        lists(headers, header::SEC_WEBSOCKET_VERSION, "13"),
    ) else {
        return refuse(StatusCode::BAD_REQUEST);
    };
    let switch =
        [(header::UPGRADE, "websocket"), (header::CONNECTION, "Upgrade"), (header::SEC_WEBSOCKET_ACCEPT, &digest)];
    let mut response = (StatusCode::SWITCHING_PROTOCOLS, switch).into_response();
    if items(headers, header::SEC_WEBSOCKET_PROTOCOL, b',').next() == Some(BEARER.as_bytes()) {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    *request.headers_mut() =
        authorization(request.headers()).map(|it| (header::AUTHORIZATION, it)).into_iter().collect();
    *request.method_mut() = Method::POST;
    successor.set(Box::pin(async move {
        let Ok(connection) = upgrade.await else { return }; // The client has disconnected.
        let limit = Some(gateway.json_bytes_max());
        let config = WebSocketConfig::default().read_buffer_size(4096).max_message_size(limit).max_frame_size(limit);
        let arrival = gateway.arrival(request.extensions());
        request.extensions_mut().insert(arrival.clone());
        let connection = Metered::new(TokioIo::new(connection), arrival);
        let mut socket = Socket::from_raw_socket(connection, Role::Server, Some(config)).await;
        let ended = relay(&gateway, request, &mut socket).await;
        close(socket, ended).await;
    }));
    response
}

fn refuse(status: StatusCode) -> Response {
    let mut response = plain_text(status, format!("{}\n", status.canonical_reason().unwrap_or_default()));
    response.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

/// Returns the answer to a client's key, or `None` if the key is not 16 bytes in base64. (RFC 6455, 4.2.2)
fn digest(key: &HeaderValue) -> Option<String> {
    BASE64.decode(key).ok().filter(|bytes| bytes.len() == 16)?;
    Some(BASE64.encode(Sha1::new().chain_update(key).chain_update("258EAFA5-E914-47DA-95CA-C5AB0DC85B11").finalize()))
}

/// Returns the call's credentials: the cookie `token`, or else the subprotocol that follows `Bearer`.
fn authorization(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookie = items(headers, header::COOKIE, b';').find_map(|cookie| cookie.strip_prefix(b"token="));
    let cookie = cookie.map(|it| it.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(it));
    let protocols = items(headers, header::SEC_WEBSOCKET_PROTOCOL, b',');
    let token = cookie.or_else(|| protocols.skip_while(|protocol| *protocol != BEARER.as_bytes()).nth(1))?;
    HeaderValue::from_bytes(&[b"Bearer ", token].concat()).ok()
}

/// Moves messages between `socket` and the call until either ends. Returning cancels the call.
async fn relay(gateway: &Gateway, request: Request, socket: &mut Socket) -> Result<(), Error> {
    let (requests, body) = mpsc::channel::<Result<Bytes, Infallible>>(1);
    let request = request.map(|_| Body::from_stream(ReceiverStream::new(body)));
    let response = stream::once(gateway.call(request, Framing::WebSocket));
    let mut replies = std::pin::pin!(response.flat_map(frames));
    // The socket is not read while the call has no room for this message.
    let mut held: Option<Bytes> = None;
    loop {
        tokio::select! {
            message = socket.next(), if held.is_none() => match message.transpose()? {
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    socket.get_mut().buffered_bytes = 0;
                    held = Some(message.into_data());
                }
                Some(Message::Ping(data) | Message::Pong(data)) => {
                    // These can arrive between the frames of a message, so only their own bytes leave the buffer.
                    let buffered = &mut socket.get_mut().buffered_bytes;
                    *buffered = buffered.saturating_sub(CONTROL_HEADER_BYTES + data.len());
                    // Send the pong now. Otherwise pongs would pile up for a client that does not read.
                    socket.flush().await?;
                }
                Some(Message::Frame(_)) => {}
                Some(Message::Close(_)) | None => return Ok(()),
            },
            room = requests.reserve(), if held.is_some() => {
                // A call that takes no more requests still sends its replies.
                if let (Ok(room), Some(message)) = (room, held.take()) {
                    room.send(Ok(message));
                }
            }
            frame = replies.next() => match frame {
                Some(Ok(frame)) => socket.send(Message::Frame(frame)).await?,
                Some(Err(_)) | None => return Ok(()),
            },
        }
    }
}

/// Converts a response of the gateway to WebSocket frames. The pieces of a large reply become the fragments of one message.
fn frames(response: Response) -> impl Stream<Item = Result<Frame, axum::Error>> {
    let is_in_pieces = response.extensions().get::<InPieces>().is_some();
    let parts = response.into_body().into_data_stream().enumerate().flat_map(move |(index, part)| {
        stream::iter(match part {
            Ok(part) => fragments(&part, !is_in_pieces || index == 0, !is_in_pieces).map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    });
    let end = is_in_pieces.then(|| Ok(Frame::message(Bytes::new(), OpCode::Data(Data::Continue), true)));
    parts.chain(stream::iter(end))
}

/// Splits a part of a message into frames, because the socket keeps a copy of each frame that it sends.
fn fragments(part: &Bytes, is_first: bool, is_last: bool) -> impl Iterator<Item = Frame> {
    const FRAME_BYTES_MAX: usize = 4 << 20;
    let chunks = part.trim_ascii_end().chunks(FRAME_BYTES_MAX);
    let count = chunks.len();
    chunks.enumerate().map(move |(index, chunk)| {
        let kind = if is_first && index == 0 { Data::Text } else { Data::Continue };
        Frame::message(part.slice_ref(chunk), OpCode::Data(kind), is_last && index + 1 == count)
    })
}

/// Tells the client why the connection ends, and gives it time to read that.
async fn close(mut socket: Socket, ended: Result<(), Error>) {
    let (code, reason) = match ended {
        Ok(()) => (CloseCode::Normal, ""),
        Err(Error::Capacity(_)) => {
            count_refusal(Limit::RequestBytes);
            (CloseCode::Size, "the message exceeds the maximum request size")
        }
        Err(Error::Io(error)) if error.kind() == ErrorKind::OutOfMemory => (CloseCode::Again, "too many requests"),
        Err(Error::Utf8(_)) => (CloseCode::Invalid, "a text message is not valid UTF-8"),
        Err(Error::Protocol(_)) => (CloseCode::Protocol, "invalid WebSocket frame"),
        Err(_) => return,
    };
    let closing = async {
        // This fails if the client has closed first. The flush then sends the answer to its close frame.
        let _ = socket.close(Some(CloseFrame { code, reason: reason.into() })).await;
        let _ = socket.flush().await;
        // Closing a socket with unread input resets the connection, which can discard the last replies.
        socket.get_mut().shutdown().await?;
        tokio::io::copy(&mut socket.get_mut().stream, &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, closing).await; // There is nobody left to report an error to.
}
