//! A member's watch streams. Requests are authorized in order. The server's own [`watch::Stream`] passes them to the
//! hub and orders the replies.

use std::collections::VecDeque;
use std::convert::Infallible;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::replica;
use quorate_core::request::KeyRange;
use quorate_core::store::Need;
use quorate_core::watch::Response;
use quorate_core::{Blob, Instant, LogIndex, RequestId, StreamId};
use quorate_member::applier;
use quorate_member::service::authorization::{Authorization, Authorizer};
use quorate_member::service::grant::AuthVersion;
use quorate_member::service::io::Next;
use quorate_member::service::{Access, watch};
use quorate_member::status::Status;

use super::{Actions, Process, Subscription};
use crate::plan::wire;
use crate::plan::workload::Token;

/// The number of the hub's responses that are sent before the client has read them.
const RESPONSES_AHEAD: usize = 256;

/// The requests of one stream that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct WatchRequests {
    token: Option<Token>,
    /// The read index that is to confirm a refusal of the first request.
    confirmation: Option<(RequestId, Authorization)>,
    queue: VecDeque<pb::WatchRequest>,
    /// The keys of all watchers that were allowed, including those that have ended.
    allowed: Vec<KeyRange>,
    /// Whether authentication was on when the latest of them was allowed.
    is_identified: bool,
}

impl WatchRequests {
    pub(super) fn new(token: Option<Token>) -> Self {
        Self { token, ..Self::default() }
    }
}

/// The hub's responses to one stream. The next ones are sent once the client has read the last.
#[derive(Debug)]
pub(super) struct Outbox {
    stream: watch::Stream,
    pub(super) waiting: VecDeque<Response>,
    /// Bytes of responses that were sent and not read yet.
    unread: u64,
}

impl Outbox {
    pub(super) fn new(stream: StreamId) -> Self {
        Self { stream: watch::Stream::new(stream), waiting: VecDeque::new(), unread: 0 }
    }

    /// The client has read this many bytes of responses.
    pub(super) fn taken(&mut self, bytes: u64) {
        self.unread -= bytes;
    }
}

/// Whether a client may watch a range.
#[derive(Clone, Debug)]
pub(crate) struct WatchDecision {
    /// The client's token.
    pub token: Option<Token>,
    /// The keys, as the client named them.
    pub range: KeyRange,
    /// The refusal, if it is one.
    pub refused: Option<Status>,
    /// The state that decided.
    pub applied: LogIndex,
}

/// The events that a member sends on one stream at one time.
#[derive(Clone, Debug)]
pub(crate) struct WatchDelivery {
    /// The client's token.
    pub token: Option<Token>,
    /// The keys of the events.
    pub keys: Vec<Blob>,
    /// The member's state at that time.
    pub applied: LogIndex,
}

/// A watch stream that a member has ended, because its client has lost its access.
#[derive(Clone, Debug)]
pub(crate) struct WatchRevocation {
    /// The stream.
    pub subscription: Subscription,
    /// The client's token, if the member has identified a user by it.
    pub token: Option<Token>,
    /// The keys of all watchers that the stream has had.
    pub ranges: Vec<KeyRange>,
    /// The state that decided.
    pub applied: LogIndex,
}

impl Process {
    /// A message of a watch stream arrived.
    pub(crate) fn watch(
        &mut self,
        now: Instant,
        subscription: Subscription,
        request: pb::WatchRequest,
        actions: &mut Actions,
    ) {
        if let Some(&stream) = self.stream_ids.get(&subscription)
            && let Some(requests) = self.watch_requests.get_mut(&stream)
        {
            requests.queue.push_back(request);
            self.serve_watches(now, stream, actions);
        }
    }

    /// Consensus answered something that no call waits for: the read index of a watch request, if any.
    pub(super) fn watch_confirmed(
        &mut self,
        now: Instant,
        id: RequestId,
        answer: Result<replica::io::Response, Status>,
        actions: &mut Actions,
    ) {
        let mut streams = self.watch_requests.iter_mut();
        let found = streams.find_map(|(stream, requests)| {
            let (_, authorization) = requests.confirmation.take_if(|(awaited, _)| *awaited == id)?;
            Some((*stream, requests, authorization))
        });
        let Some((stream, requests, mut authorization)) = found else { return };
        let Some(request) = requests.queue.pop_front() else { return };
        let token = requests.token.clone();
        let range = watch::keys(&request).expect("only creates wait");
        let refusal = authorization.resume(answer, &self.authorizer(now, token.as_ref(), &range)).err();
        actions.used_tokens.extend(token);
        self.answer_watch(now, stream, request, refusal, actions);
        self.serve_watches(now, stream, actions);
    }

    fn serve_watches(&mut self, now: Instant, stream: StreamId, actions: &mut Actions) {
        while let Some(requests) = self.watch_requests.get_mut(&stream)
            && requests.confirmation.is_none()
            && let Some(request) = requests.queue.pop_front()
        {
            let Some(range) = watch::keys(&request) else {
                self.send_to_hub(stream, request, None);
                continue;
            };
            let token = requests.token.clone();
            actions.used_tokens.extend(token.clone());
            let mut authorization = Authorization::of_stream_request();
            let next = authorization.begin(&self.authorizer(now, token.as_ref(), &range));
            if let Next::Request(read_index) = next {
                let confirmation = Some((self.submit(read_index), authorization));
                let requests = self.watch_requests.get_mut(&stream).expect("just seen");
                requests.confirmation = confirmation;
                return requests.queue.push_front(request);
            }
            self.answer_watch(now, stream, request, None, actions);
        }
    }

    fn authorizer<'a>(
        &'a self,
        now: Instant,
        token: Option<&'a Token>,
        range: &'a KeyRange,
    ) -> Authorizer<'a, impl Fn() -> Result<Author, Error>> {
        let (access, view) = (Access::State(Need::Read(range)), &self.published.view);
        Authorizer { access, view, author: move || self.author(token, now) }
    }

    fn answer_watch(
        &mut self,
        now: Instant,
        stream: StreamId,
        request: pb::WatchRequest,
        refused: Option<Status>,
        actions: &mut Actions,
    ) {
        let token = self.watch_requests.get(&stream).and_then(|requests| requests.token.clone());
        let applied = self.published.applied;
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            let range = wire::keys_of(create.key.clone(), create.range_end.clone());
            if let Some(requests) = self.watch_requests.get_mut(&stream).filter(|_| refused.is_none()) {
                requests.allowed.extend(watch::keys(&request).filter(|keys| !requests.allowed.contains(keys)));
                requests.is_identified = self.published.view.auth().is_enabled();
            }
            actions.watch_decisions.push(WatchDecision { token, range, refused: refused.clone(), applied });
        }
        self.send_to_hub(stream, request, refused.as_ref());
        self.check_access(now, stream, actions);
    }

    /// Closes `stream` if its client has lost its access.
    fn check_access(&mut self, now: Instant, stream: StreamId, actions: &mut Actions) {
        let Some(mut outbox) = self.outboxes.remove(&stream) else { return };
        let token = self.watch_requests[&stream].token.as_ref();
        let access = outbox.stream.check_access(&self.published.view, || {
            actions.used_tokens.extend(token.cloned());
            self.author(token, now)
        });
        self.outboxes.insert(stream, outbox);
        if access.is_err() {
            let subscription = self.streams[&stream];
            let WatchRequests { token, allowed, is_identified, .. } = &self.watch_requests[&stream];
            let (token, applied) = (token.clone().filter(|_| *is_identified), self.published.applied);
            actions.revoked_streams.push(WatchRevocation { subscription, token, ranges: allowed.clone(), applied });
            self.unsubscribe(subscription);
        }
    }

    /// Sends what waits to the clients that have read everything before.
    pub(super) fn send_watch_replies(&mut self, now: Instant, actions: &mut Actions) {
        let auth = Some(AuthVersion::of(&self.published.view));
        if std::mem::replace(&mut self.checked_auth, auth) != auth {
            for stream in Vec::from_iter(self.outboxes.keys().copied()) {
                self.check_access(now, stream, actions);
            }
        }
        let (term, applied) = (self.published.view.term(), self.published.applied);
        for (stream, outbox) in self.outboxes.iter_mut().filter(|(_, it)| it.unread == 0 && !it.waiting.is_empty()) {
            if self.published.view.auth().is_enabled() {
                let events = outbox.waiting.iter().take(RESPONSES_AHEAD).flat_map(|response| &response.events);
                let keys = events.map(|delivered| delivered.event.kv.key.clone()).collect();
                let token = self.watch_requests[stream].token.clone();
                actions.watch_deliveries.push(WatchDelivery { token, keys, applied });
            }
            for response in outbox.waiting.drain(..outbox.waiting.len().min(RESPONSES_AHEAD)) {
                outbox.unread += response.bytes();
                let Ok(()) = outbox.stream.write(&mut self.encoder, term, response, |length, encode| {
                    let mut message = Vec::new();
                    while message.len() < length {
                        encode(&mut message);
                    }
                    assert_eq!(message.len(), length, "the length of a watch message");
                    actions.watch.push((self.streams[stream], message.into(), 0));
                    Ok::<_, Infallible>(())
                });
            }
            actions.watch.last_mut().expect("each response has a message").2 = outbox.unread;
        }
        self.encoder.end_batch();
    }

    fn send_to_hub(&mut self, stream: StreamId, request: pb::WatchRequest, refusal: Option<&Status>) {
        let input = self.outboxes.get_mut(&stream).and_then(|outbox| outbox.stream.request(request, refusal));
        self.applier_inputs.extend(input.map(applier::Input::Watch));
    }
}
