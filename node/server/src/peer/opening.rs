//! Finds out why a peer ends a TLS connection before it has sent any data.
//!
//! In TLS 1.3, the dialling side finishes its handshake before the peer has checked its certificate. The refusal then meets the
//! first read or write of the HTTP/2 library, which reports only that the connection is broken.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use quorate_tls::{HandshakeError, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::failure::DialError;

/// How the peer has ended the connection.
#[derive(Debug)]
pub(super) enum EarlyEnd {
    Alert(HandshakeError),
    Closed,
}

impl EarlyEnd {
    pub(super) fn error(&self) -> DialError {
        match self {
            Self::Alert(alert) => DialError::Alert(alert.clone()),
            Self::Closed => DialError::Dismissed,
        }
    }
}

/// A connection that records an [`EarlyEnd`].
pub(super) struct Opening {
    stream: Stream,
    /// `None` without TLS, and once data has arrived.
    end: Option<Arc<OnceLock<EarlyEnd>>>,
}

impl Opening {
    pub(super) fn new(stream: Stream, end: Option<Arc<OnceLock<EarlyEnd>>>) -> Self {
        Self { stream, end }
    }

    /// Passes on the result of a write. After a failure, it first reads the alert that may be waiting.
    fn after_write<T>(&mut self, context: &mut Context<'_>, result: io::Result<T>) -> Poll<io::Result<T>> {
        if result.is_err() && self.end.is_some() {
            // The runtime may not have noticed yet that the socket is readable. The caller then repeats its write.
            let _ = ready!(Pin::new(&mut *self).poll_read(context, &mut ReadBuf::new(&mut [0])));
            if let Some(end) = self.end.take() {
                end.get_or_init(|| EarlyEnd::Closed);
            }
        }
        Poll::Ready(result)
    }
}

impl AsyncRead for Opening {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        if let Some(end) = self.end.take().filter(|_| buffer.filled().len() == filled) {
            let alert = result.as_ref().err().and_then(HandshakeError::of);
            end.get_or_init(|| alert.map_or(EarlyEnd::Closed, EarlyEnd::Alert));
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Opening {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        self.after_write(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        self.after_write(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
