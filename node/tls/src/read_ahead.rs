//! Reads large amounts of data with few system calls. rustls asks the socket for as little as 4 KiB at a time.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

const BUFFER_BYTES: usize = 64 << 10;

/// A stream that has a read buffer only during a burst of data, so an idle connection needs no memory for it.
pub(crate) struct ReadAhead<S> {
    stream: S,
    /// Has a capacity from a read that fills the caller's buffer until the stream has no more data.
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that the caller has read.
    taken: usize,
    _held: Option<Arc<dyn Send + Sync>>,
}

impl<S> ReadAhead<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), taken: 0, _held: None }
    }

    /// Keeps `value` alive until the stream is dropped.
    pub(crate) fn holding(self, value: Arc<dyn Send + Sync>) -> Self {
        Self { _held: Some(value), ..self }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, buffer, taken, .. } = self.get_mut();
        if buffer.capacity() == 0 {
            ready!(Pin::new(stream).poll_read(context, into))?;
            if into.remaining() == 0 {
                buffer.reserve_exact(BUFFER_BYTES);
            }
            return Poll::Ready(Ok(()));
        }
        if *taken == buffer.len() {
            buffer.clear();
            *taken = 0;
            if pin!(stream.read_buf(buffer)).poll(context)?.is_pending() {
                *buffer = Vec::new();
                return Poll::Pending;
            }
        }
        let length = into.remaining().min(buffer.len() - *taken);
        into.put_slice(&buffer[*taken..][..length]);
        *taken += length;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn bursts_arrive_unchanged_and_an_idle_stream_has_no_buffer() {
        let (mut sender, receiver) = tokio::io::duplex(4 * BUFFER_BYTES);
        let mut receiver = ReadAhead::new(receiver);
        for length in [1, 4096, 4097, 3 * BUFFER_BYTES + 5] {
            let sent: Vec<u8> = (0..251).cycle().take(length).collect();
            sender.write_all(&sent).await.unwrap();
            let (mut received, mut part) = (Vec::<u8>::new(), [0; 4096]);
            while received.len() < length {
                let count = receiver.read(&mut part).await.unwrap();
                received.extend(&part[..count]);
            }
            assert_eq!(received, sent);
            assert!(pin!(receiver.read(&mut part)).poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert_eq!(receiver.buffer.capacity(), 0);
        }
        sender.write_all(&[7; 10]).await.unwrap();
        drop(sender);
        receiver.read_exact(&mut [0; 4]).await.unwrap();
        assert_eq!(receiver.read_to_end(&mut Vec::new()).await.unwrap(), 6);
    }
}
