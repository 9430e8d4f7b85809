//! The in-memory Raft log. It describes all entries after the compaction point and tracks which of them are durable.
//! The oldest entries may be [evicted](super::eviction).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use crate::entry::{Configuration, Entry, Payload};
use crate::operation::encoding::is_inspected_before_apply;
use crate::{LogIndex, Term, WriteId};

/// The fixed number of bytes that [`cost`] adds to the payload of each entry.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

/// Returns the approximate size of `entry` in bytes. It is used to enforce limits on messages and memory.
fn cost(entry: &Entry) -> u64 {
    let payload = match &entry.payload {
        Payload::Empty => 0,
        Payload::Command(command) => command.len(),
        Payload::Config(config) => 16 * (config.voters.len() + config.outgoing.len() + config.learners.len()),
    };
    ENTRY_OVERHEAD_BYTES + payload as u64
}

/// Returns the number of entries in `after + 1 ..= through`.
fn distance(after: LogIndex, through: LogIndex) -> usize {
    usize::try_from(through.0 - after.0).expect("the number of entries fits")
}

/// The entries after the compaction point. Their indexes are contiguous and their terms never decrease.
#[derive(Clone, Debug)]
pub(super) struct Log {
    /// The compaction point, which is the index just before the first entry.
    start: LogIndex,
    /// The term of the entry at `start`.
    start_term: Term,
    /// The running total of the entries' [`cost`] at each index in `start ..= last`. Only differences have a meaning.
    totals: VecDeque<u64>,
    /// The entries `evicted + 1 ..= last`.
    entries: VecDeque<Entry>,
    /// The evicted entries that the member may inspect before it applies them. They stay until they are applied.
    pinned: BTreeMap<LogIndex, Entry>,
    /// Consecutive entries that were read from the disk for the current step.
    loaded: Vec<Entry>,
    /// Each term that occurs after `start`, with the index of its first entry there, in ascending order.
    runs: VecDeque<(Term, LogIndex)>,
    /// The configurations, each with the index at which it becomes active, in ascending order. The first one is the
    /// configuration that is active at `start`, so the list is never empty.
    configs: VecDeque<(LogIndex, Configuration)>,
    /// The highest index up to which this log is on stable storage. `durable <= last`. It is below `start` only while a
    /// snapshot's record is being written.
    durable: LogIndex,
    /// Each pending write, with the index up to which the log is durable once that write completes. Both values ascend.
    unpersisted: VecDeque<(WriteId, LogIndex)>,
    /// The applied index. `start <= applied <= durable`, except while a snapshot's record is being written.
    applied: LogIndex,
}

impl Log {
    /// Creates a log from entries recovered from disk, which are all durable.
    pub(super) fn new(start: LogIndex, start_term: Term, config: Configuration, entries: Vec<Entry>) -> Self {
        let mut log = Self {
            start,
            start_term,
            entries: VecDeque::with_capacity(entries.len()),
            totals: VecDeque::from([0]),
            pinned: BTreeMap::new(),
            loaded: Vec::new(),
            runs: VecDeque::new(),
            configs: VecDeque::from([(start, config)]),
            durable: start,
            unpersisted: VecDeque::new(),
            applied: start,
        };
        log.extend_durable(entries);
        log
    }

    /// Appends those of the recovered `entries` that follow the last entry.
    pub(super) fn extend_durable(&mut self, entries: Vec<Entry>) {
        let last = self.last();
        for entry in entries.into_iter().skip_while(|entry| entry.index <= last) {
            self.append(entry, WriteId(0));
        }
        self.persisted(WriteId(0));
    }

    /// Returns the compaction point, which is the index just before the first entry.
    pub(super) fn start(&self) -> LogIndex {
        self.start
    }

    /// Returns the index of the last entry, or the compaction point if there are no entries.
    pub(super) fn last(&self) -> LogIndex {
        LogIndex(self.start.0 + self.totals.len() as u64 - 1)
    }

    /// Returns the index of the last evicted entry, or the compaction point if no entry is evicted.
    pub(super) fn evicted(&self) -> LogIndex {
        LogIndex(self.last().0 - self.entries.len() as u64)
    }

    /// Returns the term of the last entry, or of the compaction point if there are no entries.
    pub(super) fn last_term(&self) -> Term {
        self.runs.back().map_or(self.start_term, |(term, _)| *term)
    }

    /// Returns the highest index up to which the log is on stable storage.
    pub(super) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Returns the applied index.
    pub(super) fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the total [`cost`] of the applied entries that are not compacted.
    pub(super) fn applied_bytes(&self) -> u64 {
        self.bytes_between(self.start, self.applied)
    }

    /// Returns the total [`cost`] of the entries `after + 1 ..= through`.
    pub(super) fn bytes_between(&self, after: LogIndex, through: LogIndex) -> u64 {
        self.totals[distance(self.start, through)] - self.totals[distance(self.start, after)]
    }

    /// Returns the index at which the entries from `first` on reach a total [`cost`] of `bytes`. The result is at least
    /// `first`, and at most the last index.
    pub(super) fn index_reaching(&self, first: LogIndex, bytes: u64) -> LogIndex {
        let goal = self.totals[distance(self.start, first) - 1].saturating_add(bytes);
        LogIndex(self.start.0 + self.totals.partition_point(|total| *total < goal) as u64).clamp(first, self.last())
    }

    /// Returns the latest configuration. A configuration is active as soon as it is appended, even before it is
    /// committed. (Raft §6)
    pub(super) fn config(&self) -> &Configuration {
        &self.configs.back().expect("the log always has a configuration").1
    }

    /// Returns the index of the latest configuration. If the log was created or restored with that configuration, this
    /// is the index at which the log then started, which is 0 in a new cluster.
    pub(super) fn config_index(&self) -> LogIndex {
        self.configs.back().expect("the log always has a configuration").0
    }

    /// Returns the configuration that is active at `index`, and the index at which it became active. `index` must not
    /// be before the compaction point.
    pub(super) fn config_at(&self, index: LogIndex) -> &(LogIndex, Configuration) {
        let found = self.configs.iter().rev().find(|(from, _)| *from <= index);
        found.expect("the first configuration is active from the start")
    }

    /// Replaces the initial configuration. The log must have no entries.
    pub(super) fn set_initial(&mut self, config: Configuration) {
        assert!(self.last() == self.start, "bootstrap with a non-empty log, last index {}", self.last());
        self.configs = VecDeque::from([(self.start, config)]);
    }

    /// Replaces the configuration that is active at the compaction point.
    pub(super) fn replace_first_config(&mut self, config: Configuration) {
        self.configs[0].1 = config;
    }

    /// Returns the term at `index`, or `None` if `index` is before the compaction point or after the last entry.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.start {
            return Some(self.start_term);
        }
        let run = self.runs.partition_point(|(_, first)| *first <= index).checked_sub(1)?;
        (index <= self.last()).then(|| self.runs[run].0)
    }

    /// Returns the entry at `index` if it is in memory.
    pub(super) fn get(&self, index: LogIndex) -> Option<&Entry> {
        let offset = |first: LogIndex| usize::try_from(index.0.checked_sub(first.0)?).ok();
        match offset(self.evicted().next()) {
            Some(offset) => self.entries.get(offset),
            None => self.pinned.get(&index).or_else(|| self.loaded.get(offset(self.loaded.first()?.index)?)),
        }
    }

    /// Returns the entries after `index` that are pinned or not evicted, in order.
    pub(super) fn entries_after(&self, index: LogIndex) -> impl DoubleEndedIterator<Item = &Entry> {
        let skipped = distance(self.evicted(), index.clamp(self.evicted(), self.last()));
        self.pinned.range(index.next()..).map(|(_, entry)| entry).chain(self.entries.range(skipped..))
    }

    /// Returns the number of evicted entries that stay in memory until they are applied.
    pub(super) fn pinned_count(&self) -> u64 {
        self.pinned.len() as u64
    }

    /// Evicts the oldest entry in memory, which must be committed and durable.
    pub(super) fn evict_oldest(&mut self) {
        let entry = self.entries.pop_front().expect("the caller has found an entry to evict");
        if entry.index > self.applied && is_inspected_before_apply(&entry) {
            self.pinned.insert(entry.index, entry);
        }
    }

    /// Frees the capacity that a burst of entries has left unused.
    pub(super) fn release_spare_capacity(&mut self) {
        if self.entries.capacity() > 8 * self.entries.len() {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Replaces the entries that were read from the disk. Those that have been compacted meanwhile are dropped.
    pub(super) fn set_loaded(&mut self, mut entries: Vec<Entry>) {
        entries.retain(|entry| entry.index > self.start);
        for entry in &entries {
            assert!(self.term(entry.index) == Some(entry.term), "the disk has another entry {}", entry.index);
        }
        self.loaded = entries;
    }

    /// Returns the highest index that is at most `index` and whose term is at most `term`. This lets a leader and a
    /// follower skip whole terms when they look for the point where their logs match. (Raft §5.3; etcd:
    /// findConflictByTerm)
    ///
    /// Returns the compaction point if no entry qualifies, and `index` itself if it is at or before the compaction
    /// point.
    pub(super) fn find_by_term(&self, index: LogIndex, term: Term) -> LogIndex {
        let index = index.min(self.last());
        if index <= self.start {
            return index;
        }
        let later = self.runs.partition_point(|(run, _)| *run <= term);
        // The result must precede the first entry whose term is higher than `term`.
        let end = self.runs.get(later).map_or(self.last(), |(_, first)| LogIndex(first.0 - 1));
        index.min(end)
    }

    /// Returns entries starting at `from` with a total [`cost`] of at most `bytes_max`, and that total. The first entry
    /// is included even if it exceeds the limit. The result ends before an entry that is not in memory.
    /// Commands are shared, not copied.
    pub(super) fn slice(&self, from: LogIndex, bytes_max: u64) -> (Vec<Entry>, u64) {
        assert!(from > self.start, "entry {from} is compacted, the log starts after {}", self.start);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in (from.0..).map_while(|index| self.get(LogIndex(index))) {
            let cost = cost(entry);
            if !entries.is_empty() && bytes + cost > bytes_max {
                break;
            }
            bytes += cost;
            entries.push(entry.clone());
        }
        (entries, bytes)
    }

    /// Returns the entries `from ..= to`, or those before the first one that is not in memory.
    /// Commands are shared, not copied.
    pub(super) fn range(&self, from: LogIndex, to: LogIndex) -> Vec<Entry> {
        assert!(from > self.start, "entry {from} is compacted, the log starts after {}", self.start);
        assert!(to <= self.last(), "entry {to} is beyond the last, {}", self.last());
        let mut entries = Vec::with_capacity(self.get(from).map_or(0, |_| distance(from, to.next())));
        entries.extend((from.0..=to.0).map_while(|index| self.get(LogIndex(index))).cloned());
        entries
    }

    /// Appends `entry`, which becomes durable when `write` completes.
    pub(super) fn append(&mut self, entry: Entry, write: WriteId) {
        assert!(entry.index == self.last().next(), "entry {} appended after {}", entry.index, self.last());
        assert!(entry.term >= self.last_term(), "term {} appended after {}", entry.term, self.last_term());
        if entry.term > self.last_term() || self.runs.is_empty() {
            self.runs.push_back((entry.term, entry.index));
        }
        if let Payload::Config(config) = &entry.payload {
            self.configs.push_back((entry.index, config.clone()));
        }
        match self.unpersisted.back_mut() {
            Some((last, to)) if *last == write => *to = entry.index,
            _ => self.unpersisted.push_back((write, entry.index)),
        }
        self.totals.push_back(self.totals[self.totals.len() - 1] + cost(&entry));
        self.entries.push_back(entry);
    }

    /// Removes the entry at `from` and all later entries. Configurations among them stop being active, and pending
    /// writes no longer make the removed indexes durable.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        assert!(from > self.applied, "truncated at {from}, but {} is applied", self.applied);
        let keep = LogIndex(from.0 - 1);
        while self.last() > keep {
            self.entries.pop_back().expect("uncommitted entries are in memory");
            self.totals.pop_back();
        }
        while self.runs.back().is_some_and(|(_, first)| *first > keep) {
            self.runs.pop_back();
        }
        self.durable = self.durable.min(keep);
        for (_, to) in &mut self.unpersisted {
            *to = (*to).min(keep);
        }
        while self.configs.back().is_some_and(|(index, _)| *index > keep) {
            self.configs.pop_back();
        }
    }

    /// Records that all writes up to and including `write` are durable.
    pub(super) fn persisted(&mut self, write: WriteId) {
        while self.unpersisted.front().is_some_and(|(first, _)| *first <= write) {
            let (_, to) = self.unpersisted.pop_front().expect("checked above");
            self.durable = self.durable.max(to);
        }
    }

    /// Returns the pending write that makes `index` durable, or `None` if `index` is already durable.
    pub(super) fn write_of(&self, index: LogIndex) -> Option<WriteId> {
        if index <= self.durable {
            return None;
        }
        let found = self.unpersisted.iter().find(|(_, to)| *to >= index);
        Some(found.expect("an entry that is not durable has a pending write").0)
    }

    /// Replaces the whole log with a snapshot whose last entry is at `index`. The log counts as durable only once
    /// `write` completes.
    pub(super) fn restore(&mut self, index: LogIndex, term: Term, config: Configuration, write: WriteId) {
        *self = Self::new(index, term, config, Vec::new());
        self.applied = index;
        self.durable = LogIndex(0);
        self.unpersisted.push_back((write, index));
    }

    /// Records that all entries up to `index` have been applied.
    pub(super) fn set_applied(&mut self, index: LogIndex) {
        assert!(index <= self.durable, "applied {index}, but only {} is durable", self.durable);
        self.applied = self.applied.max(index);
        while let Some(first) = self.pinned.first_entry().filter(|first| *first.key() <= index) {
            first.remove();
        }
    }

    /// Returns the index to compact to in order to keep at most `entries` applied entries and at most `bytes` bytes of
    /// them. The result is never after `limit`.
    ///
    /// Returns `None` until one of the two limits is exceeded by about 10%, so that entries are compacted in batches.
    pub(super) fn compaction_point(&self, entries: u64, bytes: u64, limit: LogIndex) -> Option<LogIndex> {
        let limit = limit.min(self.applied);
        let mut point = LogIndex(self.applied.0.saturating_sub(entries)).min(limit);
        let too_many = point.0.saturating_sub(self.start.0) >= (entries / 10).max(1);
        let too_big = self.applied_bytes() > bytes.saturating_add(bytes / 10);
        if too_big {
            point = point.max(self.index_reaching(self.start.next(), self.applied_bytes() - bytes).min(limit));
        }
        ((too_many || too_big) && point > self.start).then_some(point)
    }

    /// Discards the entries up to and including `index`, which must have been applied.
    pub(super) fn compact(&mut self, index: LogIndex) {
        assert!(index > self.start, "compacted at {index}, but the log starts after {}", self.start);
        assert!(index <= self.applied, "compacted at {index}, but only {} is applied", self.applied);
        self.start_term = self.term(index).expect("an applied index above the start has a term");
        self.entries.drain(..distance(self.evicted().min(index), index));
        self.totals.drain(..distance(self.start, index));
        self.start = index;
        while self.runs.get(1).is_some_and(|(_, first)| first.0 <= index.0 + 1) {
            self.runs.pop_front();
        }
        match (self.last() == index, self.runs.front_mut()) {
            (true, _) => self.runs.clear(),
            (false, Some((_, first))) => *first = (*first).max(index.next()),
            (false, None) => unreachable!("every entry is in a run"),
        }
        while self.configs.get(1).is_some_and(|(from, _)| *from <= index) {
            self.configs.pop_front();
        }
    }

    /// Asserts that the entries are contiguous and that the fields derived from them are consistent. This takes O(n)
    /// time.
    pub(super) fn check_deep(&self) {
        let evicted = self.evicted();
        assert!(self.pinned.keys().all(|it| self.applied < *it && *it <= evicted), "an entry is pinned needlessly");
        let mut last = (self.term(evicted).expect("evicted entries keep their terms"), evicted);
        let mut runs: Vec<_> = self.runs.iter().copied().filter(|(_, first)| *first <= evicted).collect();
        let mut configs = 1 + self.configs.iter().filter(|(index, _)| self.start < *index && *index <= evicted).count();
        for entry in &self.entries {
            assert!(entry.index == last.1.next(), "entry {} does not follow {}", entry.index, last.1);
            assert!(entry.term >= last.0, "term {} < previous term {}", entry.term, last.0);
            if runs.last().is_none_or(|(term, _)| *term != entry.term) {
                runs.push((entry.term, entry.index));
            }
            if let Payload::Config(config) = &entry.payload {
                assert!(
                    *self.config_at(entry.index) == (entry.index, config.clone()),
                    "configuration {} is not tracked",
                    entry.index
                );
                configs += 1;
            }
            assert_eq!(self.bytes_between(last.1, entry.index), cost(entry), "the size of entry {}", entry.index);
            last = (entry.term, entry.index);
        }
        assert!(self.runs.iter().eq(runs.iter()), "runs are {:?}, not {runs:?}", self.runs);
        assert!(self.configs.len() == configs, "{} configurations, not {configs}", self.configs.len());
        assert!(self.durable <= self.last(), "durable {} > last {}", self.durable, self.last());
        let to = self.unpersisted.back().map_or(self.durable, |(_, to)| *to);
        assert!(to.max(self.durable) == self.last(), "writes end at {to}, but the log ends at {}", self.last());
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;
    use crate::Blob;

    fn log(terms: &[u64]) -> Log {
        let entry = |(n, term): (usize, &u64)| Entry {
            term: Term(*term),
            index: LogIndex(n as u64 + 1),
            payload: Payload::Command(Blob::from("x")),
        };
        Log::new(LogIndex(0), Term(0), Configuration::default(), terms.iter().enumerate().map(entry).collect())
    }

    #[test]
    fn whole_terms_are_skipped_when_looking_for_a_common_entry() {
        let log = log(&[1, 1, 4, 4, 5, 5, 6, 6, 6]);
        assert_eq!(log.find_by_term(LogIndex(9), Term(4)), LogIndex(4));
        assert_eq!(log.find_by_term(LogIndex(9), Term(3)), LogIndex(2));
        assert_eq!(log.find_by_term(LogIndex(3), Term(9)), LogIndex(3));
        assert_eq!(log.find_by_term(LogIndex(99), Term(9)), LogIndex(9));
        assert_eq!(log.find_by_term(LogIndex(9), Term(0)), LogIndex(0));
    }

    #[test]
    fn truncation_and_compaction_keep_terms_and_durability_right() {
        let mut log = log(&[1, 1, 2, 2]);
        log.append(Entry { term: Term(3), index: LogIndex(5), payload: Payload::Empty }, WriteId(1));
        assert_eq!(log.write_of(LogIndex(5)), Some(WriteId(1)));
        log.truncate(LogIndex(4));
        log.append(Entry { term: Term(4), index: LogIndex(4), payload: Payload::Empty }, WriteId(2));
        log.check_deep();
        log.persisted(WriteId(1));
        assert_eq!(log.durable(), LogIndex(3), "the first write's entries after index 3 were truncated");
        log.persisted(WriteId(2));
        assert_eq!(log.durable(), LogIndex(4));
        log.set_applied(LogIndex(4));
        for point in 1..=4 {
            log.compact(LogIndex(point));
            log.check_deep();
            assert_eq!(log.last(), LogIndex(4));
        }
        assert_eq!(log.last_term(), Term(4));
    }

    #[test]
    fn compaction_waits_for_a_tenth_and_obeys_both_limits() {
        let mut log = log(&vec![1; 100]);
        log.set_applied(LogIndex(58));
        assert_eq!(log.compaction_point(50, u64::MAX, LogIndex(100)), Some(LogIndex(8)));
        assert_eq!(log.compaction_point(54, u64::MAX, LogIndex(100)), None, "4 of 54 are too few");
        assert_eq!(log.compaction_point(0, u64::MAX, LogIndex(7)), Some(LogIndex(7)));
        assert_eq!(log.compaction_point(1000, 33 * 10, LogIndex(100)), Some(LogIndex(48)));
        assert_eq!(log.compaction_point(1000, u64::MAX, LogIndex(100)), None);
    }
}
