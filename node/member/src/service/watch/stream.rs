//! One client's watch stream, between its connection and the watch hub: the order of its replies, and flow control.
//!
//! The reply to a create does not name its request, so clients match the two by their order. All replies therefore take
//! one path, through the hub. That includes the refusal of an unauthorized create, which would otherwise overtake the
//! replies to earlier requests.
//!
//! As in etcd, a watcher that keeps up gets one revision per message, because some clients read only the first event of a
//! message. The hub passes such revisions on together, which is much cheaper, and the stream separates them.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::request::KeyRange;
use quorate_core::store::{Need, View};
use quorate_core::watch::{Delivered, Input, Response};
use quorate_core::{Revision, StreamId, Term, WatchId};

use super::events::{Envelope, append_part};
use super::{Encoder, WatchReply, input};
use crate::service::grant::Grant;
use crate::status::{ACCESS_ENDED, Code, Status};

/// At most about this many replies are encoded before the connection has taken them.
pub const REPLIES_AHEAD: usize = 16;

/// No request is read while this many replies are waiting. The hub always answers requests, so a client that sends them
/// without reading could otherwise exhaust the member's memory.
const BACKLOG_MAX: usize = 1024;

/// Appends the next part of one `WatchResponse` to a buffer. Call it until the parts add up to the length of the message.
pub type Encode<'a> = &'a mut dyn FnMut(&mut Vec<u8>);

/// Accounts for the memory of a watcher until it is dropped.
type Guard = Box<dyn Debug + Send + Sync + UnwindSafe + RefUnwindSafe>;

/// A watcher that the client was allowed to create.
#[derive(Debug)]
struct Admitted {
    /// The [`keys`](super::keys) that were authorized.
    keys: Option<KeyRange>,
    _memory: Guard,
}

/// The state of one watch stream.
#[derive(Debug)]
pub struct Stream {
    id: StreamId,
    /// The creates that the hub has not answered yet, oldest first. An error is the reason to refuse one.
    creates: VecDeque<Result<Admitted, String>>,
    /// The open watchers.
    holds: BTreeMap<WatchId, Admitted>,
    grant: Grant,
    /// The revision in the header of each watcher's last response.
    announced: BTreeMap<WatchId, Revision>,
    /// Encoded replies that the connection has not taken yet.
    replies: VecDeque<WatchReply>,
    /// The size of the hub's responses behind `replies`, in [`Response::bytes`].
    response_bytes: u64,
}

impl Stream {
    /// A stream that the hub knows as `id`.
    #[must_use]
    pub fn new(id: StreamId) -> Self {
        Self {
            id,
            creates: VecDeque::new(),
            holds: BTreeMap::new(),
            grant: Grant::default(),
            announced: BTreeMap::new(),
            replies: VecDeque::new(),
            response_bytes: 0,
        }
    }

    /// Whether to read the client's next request. `backlog` counts the hub's responses that are queued for this stream.
    #[must_use]
    pub fn accepts_requests(&self, backlog: usize) -> bool {
        self.replies.len() + backlog.max(self.creates.len()) < BACKLOG_MAX
    }

    /// Takes the client's next request, and returns the input for the hub, if there is one. `refusal` is the error from
    /// authorizing its [`keys`](super::keys).
    pub fn request(&mut self, request: pb::WatchRequest, refusal: Option<&Status>) -> Option<Input> {
        self.admit(request, |_| refusal.cloned().map_or(Ok(Box::new(()) as Guard), Err))
    }

    /// Takes a request as [`Stream::request`] does. For a create, `decide` receives the size of the request. It returns
    /// the refusal, or the memory to hold until the watcher ends.
    pub fn admit(
        &mut self,
        request: pb::WatchRequest,
        decide: impl FnOnce(usize) -> Result<Guard, Status>,
    ) -> Option<Input> {
        let (bytes, keys) = (request.encoded_len(), super::keys(&request));
        let mut input = input(self.id, request)?;
        if let Input::Create(_, create) = &mut input {
            let decision = decide(bytes).map(|memory| Admitted { keys, _memory: memory });
            if decision.is_err() {
                // The hub refuses a create without a range, in its turn. `fill` replaces the hub's reason.
                create.range = None;
            }
            self.creates.push_back(decision.map_err(|refusal| refusal.to_go_string()));
        }
        Some(input)
    }

    /// Checks that the client may still read the keys of all its watchers. Call this after each request, whenever users or
    /// roles have changed, and before responses are encoded. `view` must be at least as new as those responses.
    ///
    /// # Errors
    /// The status that ends the stream. etcd's Go client would close a canceled watcher without an error. After
    /// `Unavailable`, it logs in again and resumes its watchers, and reports the refusal of each one that it has lost.
    pub fn check_access(&mut self, view: &View, author: impl FnOnce() -> Result<Author, Error>) -> Result<(), Status> {
        let watchers = self.holds.values().chain(self.creates.iter().flatten());
        let needs = watchers.filter_map(|watcher| watcher.keys.as_ref()).map(Need::Read);
        self.grant
            .check(view, author, needs)
            .map_err(|error| Status::new(Code::Unavailable, format!("{ACCESS_ENDED}: {error}")))
    }

    /// Encodes the hub's next responses, taken from `responses`, until enough replies are waiting.
    ///
    /// # Panics
    /// If the hub answers a create that did not come from [`Stream::request`].
    pub fn fill(&mut self, encoder: &mut Encoder, term: Term, mut responses: impl Iterator<Item = Response>) {
        while self.replies.len() < REPLIES_AHEAD
            && let Some(mut response) = responses.next()
        {
            self.response_bytes += response.bytes();
            if response.created {
                match self.creates.pop_front().expect("the hub answers each create once") {
                    Ok(hold) => self.holds.extend(response.watch.filter(|_| !response.canceled).zip(Some(hold))),
                    Err(reason) => response.cancel_reason = reason,
                }
            } else if let Some(watch) = response.watch.filter(|_| response.canceled) {
                self.holds.remove(&watch);
            }
            if !self.announce(&response) {
                self.replies.extend(encoder.replies(term, response));
                continue;
            }
            let mut rest = std::mem::take(&mut response.events).into_iter();
            while let Some((revision, count)) = first_revision(rest.as_slice()) {
                let (revision, events) = (Some(revision), rest.by_ref().take(count).collect());
                self.replies.extend(encoder.replies(term, Response { revision, events, ..response.clone() }));
            }
        }
    }

    /// Passes the messages for the hub's next `response` to `send`, each with its length. They are the messages that
    /// [`Stream::fill`] would queue, but most events are encoded directly into the caller's buffer.
    ///
    /// # Errors
    /// The first error of `send`.
    ///
    /// # Panics
    /// If a reply from [`Stream::fill`] is still waiting.
    pub fn write<E>(
        &mut self,
        encoder: &mut Encoder,
        term: Term,
        response: Response,
        mut send: impl FnMut(usize, Encode<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        assert!(!self.has_replies(), "the response would overtake {} replies", self.replies.len());
        let may_fragment = response.fragment && response.bytes() >= encoder.fragment_bytes;
        let is_plain = !response.events.is_empty() && !may_fragment;
        let Some((watch, header)) = response.watch.zip(response.revision).filter(|_| is_plain) else {
            self.fill(encoder, term, std::iter::once(response));
            let mut replies = std::iter::from_fn(|| self.next_reply());
            return replies
                .try_for_each(|(reply, _)| send(reply.encoded_len(), &mut |buffer| reply.encode_raw(buffer)));
        };
        let (is_live, envelope) = (self.announce(&response), Envelope::new(encoder.responder, term, watch));
        let mut rest = response.events.into_iter();
        while let Some(first) = first_revision(rest.as_slice()) {
            let (revision, count) = if is_live { first } else { (header, rest.len()) };
            let length = envelope.length(revision, &rest.as_slice()[..count]);
            let (mut header, mut events) = (Some(revision), rest.by_ref().take(count));
            send(length, &mut |buffer| {
                if let Some(revision) = header.take() {
                    envelope.append(revision, buffer);
                }
                append_part(&mut events, buffer);
            })?;
        }
        Ok(())
    }

    /// Records the header of `response`. Returns whether the response is *live*, which means that neither this header nor
    /// an earlier one is ahead of its events. Any other response with events is a batch of a catch-up.
    fn announce(&mut self, response: &Response) -> bool {
        let Some(watch) = response.watch else { return false };
        let before = match response.revision.filter(|_| !response.canceled) {
            Some(revision) => self.announced.insert(watch, revision),
            None => self.announced.remove(&watch),
        };
        let [first, last] = [response.events.first(), response.events.last()].map(|it| it.map(Delivered::revision));
        first > before && last == response.revision
    }

    /// Whether a reply is waiting for the connection.
    #[must_use]
    pub(crate) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Removes the next reply. The number is for [`Input::Taken`], once the connection has taken the reply. It is 0
    /// except for the last waiting reply, because a response can have several replies.
    pub fn next_reply(&mut self) -> Option<(WatchReply, u64)> {
        let reply = self.replies.pop_front()?;
        let taken = if self.has_replies() { 0 } else { std::mem::take(&mut self.response_bytes) };
        Some((reply, taken))
    }
}

/// Returns the first revision in `events`, and the number of its events.
fn first_revision(events: &[Delivered]) -> Option<(Revision, usize)> {
    let revision = events.first()?.revision();
    Some((revision, events.iter().take_while(|event| event.revision() == revision).count()))
}
