//! Bounds the memory of the log, however long it grows.
//!
//! An entry is *settled* once it is committed and on this member's disk, because it can then no longer change. If the
//! settled entries exceed the memory limit, the oldest ones are *evicted*: the log keeps only their terms and sizes. When
//! a follower or the applier needs such entries, Raft requests them from the write-ahead log, and holds them for one step.
//!
//! Below the limit, an entry is evicted once it is old, unless an active follower lacks it. The log's memory
//! therefore follows the write rate.
//!
//! An instance from [`Raft::new`] has no limit, so it never requests a read.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::Raft;
use super::log::Log;
use crate::entry::{Entry, Recovered};
use crate::knob::Knob;
use crate::{Instant, LogIndex, NodeId, Term, WriteId};

/// The size limit of one read, because writes to the log wait for it.
const READ_BYTES_MAX: u64 = 4 << 20;
/// The lowest value of [`Raft::kept_entries_max`].
const KEPT_ENTRIES_MIN: u64 = 1_000_000;
/// An applied entry is *old* after one to two of these intervals. The longer one applies to the last
/// [`super::Config::catchup_entries`], so that a follower catches up from memory after a restart or a failover.
const AGE_INTERVAL: Duration = Duration::from_secs(1);
const CATCHUP_AGE_INTERVAL: Duration = Duration::from_secs(15);
/// Old entries may use the memory limit divided by this number, and at least [`OLD_BYTES_MIN`].
const OLD_PART: u64 = 128;
const OLD_BYTES_MIN: u64 = 16 << 10;

/// A request for the settled entries `first ..= last` from the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRead {
    /// The index of the first entry.
    pub first: LogIndex,
    /// The index of the last entry.
    pub last: LogIndex,
}

/// A consumer of evicted entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    /// This member's applier.
    Applier,
    /// A follower of this leader.
    Follower(NodeId),
}

/// The memory limit, and the reads that it has made necessary.
#[derive(Clone, Debug)]
pub(super) struct Eviction {
    /// The limit on the settled entries in memory, and separately on the entries that the applier has not finished.
    pub(super) memory_bytes: u64,
    /// The entries that the latest step would have passed on if they had been in memory.
    wanted: Vec<(Reader, LogRead)>,
    /// The unanswered reads with their start times. Each reader has at most one.
    pending: BTreeMap<Reader, (LogRead, Instant)>,
    /// For each of the two intervals, the time at which the entries up to an index become old.
    aging: [(Instant, LogIndex); 2],
}

crate::at_rest! {
    Eviction {
        temporary: wanted, pending;
        lasting: memory_bytes, aging;
    }
}

impl Eviction {
    pub(super) fn new(memory_bytes: u64) -> Self {
        Self { memory_bytes, wanted: Vec::new(), pending: BTreeMap::new(), aging: [(Instant(0), LogIndex(0)); 2] }
    }

    pub(super) fn begin_step(&mut self) {
        self.wanted.clear();
    }

    /// Notes that `reader` has room for `bytes` of entries, starting with the evicted entry at `first`.
    ///
    /// The read includes entries up to `settled` that are still in memory, because new writes may evict them before it ends.
    /// Otherwise the reader would need one read after another, and stay behind by the memory limit while clients write.
    pub(super) fn want(&mut self, reader: Reader, log: &Log, first: LogIndex, settled: LogIndex, bytes: u64) {
        let readable = settled.max(log.evicted());
        let last = log.index_reaching(first, bytes.min(Knob::LogReadBytes.or(READ_BYTES_MAX))).min(readable);
        reach!(EvictedForFollower if reader != Reader::Applier);
        self.wanted.push((reader, LogRead { first, last }));
    }
}

/// The content of a starting member's write-ahead log.
#[derive(Debug)]
pub struct StoredLog {
    /// The oldest entries, and the memory limit.
    pub prefix: EvictedPrefix,
    /// The entries after `prefix`, and the other records.
    pub recovered: Recovered,
}

/// Keeps all entries in memory, so that the driver never has to read them back.
impl From<Recovered> for StoredLog {
    fn from(recovered: Recovered) -> Self {
        Self { prefix: EvictedPrefix::new(&recovered, u64::MAX), recovered }
    }
}

/// The oldest entries of a starting member's log, which are evicted as they are read.
#[derive(Debug)]
pub struct EvictedPrefix {
    pub(super) log: Log,
    pub(super) memory_bytes: u64,
}

impl EvictedPrefix {
    /// Creates an empty prefix of `recovered`, for a log that keeps `memory_bytes` of settled entries in memory.
    #[must_use]
    pub fn new(recovered: &Recovered, memory_bytes: u64) -> Self {
        let log = Log::new(recovered.start_index, recovered.start_term, recovered.config.clone(), Vec::new());
        Self { log, memory_bytes }
    }

    /// Adds the next entry, which must be committed. `applied` is the index of the member's applied state.
    pub fn push(&mut self, entry: Entry, applied: LogIndex) {
        let index = entry.index;
        self.log.append(entry, WriteId(0));
        self.log.persisted(WriteId(0));
        self.log.set_applied(applied.min(index));
        self.log.evict_oldest();
    }

    /// Returns the unapplied entries that stay in memory because they concern members or leases.
    pub fn pinned(&self) -> impl Iterator<Item = &Entry> {
        self.log.entries_after(self.log.start())
    }
}

impl Raft {
    /// Returns the term at `index`, even if that entry is evicted or is the last compacted one.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term(index)
    }

    /// Returns the entries after `index` that are in memory, in order. They include all unapplied entries that concern
    /// members, leases or etcd's v2 data.
    pub fn entries_after(&self, index: LogIndex) -> impl DoubleEndedIterator<Item = &Entry> {
        self.log.entries_after(index)
    }

    /// Returns the limit on the size of the settled entries in memory.
    #[must_use]
    pub fn log_memory_bytes(&self) -> u64 {
        self.eviction.memory_bytes
    }

    pub(crate) fn limit_log_memory(&mut self, bytes: u64) {
        self.eviction.memory_bytes = bytes;
    }

    /// Returns the size of the settled entries that have not been passed to the applier yet.
    #[must_use]
    pub fn unemitted_bytes(&self) -> u64 {
        self.log.bytes_between(self.emitted, self.settled)
    }

    /// Returns the evicted entry that `reader` would have received in the latest step, if there is one.
    #[must_use]
    pub fn awaited_by(&self, reader: Reader) -> Option<LogIndex> {
        self.eviction.wanted.iter().find(|(other, _)| *other == reader).map(|(_, read)| read.first)
    }

    /// Returns a read that the driver must start, if there is another one.
    pub(crate) fn next_log_read(&mut self) -> Option<LogRead> {
        let Eviction { wanted, pending, .. } = &mut self.eviction;
        let &(reader, read) = wanted.iter().find(|(reader, _)| !pending.contains_key(reader))?;
        pending.insert(reader, (read, self.now));
        Some(read)
    }

    /// Makes the result of `read` available to the next step.
    pub(crate) fn log_read(&mut self, read: LogRead, entries: Vec<Entry>) {
        let pending = &mut self.eviction.pending;
        if let Some((&reader, _)) = pending.iter().find(|(_, (other, _))| *other == read) {
            pending.remove(&reader);
        }
        reach!(LogReadCompacted if read.first <= self.log.start());
        self.log.set_loaded(entries);
    }

    /// Returns the start time of the oldest unanswered read for a follower.
    #[must_use]
    pub fn oldest_read_for_follower(&self) -> Option<Instant> {
        let reads = self.eviction.pending.iter().filter(|(reader, _)| **reader != Reader::Applier);
        reads.map(|(_, (_, began))| *began).min()
    }

    /// Returns the limit on the number of entries that are kept for a slow follower or applier. It is needed because an
    /// evicted entry still takes eight bytes.
    pub(super) fn kept_entries_max(&self) -> u64 {
        (self.eviction.memory_bytes / 8).max(Knob::KeptEntries.or(KEPT_ENTRIES_MIN))
    }

    /// Drops the entries that were read for this step, and evicts those beyond the limit. The last settled entry stays,
    /// because it shows whether a cluster has switched from etcd.
    pub(super) fn evict_entries(&mut self) {
        self.log.set_loaded(Vec::new());
        let Eviction { memory_bytes, aging, .. } = self.eviction;
        self.evict_before(self.settled, memory_bytes);
        let now = self.now;
        for (at, (_, old)) in aging.into_iter().enumerate().filter(|(_, (due, _))| now >= *due) {
            let peers = self.leader.iter().flat_map(|leader| leader.peers.values());
            let matched = peers.filter(|it| it.is_recently_active(self.now, &self.config)).map(|it| it.matched);
            let unneeded = matched.fold(old.min(self.settled), LogIndex::min);
            self.evict_before(unneeded, (memory_bytes / OLD_PART).max(Knob::OldEntryBytes.or(OLD_BYTES_MIN)));
            self.log.release_spare_capacity();
            let (interval, kept) =
                [(AGE_INTERVAL, self.config.catchup_entries), (Knob::CatchupAgeMicros.or(CATCHUP_AGE_INTERVAL), 0)][at];
            self.eviction.aging[at] = (now + interval, LogIndex(self.log.applied().0.saturating_sub(kept)));
        }
    }

    /// Evicts entries before the settled index `last`, until those up to `last` take at most `bytes_max`.
    fn evict_before(&mut self, last: LogIndex, bytes_max: u64) {
        let log = &mut self.log;
        while log.evicted().next() < last && log.bytes_between(log.evicted(), last) > bytes_max {
            log.evict_oldest();
        }
    }
}
