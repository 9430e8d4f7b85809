//! Applies a member's [`Gate`] to client connections: holds them while the member starts, and drains them when it stops
//! or steps aside.

use std::future::{Future, pending};
use std::io::Cursor;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_member::lifecycle::{Gate, Phase};
use quorate_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch::Receiver;
use tokio::time::{sleep, timeout};
use tokio_util::io::InspectReader;

use super::frame::{HEADER_BYTES, HEADERS, PREFACE};
use super::opening;

/// How long a stopping member waits for a client that sends nothing. GOAWAY comes with a ping, so an HTTP/2 client that
/// stays silent for this long is stuck or gone.
const SILENCE_MAX: Duration = Duration::from_millis(700);

/// A member that has stepped aside takes an HTTP/2 client for a gRPC client if no request follows its preface in this time.
const REQUEST_DELAY_MAX: Duration = Duration::from_millis(100);

/// A held client that sends more than this before its first request is passed on to the limits of HTTP/2.
const HELD_BYTES_MAX: usize = 16 << 10;

/// The gate of a listener. The default is always open, for listeners that do not serve a member's clients.
#[derive(Clone, Debug, Default)]
pub(super) struct ConnectionGate(Option<Receiver<Gate>>);

impl ConnectionGate {
    pub(super) fn new(gate: Receiver<Gate>) -> Self {
        Self(Some(gate))
    }

    /// Returns once `is_reached` holds for the member's gate.
    pub(super) async fn reached(&self, is_reached: fn(Gate) -> bool) {
        match self.0.clone() {
            Some(mut gate) => drop(gate.wait_for(|gate| is_reached(*gate)).await),
            None => pending().await,
        }
    }

    /// Runs a handshake or a WebSocket session. Returns `None` if it does not end soon after `is_due` holds.
    pub(super) async fn unless_late<T>(&self, is_due: fn(Gate) -> bool, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            () = async { self.reached(is_due).await; sleep(SILENCE_MAX).await } => None,
        }
    }

    /// Sends nothing to an HTTP/2 client until the member has started, or the client has sent a request. Returns `None` if
    /// the connection is to be closed.
    ///
    /// A gRPC client waits for the server's first frame before it sends calls on a connection, so it keeps using its other
    /// endpoints. curl and health probes send their request at once, and still reach `/health` and `/metrics`.
    ///
    /// A member that has stepped aside closes the connections of the API's clients, because it may stay away for long, and
    /// some clients try another member only after a connection error.
    pub(super) async fn hold(&self, mut stream: Stream) -> Option<Stream> {
        let is_away = |gate: Gate| gate.turns_clients_away() && gate.phase() != Phase::Draining && !gate.closes_ports();
        let is_held = |gate: Gate| gate.holds_connections() || is_away(gate);
        let Some(mut changes) = self.0.clone().filter(|gate| is_held(*gate.borrow())) else {
            return Some(stream);
        };
        let mut received = Vec::new();
        let held = async {
            loop {
                let gate = *changes.borrow_and_update();
                if gate.closes_ports() || is_away(gate) && is_http1_call(&received) {
                    return None;
                }
                if !is_held(gate) || has_request(&received) || received.len() >= HELD_BYTES_MAX {
                    return Some(());
                }
                let may_be_grpc = received.starts_with(PREFACE);
                tokio::select! {
                    biased;
                    bytes = stream.read_buf(&mut received) => bytes.is_ok_and(|bytes| bytes > 0).then_some(())?,
                    changed = changes.changed() => changed.ok()?,
                    () = sleep(REQUEST_DELAY_MAX), if may_be_grpc && is_away(gate) => return None,
                }
            }
        };
        Box::pin(timeout(opening::LIMIT, held)).await.ok()??;
        let (reader, writer) = tokio::io::split(stream);
        Some(Box::new(tokio::io::join(Cursor::new(received).chain(reader), writer)))
    }

    /// Returns `stream` with an observer of its traffic, and the [`Drain`] that is to run its connection.
    pub(super) fn watch(&self, stream: Stream) -> (Stream, Drain) {
        let traffic = Arc::new(Traffic::default());
        let drain = Drain { gate: self.clone(), traffic: Arc::clone(&traffic) };
        match self.0 {
            Some(_) => (Box::new(InspectReader::new(stream, move |bytes| traffic.add(bytes))), drain),
            None => (stream, drain),
        }
    }
}

/// Whether the first bytes of a connection are HTTP/1.1, or HTTP/2 with the beginning of a request.
fn has_request(received: &[u8]) -> bool {
    let Some(mut frames) = received.strip_prefix(PREFACE) else { return !PREFACE.starts_with(received) };
    while let [high, middle, low, kind, ..] = *frames {
        if kind == HEADERS {
            return true;
        }
        let length = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
        frames = frames.get(HEADER_BYTES + length..).unwrap_or_default();
    }
    false
}

/// Whether the first bytes of a connection are an HTTP/1.1 request for the JSON gateway or the v2 API.
fn is_http1_call(received: &[u8]) -> bool {
    received.split(|byte| *byte == b' ').nth(1).is_some_and(|path| path.starts_with(b"/v2") || path.starts_with(b"/v3"))
}

/// What a client has sent on a connection.
#[derive(Debug, Default)]
struct Traffic {
    bytes: AtomicUsize,
    is_http1: AtomicBool,
}

impl Traffic {
    fn add(&self, bytes: &[u8]) {
        let before = self.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        if PREFACE.iter().skip(before).zip(bytes).any(|(expected, byte)| expected != byte) {
            self.is_http1.store(true, Ordering::Relaxed);
        }
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Ends one connection gracefully when the member turns clients away.
pub(super) struct Drain {
    gate: ConnectionGate,
    traffic: Arc<Traffic>,
}

impl Drain {
    /// Runs `connection` until it ends. When the gate closes, calls `shut_down` and lets the calls in flight finish.
    /// `socket` reads from the same stream as `connection`.
    pub(super) async fn run<C: Future>(
        self,
        mut connection: Pin<Box<C>>,
        shut_down: fn(Pin<&mut C>),
        socket: impl AsyncRead,
    ) {
        /// How often a new connection is checked for its first bytes.
        const PAUSE: Duration = Duration::from_millis(5);
        let Self { gate, traffic } = self;
        let closed = async {
            gate.reached(Gate::turns_clients_away).await;
            // A client that has just connected is about to send its request, and hyper would drop that.
            let first_bytes = async {
                while traffic.bytes() == 0 {
                    sleep(PAUSE).await;
                }
            };
            let _ = Box::pin(timeout(SILENCE_MAX, first_bytes)).await;
        };
        tokio::select! {
            biased;
            () = closed => shut_down(connection.as_mut()),
            _ = connection.as_mut() => return,
        }
        let before = traffic.bytes();
        if before == 0 || traffic.is_http1.load(Ordering::Relaxed) {
            return drop(connection.await);
        }
        if Box::pin(timeout(SILENCE_MAX, connection.as_mut())).await.is_err() {
            if traffic.bytes() == before {
                return;
            }
            connection.await;
        }
        // Closing a socket with unread bytes resets the connection, and the client could lose the last replies.
        let _ = Box::pin(timeout(SILENCE_MAX, tokio::io::copy(&mut pin!(socket), &mut tokio::io::sink()))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: &[u8] = b"\0\0\x06\x04\0\0\0\0\0\0\x01\x01\x01\x01\x01";
    const REQUEST: &[u8] = b"\0\0\x01\x01\x05\0\0\0\x01\x82";

    #[test]
    fn an_http2_client_has_sent_a_request_once_the_type_of_a_headers_frame_has_arrived() {
        let opening = [PREFACE, SETTINGS, SETTINGS].concat();
        let bytes = [&opening, REQUEST].concat();
        for length in 0..=bytes.len() {
            assert_eq!(has_request(&bytes[..length]), length >= opening.len() + 4, "{length}");
        }
    }

    #[test]
    fn an_http1_client_is_not_held() {
        assert!(has_request(b"G") && has_request(b"POST /v3/kv/range HTTP/1.1\r\n"));
    }
}
