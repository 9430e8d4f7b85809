//! Catch-up for watchers that are behind. One pass over the ring or the history serves many watchers at once.
//!
//! A pass continues where the previous pass ended, if any watcher waits at or after that revision. Only if there is no
//! such watcher does it restart from the watcher that is furthest behind. Otherwise clients that keep creating watchers
//! at old revisions could starve all other watchers.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::index::Index;
use super::ring::SharedEvents;
use super::watcher::{Watcher, WatcherState};
use super::{Delivered, Output, Previous, Response, RevisionLimits, WatchHub, WatcherId};
use crate::knob::Knob;
use crate::request::KeyValue;
use crate::store::RevisionEvents;
use crate::{Blob, JobId, Revision, StreamId, WatchId};

/// The maximum number of watchers that share one pass over the ring or one history read.
const GROUP_MAX: usize = 512;

/// A history read in progress.
#[derive(Clone, Debug)]
pub(super) struct HistoryRead {
    job: JobId,
    from: Revision,
    through: Revision,
    /// The watchers that wait for the read. Any that are no longer in [`WatcherState::Reading`] were canceled in the
    /// meantime.
    group: Vec<WatcherId>,
}

/// The keys that a group of watchers watches.
#[derive(Debug)]
pub struct WatchedKeys {
    pub(super) index: Index,
    pub(super) watchers: BTreeMap<WatcherId, Watcher>,
    pub(super) limits: RevisionLimits,
}

impl WatchedKeys {
    /// Whether the range of any watcher contains `key`.
    #[must_use]
    pub fn contains(&self, key: &Blob) -> bool {
        let mut is_watched = false;
        self.index.matches(key, &mut |_| is_watched = true);
        is_watched
    }
}

impl WatchHub {
    /// Returns the keys whose events the history read in progress must return. No watcher joins a read after its start.
    #[must_use]
    pub fn history_keys(&self) -> WatchedKeys {
        let (mut index, mut watchers) = (Index::new(0), BTreeMap::new());
        let group = self.reading.iter().flat_map(|reading| &reading.group);
        for (id, watcher) in group.filter_map(|id| self.watchers.get_key_value(id)) {
            index.insert(&watcher.range, *id);
            watchers.insert(*id, watcher.clone());
        }
        WatchedKeys { index, watchers, limits: self.limits }
    }

    /// Delivers published revisions to the synced watchers, and moves them to the ring. Watchers whose stream is full fall
    /// behind at their first event.
    pub(super) fn deliver_published(
        &mut self,
        revisions: &mut Vec<Arc<SharedEvents>>,
        previous: &dyn Previous,
        out: &mut Vec<Output>,
    ) {
        let mut matched = self.match_events(&self.index, revisions, previous);
        if revisions.len() > 1 {
            matched = in_revision_order(matched);
        }
        for (id, events) in matched {
            let [first, last] = [0, events.len() - 1].map(|at| events[at].revision());
            if self.watchers[&id].state != WatcherState::Synced {
                continue; // An earlier revision did not fit.
            }
            if !self.reserve(id, &events) {
                reach!(WatcherFallsBehind);
                self.set_state(id, WatcherState::Blocked, first);
            } else {
                self.deliver(id, last, events, out);
                self.watchers.get_mut(&id).expect("matched watchers exist").next = last.next();
            }
        }
        revisions.drain(..).for_each(|shared| self.ring.push(shared));
    }

    /// Makes one bounded pass over the ring for watchers that are behind, and starts a history read if some need one.
    pub(super) fn catch_up(&mut self, previous: &dyn Previous, out: &mut Vec<Output>) {
        let ring_from = self.ring.from();
        if self.reading.is_none() {
            let group = self.next_group((Revision(i64::MIN), ring_from), self.history_next);
            if let Some(&first) = group.first() {
                self.read_history(self.watchers[&first].next, group, out);
            }
        }
        let group = self.next_group((ring_from, Revision(i64::MAX)), self.ring_next);
        if let Some(first) = group.first() {
            let from = self.watchers[first].next;
            let bytes_max = self.config.history_bytes_max;
            let (revisions, through) = self.ring.read(from, self.revision, bytes_max, self.want_previous(&group));
            self.ring_next = through.next();
            self.deliver_pass(group, &revisions, through, previous, out);
        }
    }

    /// Whether another pass would make progress.
    pub(super) fn wants_pass(&self) -> bool {
        (self.reading.is_none() && !self.ready.is_empty()) || self.has_ready_in_ring()
    }

    pub(super) fn has_ready_in_ring(&self) -> bool {
        self.ready.last().is_some_and(|(next, _)| *next >= self.ring.from())
    }

    /// Handles the result of a history read.
    pub(super) fn history(
        &mut self,
        job: JobId,
        through: Revision,
        events: Vec<RevisionEvents>,
        previous: &dyn Previous,
        out: &mut Vec<Output>,
    ) {
        let reading = self.reading.take().expect("history is answered once");
        assert_eq!(job, reading.job, "history of another question");
        assert!(reading.from <= through, "history through {through} does not reach its start {}", reading.from);
        assert!(through <= reading.through, "history through {through} goes beyond {}", reading.through);
        let revisions: Vec<_> = events.into_iter().map(|events| Arc::new(SharedEvents::from(events))).collect();
        let group = self.still_reading(reading.group);
        self.history_next = through.next();
        self.deliver_pass(group, &revisions, through, previous, out);
    }

    /// Handles a history read whose start was compacted. Watchers that need compacted revisions are canceled, and the
    /// others are retried.
    pub(super) fn history_compacted(&mut self, job: JobId, compacted: Revision, out: &mut Vec<Output>) {
        let reading = self.reading.take().expect("history is answered once");
        assert_eq!(job, reading.job, "history of another question");
        assert!(reading.from < compacted, "{} is not below the floor {compacted}", reading.from);
        for id in self.still_reading(reading.group) {
            let next = self.watchers[&id].next;
            self.set_state(id, WatcherState::Ready, next);
        }
        self.raise_floor(compacted, out);
    }

    /// Cancels every watcher that needs a revision below the floor.
    pub(super) fn raise_floor(&mut self, compacted: Revision, out: &mut Vec<Output>) {
        self.compacted = self.compacted.max(compacted);
        while let Some(&(next, id)) = self.lagging.first()
            && next < self.compacted
        {
            reach!(WatcherCompacted);
            self.cancel_compacted(id, out);
        }
    }

    /// Handles a snapshot that moved the state to `revision`. The skipped revisions were never published, so the synced
    /// watchers that need them fall behind.
    pub(super) fn restored(&mut self, revision: Revision, compacted: Revision, out: &mut Vec<Output>) {
        assert!(revision >= self.revision, "restored from {} back to {revision}", self.revision);
        // Even at the same revision, the snapshot may replace a diverged state whose events were wrong.
        self.ring.reset(revision);
        if revision > self.revision {
            reach!(RestoreAheadOfWatchers if !self.watchers.is_empty());
            let unseen = self.revision.next();
            self.revision = revision;
            let synced = self.watchers.iter().filter(|(_, watcher)| watcher.state == WatcherState::Synced);
            let needs = synced.map(|(&id, watcher)| (id, watcher.next.max(unseen)));
            // A watcher that waits for a future revision stays synced.
            let behind: Vec<_> = needs.filter(|(_, next)| *next <= revision).collect();
            for (id, next) in behind {
                self.set_state(id, WatcherState::Ready, next);
            }
        }
        self.raise_floor(compacted, out);
    }

    fn read_history(&mut self, from: Revision, group: Vec<WatcherId>, out: &mut Vec<Output>) {
        for &id in &group {
            let next = self.watchers[&id].next;
            self.set_state(id, WatcherState::Reading, next);
        }
        reach!(HistoryRead);
        // The ring holds the later revisions. If it drops some in the meantime, the next read covers them.
        let through = Revision(self.ring.from().0 - 1);
        self.jobs = self.jobs.next();
        let (job, bytes_max, previous) = (self.jobs, self.config.history_bytes_max, self.want_previous(&group));
        self.reading = Some(HistoryRead { job, from, through, group });
        out.push(Output::ReadHistory { job, from, through, bytes_max, previous });
    }

    /// Selects the watchers for the next pass: ready watchers that need a revision in `from..to`, lowest revision
    /// first. The search starts at `next`, and wraps around to `from` if it finds none. Watchers whose stream is full
    /// are blocked instead of selected.
    fn next_group(&mut self, (from, to): (Revision, Revision), next: Revision) -> Vec<WatcherId> {
        let lowest = (StreamId(0), WatchId(i64::MIN));
        let waiting = |from: Revision| {
            self.ready.range((from, lowest)..(to, lowest)).take(Knob::WatchGroup.or(GROUP_MAX)).copied()
        };
        let mut found: Vec<_> = waiting(next.clamp(from, to)).collect();
        if found.is_empty() {
            found = waiting(from).collect();
        }
        let mut group = Vec::new();
        for (next, id) in found {
            if self.streams[&id.0].blocks(id.1) {
                self.set_state(id, WatcherState::Blocked, next);
            } else {
                group.push(id);
            }
        }
        group
    }

    /// Whether any watcher in `group` needs previous values.
    fn want_previous(&self, group: &[WatcherId]) -> bool {
        group.iter().any(|id| self.watchers[id].prev_kv)
    }

    fn still_reading(&self, mut group: Vec<WatcherId>) -> Vec<WatcherId> {
        let before = group.len();
        // A new watcher that reuses a canceled watcher's ID cannot be in this state, because only one read runs at a
        // time.
        group.retain(|id| self.watchers.get(id).is_some_and(|watcher| watcher.state == WatcherState::Reading));
        reach!(WatcherGoneWhileReading if group.len() < before);
        group
    }

    /// Delivers `revisions`, which must contain all watched changes up to `through`, to the watchers in `group`.
    fn deliver_pass(
        &mut self,
        group: Vec<WatcherId>,
        revisions: &[Arc<SharedEvents>],
        through: Revision,
        previous: &dyn Previous,
        out: &mut Vec<Output>,
    ) {
        let mut index = Index::new(0);
        for &id in &group {
            index.insert(&self.watchers[&id].range, id);
        }
        let mut collected: BTreeMap<_, _> = self.match_events(&index, revisions, previous).into_iter().collect();
        for id in group {
            if self.watchers[&id].next <= through
                && let Some(next) = self.send_batches(id, collected.remove(&id).unwrap_or_default(), through, out)
            {
                self.set_state(id, WatcherState::Blocked, next);
                continue;
            }
            let next = self.watchers[&id].next.max(through.next());
            self.set_state(id, if next > self.revision { WatcherState::Synced } else { WatcherState::Ready }, next);
        }
    }

    pub(super) fn deliver(&mut self, id: WatcherId, revision: Revision, events: Vec<Delivered>, out: &mut Vec<Output>) {
        let watcher = self.watchers.get_mut(&id).expect("matched watchers exist");
        watcher.active = self.now;
        if let Some(last) = events.last() {
            self.follow_ups.note_event(id, last.revision());
        }
        let response = Response { events, fragment: watcher.fragment, ..Response::to(id.1, revision) };
        self.send(id.0, response, out);
    }

    /// Returns the matching events in `revisions` for each watcher in `index`.
    fn match_events(
        &self,
        index: &Index,
        revisions: &[Arc<SharedEvents>],
        previous: &dyn Previous,
    ) -> Vec<(WatcherId, Vec<Delivered>)> {
        let mut found = BTreeMap::new();
        for shared in revisions {
            for event in &shared.events {
                let mut looked_up: Option<Option<Arc<KeyValue>>> = None;
                index.matches(&event.kv.key, &mut |id| {
                    let (watcher, events) = found.entry(id).or_insert_with(|| (&self.watchers[&id], Vec::new()));
                    if watcher.wants(event, shared.revision) {
                        let mut look_up =
                            || looked_up.get_or_insert_with(|| previous.previous(event).map(Arc::new)).clone();
                        let prev_kv = if watcher.prev_kv { look_up() } else { None };
                        events.push(Delivered { event: Arc::clone(event), prev_kv });
                    }
                });
            }
        }
        found.into_iter().map(|(id, (_, events))| (id, events)).filter(|(_, events)| !events.is_empty()).collect()
    }
}

/// Splits and sorts the events of watchers that share a stream, so that the stream's revisions ascend, as in etcd.
/// `matched` must be sorted by watcher.
fn in_revision_order(mut matched: Vec<(WatcherId, Vec<Delivered>)>) -> Vec<(WatcherId, Vec<Delivered>)> {
    let mut ordered = Vec::with_capacity(matched.len());
    for stream in matched.chunk_by_mut(|(a, _), (b, _)| a.0 == b.0) {
        if let [(id, events)] = stream {
            ordered.push((*id, core::mem::take(events)));
            continue;
        }
        let start = ordered.len();
        for (id, events) in stream {
            ordered.extend(events.chunk_by(Delivered::has_revision_of).map(|revision| (*id, revision.to_vec())));
        }
        ordered[start..].sort_by_key(|(_, events)| events[0].revision());
    }
    ordered
}
