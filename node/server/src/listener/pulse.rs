//! Shows whether a peer's bytes arrive on one stream between members.
//!
//! Whole messages cannot show that, because one of them can take minutes on a slow link. Neither can the connection,
//! because an HTTP/2 proxy answers pings and grants flow control itself, and may put several peers on one connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use http_body_util::BodyExt as _;
use quorate_tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::frame::{DATA, HEADER_BYTES, Header, PAYLOAD_BYTES_MAX, PREFACE};

/// Counts the pieces of one stream as they arrive. Each request on a peer port has its own as an extension.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    reads: AtomicU64,
    is_spare: AtomicBool,
    connection: Arc<Connection>,
}

/// The state that the streams of one connection share.
#[derive(Debug, Default)]
struct Connection {
    /// The reads that have ended within a large frame. The stream sees such a frame only once it is complete.
    partial_reads: AtomicU64,
    dead: CancellationToken,
}

impl Pulse {
    /// Wraps an accepted connection, so that the pieces of its large frames count too.
    pub(super) fn watch(&self, stream: Stream) -> Stream {
        let connection = Arc::clone(&self.connection);
        Box::new(Watched { stream, connection, header: Vec::new(), left: PREFACE.len(), is_large: false })
    }

    /// Returns the pulse of another stream on the same connection.
    pub(super) fn sibling(&self) -> Arc<Self> {
        Arc::new(Self { connection: Arc::clone(&self.connection), ..Self::default() })
    }

    /// Wraps the incoming body of the stream, so that its pieces are counted here.
    pub(crate) fn watch_body(self: Arc<Self>, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| {
            if frame.data_ref().is_some_and(|data| !data.is_empty()) {
                self.count_read();
            }
            frame
        }))
    }

    pub(crate) fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed) + self.connection.partial_reads.load(Ordering::Relaxed)
    }

    /// Records the peer's notice that it sends its frames on another stream.
    pub(crate) fn note_spare(&self) {
        self.is_spare.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Pulse::note_spare`] has been called since the previous call.
    pub(crate) fn take_spare(&self) -> bool {
        self.is_spare.swap(false, Ordering::Relaxed)
    }

    /// Makes the owner of the connection close it.
    pub(crate) fn declare_dead(&self) {
        self.connection.dead.cancel();
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.connection.dead.is_cancelled()
    }

    /// Returns once [`Pulse::declare_dead`] has been called for a stream of the connection.
    pub(crate) async fn dead(&self) {
        self.connection.dead.cancelled().await;
    }
}

struct Watched {
    stream: Stream,
    connection: Arc<Connection>,
    /// The part of the next frame's header that has arrived.
    header: Vec<u8>,
    /// The number of bytes before that header.
    left: usize,
    /// Whether those bytes belong to a frame of data that exceeds HTTP/2's default size.
    is_large: bool,
}

impl Watched {
    fn scan(&mut self, mut bytes: &[u8]) {
        while let Some((&byte, rest)) = bytes.get(self.left..).and_then(<[u8]>::split_first) {
            (bytes, self.left) = (rest, 0);
            self.header.push(byte);
            if let Some(header) = self.header.first_chunk::<HEADER_BYTES>().copied().map(Header::decode) {
                (self.left, self.is_large) = (header.length, header.kind == DATA && header.length > PAYLOAD_BYTES_MAX);
                self.header.clear();
            }
        }
        self.left -= bytes.len();
        if self.is_large && self.left > 0 {
            self.connection.partial_reads.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        Pin::new(&mut self.stream).poll_read(cx, buffer).map_ok(|()| self.scan(&buffer.filled()[start..]))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::super::frame::{PING, frame};
    use super::*;

    #[tokio::test]
    async fn only_its_own_body_and_unfinished_large_frames_count_for_a_stream() {
        let (connection, (near, mut far)) = (Pulse::default(), duplex(1 << 20));
        let (mut near, own, other) = (connection.watch(Box::new(near)), connection.sibling(), connection.sibling());
        let small = [frame(PING, 0, 0, &[0; 8]), frame(DATA, 0, 1, &[]), frame(DATA, 0, 1, &[7; 50])].concat();
        let large = frame(DATA, 0, 1, &vec![0; 25_000]);
        for (bytes, piece_bytes, reads) in [(PREFACE, 5, 0), (&small, 4, 0), (&large, 10_000, 2), (&small, 30, 2)] {
            for piece in bytes.chunks(piece_bytes) {
                far.write_all(piece).await.unwrap();
                near.read_exact(&mut piece.to_vec()).await.unwrap();
            }
            assert_eq!(own.reads(), reads);
        }
        Arc::clone(&own).watch_body(Body::new("data".to_owned())).collect().await.unwrap();
        assert_eq!((own.reads(), other.reads()), (3, 2));
    }
}
