//! Moves the bytes of one connection, as far as the current faults allow.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::BytesMut;
use quorate_server::http2::frame::{self, HEADER_BYTES, PAYLOAD_BYTES_MAX};
use quorate_system::net;
use quorate_tls::{Connector, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tower_service::Service as _;

use super::{Connection, Effect, Relay};
use crate::chaos::tap::{Piece, Stage, Tap};
use crate::chaos::{events, lock};

const BUFFER_BYTES: usize = 16 << 10;
/// A stalled connection accepts this many more reads, so that the calls in them are counted.
const READ_AHEAD: usize = 256;
/// Once this many pieces of a connection are held, the whole connection stalls.
const HELD_MAX: usize = 1024;

/// A piece on its way to the member or to the client.
struct Outgoing {
    bytes: BytesMut,
    stream: Option<u32>,
    is_headers: bool,
    /// Whether the piece consists of the events of a watch.
    is_events: bool,
    /// The number of traps that hold this piece.
    holds: Option<Arc<AtomicUsize>>,
}

impl Relay {
    pub(super) async fn forward(
        &self,
        connection: &Arc<Connection>,
        client: Stream,
        port: u16,
        tls: Option<Connector>,
    ) -> io::Result<()> {
        let member: Stream = match tls {
            Some(mut tls) => {
                tls.call(format!("https://127.0.0.1:{port}").parse().expect("it is a URL")).await?.into_inner()
            }
            None => Box::new(net::dial("127.0.0.1", port).await?),
        };
        let ((from_client, mut to_client), (from_member, to_member)) = (split(client), split(member));
        let (requests, replies) = (mpsc::channel(READ_AHEAD), mpsc::channel(READ_AHEAD));
        let others = async {
            // The client may still read replies after any of these has ended.
            let _ = tokio::join!(
                self.read_requests(connection, from_client, requests.0),
                self.write_requests(connection, requests.1, to_member),
                read_replies(from_member, replies.0)
            );
            pending().await
        };
        let is_lost = tokio::select! {
            biased;
            is_lost = self.write_replies(connection, replies.1, &mut to_client) => is_lost?,
            never = others => never,
        };
        if is_lost { pending().await } else { to_client.shutdown().await }
    }

    async fn read_requests(
        &self,
        connection: &Arc<Connection>,
        mut from: ReadHalf<Stream>,
        queue: mpsc::Sender<(Instant, Vec<Outgoing>)>,
    ) {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let pieces = tokio::select! {
                read = from.read(&mut buffer) => {
                    let Ok(length @ 1..) = read else { break };
                    lock(&connection.tap).request(&buffer[..length])
                }
                () = connection.added.notified() => lock(&connection.tap).take_additions(),
            };
            if pieces.is_empty() {
                continue;
            }
            let pieces = self.offer_all(connection, pieces);
            self.count_hits(connection);
            if queue.send((Instant::now(), pieces)).await.is_err() {
                return;
            }
        }
        // A client that has left cannot feel further faults.
        lock(&connection.tap).forget_calls();
    }

    async fn write_requests(
        &self,
        connection: &Connection,
        mut queue: mpsc::Receiver<(Instant, Vec<Outgoing>)>,
        mut to: WriteHalf<Stream>,
    ) -> io::Result<()> {
        let (mut waiting, mut is_open) = (Vec::new(), true);
        let mut arrived = Instant::now();
        while is_open || !waiting.is_empty() {
            tokio::select! {
                next = queue.recv(), if is_open && waiting.len() < HELD_MAX => match next {
                    Some((at, pieces)) => {
                        arrived = at;
                        waiting.extend(pieces);
                    }
                    None => is_open = false,
                },
                () = connection.request_released.notified() => {}
            }
            self.until_deliverable(connection, arrived).await;
            discard_failed_requests(connection, &mut waiting);
            to.write_all(&take_released(&mut waiting)).await?;
            to.flush().await?;
        }
        to.shutdown().await
    }

    /// Forwards until the member closes the connection or a reply is lost. Returns whether a reply is lost.
    async fn write_replies(
        &self,
        connection: &Arc<Connection>,
        mut queue: mpsc::Receiver<(Instant, Vec<u8>)>,
        to: &mut WriteHalf<Stream>,
    ) -> io::Result<bool> {
        let mut waiting = Vec::new();
        let mut is_open = true;
        let mut arrived = Instant::now();
        while is_open || !waiting.is_empty() {
            let mut bytes = None;
            tokio::select! {
                // A released reply must not wait for the latency of later data.
                biased;
                () = connection.reply_released.notified() => {}
                next = queue.recv(), if is_open && waiting.len() < HELD_MAX => {
                    self.count_hits(connection);
                    is_open = next.is_some();
                    arrived = next.as_ref().map_or_else(Instant::now, |(at, _)| *at);
                    bytes = next.map(|(_, bytes)| bytes);
                }
            }
            self.until_deliverable(connection, arrived).await;
            if let Some(bytes) = bytes {
                let pieces = lock(&connection.tap).reply(&bytes, self.has(Effect::MuteWatches));
                waiting.extend(self.offer_all(connection, pieces));
                // Most replies are released as soon as the faults have seen them.
                tokio::task::yield_now().await;
            }
            if connection.is_silent.load(Relaxed) {
                return Ok(true);
            }
            to.write_all(&take_replies(connection, &mut waiting)).await?;
            to.flush().await?;
            if lock(&connection.tap).must_close() {
                break;
            }
        }
        Ok(false)
    }

    /// Lets the traps hold the requests or replies in `pieces`.
    fn offer_all(&self, connection: &Arc<Connection>, pieces: Vec<Piece>) -> Vec<Outgoing> {
        let offer = |Piece { bytes, stream, is_headers, call }| {
            let is_events = matches!(call, Some((_, Stage::Notified)));
            let holds =
                stream.zip(call).map(|(stream, (request, stage))| self.offer(connection, stream, request, stage));
            Outgoing { bytes, stream, is_headers, is_events, holds }
        };
        pieces.into_iter().map(offer).collect()
    }

    fn count_hits(&self, connection: &Connection) {
        self.effects.borrow().iter().for_each(|(effect, hits)| effect.hit(connection, hits));
    }

    /// Waits until no fault delays the data that `arrived` at that time.
    async fn until_deliverable(&self, connection: &Connection, arrived: Instant) {
        let mut changes = self.effects.subscribe();
        loop {
            let (mut is_stalled, mut due) = (false, arrived);
            for (effect, _) in changes.borrow_and_update().iter() {
                match effect {
                    Effect::Stall(stall) => is_stalled |= stall.selects(connection),
                    Effect::Delay(delay) => due = due.max(arrived + *delay),
                    _ => {}
                }
            }
            if !is_stalled && due <= Instant::now() {
                return;
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep_until(due), if !is_stalled => {}
            }
        }
    }
}

/// Queues the member's bytes with their time of arrival, so that latency does not limit the throughput.
async fn read_replies(mut from: ReadHalf<Stream>, queue: mpsc::Sender<(Instant, Vec<u8>)>) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if queue.send((Instant::now(), buffer[..length].to_vec())).await.is_err() {
            return;
        }
    }
}

/// Removes the pieces of failed calls, so that the member never runs them.
fn discard_failed_requests(connection: &Connection, waiting: &mut Vec<Outgoing>) {
    let mut tap = lock(&connection.tap);
    let failed: Vec<Outgoing> = waiting.extract_if(.., |piece| tap.has_failed(piece.stream)).collect();
    for piece in failed {
        tap.discard_request(&piece.bytes);
        connection.reply_released.notify_one();
    }
}

/// Applies the decisions of the faults to the `waiting` replies, and returns the bytes that the client receives now.
fn take_replies(connection: &Connection, waiting: &mut Vec<Outgoing>) -> Vec<u8> {
    let mut tap = lock(&connection.tap);
    discard_failed_events(&mut tap, waiting);
    for stream in lock(&connection.batched).drain(..) {
        tap.shorten_reply(stream, batch_events(stream, waiting));
    }
    let mut bytes = take_released(waiting);
    // The error of a watch must follow its headers, which can be waiting behind those of a held reply.
    if !waiting.iter().any(|piece| tap.has_failed(piece.stream)) {
        bytes.extend(tap.take_errors());
    }
    if tap.has_additions() {
        connection.added.notify_one();
    }
    let replies: BTreeSet<_> = waiting.iter().filter(|piece| piece.is_headers).map(|piece| piece.stream).collect();
    connection.has_backlog.send_replace(replies.len() > 1);
    bytes
}

/// Removes the data of each failed watch from its first waiting event on, so that the watch has no gap.
fn discard_failed_events(tap: &mut Tap, waiting: &mut Vec<Outgoing>) {
    let mut ended = BTreeSet::new();
    waiting.retain(|piece| {
        if piece.is_events && tap.has_failed(piece.stream) {
            ended.insert(piece.stream);
        }
        let is_discarded = ended.contains(&piece.stream) && !piece.is_headers;
        if is_discarded {
            tap.discard_reply(&piece.bytes);
        }
        !is_discarded
    });
}

/// Joins the consecutive events of a gRPC `stream`, as far as they fit into a frame. Returns the number of bytes saved.
fn batch_events(stream: u32, waiting: &mut Vec<Outgoing>) -> usize {
    let mut saved = 0;
    let mut batch: Option<&mut Outgoing> = None;
    for piece in waiting.iter_mut().filter(|piece| piece.stream == Some(stream)) {
        if let Some(batch) = batch.as_mut().filter(|batch| batch.is_events && piece.is_events) {
            let data = [&batch.bytes[HEADER_BYTES..], &piece.bytes[HEADER_BYTES..]].concat();
            if let Some(joined) = events::batch(&data).filter(|it| it.len() <= data.len().min(PAYLOAD_BYTES_MAX)) {
                saved += data.len() - joined.len();
                batch.bytes = frame::frame(frame::DATA, 0, stream, &joined)[..].into();
                piece.bytes.clear();
                continue;
            }
        }
        batch = Some(piece);
    }
    waiting.retain(|piece| !piece.bytes.is_empty());
    saved
}

/// Removes the pieces that can leave, and returns their bytes. Each stream stays in order, and so do all headers.
fn take_released(waiting: &mut Vec<Outgoing>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut blocked = BTreeSet::new();
    let mut are_headers_blocked = false;
    waiting.retain(|piece| {
        if piece.holds.as_ref().is_some_and(|holds| holds.load(Relaxed) > 0)
            || (piece.is_headers && are_headers_blocked)
        {
            blocked.extend(piece.stream);
        }
        let must_wait = piece.stream.is_some_and(|stream| blocked.contains(&stream));
        if must_wait {
            are_headers_blocked |= piece.is_headers;
        } else {
            bytes.extend_from_slice(&piece.bytes);
        }
        must_wait
    });
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_overtake_a_held_reply_but_headers_do_not() {
        // Capital letters are headers. Stream 1 is a watch.
        let piece = |(text, stream): (&str, u32)| Outgoing {
            bytes: text.into(),
            stream: Some(stream),
            is_headers: text == text.to_uppercase(),
            is_events: false,
            holds: None,
        };
        let mut waiting = Vec::from([("a", 3), ("B", 3), ("C", 5), ("d", 5), ("e", 1)].map(piece));
        waiting[0].holds = Some(Arc::new(AtomicUsize::new(1)));
        assert_eq!(take_released(&mut waiting), b"e");
        waiting[0].holds = None;
        assert_eq!(take_released(&mut waiting), b"aBCd");
    }
}
