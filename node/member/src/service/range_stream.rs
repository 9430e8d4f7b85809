//! A range whose reply is sent in chunks. (etcd: KV.RangeStream)

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::auth::Author;
use quorate_core::knob::Knob;
use quorate_core::replica::io::Request;
use quorate_core::request::{KeyRange, RangeRequest, RangeResult, SortOrder, SortTarget};
use quorate_core::store::{Allowance, Need, Shortfall, View};

use super::grant::Grant;
use super::{Access, Method, ServerState, Settings, check_loaded, check_not_diverged};
use crate::status::{Code, Status};
use crate::wire::{request, response};

/// A chunk that would need more memory than this gets fewer keys. As in etcd, the number of keys follows the size of the
/// previous chunk, so a chunk could otherwise be huge when large values follow many small ones.
const CHUNK_BYTES_MAX: u64 = 32 << 20;

/// One `KV.RangeStream` call: pages through a range at one revision. (etcd 3.7)
#[derive(Debug)]
pub struct RangeStream {
    request: RangeRequest,
    /// The store's revision when the first chunk was read.
    now: Option<Revision>,
    /// The limit of the next chunk; 0 is none.
    chunk: u64,
    /// Bytes that a chunk should have.
    bytes_max: u64,
    /// Keys sent so far.
    sent: u64,
    /// The count of the whole range, known from the first chunk.
    count: i64,
    finished: bool,
    grant: Grant,
}

impl RangeStream {
    /// Keys in the first chunk.
    const FIRST_CHUNK: u64 = 10;

    /// Checks the request. Returns the request to send to consensus before [`RangeStream::next`], and the stream.
    ///
    /// # Errors
    /// The status with which etcd would reject the request.
    pub fn begin(request: pb::RangeRequest, settings: &Settings) -> Result<(Option<Request>, Self), Status> {
        // A negative limit is none, and the first chunk then has all keys. (etcd)
        let chunk = if request.limit < 0 { 0 } else { Self::FIRST_CHUNK };
        let request = request::range(request)?;
        let order = (request.sort_order, request.sort_target);
        // Without a sort order, each chunk would be sorted by the target on its own.
        if !matches!(order, (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key)) {
            return Err(Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders"));
        }
        if request.is_filtered() {
            return Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"));
        }
        let read_index = (!request.serializable).then_some(Request::ReadIndex);
        let bytes_max = settings.limits.request_bytes_max;
        Ok((
            read_index,
            Self { request, now: None, chunk, bytes_max, sent: 0, count: 0, finished: false, grant: Grant::default() },
        ))
    }

    /// Whether to send [`Request::TryReadIndex`] if [`RangeStream::begin`] has returned no request. Ignore its result.
    #[must_use]
    pub fn tries_read_index(&self, view: &View) -> bool {
        <pb::RangeRequest as Method>::tries_read_index(&self.request, view)
    }

    /// The permission that the caller needs.
    #[must_use]
    pub fn access(&self) -> Access<'_> {
        Access::State(Need::Read(self.keys()))
    }

    /// Returns the keys that the call reads.
    #[must_use]
    pub fn keys(&self) -> &KeyRange {
        &self.request.range
    }

    /// Returns the next message, or `None` after the last. Only the last message has a header, `more` and `count`. The
    /// first call authorizes `author` and fixes the revision for the whole stream. A later call fails if that author has
    /// lost its access.
    ///
    /// # Errors
    /// The errors of `KV.Range`. A compaction may overtake a slow reader.
    #[allow(clippy::missing_panics_doc)] // An unlimited allowance never falls short.
    pub fn next(
        &mut self,
        author: &Author,
        state: &ServerState<'_>,
    ) -> Result<Option<pb::RangeStreamResponse>, Status> {
        self.try_next(author, state, &mut Allowance::unlimited()).map(|reply| reply.expect("it has no limit"))
    }

    /// Returns the next message as [`RangeStream::next`] does, unless it needs more than `allowance`. It can then be
    /// tried again with a new allowance. A chunk that is above the allowance's ceiling is replaced by a smaller one, so
    /// the need is above the ceiling only if a single key-value pair is.
    ///
    /// # Errors
    /// See [`RangeStream::next`].
    pub fn try_next(
        &mut self,
        author: &Author,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Result<Option<pb::RangeStreamResponse>, Shortfall>, Status> {
        if self.finished {
            return Ok(Ok(None));
        }
        check_not_diverged(state.status)?;
        check_loaded(state.view)?;
        self.grant.check(state.view, || Ok(author.clone()), [Need::Read(&self.request.range)])?;
        Ok(self.read(state, allowance)?.map(|result| Some(self.message(result, state))))
    }

    /// Reads the next chunk.
    fn read(
        &mut self,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Result<RangeResult, Shortfall>, Status> {
        let bytes_max = allowance.ceiling().min(Knob::RangeStreamBytes.or(CHUNK_BYTES_MAX));
        let left = self.request.limit.saturating_sub(self.sent);
        let mut page = self.request.clone();
        loop {
            page.limit = match (self.request.count_only, self.request.limit) {
                (true, _) => 0,
                (false, 0) => self.chunk,
                (false, _) => self.chunk.min(left),
            };
            let mut attempt = allowance.clone();
            if page.limit != 1 {
                attempt = attempt.at_most(bytes_max);
            }
            let result = if self.sent == 0 {
                state.view.range_within(state.rows, &page, &mut attempt)?
            } else {
                state.view.page_within(state.rows, &page, &mut attempt)?
            };
            match result {
                Err(Shortfall::Bytes(needed)) if needed > bytes_max && page.limit != 1 => {
                    self.chunk = if page.limit == 0 { Self::FIRST_CHUNK } else { page.limit / 2 };
                }
                result => {
                    *allowance = attempt;
                    return Ok(result);
                }
            }
        }
    }

    /// Converts a chunk to a message, and moves on to the next chunk.
    fn message(&mut self, result: RangeResult, state: &ServerState<'_>) -> pb::RangeStreamResponse {
        if self.sent == 0 {
            self.count = result.count;
        }
        // All chunks are of one revision. The header has the store's revision at the first chunk, even for an older
        // read.
        let now = *self.now.get_or_insert(result.revision);
        self.request.revision.get_or_insert(now);
        self.sent += result.kvs.len() as u64;
        self.finished = !result.more || (self.request.limit != 0 && self.sent >= self.request.limit);
        if let Some(last) = result.kvs.iter().map(|kv| &kv.key).max() {
            self.continue_after(&last.0);
        }
        let header = state.header(now);
        let mut reply = response::range(header, result);
        let bytes = reply.encoded_len() as u64;
        if bytes < self.bytes_max / 2 {
            self.chunk = self.chunk.saturating_mul(2);
        } else if bytes > self.bytes_max.saturating_mul(2) {
            self.chunk = (self.chunk / 2).max(1);
        }
        if self.finished {
            reply.count = self.count;
        } else {
            (reply.header, reply.more, reply.count) = (None, false, 0);
        }
        pb::RangeStreamResponse { range_response: Some(reply) }
    }

    /// The rest of the range starts at the smallest key greater than `last`.
    fn continue_after(&mut self, last: &[u8]) {
        let mut start = Vec::with_capacity(last.len() + 1);
        start.extend_from_slice(last);
        start.push(0);
        match &mut self.request.range {
            KeyRange::Key(_) => self.finished = true,
            KeyRange::Bounded { start: from, .. } | KeyRange::From(from) => *from = start.into(),
        }
    }
}
