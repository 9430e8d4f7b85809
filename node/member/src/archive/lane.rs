//! The archiver's requests to its storage, with their deadlines and the backoff after a failure.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::Instant;
use quorate_core::rng::Rng;

/// The timeout of a request without a body.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Each byte extends the timeout by this much, which allows for a rate of 100 kB/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(10);
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Matches a [`Reply`] to its [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(u64);

/// A request for the caller to carry out once. The archiver decides about retries.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// The value to return with the reply.
    pub ticket: Ticket,
    /// The operation.
    pub action: Action,
    /// The archiver stops waiting after this time, so the caller should then free the request's resources.
    pub timeout: Duration,
}

/// An operation on the storage. Names are relative to the archive's URL.
#[derive(Clone, Debug)]
pub enum Action {
    /// Creates or replaces an object, atomically and durably.
    Put(String, Bytes),
    /// Reads an object.
    Get(String),
    /// Lists all objects below a directory, at any depth and in any order.
    List(String),
    /// Deletes an object, if it exists.
    Delete(String),
}

/// The result of an [`Action`].
#[derive(Clone, Debug)]
pub enum Reply {
    /// The object was stored or deleted.
    Done,
    /// The object, if it exists.
    Object(Option<Bytes>),
    /// The names of the objects.
    Names(Vec<String>),
    /// The operation failed for this reason. It may still take effect.
    Failed(String),
}

/// Returns the time that a transfer of this many bytes may take.
pub(super) fn timeout_for(bytes: usize) -> Duration {
    TIMEOUT + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The requests of one turn.
pub(super) struct Outbox<'a> {
    pub(super) now: Instant,
    pub(super) rng: &'a mut Rng,
    pub(super) replies: Vec<(Ticket, Reply)>,
    pub(super) requests: Vec<Request>,
}

/// Runs one request at a time.
#[derive(Default)]
pub(super) struct Lane {
    running: Option<Ticket>,
    /// The deadline of the running request, or else the end of the pause before the next one.
    until: Instant,
    backoff: Duration,
    /// The reason why the latest request failed, if it did.
    pub(super) error: Option<String>,
}

impl Lane {
    pub(super) fn is_free(&self, now: Instant) -> bool {
        self.running.is_none() && self.until.since(now).is_zero()
    }

    /// Whether the running request has reached its deadline.
    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.running.is_some() && self.until.since(now).is_zero()
    }

    pub(super) fn send(&mut self, action: Action, timeout: Duration, outbox: &mut Outbox<'_>) {
        let ticket = Ticket(outbox.rng.next_u64());
        (self.running, self.until) = (Some(ticket), outbox.now + timeout);
        outbox.requests.push(Request { ticket, action, timeout });
    }

    pub(super) fn put(&mut self, name: String, object: Bytes, outbox: &mut Outbox<'_>) {
        let timeout = timeout_for(object.len());
        self.send(Action::Put(name, object), timeout, outbox);
    }

    /// Returns the result of the running request, once it has one. A failure starts a pause.
    pub(super) fn receive(&mut self, outbox: &mut Outbox<'_>) -> Option<Reply> {
        let running = self.running?;
        let reply = match outbox.replies.iter().position(|(ticket, _)| *ticket == running) {
            Some(position) => outbox.replies.swap_remove(position).1,
            None if self.has_expired(outbox.now) => Reply::Failed("the storage has not answered in time".into()),
            None => return None,
        };
        *self = match &reply {
            Reply::Failed(error) => {
                let backoff = (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
                Self { running: None, until: outbox.now + backoff, backoff, error: Some(error.clone()) }
            }
            _ => Self::default(),
        };
        Some(reply)
    }

    /// Gives up the running request, and sends no other one before `until`.
    pub(super) fn pause(&mut self, until: Instant, error: Option<&str>) {
        *self = Self { until, error: error.map(str::to_owned), ..Self::default() };
    }
}
