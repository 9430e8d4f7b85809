//! Closes a connection to a peer that shows no sign of life.
//!
//! A timeout for pings cannot tell a dead link from a slow one, because a ping waits behind the data that was sent before
//! it. So there are two signs of life: bytes arrive, such as the reply to a ping, or a full socket accepts data again.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate_tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::listener::Pulse;

/// The reason for closing a silent connection or stream.
pub(super) const TIMED_OUT: &str = "timed out: the peer does not respond";

/// A connection whose reads and writes fail once the peer has been silent for too long.
pub(super) struct SilenceLimit {
    stream: Stream,
    pulse: Arc<Pulse>,
    limit: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether the latest write had to wait.
    is_full: bool,
}

impl SilenceLimit {
    /// Allows `first_limit` until the first sign of life, and `limit` between the later ones.
    pub(super) fn new(stream: Stream, pulse: Arc<Pulse>, first_limit: Duration, limit: Duration) -> Self {
        Self { stream, pulse, limit, timer: Box::pin(sleep(first_limit)), is_full: false }
    }

    fn restart_timer(&mut self) {
        // A proxy may answer pings forever, while unsent data keeps a dead stream from closing.
        if !self.pulse.is_dead() {
            self.timer.as_mut().reset(Instant::now() + self.limit);
        }
    }

    fn poll_timeout<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        ready!(self.timer.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, TIMED_OUT)))
    }

    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        output: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match output(Pin::new(&mut self.stream), context) {
            Poll::Pending => {
                self.is_full = true;
                self.poll_timeout(context)
            }
            done => done,
        }
    }

    fn note_written(&mut self, bytes: usize) -> usize {
        if std::mem::take(&mut self.is_full) {
            self.restart_timer();
        }
        bytes
    }
}

impl AsyncRead for SilenceLimit {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Pending => self.poll_timeout(cx),
            done => done.map_ok(|()| self.restart_timer()),
        }
    }
}

impl AsyncWrite for SilenceLimit {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(cx, |stream, cx| stream.poll_write_vectored(cx, slices)).map_ok(|n| self.note_written(n))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(cx, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn only_received_bytes_and_a_draining_socket_are_signs_of_life() {
        for peer_reads in [false, true] {
            let (near, mut far) = duplex(1);
            let mut near = SilenceLimit::new(Box::new(near), Arc::default(), Duration::ZERO, Duration::from_secs(3600));
            near.write_u8(1).await.unwrap();
            assert_eq!(near.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert_eq!(near.write_u8(2).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            if peer_reads {
                far.read_u8().await.unwrap();
                near.write_u8(2).await.unwrap();
            } else {
                far.write_u8(3).await.unwrap();
                near.read_u8().await.unwrap();
            }
            assert!(near.read_u8().now_or_never().is_none(), "the timer has restarted");
        }
    }
}
