//! Recognizes watches, lease renewals and the replies to writes in a client's connection, so that faults can aim at them.
//!
//! The tap understands gRPC and the JSON gateway over HTTP/1. It only observes, so input that it cannot parse still
//! reaches the member unchanged.

use std::collections::BTreeMap;

use bytes::BytesMut;
use prost::Message;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{LeaseKeepAliveRequest, TxnResponse};
use quorate_member::rpc::Rpc;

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
    calls: BTreeMap<u32, Rpc>,
}

impl Tap {
    /// Returns whether the connection has an open watch stream.
    pub(super) fn is_watching(&self) -> bool {
        self.calls.values().any(|rpc| *rpc == Rpc::Watch)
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
            Some(true) => self.grpc_request(),
            Some(false) => self.json_request(),
        }
    }

    /// Observes bytes from the member. If they contain the reply to a successful write, returns its method.
    pub(super) fn reply(&mut self, bytes: &[u8]) -> Option<Rpc> {
        if self.is_http2 == Some(false) {
            let rpc = self.calls.get(&0).copied().filter(|rpc| is_write(*rpc))?;
            let text = String::from_utf8_lossy(bytes);
            let has_written = match rpc {
                Rpc::Txn => text.contains("\"response_put\"") || text.contains("\"response_delete_range\""),
                _ => text.starts_with("HTTP/1.1 200") || text.starts_with("HTTP/1.0 200"),
            };
            return has_written.then_some(rpc);
        }
        self.from_member.extend_from_slice(bytes);
        let mut written = None;
        while let Some((header, payload)) = next_frame(&mut self.from_member) {
            let Some(&rpc) = self.calls.get(&header.stream) else { continue };
            // A failed call has no DATA frame.
            let is_result = header.kind == frame::DATA && is_write(rpc);
            if is_result && (rpc != Rpc::Txn || decode(&payload).is_some_and(|txn| has_written(&txn))) {
                written = Some(rpc);
            }
            if is_result || header.kind == frame::RST_STREAM || header.flags & frame::END_STREAM != 0 {
                self.calls.remove(&header.stream);
            }
        }
        written
    }

    fn grpc_request(&mut self) -> Vec<Option<i64>> {
        let mut renewals = Vec::new();
        while let Some((header, payload)) = next_frame(&mut self.from_client) {
            match header.kind {
                frame::HEADERS | frame::CONTINUATION if self.block.len() <= BLOCK_BYTES_MAX => {
                    self.block.extend_from_slice(content(header, &payload).unwrap_or_default());
                    if header.flags & frame::END_HEADERS != 0 {
                        let path = self.fields.path(&std::mem::take(&mut self.block));
                        self.calls.extend(path.and_then(|path| Some((header.stream, Rpc::at(&path)?))));
                    }
                }
                frame::DATA if !payload.is_empty() && self.calls.get(&header.stream) == Some(&Rpc::LeaseKeepAlive) => {
                    let request = content(header, &payload).and_then(decode::<LeaseKeepAliveRequest>);
                    renewals.push(request.map(|request| request.id));
                }
                frame::RST_STREAM => _ = self.calls.remove(&header.stream),
                _ => {}
            }
        }
        renewals
    }

    /// Observes HTTP/1. Clients wait for each reply, so a request line arrives at the start of a read.
    fn json_request(&mut self) -> Vec<Option<i64>> {
        let bytes = self.from_client.split();
        if let Some(rest) = bytes.strip_prefix(b"POST /").or(bytes.strip_prefix(b"GET /")) {
            let target = String::from_utf8_lossy(rest.split(|byte| b" ?".contains(byte)).next().unwrap_or_default());
            let path = target.split_once('/').map_or("", |(_version, path)| path);
            let rpc = Rpc::ALL.iter().find(|rpc| rpc.row().json_paths.contains(&path));
            self.calls = rpc.map(|rpc| (0, *rpc)).into_iter().collect();
        }
        if self.calls.get(&0) == Some(&Rpc::LeaseKeepAlive) { vec![None] } else { Vec::new() }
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
