//! The archiver's requests to its storage, with their deadlines and the backoff after a failure.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::Instant;
use quorate_core::rng::Rng;

use super::object::HEADS;

/// The timeout of a request without a body.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Each byte extends the timeout by this much, which allows for a rate of 100 kB/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(10);
/// The timeout of a page doubles whenever it expires, because a file system reads a whole directory for each page.
const PAGE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
const PAGE_TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// The most times that the timeout for a head doubles. After an outage, a new leader may wait that long for a lost reply.
const HEAD_DOUBLINGS_MAX: u32 = 4;
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Matches a [`Reply`] to its [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(u64);

/// A request for the caller to carry out once. The archiver decides about retries.
#[derive(Clone, Debug)]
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
    /// Lists some objects of a directory, in the order of their names.
    Page {
        /// The directory.
        directory: String,
        /// Only later names are listed. Like them, it includes the directory.
        after: String,
        /// The number of names to list. A shorter reply ends the listing.
        limit: usize,
    },
}

impl Action {
    /// Returns the name of the object or the directory.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Put(name, _) | Self::Get(name) | Self::Delete(name) => name,
            Self::List(directory) | Self::Page { directory, .. } => directory,
        }
    }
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
    /// The operation failed. It may still take effect.
    Failed(Failure),
}

/// Why an [`Action`] has failed.
#[derive(Clone, Debug, Default)]
pub struct Failure {
    /// The error message.
    pub reason: String,
    /// Whether the object cannot be read because it is in cold storage.
    pub is_cold: bool,
    /// The path and the error, if a file system has refused the action.
    pub file: Option<(PathBuf, io::ErrorKind)>,
}

impl Reply {
    /// Returns a failure about which only its `reason` is known.
    #[must_use]
    pub fn failed(reason: impl Into<String>) -> Self {
        Self::Failed(Failure { reason: reason.into(), ..Failure::default() })
    }
}

pub(super) fn is_in_cold_storage(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(Failure { is_cold: true, .. }))
}

/// Returns the time that a transfer of this many bytes may take.
#[must_use]
pub fn timeout_for(bytes: usize) -> Duration {
    TIMEOUT + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The requests of one turn.
pub(super) struct Outbox<'a> {
    pub(super) now: Instant,
    pub(super) rng: &'a mut Rng,
    pub(super) replies: Vec<(Ticket, Reply)>,
    pub(super) requests: Vec<Request>,
}

/// The time since which a task has failed, and the latest reason.
#[derive(Clone, Default)]
pub(super) struct Trouble(pub(super) Option<(Instant, String)>);

impl Trouble {
    pub(super) fn note(&mut self, now: Instant, reason: &str) {
        self.0 = Some((self.0.as_ref().map_or(now, |(since, _)| *since), reason.to_owned()));
    }

    pub(super) fn reason(&self) -> Option<&str> {
        self.0.as_ref().map(|(_, reason)| reason.as_str())
    }

    pub(super) fn duration(&self, now: Instant) -> Option<Duration> {
        self.0.as_ref().map(|(since, _)| now.since(*since))
    }
}

/// Runs one request at a time.
#[derive(Default)]
pub(super) struct Lane {
    running: Option<Ticket>,
    /// The deadline of the running request, or else the end of the pause before the next one.
    until: Instant,
    backoff: Duration,
    page_timeout: Duration,
    /// The number of requests that have timed out.
    timeouts: u32,
    pub(super) trouble: Trouble,
}

impl Lane {
    pub(super) fn is_free(&self, now: Instant) -> bool {
        self.running.is_none() && self.until <= now
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn is_failing(&self) -> bool {
        self.trouble.0.is_some()
    }

    pub(super) fn page_timeout(&self) -> Duration {
        self.page_timeout.clamp(PAGE_TIMEOUT_MIN, PAGE_TIMEOUT_MAX)
    }

    pub(super) fn send(&mut self, action: Action, timeout: Duration, outbox: &mut Outbox<'_>) {
        // A versioned bucket answers slowly for an object with many versions.
        let doublings = if action.name().starts_with(HEADS) { self.timeouts.min(HEAD_DOUBLINGS_MAX) } else { 0 };
        let timeout = timeout * (1 << doublings);
        let ticket = Ticket(outbox.rng.next_u64());
        (self.running, self.until) = (Some(ticket), outbox.now + timeout);
        outbox.requests.push(Request { ticket, action, timeout });
    }

    /// Returns the result of the running request, once it has one. A failure starts a pause. A success does not end the
    /// lane's trouble, because a storage may answer each read and refuse each write.
    pub(super) fn receive(&mut self, outbox: &mut Outbox<'_>) -> Option<Reply> {
        let running = self.running?;
        let reply = match outbox.replies.iter().position(|(ticket, _)| *ticket == running) {
            Some(position) => outbox.replies.swap_remove(position).1,
            None if self.until <= outbox.now => Reply::failed("the storage has not answered in time"),
            None => return None,
        };
        self.timeouts = self.timeouts.saturating_add((self.until <= outbox.now).into());
        self.pause(outbox.now);
        if let Reply::Failed(Failure { reason, .. }) = &reply {
            self.backoff = (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
            self.pause(outbox.now + self.backoff);
            self.trouble.note(outbox.now, reason);
        }
        Some(reply)
    }

    /// Like [`Lane::receive`], but adapts the timeout of the next page to the time that this one has taken.
    pub(super) fn receive_page(&mut self, outbox: &mut Outbox<'_>) -> Option<Reply> {
        let taken = self.page_timeout().saturating_sub(self.until.since(outbox.now));
        self.receive(outbox).inspect(|_| self.page_timeout = 2 * taken)
    }

    /// Reports that the lane's task has made progress.
    pub(super) fn recover(&mut self) {
        (self.backoff, self.trouble) = Default::default();
    }

    /// Gives up the running request, and sends no other one before `until`.
    pub(super) fn pause(&mut self, until: Instant) {
        (self.running, self.until) = (None, until);
    }
}
