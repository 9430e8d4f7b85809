//! A minimal gRPC client that uses one HTTP/2 connection and as little CPU as possible.
//!
//! The load generator shares its cores with the servers. A general client would take a quarter of them, and hide the
//! difference between two servers. This client sends the calls of all its users in one write and reads all responses in
//! one read. Each request must fit into one frame of 16 KiB.

pub(crate) mod shared;
mod status;

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tonic::Status;

use status::StatusDecoder;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame header: length, type, flags and stream.
const FRAME_HEADER_BYTES: usize = 9;
/// The size of a gRPC message prefix: the compression flag and the length.
const MESSAGE_HEADER_BYTES: usize = 5;
/// The server's initial flow-control window. (RFC 9113, 6.9.2)
const WINDOW_BYTES: i64 = 65_535;
/// The client's flow-control window.
const ANSWERS_WINDOW_BYTES: u32 = 1 << 30;

/// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// Flags.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// A server's message for one call, identified by the number with which the call was started.
#[derive(Debug)]
pub(crate) enum Received {
    /// A message.
    Message(usize, Bytes),
    /// The call has ended, and no more messages follow.
    End(usize),
}

#[derive(Debug)]
struct Call {
    number: usize,
    /// The part of a message that has arrived so far.
    part: BytesMut,
    /// The bytes received since the last window update of this stream.
    unreported: u32,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: TcpStream,
    input: BytesMut,
    output: Vec<u8>,
    /// The server's remaining flow-control window, and the requests that are waiting for it to grow.
    window: i64,
    waiting: VecDeque<Vec<u8>>,
    calls: HashMap<u32, Call>,
    next_stream: u32,
    /// The paths in the server's header table, in the order in which they were inserted.
    paths: Vec<&'static str>,
    /// The bytes received since the last window update.
    unreported: u32,
    statuses: StatusDecoder,
    /// Why calls failed during the latest [`Connection::receive`], by their numbers.
    failures: HashMap<usize, Status>,
}

impl Connection {
    /// Connects to `host:port`.
    pub(crate) async fn open(endpoint: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(endpoint).await?;
        stream.set_nodelay(true)?;
        let mut output = PREFACE.to_vec();
        const INITIAL_WINDOW_SIZE: u16 = 4;
        frame(&mut output, SETTINGS, 0, 0, 6);
        output.put_u16(INITIAL_WINDOW_SIZE);
        output.put_u32(ANSWERS_WINDOW_BYTES);
        window_update(&mut output, 0, ANSWERS_WINDOW_BYTES);
        Ok(Self {
            stream,
            input: BytesMut::new(),
            output,
            window: WINDOW_BYTES,
            waiting: VecDeque::new(),
            calls: HashMap::new(),
            next_stream: 1,
            paths: Vec::new(),
            unreported: 0,
            statuses: StatusDecoder::default(),
            failures: HashMap::new(),
        })
    }

    /// Starts a unary call to the method at `path`. The next [`Connection::receive`] sends it.
    pub(crate) fn call(&mut self, number: usize, path: &'static str, request: &impl Message) {
        let stream = self.start(number, path, &[]);
        self.send(stream, request, END_STREAM);
    }

    /// Starts a streaming call that stays open as long as the connection.
    pub(crate) fn open_stream(&mut self, number: usize, path: &'static str, request: &impl Message) {
        let stream = self.start(number, path, &[]);
        self.send(stream, request, 0);
    }

    /// Sends the headers of a call, and returns the ID of its stream.
    fn start(&mut self, number: usize, path: &'static str, metadata: &[(&str, &str)]) -> u32 {
        const WITHOUT_INDEXING: u8 = 0;
        let stream = self.next_stream;
        self.next_stream += 2;
        self.calls.insert(stream, Call { number, part: BytesMut::new(), unreported: 0 });
        let mut headers = self.headers(path);
        metadata.iter().for_each(|(name, value)| literal(&mut headers, WITHOUT_INDEXING, name, value));
        frame(&mut self.output, HEADERS, END_HEADERS, stream, headers.len());
        self.output.extend_from_slice(&headers);
        stream
    }

    fn send(&mut self, stream: u32, request: &impl Message, flags: u8) {
        let length = request.encoded_len();
        let bytes = MESSAGE_HEADER_BYTES + length;
        assert!(bytes < 16_384, "a request of {length} bytes does not fit into a frame");
        let mut data = Vec::with_capacity(FRAME_HEADER_BYTES + bytes);
        frame(&mut data, DATA, flags, stream, bytes);
        data.put_u8(0);
        data.put_u32(u32::try_from(length).expect("it fits into a frame"));
        request.encode(&mut data).expect("vectors grow");
        self.waiting.push_back(data);
        self.send_waiting();
    }

    /// Encodes the headers of a request. The first request for a path adds them to the server's table, and later
    /// requests refer to that entry. (RFC 7541)
    fn headers(&mut self, path: &'static str) -> Vec<u8> {
        const STATIC_ENTRIES: usize = 61;
        const POST_HTTP: [u8; 2] = [0x83, 0x86];
        const COMMON: [(&str, &str); 3] =
            [(":authority", "localhost"), ("content-type", "application/grpc"), ("te", "trailers")];
        let mut headers = POST_HTTP.to_vec();
        const WITH_INDEXING: u8 = 0x40;
        let mut add = |name: &str, value: &str| literal(&mut headers, WITH_INDEXING, name, value);
        if self.paths.is_empty() {
            // With pseudo headers first, as they have to be.
            add(":path", path);
            COMMON.iter().for_each(|(name, value)| add(name, value));
            self.paths.push(path);
            return headers;
        }
        let known = self.paths.iter().position(|known| *known == path);
        if known.is_none() {
            add(":path", path);
            self.paths.push(path);
        }
        // The latest entry has the lowest number. The first path came before the common headers, all others behind them.
        let later = self.paths.len() - 1;
        let entry = |from_latest: usize| 0x80 | u8::try_from(STATIC_ENTRIES + 1 + from_latest).expect("few paths");
        match known {
            Some(0) => headers.push(entry(later + COMMON.len())),
            Some(at) => headers.push(entry(later - at)),
            None => {}
        }
        headers.extend((0..COMMON.len()).rev().map(|at| entry(later + at)));
        headers
    }

    fn send_waiting(&mut self) {
        while let Some(data) = self.waiting.front() {
            let bytes = i64::try_from(data.len() - FRAME_HEADER_BYTES).unwrap_or(i64::MAX);
            if bytes > self.window {
                return;
            }
            self.window -= bytes;
            self.output.extend_from_slice(data);
            self.waiting.pop_front();
        }
    }

    /// Sends the calls that were started, waits for a response, and adds all responses that have arrived to `received`.
    ///
    /// # Errors
    /// The connection was closed.
    pub(crate) async fn receive(&mut self, received: &mut Vec<Received>) -> io::Result<()> {
        poll_fn(|cx| self.poll_receive(cx, received)).await
    }

    /// Sends the calls that were started, without reading anything.
    ///
    /// # Errors
    /// The connection was closed.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))?;
            self.output.drain(..written);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>, received: &mut Vec<Received>) -> Poll<io::Result<()>> {
        const READ_BYTES: usize = 64 << 10;
        self.failures.clear();
        while received.is_empty() {
            // Read even if the socket is full, because the server may be waiting to write too.
            let _ = self.poll_flush(cx)?;
            if self.input.capacity() - self.input.len() < READ_BYTES {
                self.input.reserve(4 * READ_BYTES);
            }
            if ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            while let Some((kind, flags, stream, payload)) = self.frame() {
                self.react(kind, flags, stream, payload, received)?;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Processes a complete frame.
    fn frame(&mut self) -> Option<(u8, u8, u32, Bytes)> {
        let header = self.input.first_chunk::<FRAME_HEADER_BYTES>()?;
        let length = usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
        if self.input.len() < FRAME_HEADER_BYTES + length {
            return None;
        }
        let (kind, flags) = (header[3], header[4]);
        self.input.advance(5);
        let stream = self.input.get_u32();
        Some((kind, flags, stream, self.input.split_to(length).freeze()))
    }

    fn react(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        mut payload: Bytes,
        received: &mut Vec<Received>,
    ) -> io::Result<()> {
        let mut failure = None;
        match kind {
            DATA => {
                let bytes = payload.len();
                acknowledge(&mut self.output, 0, &mut self.unreported, bytes);
                if flags & PADDED != 0 {
                    let padding = usize::from(payload.get_u8());
                    payload.truncate(payload.len().saturating_sub(padding));
                }
                if let Some(call) = self.calls.get_mut(&stream) {
                    acknowledge(&mut self.output, stream, &mut call.unreported, bytes);
                    call.messages(payload, received);
                }
            }
            // Neither server pads its headers, gives them a priority, or splits them.
            HEADERS if flags & !END_STREAM != END_HEADERS => return Err(io::ErrorKind::Unsupported.into()),
            HEADERS => failure = self.statuses.decode(&payload)?,
            RST_STREAM => failure = Some(Status::unavailable("the server reset the stream")),
            SETTINGS if flags & ACK == 0 => frame(&mut self.output, SETTINGS, ACK, 0, 0),
            PING if flags & ACK == 0 => {
                frame(&mut self.output, PING, ACK, 0, payload.len());
                self.output.extend_from_slice(&payload);
            }
            // A request always fits into the smallest window that its own stream can have.
            WINDOW_UPDATE if stream == 0 && payload.len() >= 4 => {
                self.window += i64::from(payload.get_u32());
                self.send_waiting();
            }
            GOAWAY => return Err(io::ErrorKind::ConnectionReset.into()),
            _ => {}
        }
        let ends = matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 || kind == RST_STREAM;
        if let Some(call) = ends.then(|| self.calls.remove(&stream)).flatten() {
            self.failures.extend(failure.map(|status| (call.number, status)));
            received.push(Received::End(call.number));
        }
        Ok(())
    }
}

impl Call {
    /// Extracts the messages that `payload` completes.
    fn messages(&mut self, mut payload: Bytes, received: &mut Vec<Received>) {
        if !self.part.is_empty() {
            self.part.extend_from_slice(&payload);
            if message_bytes(&self.part).is_none_or(|bytes| self.part.len() < bytes) {
                return;
            }
            payload = std::mem::take(&mut self.part).freeze();
        }
        while let Some(bytes) = message_bytes(&payload) {
            if payload.len() < bytes {
                self.part.reserve(bytes);
                break;
            }
            payload.advance(MESSAGE_HEADER_BYTES);
            received.push(Received::Message(self.number, payload.split_to(bytes - MESSAGE_HEADER_BYTES)));
        }
        self.part.extend_from_slice(&payload);
    }
}

/// Returns the size of the message at the start of `data`, including its prefix, if that prefix is complete.
fn message_bytes(data: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *data.first_chunk::<MESSAGE_HEADER_BYTES>()?;
    Some(MESSAGE_HEADER_BYTES + u32::from_be_bytes(length) as usize)
}

/// Encodes a header with a new name. (RFC 7541, 6.2)
fn literal(headers: &mut Vec<u8>, representation: u8, name: &str, value: &str) {
    headers.push(representation);
    for text in [name, value] {
        headers.push(u8::try_from(text.len()).expect("headers are short"));
        headers.extend_from_slice(text.as_bytes());
    }
}

fn frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, length: usize) {
    let length = u32::try_from(length).expect("frames are short");
    output.extend_from_slice(&length.to_be_bytes()[1..]);
    output.extend_from_slice(&[kind, flags]);
    output.put_u32(stream);
}

/// Counts received bytes, and restores the flow-control window of `stream` once half of it is used.
fn acknowledge(output: &mut Vec<u8>, stream: u32, unreported: &mut u32, bytes: usize) {
    *unreported += u32::try_from(bytes).expect("frames are short");
    if *unreported > ANSWERS_WINDOW_BYTES / 2 {
        window_update(output, stream, std::mem::take(unreported));
    }
}

/// Grows the flow-control window of `stream` by this many bytes. Stream 0 stands for the connection.
fn window_update(output: &mut Vec<u8>, stream: u32, bytes: u32) {
    frame(output, WINDOW_UPDATE, 0, stream, 4);
    output.put_u32(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_reassembled_from_frames_of_any_size() {
        let data = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x07defghij";
        for frame_bytes in 1..=data.len() {
            let (mut call, mut received) = (Call { number: 0, part: BytesMut::new(), unreported: 0 }, Vec::new());
            data.chunks(frame_bytes).for_each(|frame| call.messages(Bytes::from_static(frame), &mut received));
            let message = |received| if let Received::Message(_, message) = received { message } else { panic!() };
            assert_eq!(received.into_iter().map(message).collect::<Vec<_>>(), ["abc", "", "defghij"]);
        }
    }
}
