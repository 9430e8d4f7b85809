//! Watch streams: turns clients' messages into inputs of the watch hub, and its responses into messages. (etcd: service
//! Watch)

mod events;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::knob::Knob;
use quorate_core::request::KeyRange;
use quorate_core::watch::{Create, Delivered, Input, Response};
use quorate_core::{Blob, Revision, StreamId, Term, WatchId};

pub use self::stream::Encode;
pub use self::stream::{REPLIES_AHEAD, Stream};
use crate::status::Status;
use crate::wire::Responder;

/// The watch ID of a response to the whole stream. (etcd)
const WHOLE_STREAM: i64 = -1;
/// The events of a larger response are not kept for other watchers, because that takes more memory than their encoding.
const SHARED_EVENTS_MAX: usize = 4096;

/// The hub's input for a client's message; `None` for a message without content, which etcd ignores.
#[must_use]
pub fn input(stream: StreamId, request: pb::WatchRequest) -> Option<Input> {
    use pb::watch_request::RequestUnion;
    Some(match request.request_union? {
        RequestUnion::CreateRequest(create) => Input::Create(stream, self::create(create)),
        RequestUnion::CancelRequest(cancel) => Input::Cancel(stream, WatchId(cancel.watch_id)),
        RequestUnion::ProgressRequest(pb::WatchProgressRequest {}) => Input::Progress(stream),
    })
}

/// The keys that a client must be allowed to read for this request; `None` if it creates no watcher.
#[must_use]
pub fn keys(request: &pb::WatchRequest) -> Option<KeyRange> {
    use pb::watch_request::RequestUnion;
    let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return None };
    if create.start_revision < 0 {
        return None; // The hub refuses this create for every caller.
    }
    let (key, end) = (create.key.clone(), create.range_end.clone());
    // An empty range is refused later, and only to a client that may read its start.
    let empty = || KeyRange::Bounded { start: Blob(create.key.clone()), end: Blob(create.range_end.clone()) };
    Some(range(key, end).unwrap_or_else(empty))
}

/// The reply to a create that is refused. The stream stays open. [`Stream`] sends such replies in the right order.
#[must_use]
pub fn refusal(header: pb::ResponseHeader, status: &Status) -> WatchReply {
    WatchReply {
        header: Some(header),
        watch_id: WHOLE_STREAM,
        created: true,
        canceled: true,
        cancel_reason: status.to_go_string(),
        ..WatchReply::default()
    }
}

fn create(request: pb::WatchCreateRequest) -> Create {
    use pb::watch_create_request::FilterType;
    let filter = |filter: FilterType| request.filters.contains(&(filter as i32));
    let (no_put, no_delete) = (filter(FilterType::Noput), filter(FilterType::Nodelete));
    Create {
        range: range(request.key, request.range_end),
        start: (request.start_revision != 0).then_some(Revision(request.start_revision)),
        id: (request.watch_id != 0).then_some(WatchId(request.watch_id)),
        progress_notify: request.progress_notify,
        no_put,
        no_delete,
        prev_kv: request.prev_kv,
        fragment: request.fragment,
    }
}

/// The keys of a watcher. Here an empty key is a zero byte, and an end at or before the key is an empty range. (etcd)
fn range(key: Bytes, range_end: Bytes) -> Option<KeyRange> {
    let key = if key.is_empty() { Bytes::from_static(&[0]) } else { key };
    match &range_end[..] {
        [] => Some(KeyRange::Key(Blob(key))),
        [0] => Some(KeyRange::From(Blob(key))),
        end if &key[..] >= end => None,
        _ => Some(KeyRange::Bounded { start: Blob(key), end: Blob(range_end) }),
    }
}

/// A `WatchResponse` with encoded events, so that watchers of the same event share its bytes. On the wire, a message
/// and a byte string have the same form.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WatchReply {
    /// The header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<pb::ResponseHeader>,
    /// The watcher, or -1.
    #[prost(int64, tag = "2")]
    pub watch_id: i64,
    /// Whether this is the reply to a create request.
    #[prost(bool, tag = "3")]
    pub created: bool,
    /// Whether the watcher was canceled.
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// The compacted revision, if the watcher needs older events; else 0.
    #[prost(int64, tag = "5")]
    pub compact_revision: i64,
    /// etcd's message for the reason of the cancellation.
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    /// More events of the same revision follow.
    #[prost(bool, tag = "7")]
    pub fragment: bool,
    /// Encoded `mvccpb.Event`s.
    #[prost(bytes = "bytes", repeated, tag = "11")]
    pub events: Vec<Bytes>,
}

/// Appends a reply to the queue, or merges its events into the last reply if that is for the same watcher. [`Stream`] does
/// not merge replies, because some clients read only the first event of each.
pub fn queue(waiting: &mut VecDeque<WatchReply>, reply: WatchReply) {
    /// A larger message would keep the stream's other watchers waiting.
    const JOINED_EVENTS_MAX: usize = 64;
    /// Some clients accept at most 4 MiB.
    const JOINED_BYTES_MAX: usize = 256 << 10;
    let has_only_events = |reply: &WatchReply| {
        let WatchReply { header: _, watch_id: _, created, canceled, compact_revision, cancel_reason, fragment, events } =
            reply;
        !(*created || *canceled || *fragment || events.is_empty()) && *compact_revision == 0 && cancel_reason.is_empty()
    };
    if let Some(last) = waiting.back_mut()
        && last.watch_id == reply.watch_id
        && has_only_events(last)
        && has_only_events(&reply)
        && last.events.len() + reply.events.len() <= JOINED_EVENTS_MAX
        && last.events.iter().chain(&reply.events).map(Bytes::len).sum::<usize>() <= JOINED_BYTES_MAX
    {
        last.header = reply.header;
        last.events.extend(reply.events);
    } else {
        waiting.push_back(reply);
    }
}

/// Encodes the hub's responses. In one batch of responses, each event is encoded once for all watchers.
#[derive(Debug)]
pub struct Encoder {
    responder: Responder,
    fragment_bytes: u64,
    /// Encoded events of this batch by the addresses of the event and its previous state. Keeping the event keeps its
    /// address from being reused.
    shared: BTreeMap<(usize, usize), (Delivered, Bytes)>,
    /// The first watcher that got a response.
    first_watcher: Option<WatchId>,
    /// Whether another watcher has got a response. Until then, events are not kept in `shared`, because that costs more
    /// than encoding them.
    is_sharing: bool,
}

impl Encoder {
    /// An encoder for one member, which splits responses of `fragment_bytes` or more for clients that accept that.
    #[must_use]
    pub fn new(responder: Responder, fragment_bytes: u64) -> Self {
        Self { responder, fragment_bytes, shared: BTreeMap::new(), first_watcher: None, is_sharing: false }
    }

    /// Ends a batch. Call this after the responses of one step of the hub.
    pub fn end_batch(&mut self) {
        self.shared.clear();
    }

    /// The messages of one response: several if it is too large for one and the client accepts fragments.
    pub fn replies(&mut self, term: Term, response: Response) -> Vec<WatchReply> {
        self.is_sharing |= response.watch.is_some_and(|watch| *self.first_watcher.get_or_insert(watch) != watch);
        let events = if response.bytes() >= self.fragment_bytes && response.fragment {
            // Each event is freed once it is encoded, and each fragment once it is sent.
            response.events.into_iter().flat_map(|event| events::encode(&[event])).collect()
        } else if self.is_sharing && response.events.len() <= Knob::SharedEvents.or(SHARED_EVENTS_MAX) {
            response.events.iter().map(|event| self.shared_encoding(event)).collect()
        } else {
            events::encode(&response.events)
        };
        let whole = WatchReply {
            header: Some(self.responder.header(term, response.revision.unwrap_or(Revision(0)))),
            watch_id: response.watch.map_or(WHOLE_STREAM, |watch| watch.0),
            created: response.created,
            canceled: response.canceled,
            compact_revision: response.compact_revision.map_or(0, |revision| revision.0),
            cancel_reason: response.cancel_reason,
            fragment: false,
            events,
        };
        if response.fragment { fragments(whole, self.fragment_bytes) } else { vec![whole] }
    }

    fn shared_encoding(&mut self, delivered: &Delivered) -> Bytes {
        let previous = delivered.prev_kv.as_ref().map_or(0, |kv| Arc::as_ptr(kv).addr());
        let identity = (Arc::as_ptr(&delivered.event).addr(), previous);
        let encode = || (delivered.clone(), events::encode(std::slice::from_ref(delivered)).remove(0));
        self.shared.entry(identity).or_insert_with(encode).1.clone()
    }
}

/// Splits a reply of `bytes_max` or more into smaller fragments. A single event is never split. All fragments but the
/// last say that more follow.
pub(crate) fn fragments(whole: WatchReply, bytes_max: u64) -> Vec<WatchReply> {
    let size = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
    if size(whole.encoded_len()) < bytes_max || whole.events.len() < 2 {
        return vec![whole];
    }
    let empty = WatchReply { events: vec![], fragment: true, cancel_reason: whole.cancel_reason.clone(), ..whole };
    let overhead = size(empty.encoded_len());
    let mut pieces = vec![empty.clone()];
    let mut bytes = overhead;
    for event in whole.events {
        let event_bytes = size(prost::encoding::bytes::encoded_len(11, &event));
        let piece = pieces.last_mut().expect("the list is never empty");
        if !piece.events.is_empty() && bytes + event_bytes >= bytes_max {
            bytes = overhead + event_bytes;
            pieces.push(WatchReply { events: vec![event], ..empty.clone() });
        } else {
            bytes += event_bytes;
            piece.events.push(event);
        }
    }
    pieces.last_mut().expect("the list is never empty").fragment = false;
    pieces
}

#[cfg(test)]
mod tests;
