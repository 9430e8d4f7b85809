//! The call that shows which keys use the quota. etcd does not have it.
//!
//! The keys below a prefix are adjacent in the index, so one pass gives exact totals. It holds only the prefixes of the
//! current key and the largest entries so far, however many keys and prefixes there are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use quorate_api::quorate::usage::v1::{Entry, UsageRequest, UsageResponse};
use quorate_core::quota::Group;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::KeyRange;
use quorate_core::store::usage::{Sizes, Usage};
use quorate_core::store::{Allowance, Need, PAIR_BYTES};

use super::{Access, Method, ServerState};
use crate::status::{Code, Status};
use crate::wire::request::{key_range, prefix_end};

/// The maximum number of levels in a request.
pub const DEPTH_MAX: u32 = 32;
/// The maximum length of each list in a reply.
pub const LIMIT_MAX: u32 = 1_000;
/// Names in a reply are cut off after this many bytes.
pub(super) const NAME_BYTES_MAX: usize = 1_024;

/// The request for a summary that fits in one line. Two levels reach the resource types of Kubernetes.
pub const SUMMARY: UsageRequest = UsageRequest { prefix: Bytes::new(), depth: 2, limit: 5 };

impl Method for UsageRequest {
    type Reply = UsageResponse;
    type Context = Query;
    const PATH: &'static str = "/quorate.usage.v1.Usage/Usage";

    fn is_long(_: &Query) -> bool {
        true
    }

    fn access(query: &Query) -> Access<'_> {
        Access::State(Need::Read(&query.range))
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, Query), Status> {
        Ok((None, Query::new(self)?))
    }

    fn reply_within(
        query: &Query,
        _: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<UsageResponse>, Status> {
        // A reply has three lists and the total. Reserving their largest size avoids a second pass.
        allowance.take((3 * query.limit as u64 + 1) * (NAME_BYTES_MAX as u64 + PAIR_BYTES));
        allowance.block();
        Ok(None)
    }

    fn finish(query: Query, _: Option<Response>, state: &ServerState<'_>) -> Result<UsageResponse, Status> {
        Ok(query.run(&Sizes::of(state.view)))
    }
}

/// A valid [`UsageRequest`].
#[derive(Debug)]
pub struct Query {
    prefix: Bytes,
    range: KeyRange,
    depth: usize,
    limit: usize,
}

impl Query {
    /// Checks `request`.
    ///
    /// # Errors
    /// The depth or the limit is too large.
    pub fn new(request: UsageRequest) -> Result<Self, Status> {
        let UsageRequest { prefix, depth, limit } = request;
        if depth > DEPTH_MAX || limit > LIMIT_MAX {
            let text = format!("the depth must be at most {DEPTH_MAX}, and the limit at most {LIMIT_MAX}");
            return Err(Status::new(Code::InvalidArgument, text));
        }
        let first = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
        let range = key_range(first, prefix_end(&prefix))?;
        Ok(Self { prefix, range, depth: depth as usize, limit: limit as usize })
    }

    /// Builds the reply. The time grows with the number of retained changes below the prefix.
    #[must_use]
    pub fn run(&self, sizes: &Sizes) -> UsageResponse {
        let [ranking, mut largest, mut rewritten] = [self.limit; 3].map(Ranking::new);
        let mut prefixes = Prefixes { path: Vec::new(), open: Vec::new(), ranking, count: 0 };
        let mut total = Usage::default();
        sizes.each_key(&self.range, &mut |key, usage| {
            total += usage;
            prefixes.add(key, usage, self);
            largest.offer(usage.live_bytes + usage.history_bytes, key, usage);
            if usage.revisions > 1 {
                rewritten.offer(usage.revisions, key, usage);
            }
        });
        prefixes.close_before(&[]);
        let (lease_bytes, v2_bytes) = if self.prefix.is_empty() { (sizes.lease_bytes, sizes.v2_bytes) } else { (0, 0) };
        let prefix = |name: &[u8], usage| entry(name, usage, sizes.quotas.limit_of(Group::Prefix(name)));
        let key = |name: &[u8], usage| entry(name, usage, sizes.quotas.limit_of(Group::Key(name)));
        UsageResponse {
            revision: sizes.revision.0,
            total: Some(prefix(&self.prefix, total)),
            omitted_prefixes: prefixes.count.saturating_sub(self.limit as u64),
            prefixes: prefixes.ranking.into_entries(prefix),
            largest_keys: largest.into_entries(key),
            most_rewritten_keys: rewritten.into_entries(key),
            lease_bytes,
            v2_bytes,
        }
    }
}

/// Adds up keys, which arrive in ascending order, by prefix.
struct Prefixes {
    /// Begins with every prefix in `open`.
    path: Vec<u8>,
    /// The length and the running total of each prefix of the latest key, shortest first.
    open: Vec<(usize, Usage)>,
    /// The largest of the completed prefixes.
    ranking: Ranking,
    /// The number of completed prefixes.
    count: u64,
}

impl Prefixes {
    fn add(&mut self, key: &[u8], usage: Usage, query: &Query) {
        self.close_before(key);
        // A slash directly after the requested prefix ends no level. Otherwise the first level would often be just `/`.
        // The children of a prefix quota must stay the same as the first of these levels.
        let start = self.open.last().map_or(query.prefix.len() + 1, |(length, _)| *length);
        for slash in (start..key.len()).filter(|at| key[*at] == b'/').take(query.depth - self.open.len()) {
            key[..=slash].clone_into(&mut self.path);
            self.open.push((slash + 1, Usage::default()));
        }
        self.open.iter_mut().for_each(|(_, total)| *total += usage);
    }

    /// Completes the open prefixes that `key` does not begin with.
    fn close_before(&mut self, key: &[u8]) {
        while let Some((length, usage)) = self.open.pop_if(|(length, _)| !key.starts_with(&self.path[..*length])) {
            self.ranking.offer(usage.live_bytes + usage.history_bytes, &self.path[..length], usage);
            self.count += 1;
        }
    }
}

/// The `limit` entries with the highest weights. Ties are ordered by name.
struct Ranking {
    /// The top of the heap is the entry to displace next.
    heap: BinaryHeap<(Reverse<u64>, Vec<u8>, Usage)>,
    limit: usize,
}

impl Ranking {
    fn new(limit: usize) -> Self {
        Self { heap: BinaryHeap::new(), limit }
    }

    fn offer(&mut self, weight: u64, name: &[u8], usage: Usage) {
        // The extra byte shows that the name is too long.
        let (rank, name) = (Reverse(weight), &name[..name.len().min(NAME_BYTES_MAX + 1)]);
        if self.heap.len() < self.limit {
            self.heap.push((rank, name.to_vec(), usage));
        } else if let Some(mut last) = self.heap.peek_mut().filter(|last| (rank, name) < (last.0, &last.1[..])) {
            *last = (rank, name.to_vec(), usage);
        }
    }

    fn into_entries(self, entry: impl Fn(&[u8], Usage) -> Entry) -> Vec<Entry> {
        self.heap.into_sorted_vec().into_iter().map(|(_, name, usage)| entry(&name, usage)).collect()
    }
}

fn entry(name: &[u8], Usage { keys, live_bytes, history_bytes, revisions }: Usage, limit: Option<u64>) -> Entry {
    let truncated = name.len() > NAME_BYTES_MAX;
    let name = Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
    Entry { name, truncated, keys, live_bytes, history_bytes, revisions, limit_bytes: limit.unwrap_or(0) }
}
