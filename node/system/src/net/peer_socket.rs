//! Keeps BBR from holding a connection between members at the rate of a link that has long been repaired.
//!
//! If a congested link drops a fifth of the packets, Linux's BBR takes it for a policer, and stays at the measured rate for
//! 48 round trips. At such a low rate, those can last half a minute. CUBIC has no such state, but is several times slower
//! on a lossy, distant link. A socket therefore keeps the host's algorithm, and restarts BBR while it sends little.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::platform::{congestion_control, set_congestion_control};

/// BBR's estimates are kept for this long.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// A connection that has written this much in an interval is not restarted. Its round trips are short, and a restart would
/// bring back the shortest round trip of the last minutes, which is too short after a change of routes.
const BUSY_BYTES: usize = 256 << 10;
const BBR: &[u8] = b"bbr";
/// Every kernel has this algorithm, and lets any process select it.
const RENO: &[u8] = b"reno";

/// A TCP connection between two members.
#[derive(Debug)]
pub struct PeerSocket {
    stream: TcpStream,
    /// `None` unless the connection uses BBR.
    next_restart: Option<Instant>,
    /// The bytes that were written in the current interval.
    written_bytes: usize,
}

impl PeerSocket {
    /// Wraps a dialled or accepted connection.
    #[must_use]
    pub fn new(stream: TcpStream) -> Self {
        Self { next_restart: uses_bbr(&stream).then(|| Instant::now() + RESTART_INTERVAL), written_bytes: 0, stream }
    }

    /// Restarts BBR if that is due, and returns the stream. No timer is needed, because keep-alives cause regular reads.
    fn stream(&mut self) -> Pin<&mut TcpStream> {
        if let Some(due) = self.next_restart.as_mut().filter(|due| **due <= Instant::now()) {
            *due = Instant::now() + RESTART_INTERVAL;
            if std::mem::take(&mut self.written_bytes) < BUSY_BYTES {
                // The kernel ignores a request for the current algorithm. After an error, either algorithm works.
                let socket = SockRef::from(&self.stream);
                let _ = set_congestion_control(&socket, RENO);
                let _ = set_congestion_control(&socket, BBR);
            }
        }
        Pin::new(&mut self.stream)
    }

    fn count_written(&mut self, bytes: usize) -> usize {
        self.written_bytes = self.written_bytes.saturating_add(bytes);
        bytes
    }
}

fn uses_bbr(stream: &TcpStream) -> bool {
    congestion_control(&SockRef::from(stream)).is_ok_and(|name| name.split(|byte| *byte == 0).next() == Some(BBR))
}

impl AsyncRead for PeerSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl AsyncWrite for PeerSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes).map_ok(|bytes| self.count_written(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(cx, slices).map_ok(|bytes| self.count_written(bytes))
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
