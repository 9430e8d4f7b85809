//! One client's watch stream, between its connection and the watch hub: the order of its replies, and flow control.
//!
//! The reply to a create does not name its request, so clients match the two by their order. All replies therefore take
//! one path, through the hub. That includes the refusal of an unauthorized create, which would otherwise overtake the
//! replies to earlier requests.

use std::collections::VecDeque;

use quorate_api::etcdserverpb as pb;
use quorate_core::watch::{Input, Response};
use quorate_core::{StreamId, Term};

use super::{Encoder, WatchReply, input, queue};
use crate::status::Status;

/// At most about this many replies are encoded before the connection has taken them.
pub const REPLIES_AHEAD: usize = 16;

/// No request is read while this many replies are waiting. The hub always answers requests, so a client that sends them
/// without reading could otherwise exhaust the member's memory.
const BACKLOG_MAX: usize = 1024;

/// The state of one watch stream.
#[derive(Debug)]
pub struct Stream {
    id: StreamId,
    /// The creates that the hub has not answered yet, oldest first, each with the reason if it is to be refused.
    creates: VecDeque<Option<String>>,
    /// Encoded replies that the connection has not taken yet.
    replies: VecDeque<WatchReply>,
    /// The size of the hub's responses behind `replies`, in [`Response::bytes`].
    response_bytes: u64,
}

impl Stream {
    /// A stream that the hub knows as `id`.
    #[must_use]
    pub fn new(id: StreamId) -> Self {
        Self { id, creates: VecDeque::new(), replies: VecDeque::new(), response_bytes: 0 }
    }

    /// Whether to read the client's next request. `backlog` counts the hub's responses that are queued for this stream.
    #[must_use]
    pub fn accepts_requests(&self, backlog: usize) -> bool {
        self.replies.len() + backlog.max(self.creates.len()) < BACKLOG_MAX
    }

    /// Takes the client's next request, and returns the input for the hub, if there is one. `refusal` is the error from
    /// authorizing its [`keys`](super::keys).
    pub fn request(&mut self, request: pb::WatchRequest, refusal: Option<&Status>) -> Option<Input> {
        let mut input = input(self.id, request)?;
        if let Input::Create(_, create) = &mut input {
            self.creates.push_back(refusal.map(Status::to_go_string));
            if refusal.is_some() {
                // The hub refuses a create without a range, in its turn. `fill` replaces the hub's reason.
                create.range = None;
            }
        }
        Some(input)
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
            if response.created
                && let Some(reason) = self.creates.pop_front().expect("the hub answers each create once")
            {
                response.cancel_reason = reason;
            }
            for reply in encoder.replies(term, response) {
                queue(&mut self.replies, reply);
            }
        }
    }

    /// Whether a reply is waiting for the connection.
    #[must_use]
    pub fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Removes the next reply. The number is for [`Input::Taken`], once the connection has taken the reply. It is 0
    /// except for the last waiting reply, because replies are joined and split.
    pub fn next_reply(&mut self) -> Option<(WatchReply, u64)> {
        let reply = self.replies.pop_front()?;
        let taken = if self.has_replies() { 0 } else { std::mem::take(&mut self.response_bytes) };
        Some((reply, taken))
    }
}
