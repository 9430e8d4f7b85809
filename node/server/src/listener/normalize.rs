//! Adapts the input of clients that Go's servers accept and hyper rejects, where hyper has no option for it.
//!
//! The bytes of an ordinary client pass unchanged. [`frames`] and [`crate::http2::hpack`] describe the changes to HTTP/2. For HTTP/1 there is
//! one: a probe such as `printf 'GET /health HTTP/1.0\r\n\r\n' | nc -N` closes its sending side after the request, and hyper can
//! then drop the request. So hyper sees the end of such a connection only after it has begun to respond.

mod frames;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tokio_util::io::poll_read_buf;

use self::frames::Frames;
use super::frame::{HEADER_BYTES, PAYLOAD_BYTES_MAX, PREFACE};

/// How long a request continues after its client has stopped sending. The client may also have given up.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(5);

/// A client's connection, with its input adapted for hyper.
pub(super) struct Normalized<T> {
    io: T,
    protocol: Protocol,
    /// Whether HTTP/2 passes unchanged.
    keeps_frames: bool,
    /// Bytes from the client that have not been processed.
    input: BytesMut,
    /// Processed bytes that hyper has not read.
    output: BytesMut,
    /// Runs while the end of the input is withheld from hyper.
    grace: Option<Pin<Box<Sleep>>>,
}

enum Protocol {
    /// Too few bytes have arrived to tell.
    Unknown,
    Http1 {
        /// Whether the first request is a GET or HEAD whose response has not begun.
        owes_response: bool,
    },
    Http2(Box<Frames>),
    /// HTTP/2 that is not inspected.
    Unchanged,
}

impl<T> Normalized<T> {
    pub(super) fn new(io: T) -> Self {
        let (input, output) = (BytesMut::new(), BytesMut::new());
        Self { io, protocol: Protocol::Unknown, keeps_frames: false, input, output, grace: None }
    }

    /// Adapts only HTTP/1. This saves a copy if all HTTP/2 clients use h2 themselves, and allows frames of any size.
    pub(super) fn keeping_frames(io: T) -> Self {
        Self { keeps_frames: true, ..Self::new(io) }
    }

    /// Moves bytes from `input` to `output`.
    fn process(&mut self) {
        if let Protocol::Unknown = self.protocol {
            const READS: [&[u8]; 2] = [b"GET ", b"HEAD "];
            if self.input.starts_with(PREFACE) && self.keeps_frames {
                self.output = std::mem::take(&mut self.input);
                self.protocol = Protocol::Unchanged;
            } else if self.input.starts_with(PREFACE) {
                self.output = self.input.split_to(PREFACE.len());
                self.protocol = Protocol::Http2(Box::default());
            } else if !PREFACE.starts_with(&self.input) && !READS.iter().any(|read| read.starts_with(&self.input)) {
                self.output = std::mem::take(&mut self.input);
                self.protocol = Protocol::Http1 { owes_response: READS.iter().any(|it| self.output.starts_with(it)) };
            }
        }
        if let Protocol::Http2(frames) = &mut self.protocol {
            frames.process(&mut self.input, &mut self.output);
        }
    }

    /// Notes that the server is sending something.
    fn respond(&mut self, context: &Context<'_>) {
        if let Protocol::Http1 { owes_response } = &mut self.protocol
            && std::mem::take(owes_response)
        {
            context.waker().wake_by_ref(); // The same task reads, and may be waiting for this.
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Normalized<T> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.output.is_empty() {
                this.output = BytesMut::new(); // It shares its memory with `input`, which can now reuse it.
                this.process();
            }
            if !this.output.is_empty() {
                let length = this.output.len().min(into.remaining());
                into.put_slice(&this.output[..length]);
                this.output.advance(length);
                return Poll::Ready(Ok(()));
            }
            if let Protocol::Unchanged = this.protocol {
                return Pin::new(&mut this.io).poll_read(context, into);
            }
            if let Protocol::Http1 { owes_response } = this.protocol {
                let before = into.filled().len();
                ready!(Pin::new(&mut this.io).poll_read(context, into))?;
                if owes_response && into.filled().len() == before {
                    let grace = this.grace.get_or_insert_with(|| Box::pin(tokio::time::sleep(HALF_CLOSED_MAX)));
                    ready!(grace.as_mut().poll(context));
                }
                return Poll::Ready(Ok(()));
            }
            this.input.reserve(HEADER_BYTES + PAYLOAD_BYTES_MAX);
            match poll_read_buf(Pin::new(&mut this.io), context, &mut this.input)? {
                Poll::Ready(0) => return Poll::Ready(Ok(())),
                Poll::Ready(_) => {}
                Poll::Pending => {
                    if this.input.is_empty() {
                        this.input = BytesMut::new(); // An idle connection has no buffer.
                    }
                    return Poll::Pending;
                }
            }
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Normalized<T> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.respond(context);
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
