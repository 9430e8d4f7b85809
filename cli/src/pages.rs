//! Reads a range of keys at one revision, in pages of a bounded size. Every command that scans keys uses it.
//!
//! A request can limit only the number of keys, so each limit follows from the bytes of the previous page. If the values
//! suddenly grow, the client stops receiving the page.

mod window;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_api::mvccpb::KeyValue;
use quorate_member::client::backoff;
use tonic::{Code, Status};

use self::window::Window;
use crate::client::Client;

/// The intended size of a page.
const PAGE_BYTES: usize = 2 << 20;
/// The client stops receiving a page of several keys after this many bytes.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// The limit grows by at most this factor per page, and shrinks by it after a failure.
const GROWTH: usize = 8;

/// The bounds for the number of keys per page.
struct Limits {
    first: usize,
    max: usize,
}

/// A server that streams builds only one chunk of a page at a time.
const WITH_VALUES: Limits = Limits { first: 8, max: 20_000 };
/// The maximum is low because etcd builds a whole page in memory, even if the client stops receiving it.
const UNSTREAMED: Limits = Limits { first: 8, max: 128 };
const KEYS_ONLY: Limits = Limits { first: 100, max: 10_000 };

pub(crate) struct Pages<'a> {
    client: &'a Client,
    /// The options of each request. The first page replaces the revision 0.
    template: RangeRequest,
    window: Window,
    limits: Limits,
    limit: usize,
    /// The number of unread keys of a page that has failed. The limit grows only after them.
    cautious_keys: usize,
    /// Whether the server may have `RangeStream`, which etcd lacks before version 3.7.
    may_stream: bool,
}

impl<'a> Pages<'a> {
    /// Prepares to read all keys of `request`, which must not sort, filter or limit them.
    pub(crate) fn new(client: &'a Client, request: RangeRequest) -> Self {
        let window = Window::new(request.key.clone(), request.range_end.clone());
        let limits = if request.keys_only { KEYS_ONLY } else { WITH_VALUES };
        Self { client, template: request, window, limit: limits.first, limits, cautious_keys: 0, may_stream: true }
    }

    /// Returns the revision of the keys, once [`next`](Self::next) has been called.
    pub(crate) fn revision(&self) -> i64 {
        self.template.revision
    }

    /// Returns at least one further key, or `None` at the end. Cancelling the call loses no key.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Status> {
        let mut failures = 0;
        while let Some((key, range_end)) = self.window.range() {
            let request = RangeRequest { key, range_end, limit: self.limit as i64, ..self.template.clone() };
            match self.read(request).await {
                Ok(page) => {
                    self.advance(&page);
                    if !page.kvs.is_empty() {
                        return Ok(Some(page.kvs));
                    }
                }
                Err(status) if status.code() == Code::Unimplemented && self.may_stream => {
                    (self.may_stream, self.limits) = (false, UNSTREAMED);
                    self.limit = self.limit.min(self.limits.max);
                }
                Err(status) if self.limit > 1 && self.may_be_too_large(&status) => {
                    self.cautious_keys = self.limit;
                    self.limit = self.limit.div_ceil(GROWTH);
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
                Err(status) => return Err(status),
            }
        }
        Ok(None)
    }

    /// Skips the unread keys before `end`, and returns their number. `end` must not exceed the end of the range.
    pub(crate) async fn skip_to(&mut self, end: Bytes) -> Result<u64, Status> {
        let Some((key, _)) = self.window.range().filter(|(key, _)| *key < end) else { return Ok(0) };
        let request =
            RangeRequest { key, range_end: end.clone(), count_only: true, keys_only: false, ..self.template.clone() };
        let skipped = self.client.range(request).await?.count.unsigned_abs();
        self.window.skip_to(end);
        if skipped >= self.limits.max as u64 {
            // The caller will probably skip most of the next page too.
            self.limit = self.limits.first;
        }
        Ok(skipped)
    }

    async fn read(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let bytes_max = PAGE_BYTES_MAX.min(self.client.config().max_recv_bytes);
        // A stream that is cut does not report its revision.
        if request.keys_only || request.limit == 1 || request.revision == 0 {
            self.client.range(request).await
        } else if self.may_stream {
            self.client.range_up_to(request, bytes_max).await
        } else {
            self.client.range_within(request, bytes_max).await
        }
    }

    fn may_be_too_large(&self, status: &Status) -> bool {
        match status.code() {
            Code::ResourceExhausted => true,
            Code::DeadlineExceeded => !quorate_client::grpc::is_unsent(status) && !self.template.keys_only,
            _ => false,
        }
    }

    fn advance(&mut self, page: &RangeResponse) {
        if self.template.revision == 0 {
            self.template.revision = page.header.as_ref().map_or(0, |header| header.revision);
        }
        let previous_limit = self.limit;
        self.cautious_keys = self.cautious_keys.saturating_sub(page.kvs.len());
        if !page.kvs.is_empty() {
            let bytes = PAGE_BYTES.min(self.client.config().max_recv_bytes / 2);
            let fitting = bytes / page.encoded_len().div_ceil(page.kvs.len());
            let grown = if self.cautious_keys == 0 { self.limit.max(GROWTH * page.kvs.len()) } else { self.limit };
            self.limit = fitting.min(grown).clamp(1, self.limits.max);
        }
        // A window that fits the first, small pages would need many requests to widen again.
        let is_warming_up = !self.template.keys_only && self.limit >= 2 * previous_limit;
        self.window.advance(page, !is_warming_up);
    }
}
