//! Measures request latency and logs slow requests. The lines use etcd's messages, and add the time spent in each
//! phase.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_core::replica::io::Request;
use quorate_etcd::go::{format_duration, quote};
use quorate_member::service::Method as _;
use quorate_member::service::subject::Subject;
use quorate_member::status::Status;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tracing::{Level, debug, warn};

use super::calls::Answer;
use super::{Caller, METHODS};
use crate::listener::RemoteAddress;
use crate::telemetry::metrics::{Metrics, observe};
use crate::telemetry::slow::{READ_INDEX_MAX, SlowLimits, Throttle};

/// Logs slow requests.
#[derive(Debug)]
pub struct SlowRequests {
    limits: SlowLimits,
    reads: Throttle,
    requests: Throttle,
    read_indexes: Throttle,
}

impl SlowRequests {
    /// Creates a logger for requests that exceed `limits`.
    #[must_use]
    pub fn new(limits: SlowLimits) -> Self {
        let (reads, requests, read_indexes) = Default::default();
        Self { limits, reads, requests, read_indexes }
    }
}

/// Times a request in progress. If it is dropped before [`Timed::finish`], the client has abandoned the request. The
/// request then counts as failed, and is logged if it was slow.
pub(super) struct Timed<'a> {
    metrics: &'a Metrics,
    slow: &'a SlowRequests,
    /// The method's index in [`METHODS`].
    method: usize,
    subject: Subject,
    address: Option<RemoteAddress>,
    began: Instant,
    /// When consensus last answered.
    answered: Option<Instant>,
    is_proposed: bool,
    /// Whether the request is waiting for consensus.
    is_waiting: bool,
    is_finished: bool,
}

impl<'a> Timed<'a> {
    pub(super) fn start(
        metrics: &'a Metrics,
        slow: &'a SlowRequests,
        method: usize,
        subject: Subject,
        caller: &Caller,
    ) -> Self {
        let (address, began) = (caller.address(), Instant::now());
        Self {
            metrics,
            slow,
            method,
            subject,
            address,
            began,
            answered: None,
            is_proposed: false,
            is_waiting: false,
            is_finished: false,
        }
    }

    /// Returns the request's first key.
    pub(super) fn key(&self) -> &[u8] {
        &self.subject.key
    }

    /// Records that `request` was submitted to consensus.
    pub(super) fn asks(&mut self, request: &Request) {
        self.is_proposed |= !matches!(request, Request::ReadIndex | Request::TryReadIndex);
        self.is_waiting = true;
    }

    /// Records that consensus has answered.
    pub(super) fn answered(&mut self) {
        self.answered = Some(Instant::now());
        self.is_waiting = false;
    }

    pub(super) fn finish(mut self, result: &Result<Answer, Status>) {
        self.is_finished = true;
        match result {
            Ok(Answer::Message(reply)) => self.end(None, &|| reply.encoded_len()),
            Ok(Answer::Encoded(_, encoded)) => self.end(None, &|| encoded.length),
            Err(status) => self.end(Some(&status.message), &|| 0),
        }
    }

    fn end(&self, error: Option<&str>, reply_bytes: &dyn Fn() -> usize) {
        let took = self.began.elapsed();
        let waited = match self.answered {
            _ if self.is_waiting => took,
            Some(answered) => answered.saturating_duration_since(self.began),
            None => Duration::ZERO,
        };
        match self.metrics.requests(self.method) {
            Some(requests) => requests.observe(!self.is_proposed, error.is_none(), took, took - waited),
            None => self.observe_other(took, error),
        }
        let SlowLimits { apply, request } = self.slow.limits;
        if took > apply.min(request).min(READ_INDEX_MAX) || tracing::enabled!(Level::DEBUG) {
            self.log(took, waited, error, reply_bytes());
        }
    }

    /// Records requests for which etcd has dedicated metrics.
    fn observe_other(&self, took: Duration, error: Option<&str>) {
        match (METHODS[self.method].0, error) {
            (pb::HashRequest::PATH, _) => observe(&self.metrics.hash, took),
            (pb::HashKvRequest::PATH, _) => observe(&self.metrics.hash_kv, took),
            (pb::MemberPromoteRequest::PATH, None) => self.metrics.promotions.inc(),
            (pb::MemberPromoteRequest::PATH, Some(error)) => {
                self.metrics.promotion_failures.with_label_values(&[error]).inc();
            }
            _ => {}
        }
    }

    #[cold]
    fn log(&self, took: Duration, waited: Duration, error: Option<&str>, reply_bytes: usize) {
        let Self { slow, began, .. } = self;
        let (path, limits, now) = (METHODS[self.method].0, slow.limits, *began + took);
        let (request, error) = (self.request(), error.unwrap_or_default());
        let (consensus, reply) = (format_duration(waited), format_duration(took - waited));
        if !self.is_proposed && waited > READ_INDEX_MAX {
            self.metrics.slow_read_indexes.inc();
            if let Some(omitted) = slow.read_indexes.admit(now) {
                let timeout = format_duration(READ_INDEX_MAX);
                warn!(
                    took = consensus,
                    retry_timeout = timeout,
                    omitted,
                    "waiting for ReadIndex response took too long"
                );
            }
        }
        let prefix = match path {
            pb::RangeRequest::PATH => Some("read-only range "),
            pb::TxnRequest::PATH if !self.is_proposed => Some("read-only txn "),
            _ => None, // The applier logs slow writes.
        };
        if let Some(prefix) = prefix.filter(|_| took > limits.apply) {
            self.metrics.slow_applies.inc();
            if let Some(omitted) = slow.reads.admit(now) {
                warn!(
                    took = format_duration(took),
                    expected_duration = format_duration(limits.apply),
                    prefix,
                    request,
                    response = format!("size:{reply_bytes}"),
                    error,
                    consensus,
                    reply,
                    omitted,
                    "apply request took too long"
                );
            }
        }
        let start = (OffsetDateTime::now_utc() - took).format(&Rfc3339).unwrap_or_default();
        let remote = self.address.map_or_else(|| "No remote client info.".to_owned(), |address| address.to_string());
        macro_rules! stats {
            ($level:ident, $omitted:expr) => {
                $level!(
                    "start time" = start,
                    "time spent" = format_duration(took),
                    remote,
                    "response type" = path,
                    "response size" = reply_bytes,
                    "request content" = request,
                    error,
                    consensus,
                    reply,
                    omitted = $omitted,
                    "request stats"
                )
            };
        }
        if took <= limits.request {
            stats!(debug, 0_u64);
        } else if let Some(omitted) = slow.requests.admit(now) {
            stats!(warn, omitted);
        }
    }

    /// Formats the request as etcd does, without values.
    fn request(&self) -> String {
        let Subject { key, range_end, value_bytes, txn } = &self.subject;
        let mut text = String::new();
        if !key.is_empty() {
            let _ = write!(text, "key:{} ", quote(key));
        }
        if !range_end.is_empty() {
            let _ = write!(text, "range_end:{} ", quote(range_end));
        }
        if let Some(bytes) = value_bytes {
            let _ = write!(text, "value_size:{bytes} ");
        }
        if let Some([compares, success, failure]) = txn {
            let _ = write!(text, "compares:{compares} success:{success} failure:{failure} ");
        }
        text
    }
}

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.end(Some("the client has gone, or its deadline has passed"), &|| 0);
        }
    }
}
