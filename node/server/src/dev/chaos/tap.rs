//! Recognizes the calls in a client's connection, so that faults can aim at them and count them.
//!
//! The tap understands gRPC and the JSON gateway. It only observes, so input that it cannot parse still reaches the
//! member unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use prost::Message;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{LeaseKeepAliveRequest, TxnResponse};
use quorate_member::rpc::{Rpc, Shape};

use super::hits::Counter;
use super::lock;
use crate::listener::frame::{self, HEADER_BYTES, Header, PREFACE};
use crate::listener::normalize::hpack::{BLOCK_BYTES_MAX, Fields};

/// The observer of one connection.
#[derive(Default)]
pub(super) struct Tap {
    /// Whether the connection uses HTTP/2, once its first bytes have shown that.
    is_http2: Option<bool>,
    /// The incomplete frame in each direction.
    from_client: BytesMut,
    from_member: BytesMut,
    /// The incomplete header block of a request.
    block: Vec<u8>,
    fields: Fields,
    /// The calls in progress, by stream. HTTP/1 uses stream 0.
    calls: BTreeMap<u32, Call>,
}

struct Call {
    /// The method, or `None` for another request, such as one to the v2 API.
    rpc: Option<Rpc>,
    is_json: bool,
    /// Whether an HTTP/1 call has its reply. It is kept, because more of the reply may follow.
    is_answered: bool,
    /// The faults that have counted this call.
    hit_by: Vec<Counter>,
}

impl Call {
    /// Returns the call for a request's `target`, which is a path with an optional query.
    fn at(target: &str) -> Self {
        let grpc = Rpc::at(target);
        let after_version = target.split('?').next().and_then(|path| path.splitn(3, '/').nth(2)).unwrap_or_default();
        let rpc = grpc.or_else(|| Rpc::ALL.iter().copied().find(|rpc| rpc.row().json_paths.contains(&after_version)));
        Self { rpc, is_json: grpc.is_none(), is_answered: false, hit_by: Vec::new() }
    }

    /// Returns whether the call outlasts its first reply. JSON clients send a request for each renewal.
    fn is_stream(&self) -> bool {
        self.rpc.is_some_and(|rpc| rpc.row().shape != Shape::Unary && !(self.is_json && rpc == Rpc::LeaseKeepAlive))
    }

    /// Returns the method if `data` is the reply to a successful write. A failed gRPC call has no data.
    fn written(&self, data: &[u8]) -> Option<Rpc> {
        let has = |field: &str| String::from_utf8_lossy(data).contains(field);
        self.rpc.filter(|rpc| match (*rpc, self.is_json) {
            (Rpc::Txn, true) => has("\"response_put\"") || has("\"response_delete_range\""),
            (Rpc::Txn, false) => decode(data).is_some_and(|txn| has_written(&txn)),
            (rpc, is_json) => is_write(rpc) && (!is_json || has("\"header\"")),
        })
    }

    /// Returns the lease that `data` from the client renews, if it is a renewal. The inner `None` is an unknown ID.
    fn renewal(&self, data: &[u8]) -> Option<Option<i64>> {
        if self.rpc != Some(Rpc::LeaseKeepAlive) || data.is_empty() {
            return None;
        }
        if !self.is_json {
            return Some(decode::<LeaseKeepAliveRequest>(data).map(|request| request.id));
        }
        let text = String::from_utf8_lossy(data);
        // A request's head may arrive before its body.
        let Some((_, rest)) = text.split_once("\"ID\"") else { return (!text.ends_with("\r\n\r\n")).then_some(None) };
        Some(rest.split_once([',', '}']).and_then(|(id, _)| id.trim().trim_matches([':', ' ', '"']).parse().ok()))
    }
}

impl Tap {
    /// Returns whether the connection has an open watch stream.
    pub(super) fn is_watching(&self) -> bool {
        self.calls.values().any(|call| call.rpc == Some(Rpc::Watch))
    }

    /// Adds the calls in progress to `hits`, unless they are already counted there.
    pub(super) fn hit(&mut self, hits: &Counter, includes_streams: bool) {
        for call in self.calls.values_mut().filter(|call| !call.is_answered && (includes_streams || !call.is_stream()))
        {
            if !call.hit_by.iter().rev().any(|other| Arc::ptr_eq(other, hits)) {
                call.hit_by.push(Arc::clone(hits));
                match call.is_stream() {
                    true => lock(hits).streams += 1,
                    false => lock(hits).calls += 1,
                }
            }
        }
    }

    pub(super) fn forget_calls(&mut self) {
        self.calls.clear();
    }

    /// Observes bytes from the client, and returns the leases that they renew. `None` is a lease with an unknown ID.
    pub(super) fn request(&mut self, bytes: &[u8]) -> Vec<Option<i64>> {
        self.from_client.extend_from_slice(bytes);
        if self.is_http2.is_none() {
            if self.from_client.starts_with(PREFACE) {
                self.from_client = self.from_client.split_off(PREFACE.len());
                self.is_http2 = Some(true);
            } else if !PREFACE.starts_with(&self.from_client) {
                self.is_http2 = Some(false);
            }
        }
        match self.is_http2 {
            None => Vec::new(),
            Some(true) => self.http2_request(),
            Some(false) => self.http1_request(),
        }
    }

    /// Observes bytes from the member. If they contain the reply to a successful write, returns its method.
    pub(super) fn reply(&mut self, bytes: &[u8]) -> Option<Rpc> {
        if self.is_http2 == Some(false) {
            let call = self.calls.get_mut(&0)?;
            call.is_answered = !call.is_stream();
            return call.written(bytes);
        }
        self.from_member.extend_from_slice(bytes);
        let mut written = None;
        while let Some((header, payload)) = next_frame(&mut self.from_member) {
            let Some(call) = self.calls.get(&header.stream) else { continue };
            let write = if header.kind == frame::DATA { call.written(&payload) } else { None };
            written = write.or(written);
            if write.is_some() || header.kind == frame::RST_STREAM || header.flags & frame::END_STREAM != 0 {
                self.calls.remove(&header.stream);
            }
        }
        written
    }

    fn http2_request(&mut self) -> Vec<Option<i64>> {
        let mut renewals = Vec::new();
        while let Some((header, payload)) = next_frame(&mut self.from_client) {
            match header.kind {
                frame::HEADERS | frame::CONTINUATION if self.block.len() <= BLOCK_BYTES_MAX => {
                    self.block.extend_from_slice(content(header, &payload).unwrap_or_default());
                    if header.flags & frame::END_HEADERS != 0 {
                        let path = self.fields.path(&std::mem::take(&mut self.block));
                        self.calls.extend(path.map(|path| (header.stream, Call::at(&path))));
                    }
                }
                frame::DATA => {
                    let data = content(header, &payload).unwrap_or_default();
                    renewals.extend(self.calls.get(&header.stream).and_then(|call| call.renewal(data)));
                }
                frame::RST_STREAM => _ = self.calls.remove(&header.stream),
                _ => {}
            }
        }
        renewals
    }

    /// Observes HTTP/1. Clients wait for each reply, so a request line arrives at the start of a read.
    fn http1_request(&mut self) -> Vec<Option<i64>> {
        let bytes = self.from_client.split();
        let mut words = bytes[..].split(|byte| *byte == b' ');
        if let (Some(b"GET" | b"POST" | b"PUT" | b"DELETE"), Some(target @ [b'/', ..])) = (words.next(), words.next()) {
            self.calls.insert(0, Call::at(&String::from_utf8_lossy(target)));
        }
        let Some(call) = self.calls.get_mut(&0) else { return Vec::new() };
        call.is_answered = false;
        call.renewal(&bytes).into_iter().collect()
    }
}

/// Returns whether the method can change keys or leases.
fn is_write(rpc: Rpc) -> bool {
    use Rpc::{Campaign, DeleteRange, LeaseGrant, LeaseRevoke, Lock, Proclaim, Put, Resign, Txn, Unlock};
    matches!(rpc, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | Lock | Unlock | Campaign | Proclaim | Resign)
}

fn has_written(txn: &TxnResponse) -> bool {
    txn.responses.iter().any(|operation| match &operation.response {
        Some(Response::ResponsePut(_) | Response::ResponseDeleteRange(_)) => true,
        Some(Response::ResponseTxn(nested)) => has_written(nested),
        Some(Response::ResponseRange(_)) | None => false,
    })
}

/// Removes the first frame from `buffer`, if it is complete.
fn next_frame(buffer: &mut BytesMut) -> Option<(Header, BytesMut)> {
    let header = Header::decode(*buffer.first_chunk()?);
    let length = HEADER_BYTES + header.length;
    (buffer.len() >= length).then(|| (header, buffer.split_to(length).split_off(HEADER_BYTES)))
}

/// Returns a frame's payload without its padding and priority.
fn content(header: Header, mut payload: &[u8]) -> Option<&[u8]> {
    let padding = if header.flags & frame::PADDED == 0 { 0 } else { *payload.split_off_first()? };
    let start = if header.flags & frame::PRIORITY == 0 { 0 } else { 5 };
    payload.get(start..payload.len().checked_sub(padding.into())?)
}

/// Decodes `data` if it is exactly one uncompressed gRPC message.
fn decode<M: Message + Default>(data: &[u8]) -> Option<M> {
    let ([0, length @ ..], message) = data.split_first_chunk::<5>()? else { return None };
    M::decode(message).ok().filter(|_| u32::from_be_bytes(*length) as usize == message.len())
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::ResponseOp;

    use super::*;
    use crate::listener::frame::{DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, frame};

    /// Returns a tap that has seen a call of `rpc` on stream 1, one byte at a time. The path is in the dynamic table.
    fn calling(rpc: Rpc) -> Tap {
        let block = [&[0x83, 0x44, rpc.path().len() as u8], rpc.path().as_bytes()].concat();
        let mut tap = Tap::default();
        for byte in [PREFACE, &frame(HEADERS, END_HEADERS, 1, &block)].concat() {
            assert_eq!(tap.request(&[byte]), []);
        }
        tap
    }

    fn data(stream: u32, message: &impl Message) -> Vec<u8> {
        frame(DATA, 0, stream, &[vec![0, 0, 0, 0, message.encoded_len() as u8], message.encode_to_vec()].concat())
    }

    #[test]
    fn only_the_reply_to_a_successful_write_is_reported() {
        assert_eq!(calling(Rpc::Range).reply(&data(1, &())), None);
        let mut tap = calling(Rpc::Put);
        assert_eq!(tap.reply(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0x88])), None);
        tap.request(&frame(HEADERS, END_HEADERS, 3, &[0x83, 0x80 | 62]));
        assert_eq!(tap.reply(&data(3, &())), Some(Rpc::Put));
        assert!(tap.calls.is_empty());

        let txn = |it| TxnResponse { responses: vec![ResponseOp { response: Some(it) }], ..Default::default() };
        let (read, put) = (Response::ResponseRange(Default::default()), Response::ResponsePut(Default::default()));
        assert_eq!(calling(Rpc::Txn).reply(&data(1, &txn(read))), None);
        assert_eq!(calling(Rpc::Txn).reply(&data(1, &txn(Response::ResponseTxn(txn(put))))), Some(Rpc::Txn));
    }

    #[test]
    fn renewals_and_watches_are_recognized() {
        assert_eq!(calling(Rpc::LeaseKeepAlive).request(&data(1, &LeaseKeepAliveRequest { id: 9 })), [Some(9)]);
        let mut tap = calling(Rpc::Watch);
        assert!(tap.is_watching());
        tap.request(&frame(RST_STREAM, 0, 1, &[0; 4]));
        assert!(!tap.is_watching());
    }

    #[test]
    fn malformed_frames_are_ignored() {
        let mut rng = quorate_core::rng::Rng::new(0);
        for _ in 0..2000 {
            let payload: Vec<u8> = (0..rng.below(12)).map(|_| rng.next_u64() as u8).collect();
            let (mut tap, bytes) = (calling(Rpc::Range), frame(rng.below(2) as u8, rng.next_u64() as u8, 1, &payload));
            assert_eq!((tap.request(&bytes), tap.reply(&bytes)), (Vec::new(), None));
        }
    }
}
