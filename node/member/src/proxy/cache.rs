//! The proxy's cache of range replies. Only serializable ranges are answered from it, because those may be stale.
//!
//! - Ranges with a token bypass the cache, because only a member knows whether their permission has been revoked.
//! - A change through this proxy removes the replies that it may have outdated. Any other change is seen after
//!   [`AGE_MAX`] at the latest.
//! - Ranges at a given revision are never cached, because the proxy does not learn of every compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_core::knob::Knob;
use quorate_core::reach;

use super::Token;
use crate::rpc::{Outdated, Rpc};

/// How many replies are kept. (etcd)
const ENTRIES_MAX: usize = 2048;

/// How large all replies may be together, if the proxy has ample memory.
const BYTES_MAX: usize = 64 << 20;

/// How long a reply is served, from the time at which a member was asked for it. etcd's proxy keeps replies for ever.
pub const AGE_MAX: Duration = Duration::from_secs(10);

/// After a change without a known revision, serializable replies are not cached for this long. Their revision cannot
/// show whether their member had applied the change.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// The cache of one proxy.
#[derive(Debug, Default)]
pub struct Cache {
    /// Serializable reads never show an older revision than an earlier reply of this proxy.
    is_ordered: bool,
    entries: BTreeMap<Name, Entry>,
    bytes: usize,
    /// The limit on `bytes`, if it is not [`BYTES_MAX`].
    bytes_max: Option<usize>,
    /// The highest revision in any reply.
    newest: i64,
    /// The highest revision in a reply to a change. Older replies may lack that change, so they are not cached.
    written: i64,
    /// When the last change without a known revision ended.
    unsettled_since: Option<Instant>,
}

/// Identifies a cached reply. The replies for single keys come first and in key order, so a write finds them without a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    is_range: bool,
    key: Bytes,
    /// The encoded request.
    request: Vec<u8>,
}

impl Name {
    fn of(request: &pb::RangeRequest) -> Self {
        Self { is_range: !request.range_end.is_empty(), key: request.key.clone(), request: request.encode_to_vec() }
    }
}

#[derive(Debug)]
struct Entry {
    range_end: Bytes,
    reply: pb::RangeResponse,
    bytes: usize,
    asked_at: Instant,
}

/// The result of [`Cache::lookup`].
#[derive(Debug)]
pub enum Lookup {
    /// The reply for the client.
    Hit(pb::RangeResponse),
    /// Send [`Read::request`] to a member, and pass its reply to [`Cache::finish`].
    Miss(Read),
}

/// A range that a member has to answer.
#[derive(Debug)]
pub struct Read {
    has_token: bool,
    request: pb::RangeRequest,
    asked_at: Instant,
    /// [`Cache::newest`] when the client asked.
    newest: i64,
}

impl Read {
    /// The request for the member.
    #[must_use]
    pub fn request(&self) -> &pb::RangeRequest {
        &self.request
    }
}

/// The data that a call may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Keys in these ranges, each given as `key` and `range_end`.
    Ranges(Vec<(Bytes, Bytes)>),
    /// Keys that the request does not name.
    AnyKey,
    /// Users, roles, or whether authentication is on.
    Permissions,
}

impl Change {
    /// The key that a put changes.
    #[must_use]
    pub fn of_put(put: &pb::PutRequest) -> Self {
        Self::Ranges(vec![(put.key.clone(), Bytes::new())])
    }

    /// The range that a delete changes.
    #[must_use]
    pub fn of_delete(delete: &pb::DeleteRangeRequest) -> Self {
        Self::Ranges(vec![(delete.key.clone(), delete.range_end.clone())])
    }

    /// The ranges that a transaction may write, and those that it compares. A client that reads a cached value and
    /// then fails a comparison with it must get a new value on its next read.
    #[must_use]
    pub fn of_txn(txn: &pb::TxnRequest) -> Self {
        fn collect(txn: &pb::TxnRequest, ranges: &mut Vec<(Bytes, Bytes)>) {
            use pb::request_op::Request;
            ranges.extend(txn.compare.iter().map(|compare| (compare.key.clone(), compare.range_end.clone())));
            for op in txn.success.iter().chain(&txn.failure) {
                match &op.request {
                    Some(Request::RequestPut(put)) => ranges.push((put.key.clone(), Bytes::new())),
                    Some(Request::RequestDeleteRange(it)) => ranges.push((it.key.clone(), it.range_end.clone())),
                    Some(Request::RequestTxn(txn)) => collect(txn, ranges),
                    Some(Request::RequestRange(_)) | None => {}
                }
            }
        }
        let mut ranges = Vec::new();
        collect(txn, &mut ranges);
        Self::Ranges(ranges)
    }

    /// The change made by a method outside the KV service, given its gRPC path. `None` if it outdates no reply.
    #[must_use]
    pub fn of_method(path: &str) -> Option<Self> {
        Some(match Rpc::at(path)?.row().outdates? {
            Outdated::Keys => Self::AnyKey,
            Outdated::Permissions => Self::Permissions,
        })
    }
}

/// The revision in the header of an encoded reply of any method; `None` if it has no header.
#[must_use]
pub fn revision_of_reply(reply: &[u8]) -> Option<i64> {
    /// Every reply of the API has its header in field 1.
    #[derive(prost::Message)]
    struct AnyReply {
        #[prost(message, optional, tag = "1")]
        header: Option<pb::ResponseHeader>,
    }
    Some(AnyReply::decode(reply).ok()?.header?.revision)
}

impl Cache {
    /// An empty cache, whose replies stay within `bytes_max` if that is below the default. If `is_ordered`, a serializable
    /// read never shows an older revision than an earlier reply of this proxy. (etcd:
    /// `--experimental-serializable-ordering`)
    #[must_use]
    pub fn new(is_ordered: bool, bytes_max: usize) -> Self {
        Self { is_ordered, bytes_max: Some(bytes_max.min(BYTES_MAX)), ..Self::default() }
    }

    /// Begins a range for the caller with `token`.
    #[must_use]
    pub fn lookup(&self, now: Instant, token: Option<Token>, request: pb::RangeRequest) -> Lookup {
        let is_usable = |entry: &&Entry| {
            now.since(entry.asked_at) < AGE_MAX && !(self.is_ordered && revision(&entry.reply) < self.newest)
        };
        if request.serializable
            && token.is_none()
            && let Some(entry) = self.entries.get(&Name::of(&request)).filter(is_usable)
        {
            return Lookup::Hit(entry.reply.clone());
        }
        Lookup::Miss(Read { has_token: token.is_some(), request, asked_at: now, newest: self.newest })
    }

    /// Takes a member's reply to `read`. Returns `None` if the client gets that reply, or another read to send if the
    /// member was too far behind.
    #[must_use]
    pub fn finish(&mut self, mut read: Read, reply: &pb::RangeResponse) -> Option<Read> {
        if revision(reply) < read.newest {
            if !read.request.serializable {
                // A linearizable read goes back only if the cluster was restored from a backup.
                let Self { unsettled_since, bytes_max, is_ordered, .. } = *self;
                *self = Self { unsettled_since, bytes_max, is_ordered, ..Self::default() };
            } else if self.is_ordered {
                read.request.serializable = false;
                return Some(read);
            }
        }
        self.newest = self.newest.max(revision(reply));
        let settling = if read.request.serializable { SETTLING_TIME } else { Duration::ZERO };
        let is_settled = self.unsettled_since.is_none_or(|since| read.asked_at > since + settling);
        if is_settled && !read.has_token && read.request.revision <= 0 && revision(reply) >= self.written {
            self.insert(read, reply);
        }
        None
    }

    fn insert(&mut self, Read { mut request, asked_at, .. }: Read, reply: &pb::RangeResponse) {
        let bytes = reply.encoded_len() + request.encoded_len();
        // A linearizable reply serves serializable requests, too.
        request.serializable = true;
        let name = Name::of(&request);
        if self.entries.get(&name).is_some_and(|old| revision(&old.reply) > revision(reply)) {
            return;
        }
        self.remove(&name);
        let bytes_max = self.bytes_max.unwrap_or(BYTES_MAX);
        if bytes > bytes_max / 16 {
            return;
        }
        while self.entries.len() >= Knob::CachedReplies.or(ENTRIES_MAX) || self.bytes + bytes > bytes_max {
            reach!(CacheFull);
            self.remove_older_half();
        }
        self.bytes += bytes;
        self.entries.insert(name, Entry { range_end: request.range_end, reply: reply.clone(), bytes, asked_at });
    }

    /// Removes the replies that `change` may have outdated. Call this when its call ends, before the client is answered.
    /// `revision` is that of the reply, or `None` if the call failed or was canceled, and may still have taken effect.
    pub fn changed(&mut self, now: Instant, change: &Change, revision: Option<i64>) {
        self.written = self.written.max(revision.unwrap_or(0));
        self.newest = self.newest.max(self.written);
        // A change of permissions creates no revision.
        if revision.is_none() || *change == Change::Permissions {
            self.unsettled_since = Some(now);
        }
        match change {
            Change::Ranges(ranges) => self.remove_overlapping(ranges),
            Change::AnyKey | Change::Permissions => self.remove_if(|_| true),
        }
    }

    /// Removes the replies from before `floor`, because a watch cannot continue them. Call this before a client learns that
    /// its watcher was compacted.
    pub fn compacted(&mut self, floor: i64) {
        self.written = self.written.max(floor);
        self.newest = self.newest.max(floor);
        self.remove_if(|entry| revision(&entry.reply) < floor);
    }

    /// The highest revision in any reply that has passed through this cache.
    #[must_use]
    pub fn newest(&self) -> i64 {
        self.newest
    }

    /// The number of cached replies.
    #[must_use]
    pub fn replies(&self) -> usize {
        self.entries.len()
    }

    fn remove(&mut self, name: &Name) {
        self.bytes -= self.entries.remove(name).map_or(0, |entry| entry.bytes);
    }

    /// Removes the replies that may have a key in one of the `changed` ranges.
    fn remove_overlapping(&mut self, changed: &[(Bytes, Bytes)]) {
        let mut outdated = BTreeSet::new();
        for (key, end) in changed {
            let from_key = self.entries.range(Name { key: key.clone(), ..Name::default() }..).map(|(name, _)| name);
            outdated.extend(from_key.take_while(|it| !it.is_range && overlap((&it.key, &[]), (key, end))).cloned());
        }
        let (mut keys, ranges): (Vec<_>, Vec<_>) = changed.iter().partition(|(_, end)| end.is_empty());
        keys.sort_unstable();
        for (name, entry) in self.entries.range(Name { is_range: true, ..Name::default() }..) {
            let nearest_key = keys.get(keys.partition_point(|(key, _)| *key < name.key));
            let mut candidates = nearest_key.into_iter().chain(&ranges);
            if candidates.any(|(key, end)| overlap((&name.key, &entry.range_end), (key, end))) {
                outdated.insert(name.clone());
            }
        }
        outdated.iter().for_each(|name| self.remove(name));
    }

    fn remove_if(&mut self, condition: impl Fn(&Entry) -> bool) {
        self.entries.retain(|_, entry| {
            let is_removed = condition(entry);
            self.bytes -= if is_removed { entry.bytes } else { 0 };
            !is_removed
        });
    }

    fn remove_older_half(&mut self) {
        let mut times: Vec<Instant> = self.entries.values().map(|entry| entry.asked_at).collect();
        let middle = times.len() / 2;
        let (_, &mut median, _) = times.select_nth_unstable(middle);
        self.remove_if(|entry| entry.asked_at <= median);
    }
}

fn revision(reply: &pb::RangeResponse) -> i64 {
    reply.header.map_or(0, |header| header.revision)
}

/// Whether two ranges, as requests have them, may have a key in common.
fn overlap(a: (&[u8], &[u8]), b: (&[u8], &[u8])) -> bool {
    let begins_before_end = |key: &[u8], (start, end): (&[u8], &[u8])| match end {
        [] => key <= start,
        [0] => true,
        end => key < end,
    };
    begins_before_end(a.0, b) && begins_before_end(b.0, a)
}

#[cfg(test)]
mod tests;
