//! Combines all writes that a connection makes during one poll into one system call. This works like `TCP_CORK`, but
//! needs no extra system calls.
//!
//! Without it, h2 writes and flushes each frame of 256 bytes or more separately, such as every reply with a value and
//! every watch event.
//!
//! Each poll also reads a bounded amount. h2 reads until the socket is empty before it hands any call over, so a burst of calls
//! would otherwise pile up in h2 until it closed the connection. It writes a bounded amount too, so that encrypting a large reply
//! does not delay other connections.

use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use quorate_member::budget::Client;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::refusals::Refusals;
use super::streams::end_turn;
use super::unsent::{BYTES_MAX, Unsent};
use crate::telemetry::metrics::refusals::count_refusal;

/// A poll starts no further read once it has read this many bytes.
pub(super) const READ_BYTES_MAX: usize = 256 << 10;
/// A poll accepts no further write once it has accepted this many bytes.
const WRITE_BYTES_MAX: usize = 4 << 20;

/// A stream that is flushed by [`Corked::run`], and not by its writer. Clones are the same stream.
pub(super) struct Corked<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    unsent: Unsent,
    /// Bytes read during the current poll.
    read: usize,
    /// Bytes accepted from the writer during the current poll.
    written: usize,
    /// The client that is told how many bytes were transferred.
    client: Option<Client>,
    refusals: Refusals,
}

impl<S> Clone for Corked<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    pub(super) fn new(stream: S) -> Self {
        let (unsent, refusals) = Default::default();
        Self(Arc::new(Mutex::new(Buffered { stream, unsent, read: 0, written: 0, client: None, refusals })))
    }

    /// Reports transferred bytes to `client`, so that a slow client is not mistaken for one that has stopped.
    pub(super) fn reporting_to(self, client: Client) -> Self {
        self.lock().client = Some(client);
        self
    }

    /// Runs `writer`, and flushes whenever it waits or finishes. Returns when `writer` finishes or the stream fails.
    pub(super) async fn run(self, writer: impl Future) {
        let mut writer = pin!(writer);
        poll_fn(|context| {
            let ended = writer.as_mut().poll(context).map(drop);
            let mut buffered = self.lock();
            let (read, written) = (std::mem::take(&mut buffered.read), std::mem::take(&mut buffered.written));
            if let Some(client) = buffered.client.as_ref() {
                client.sent(written as u64);
                client.received(read as u64);
            }
            if read >= READ_BYTES_MAX || written >= WRITE_BYTES_MAX {
                end_turn();
                context.waker().wake_by_ref(); // The work continues in the next poll.
            }
            match buffered.poll_flush(context) {
                Poll::Ready(Err(_)) => Poll::Ready(()),
                // A writer that is waiting for buffer space is woken by the stream once there is space.
                _ => ended,
            }
        })
        .await;
    }

    /// Sends a last HTTP/2 `frame`, if that is possible without waiting.
    pub(super) fn try_send_last(&self, frame: &[u8]) {
        let mut buffered = self.lock();
        if buffered.refusals.is_between_frames() {
            buffered.unsent.fill(frame);
            let _ = buffered.poll_flush(&mut Context::from_waker(Waker::noop())); // The connection ends in any case.
        }
    }

    fn lock(&self) -> MutexGuard<'_, Buffered<S>> {
        self.0.lock().expect("no holder panics")
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.consume(sent),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        self.unsent.release(); // An idle connection has no buffer.
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Corked<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.lock();
        if buffered.read >= READ_BYTES_MAX {
            return Poll::Pending;
        }
        let before = into.filled().len();
        ready!(Pin::new(&mut buffered.stream).poll_read(context, into))?;
        buffered.read += into.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.lock();
        if buffered.written >= WRITE_BYTES_MAX {
            return Poll::Pending;
        }
        if buffered.unsent.len() == BYTES_MAX {
            ready!(buffered.poll_send(context))?;
        }
        let before = buffered.unsent.len();
        slices.iter().for_each(|slice| buffered.unsent.fill(slice));
        let Buffered { unsent, written, refusals, .. } = &mut *buffered;
        refusals.scan(&unsent[before..], count_refusal);
        *written += unsent.len() - before;
        Poll::Ready(Ok(unsent.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.lock();
        ready!(buffered.poll_flush(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, sink};
    use tokio_util::io::InspectWriter;

    use super::*;

    #[tokio::test]
    async fn what_one_poll_writes_is_one_write() {
        let mut writes = Vec::new();
        let mut stream = Corked::new(InspectWriter::new(sink(), |bytes| writes.push(bytes.to_vec())));
        let cork = stream.clone();
        cork.run(async move {
            for bytes in [b"a", b"b"] {
                stream.write_all(bytes).await.unwrap();
                stream.flush().await.unwrap();
            }
            tokio::task::yield_now().await;
            stream.write_all(b"c").await.unwrap();
        })
        .await;
        assert_eq!(writes, [&b"ab"[..], b"c"]);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_everything_and_little_is_kept_for_it() {
        let bytes: Vec<u8> = (0..=250).cycle().take(3 * BYTES_MAX + 5000).collect();
        let ((mut client, server), mut received) = (duplex(1000), Vec::new());
        let mut stream = Corked::new(server);
        let server = stream.clone().run(async {
            stream.write_all(&bytes).await.unwrap();
            assert!(stream.lock().unsent.len() <= BYTES_MAX);
            stream.shutdown().await.unwrap();
        });
        tokio::join!(server, client.read_to_end(&mut received)).1.unwrap();
        assert_eq!(received, bytes);
    }

    #[tokio::test]
    async fn a_broken_stream_ends_its_writer() {
        let mut stream = Corked::new(duplex(1).1);
        stream.write_all(b"a").await.unwrap();
        assert!(futures_util::FutureExt::now_or_never(stream.run(std::future::pending::<()>())).is_some());
    }
}
