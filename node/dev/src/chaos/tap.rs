//! Recognizes the calls in a client's connection, so that faults can aim at them and count them.
//!
//! The tap understands gRPC and the JSON gateway. It cuts the bytes into pieces that the relay can delay separately.
//! Input that it cannot parse still reaches the member unchanged.

mod failure;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use prost::Message;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{LeaseKeepAliveRequest, TxnResponse, WatchResponse};
use quorate_member::rpc::{Rpc, Shape};
use quorate_server::http2::frame::{self, HEADER_BYTES, Header, PREFACE};
use quorate_server::http2::hpack::{BLOCK_BYTES_MAX, Fields};
use quorate_server::http2::{grpc_message, grpc_timeout};
use quorate_server::json_gateway;

use super::admin::SCRATCH_KEY;
use super::events::EventReader;
use super::hits::Counter;
use super::keys::Keys;
use super::lock;
use super::request::{Intent, Request};
use super::traffic::remember;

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
    /// The frames of that block. No other frame may come between them.
    block_frames: BytesMut,
    fields: Fields,
    /// The calls in progress, by stream. HTTP/1 uses stream 0.
    calls: BTreeMap<u32, Call>,
    /// The number of calls so far.
    call_count: u64,
    /// Whether data of a watch was dropped. The relay must then close the connection, so that the client resumes.
    pub(super) is_muted: bool,
    /// Whether that data had events.
    pub(super) has_muted_events: bool,
    /// The dropped bytes that the member still counts against the connection's flow-control window.
    dropped_bytes: u32,
    /// The leases whose latest renewal is to be sent again.
    pub(super) renewals_to_repeat: Vec<i64>,
    /// The streams that a fault has ended with an error.
    failed: BTreeSet<u32>,
    /// The bytes that the relay adds in each direction.
    for_client: BytesMut,
    for_member: BytesMut,
    /// Whether the member has sent its settings, and is not within a header block.
    can_add_frame: bool,
}

/// Bytes that the relay can delay separately.
pub(super) struct Piece {
    pub(super) bytes: BytesMut,
    /// The stream within which the bytes must stay in order. Without one, they concern the connection and are never held.
    pub(super) stream: Option<u32>,
    /// Whether the bytes are HTTP/2 headers. They change the connection's compression state, so no others may overtake them.
    pub(super) is_headers: bool,
    /// The call whose request or reply begins in these bytes.
    pub(super) call: Option<(Request, Stage)>,
}

/// How far a call has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The client has sent the request.
    Sent,
    /// The member has replied, without having written anything.
    Answered,
    /// The member has acknowledged a successful write.
    Committed,
    /// The member has sent events to a watch. The request has the key of the first event.
    Notified,
}

struct Call {
    number: u64,
    /// The request, or `None` if it is not part of the v3 API.
    request: Option<Request>,
    is_json: bool,
    has_body: bool,
    /// Whether the call has its reply. It is kept, because more of the reply may follow.
    is_answered: bool,
    /// The leases that this gRPC stream has renewed. It is empty unless another message can follow right now.
    renewed: VecDeque<i64>,
    events: EventReader,
    /// Whether any watch of this stream may cover [`SCRATCH_KEY`].
    watches_scratch_key: bool,
    /// The number of pieces with events so far.
    notifications: u64,
    /// The faults that have counted this call.
    hit_by: Vec<Counter>,
}

impl Call {
    fn rpc(&self) -> Option<Rpc> {
        self.request.as_ref().map(|request| request.rpc)
    }

    /// Returns whether the call outlasts its first reply. JSON clients send a request for each renewal.
    fn is_stream(&self) -> bool {
        self.rpc().is_some_and(|rpc| rpc.row().shape != Shape::Unary && !(self.is_json && rpc == Rpc::LeaseKeepAlive))
    }

    /// Observes a part of the reply. Returns the call if it is the first part of a unary reply, acknowledges a write, or has events.
    fn read_reply(&mut self, data: &[u8]) -> Option<(Request, Stage)> {
        if self.rpc() == Some(Rpc::Watch) {
            return self.read_events(data).map(|watch| (watch, Stage::Notified));
        }
        let was_answered = self.is_answered;
        self.is_answered = !self.is_stream();
        // HTTP/1 may deliver the head of a JSON reply before its body.
        let request = self.request.clone().filter(|_| self.is_answered && (self.is_json || !was_answered))?;
        let has = |field: &str| String::from_utf8_lossy(data).contains(field);
        // A failed gRPC call has no data.
        let is_committed = match (request.rpc, self.is_json) {
            (Rpc::Txn, true) => has("\"response_put\"") || has("\"response_delete_range\""),
            (Rpc::Txn, false) => decode(data).is_some_and(|txn| has_written(&txn)),
            (_, is_json) => request.is_mutation() && (!is_json || has("\"header\"")),
        };
        if is_committed {
            Some((request, Stage::Committed))
        } else {
            (!was_answered).then_some((request, Stage::Answered))
        }
    }

    /// Observes the data of a watch, and returns the watch if the data consists of events.
    fn read_events(&mut self, data: &[u8]) -> Option<Request> {
        let mut watch = self.request.clone()?;
        if !self.is_json {
            watch.keys = Keys::reading(self.events.read(data)?.first()?.events.first()?.kv.as_ref()?.key.clone());
        } else if !self.has_events(data) {
            return None;
        }
        self.notifications += 1;
        Some(watch)
    }

    /// Returns whether `data` from a watch has events.
    fn has_events(&self, data: &[u8]) -> bool {
        match self.is_json {
            true => String::from_utf8_lossy(data).contains("\"events\""),
            false => decode::<WatchResponse>(data).is_none_or(|reply| !reply.events.is_empty()),
        }
    }

    /// Observes a part of the request's body. Returns the request if it is the first part, another renewal or another watch.
    fn read_body(&mut self, data: &[u8]) -> Option<Request> {
        let request = self.request.as_mut()?;
        // The framing of a chunked body is no renewal.
        let is_framing = self.is_json && data.iter().all(|it| it.is_ascii_hexdigit() || it.is_ascii_whitespace());
        if data.is_empty() || is_framing || (self.has_body && !matches!(request.rpc, Rpc::LeaseKeepAlive | Rpc::Watch))
        {
            return None;
        }
        let latest = if self.is_json {
            let start = data.iter().position(|byte| *byte == b'{');
            request.with(start.and_then(|it| json_gateway::to_protobuf(request.rpc, &data[it..])).as_deref())
        } else {
            request.with(grpc_message::single(data))
        };
        self.watches_scratch_key |= latest.may_watch(SCRATCH_KEY);
        if self.has_body {
            return (latest.is_renewal() || latest.keys.first().is_some()).then_some(latest);
        }
        self.has_body = true;
        *request = latest.clone();
        Some(latest)
    }

    /// Adds this call to `hits`, unless it is already counted there.
    fn hit(&mut self, hits: &Counter) {
        if !self.hit_by.iter().rev().any(|other| Arc::ptr_eq(other, hits)) {
            self.hit_by.push(Arc::clone(hits));
            match self.is_stream() {
                true => lock(hits).streams += 1,
                false => lock(hits).calls += 1,
            }
        }
    }
}

impl Tap {
    /// Returns whether the connection has an open watch stream.
    pub(super) fn is_watching(&self) -> bool {
        self.calls.values().any(|call| call.rpc() == Some(Rpc::Watch))
    }

    pub(super) fn watches_scratch_key(&self) -> bool {
        self.calls.values().any(|call| call.watches_scratch_key)
    }

    /// Returns the calls in progress, each with a number that is unique on this connection.
    pub(super) fn open_calls(&self) -> impl Iterator<Item = (u64, &Request)> {
        self.calls.values().filter(|call| !call.is_answered).filter_map(|it| Some((it.number, it.request.as_ref()?)))
    }

    /// Adds the calls in progress to `hits`.
    pub(super) fn hit(&mut self, hits: &Counter, includes_streams: bool) {
        let calls = self.calls.values_mut().filter(|call| !call.is_answered && (includes_streams || !call.is_stream()));
        calls.for_each(|call| call.hit(hits));
    }

    pub(super) fn hit_stream(&mut self, stream: u32, hits: &Counter) {
        if let Some(call) = self.calls.get_mut(&stream) {
            call.hit(hits);
        }
    }

    /// Returns how often the open watch `stream` has had events.
    pub(super) fn notifications(&self, stream: u32) -> Option<u64> {
        self.calls.get(&stream).map(|call| call.notifications)
    }

    /// Returns whether the relay has credit or a cancellation to send to the member.
    pub(super) fn has_additions(&self) -> bool {
        self.dropped_bytes > 0 || !self.for_member.is_empty()
    }

    /// Returns the leases that have been renewed on a stream that is still open.
    pub(super) fn sessions(&self) -> impl Iterator<Item = i64> {
        self.calls.values().flat_map(|call| &call.renewed).copied()
    }

    /// Returns the frames that the relay must send in the client's name: repeated renewals, cancellations, and credit for dropped data.
    pub(super) fn take_additions(&mut self) -> Vec<Piece> {
        let mut pieces = Vec::new();
        self.for_member.extend(failure::window_update(0, std::mem::take(&mut self.dropped_bytes) as usize));
        if !self.for_member.is_empty() {
            pieces.push(Piece { bytes: self.for_member.split(), stream: None, is_headers: false, call: None });
        }
        let mut frames = BytesMut::new();
        for id in std::mem::take(&mut self.renewals_to_repeat) {
            let renewal = LeaseKeepAliveRequest { id }.encode_to_vec();
            let data = [vec![0, 0, 0, 0, renewal.len() as u8], renewal].concat();
            for (stream, _) in self.calls.iter().filter(|(_, call)| call.renewed.contains(&id)) {
                frames.extend(frame::frame(frame::DATA, 0, *stream, &data));
            }
        }
        while let Some((header, bytes)) = next_frame(&mut frames) {
            pieces.extend(self.http2_request(header, bytes));
        }
        pieces
    }

    pub(super) fn forget_calls(&mut self) {
        self.calls.clear();
    }

    /// Observes bytes from the client, and returns them in pieces. An incomplete frame is kept for the next call.
    pub(super) fn request(&mut self, bytes: &[u8]) -> Vec<Piece> {
        self.from_client.extend_from_slice(bytes);
        let mut pieces = Vec::new();
        if self.is_http2.is_none() {
            if self.from_client.starts_with(PREFACE) {
                pieces.push(Piece {
                    bytes: self.from_client.split_to(PREFACE.len()),
                    stream: None,
                    is_headers: false,
                    call: None,
                });
                self.is_http2 = Some(true);
            } else if !PREFACE.starts_with(&self.from_client) {
                self.is_http2 = Some(false);
            }
        }
        match self.is_http2 {
            None => {}
            Some(true) => {
                while let Some((header, bytes)) = next_frame(&mut self.from_client) {
                    pieces.extend(self.http2_request(header, bytes));
                }
            }
            Some(false) => pieces.push(self.http1_request()),
        }
        pieces
    }

    /// Observes bytes from the member. With `mutes`, the data of watches is dropped from now on.
    pub(super) fn reply(&mut self, bytes: &[u8], mutes: bool) -> Vec<Piece> {
        let mut pieces = Vec::new();
        if self.is_http2 == Some(false) {
            let call = self.calls.get_mut(&0).and_then(|call| call.read_reply(bytes));
            if !self.drops(0, bytes, mutes) {
                pieces.push(Piece { bytes: bytes.into(), stream: Some(0), is_headers: false, call });
            }
            return pieces;
        }
        self.from_member.extend_from_slice(bytes);
        while let Some((header, bytes)) = next_frame(&mut self.from_member) {
            let data = (header.kind == frame::DATA).then_some(&bytes[HEADER_BYTES..]);
            if data.is_some_and(|data| self.failed.contains(&header.stream) || self.drops(header.stream, data, mutes)) {
                self.dropped_bytes += header.length as u32;
                continue;
            }
            let mut call = data.and_then(|data| self.calls.get_mut(&header.stream)?.read_reply(data));
            if header.kind == frame::RST_STREAM || header.flags & frame::END_STREAM != 0 {
                self.calls.remove(&header.stream);
            }
            let stream = (header.stream != 0).then_some(header.stream);
            // A reply is held together with its headers, unless they have left already.
            if call.as_ref().is_some_and(|(_, stage)| *stage != Stage::Notified)
                && let Some(headers) = pieces.iter_mut().find(|it| it.stream == stream && it.call.is_none())
            {
                headers.call = call.take();
            }
            let is_headers = matches!(header.kind, frame::HEADERS | frame::CONTINUATION);
            self.can_add_frame = !is_headers || header.flags & frame::END_HEADERS != 0;
            pieces.push(Piece { bytes, stream, is_headers, call });
        }
        pieces
    }

    /// Returns whether `data` belongs to a muted watch. A muted connection stays muted, so that no watch has a gap.
    fn drops(&mut self, stream: u32, data: &[u8], mutes: bool) -> bool {
        let watch = self.calls.get(&stream).filter(|call| call.rpc() == Some(Rpc::Watch));
        let Some(watch) = watch.filter(|_| mutes || self.is_muted) else {
            // The calls are forgotten if the client closes only its own direction.
            return self.is_muted && self.calls.is_empty();
        };
        self.has_muted_events |= watch.has_events(data);
        self.is_muted = true;
        true
    }

    /// Begins the call for a request's `target`, which is a path with an optional query.
    fn begin(&mut self, stream: u32, target: &str, request: impl FnOnce(Rpc) -> Request) {
        let grpc = Rpc::at(target);
        let after_version = target.split('?').next().and_then(|path| path.splitn(3, '/').nth(2)).unwrap_or_default();
        let rpc = grpc.or_else(|| Rpc::ALL.iter().copied().find(|rpc| rpc.row().json_paths.contains(&after_version)));
        let request = rpc.map(request);
        self.call_count += 1;
        let (number, is_json) = (self.call_count, grpc.is_none());
        self.calls.insert(
            stream,
            Call {
                number,
                request,
                is_json,
                has_body: false,
                is_answered: false,
                renewed: VecDeque::new(),
                events: EventReader::default(),
                watches_scratch_key: false,
                notifications: 0,
                hit_by: Vec::new(),
            },
        );
    }

    /// Begins the call whose header block is complete.
    fn read_headers(&mut self, stream: u32) {
        let names = [":path", "grpc-timeout", "hasleader", "client-api-version"];
        if let Some([Some(path), timeout, has_leader, go_version]) =
            self.fields.observe(&std::mem::take(&mut self.block), names)
        {
            self.begin(stream, &path, |rpc| {
                let mut request = Request::new(rpc, timeout.as_deref().and_then(grpc_timeout::parse));
                request.requires_leader = has_leader.as_deref() == Some("true");
                request.is_from_go = go_version.is_some();
                request
            });
        }
    }

    fn http2_request(&mut self, header: Header, bytes: BytesMut) -> Option<Piece> {
        let (data, mut request) = (content(header, &bytes[HEADER_BYTES..]).unwrap_or_default(), None);
        match header.kind {
            // The headers of a request are never held, because all later calls would have to wait for them.
            frame::HEADERS | frame::CONTINUATION => {
                self.block_frames.extend_from_slice(&bytes);
                if self.block.len() <= BLOCK_BYTES_MAX {
                    self.block.extend_from_slice(data);
                }
                if header.flags & frame::END_HEADERS != 0 {
                    self.read_headers(header.stream);
                } else if self.block_frames.len() <= BLOCK_BYTES_MAX {
                    return None;
                }
                return Some(Piece { bytes: self.block_frames.split(), stream: None, is_headers: true, call: None });
            }
            frame::DATA => {
                if let Some(call) = self.calls.get_mut(&header.stream) {
                    request = call.read_body(data);
                    let is_open = !call.is_json && header.flags & frame::END_STREAM == 0;
                    match request.as_ref().map(|it| &it.intent) {
                        Some(Intent::Renew(Some(lease))) if is_open => remember(&mut call.renewed, *lease),
                        _ => call.renewed.clear(),
                    }
                }
            }
            frame::RST_STREAM => _ = self.calls.remove(&header.stream),
            _ => {}
        }
        let call = request.map(|request| (request, Stage::Sent));
        Some(Piece { bytes, stream: (header.stream != 0).then_some(header.stream), is_headers: false, call })
    }

    /// Observes HTTP/1. Clients wait for each reply, so a request line arrives at the start of a read.
    fn http1_request(&mut self) -> Piece {
        let bytes = self.from_client.split();
        let (mut words, mut body) = (bytes[..].split(|byte| *byte == b' '), &bytes[..]);
        if let (Some(b"GET" | b"POST" | b"PUT" | b"DELETE"), Some(target @ [b'/', ..])) = (words.next(), words.next()) {
            self.begin(0, &String::from_utf8_lossy(target), |rpc| Request::new(rpc, None));
            body = &body[body.windows(4).position(|it| it == b"\r\n\r\n").map_or(body.len(), |at| at + 4)..];
        }
        let request = self.calls.get_mut(&0).and_then(|call| {
            call.is_answered = false;
            call.read_body(body)
        });
        Piece { bytes, stream: Some(0), is_headers: false, call: request.map(|request| (request, Stage::Sent)) }
    }
}

fn has_written(txn: &TxnResponse) -> bool {
    txn.responses.iter().any(|operation| match &operation.response {
        Some(Response::ResponsePut(_) | Response::ResponseDeleteRange(_)) => true,
        Some(Response::ResponseTxn(nested)) => has_written(nested),
        Some(Response::ResponseRange(_)) | None => false,
    })
}

/// Removes the first frame from `buffer`, if it is complete. The bytes include its header.
fn next_frame(buffer: &mut BytesMut) -> Option<(Header, BytesMut)> {
    let header = Header::decode(*buffer.first_chunk()?);
    let length = HEADER_BYTES + header.length;
    (buffer.len() >= length).then(|| (header, buffer.split_to(length)))
}

/// Returns a frame's payload without its padding and priority.
fn content(header: Header, mut payload: &[u8]) -> Option<&[u8]> {
    let padding = if header.flags & frame::PADDED == 0 { 0 } else { *payload.split_off_first()? };
    let start = if header.flags & frame::PRIORITY == 0 { 0 } else { 5 };
    payload.get(start..payload.len().checked_sub(padding.into())?)
}

fn decode<M: Message + Default>(data: &[u8]) -> Option<M> {
    M::decode(grpc_message::single(data)?).ok()
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::watch_request::RequestUnion;
    use quorate_api::etcdserverpb::{ResponseOp, WatchCreateRequest, WatchRequest};
    use quorate_server::http2::frame::{DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, frame};

    use super::*;

    /// Returns a tap that has seen a call of `rpc` on stream 1, one byte at a time. The path is in the dynamic table.
    fn calling(rpc: Rpc) -> Tap {
        let block = [&[0x83, 0x44, rpc.path().len() as u8], rpc.path().as_bytes()].concat();
        let mut tap = Tap::default();
        let sent = [PREFACE, &frame(HEADERS, END_HEADERS, 1, &block)].concat();
        let pieces = sent.iter().flat_map(|byte| tap.request(&[*byte]));
        assert_eq!(pieces.flat_map(|piece| piece.bytes).collect::<Vec<u8>>(), sent);
        tap
    }

    impl Tap {
        fn written(&mut self, bytes: &[u8]) -> Option<Rpc> {
            let piece = self.reply(bytes, false).remove(0);
            assert_eq!(piece.bytes, bytes);
            piece.call.filter(|(_, stage)| *stage == Stage::Committed).map(|(request, _)| request.rpc)
        }
    }

    fn data(stream: u32, message: &impl Message) -> Vec<u8> {
        frame(DATA, 0, stream, &[vec![0, 0, 0, 0, message.encoded_len() as u8], message.encode_to_vec()].concat())
    }

    #[test]
    fn only_the_reply_to_a_successful_write_is_reported() {
        assert_eq!(calling(Rpc::Range).written(&data(1, &())), None);
        let mut tap = calling(Rpc::Put);
        assert_eq!(tap.written(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0x88])), None);
        tap.request(&frame(HEADERS, END_HEADERS, 3, &[0x83, 0x80 | 62]));
        assert_eq!(tap.written(&data(3, &())), Some(Rpc::Put));
        assert_eq!(tap.open_calls().count(), 0);

        let txn = |it| TxnResponse { responses: vec![ResponseOp { response: Some(it) }], ..Default::default() };
        let (read, put) = (Response::ResponseRange(Default::default()), Response::ResponsePut(Default::default()));
        assert_eq!(calling(Rpc::Txn).written(&data(1, &txn(read))), None);
        assert_eq!(calling(Rpc::Txn).written(&data(1, &txn(Response::ResponseTxn(txn(put))))), Some(Rpc::Txn));
    }

    #[test]
    fn renewals_and_watches_are_recognized() {
        let pieces = calling(Rpc::LeaseKeepAlive).request(&data(1, &LeaseKeepAliveRequest { id: 9 }));
        assert_eq!(pieces[0].call.as_ref().unwrap().0.intent, Intent::Renew(Some(9)));
        let mut tap = calling(Rpc::Watch);
        assert!(tap.is_watching());
        tap.request(&frame(RST_STREAM, 0, 1, &[0; 4]));
        assert!(!tap.is_watching());
    }

    #[test]
    fn each_new_watch_of_a_stream_is_a_request() {
        let mut tap = calling(Rpc::Watch);
        let mut send = |it| tap.request(&data(1, &WatchRequest { request_union: Some(it) })).remove(0).call;
        for key in ["a", "b"] {
            let call = send(RequestUnion::CreateRequest(WatchCreateRequest { key: key.into(), ..Default::default() }));
            assert_eq!(call.unwrap().0.describe(), format!("Watch of {key:?}"));
        }
        assert_eq!(send(RequestUnion::CancelRequest(Default::default())), None);
    }

    #[test]
    fn a_muted_watch_never_continues_after_its_gap() {
        let mut tap = calling(Rpc::Watch);
        assert!(tap.reply(&data(1, &()), true).is_empty());
        assert!(tap.reply(&data(1, &()), false).is_empty());
        assert_eq!(tap.reply(&data(3, &()), true)[0].bytes, data(3, &()));
        assert_eq!(tap.take_additions()[0].bytes, frame(frame::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 10]));
    }

    #[test]
    fn a_renewal_is_repeated_only_between_the_messages_of_an_open_stream() {
        let renewal = data(1, &LeaseKeepAliveRequest { id: 9 });
        for (next, count) in [(Vec::new(), 1), (frame(DATA, END_STREAM, 1, &[]), 0), (frame(DATA, 0, 1, &[0, 0]), 0)] {
            let mut tap = calling(Rpc::LeaseKeepAlive);
            tap.request(&[renewal.clone(), next].concat());
            tap.renewals_to_repeat = vec![8, 9];
            let added: Vec<u8> = tap.take_additions().into_iter().flat_map(|piece| piece.bytes).collect();
            assert_eq!(added, renewal.repeat(count));
        }
    }

    #[test]
    fn an_error_waits_for_the_settings_and_returns_the_credit_of_its_request() {
        let mut tap = calling(Rpc::Put);
        assert!(tap.fail(1, "etcdserver: no leader") && !tap.fail(1, "again"));
        tap.discard_request(&data(1, &()));
        assert!(tap.take_errors().is_empty());
        tap.reply(&frame(frame::SETTINGS, 0, 0, &[]), false);
        assert!(tap.take_errors().ends_with(&frame(frame::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 5])));
        assert_eq!(tap.take_additions()[0].bytes, frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]));
    }

    #[test]
    fn malformed_frames_are_ignored() {
        let mut rng = quorate_core::rng::Rng::new(0);
        for _ in 0..2000 {
            let payload: Vec<u8> = (0..rng.below(12)).map(|_| rng.next_u64() as u8).collect();
            let (mut tap, bytes) = (calling(Rpc::Range), frame(rng.below(2) as u8, rng.next_u64() as u8, 1, &payload));
            assert!(tap.request(&bytes).iter().all(|piece| piece.bytes[..] == bytes[..]));
            assert_eq!(tap.written(&bytes), None);
        }
    }

    #[test]
    fn any_watch_of_a_stream_can_cover_the_scratch_key() {
        let mut tap = calling(Rpc::Watch);
        for (end, expected) in [("b", false), ("z", true), ("c", true)] {
            let create = WatchCreateRequest { key: "a".into(), range_end: end.into(), ..Default::default() };
            tap.request(&data(1, &WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }));
            assert_eq!(tap.watches_scratch_key(), expected, "{end}");
        }
    }
}
