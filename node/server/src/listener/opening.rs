//! Closes connections on which the client never sends a first request.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio_util::io::InspectReader;

use super::Stream;
use super::frame::{HEADER_BYTES, PREFACE};

/// How long a client may take to send the headers of its first request, or the HTTP/2 preface.
///
/// After that, the client may stay idle indefinitely. (etcd: five minutes for HTTP/1.1, two for gRPC)
pub(super) const LIMIT: Duration = Duration::from_secs(30);

/// Returns the error for a client that exceeds [`LIMIT`].
pub(super) fn overdue() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out: the client sent no request, or only part of one")
}

/// Tracks the first bytes that a client sends.
#[derive(Default)]
struct Head {
    bytes: usize,
    /// Whether the bytes differ from the HTTP/2 preface.
    is_http1: bool,
    /// Whether there was a line with text.
    has_text: bool,
    /// Whether the current line has text.
    is_in_text: bool,
}

impl Head {
    /// The length of the preface plus the header of the SETTINGS frame that follows it.
    const HTTP2_BYTES: usize = PREFACE.len() + HEADER_BYTES;

    /// Consumes `bytes`, and returns whether they complete the request's headers or the HTTP/2 preface.
    fn ends_in(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|byte| {
            self.is_http1 |= PREFACE.get(self.bytes).is_some_and(|expected| expected != byte);
            self.bytes += 1;
            let is_blank_line = *byte == b'\n' && self.has_text && !self.is_in_text;
            match byte {
                b'\r' => {}
                b'\n' => self.is_in_text = false,
                _ => (self.has_text, self.is_in_text) = (true, true),
            }
            if self.is_http1 { is_blank_line } else { self.bytes == Self::HTTP2_BYTES }
        })
    }
}

/// Wraps `stream`. The returned receiver completes once the client has sent a request's headers or the HTTP/2 preface.
pub(super) fn watched(stream: Stream) -> (impl AsyncRead + AsyncWrite + Unpin + Send, oneshot::Receiver<()>) {
    let (complete, receiver) = oneshot::channel();
    let (mut head, mut complete) = (Head::default(), Some(complete));
    let inspect = move |bytes: &[u8]| {
        if complete.is_some() && head.ends_in(bytes) {
            let _ = complete.take().expect("just seen").send(()); // The receiver may be gone.
        }
    };
    (InspectReader::new(stream, inspect), receiver)
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::super::{Connections, RemoteAddress, Security, Tuning};
    use super::*;

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    /// The preface, and an empty frame SETTINGS.
    const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

    #[test]
    fn a_head_is_complete_wherever_its_bytes_are_cut() {
        for head in [REQUEST, HTTP2, b"\r\nPUT / HTTP/1.0\n\n", b"PRI * HTTP/1.1\r\n\r\n"] {
            for cut in 0..head.len() {
                let mut begun = Head::default();
                assert!(!begun.ends_in(&head[..cut]), "{cut}");
                assert!(begun.ends_in(&head[cut..]), "{cut}");
            }
        }
        assert!(!Head::default().ends_in(b"\r\n\r\n\r\n"), "empty lines before a request are none");
    }

    /// A connection to a server whose clients have no time at all, but that first reads what is there: `first`.
    async fn connect(first: &[u8]) -> (DuplexStream, tokio::task::JoinHandle<Option<String>>) {
        let routes = Router::new().route("/", get(async || "served"));
        let mut connections = Connections::new(Security::new(None, true, false), Tuning::default(), routes.into());
        connections.first_request_max = Duration::ZERO;
        let (mut client, server) = tokio::io::duplex(1 << 16);
        client.write_all(first).await.unwrap();
        let served = async move {
            let info = super::super::ConnectionInfo { address: RemoteAddress::Unix, is_secure: false };
            connections
                .answer(Box::new(server), info, None, &crate::listener::new_client(), None)
                .await
                .err()
                .map(|client| client.reason)
        };
        (client, tokio::spawn(served))
    }

    #[tokio::test]
    async fn a_client_without_a_first_request_is_disconnected() {
        for first in [&b""[..], b"G", b"GET / HTTP/1.1\r\nHost: a\r\n", b"PRI * HTTP/2", &HTTP2[..24]] {
            let (mut client, served) = connect(first).await;
            client.read_to_end(&mut Vec::new()).await.unwrap();
            let reason = served.await.unwrap().expect("it is logged");
            assert!(reason.contains("no request"), "{reason}");
        }
    }

    #[tokio::test]
    async fn a_client_may_be_idle_after_its_first_request() {
        let (mut client, served) = connect(REQUEST).await;
        for _ in 0..3 {
            let mut answer = Vec::new();
            while !answer.ends_with(b"served") {
                assert!(client.read_buf(&mut answer).await.unwrap() > 0, "the connection was closed");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            client.write_all(REQUEST).await.unwrap();
        }
        drop(client);
        assert_eq!(served.await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_client_of_http_2_may_be_idle_without_any_request() {
        /// The header of a frame PING, and that of its acknowledgement.
        const PING: [&[u8]; 2] = [b"\0\0\x08\x06\0\0\0\0\0", b"\0\0\x08\x06\x01\0\0\0\0"];
        let (mut client, served) = connect(HTTP2).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        client.write_all(&[PING[0], b"is there"].concat()).await.unwrap();
        let (mut answer, expected) = (Vec::new(), [PING[1], b"is there"].concat());
        while !answer.ends_with(&expected) {
            assert!(client.read_buf(&mut answer).await.unwrap() > 0, "the connection was closed");
        }
        drop(client);
        assert_eq!(served.await.unwrap(), None);
    }
}
