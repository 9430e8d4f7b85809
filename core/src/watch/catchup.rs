//! Catching up: passes over the ring or over history serve many watchers at once that are behind.
//!
//! A pass goes on where the last one ended, if a watcher waits there or after it. Only when none does, the next pass
//! begins with the watcher that is furthest behind. Otherwise clients that keep starting watchers at old revisions
//! would hold up all others forever.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::index::Index;
use super::ring::SharedEvents;
use super::watcher::WatcherState;
use super::{Delivered, Output, Previous, Response, WatchHub, WatcherId};
use crate::request::KeyValue;
use crate::store::RevisionEvents;
use crate::{JobId, Revision, StreamId, WatchId};

/// Watchers that share one pass over the ring or one history read.
const GROUP_MAX: usize = 512;

/// A history read under way.
#[derive(Clone, Debug)]
pub(super) struct HistoryRead {
    job: JobId,
    from: Revision,
    through: Revision,
    /// The watchers that wait for it. Those no longer in [`WatcherState::Reading`] were cancelled meanwhile.
    group: Vec<WatcherId>,
}

impl WatchHub {
    /// Delivers published revisions to the synced watchers, and moves them to the ring. Watchers whose stream is full fall
    /// behind at their first event.
    pub(super) fn deliver_published(
        &mut self,
        revisions: &mut Vec<Arc<SharedEvents>>,
        previous: &dyn Previous,
        out: &mut Vec<Output>,
    ) {
        for (id, events) in self.match_events(&self.index, revisions, previous) {
            let [first, last] = [0, events.len() - 1].map(|at| events[at].event.kv.mod_revision);
            if self.streams[&id.0].is_full() {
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

    /// Whether another pass would do something.
    pub(super) fn wants_pass(&self) -> bool {
        let in_ring = (self.ring.from(), (StreamId(0), WatchId(i64::MIN)));
        (self.reading.is_none() && !self.ready.is_empty()) || self.ready.range(in_ring..).next().is_some()
    }

    /// Answer to a history read.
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

    /// The start of a history read is compacted: cancels the watchers that need compacted revisions; the others try
    /// again.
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

    /// A snapshot moved the state to `revision`. The revisions between were not published, so synced watchers that want
    /// them are behind now.
    pub(super) fn restored(&mut self, revision: Revision, compacted: Revision, out: &mut Vec<Output>) {
        assert!(revision >= self.revision, "restored from {} back to {revision}", self.revision);
        if revision > self.revision {
            reach!(RestoreAheadOfWatchers if !self.watchers.is_empty());
            let unseen = self.revision.next();
            self.revision = revision;
            self.ring.reset(revision);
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
        // The ring has the later revisions. Those it drops meanwhile are for the next read.
        let through = Revision(self.ring.from().0 - 1);
        self.jobs = self.jobs.next();
        let (job, bytes_max, previous) = (self.jobs, self.config.history_bytes_max, self.want_previous(&group));
        self.reading = Some(HistoryRead { job, from, through, group });
        out.push(Output::ReadHistory { job, from, through, bytes_max, previous });
    }

    /// The watchers for the next pass: ready ones that need a revision in `from..to`, lowest first, beginning at `next`
    /// or, if there are none from there on, at `from`. Those whose stream is full are blocked instead.
    fn next_group(&mut self, (from, to): (Revision, Revision), next: Revision) -> Vec<WatcherId> {
        let lowest = (StreamId(0), WatchId(i64::MIN));
        let waiting = |from: Revision| self.ready.range((from, lowest)..(to, lowest)).take(GROUP_MAX).copied();
        let mut found: Vec<_> = waiting(next.clamp(from, to)).collect();
        if found.is_empty() {
            found = waiting(from).collect();
        }
        let mut group = Vec::new();
        for (next, id) in found {
            if self.streams[&id.0].is_full() {
                self.set_state(id, WatcherState::Blocked, next);
            } else {
                group.push(id);
            }
        }
        group
    }

    /// Whether a pass for `group` also loads previous states.
    fn want_previous(&self, group: &[WatcherId]) -> bool {
        group.iter().any(|id| self.watchers[id].prev_kv)
    }

    fn still_reading(&self, mut group: Vec<WatcherId>) -> Vec<WatcherId> {
        let before = group.len();
        // A new watcher with the ID of a cancelled one cannot be in this state, since there is one read at a time.
        group.retain(|id| self.watchers.get(id).is_some_and(|watcher| watcher.state == WatcherState::Reading));
        reach!(WatcherGoneWhileReading if group.len() < before);
        group
    }

    /// Delivers `revisions`, which are all changes up to `through`, to the watchers of `group`.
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
            if let Some(events) = collected.remove(&id) {
                if self.streams[&id.0].is_full() {
                    reach!(WatcherFallsBehindAgain);
                    self.set_state(id, WatcherState::Blocked, events[0].event.kv.mod_revision);
                    continue;
                }
                self.deliver(id, self.revision, events, out);
            }
            let next = self.watchers[&id].next.max(through.next());
            self.set_state(id, if next > self.revision { WatcherState::Synced } else { WatcherState::Ready }, next);
        }
    }

    fn deliver(&mut self, id: WatcherId, revision: Revision, events: Vec<Delivered>, out: &mut Vec<Output>) {
        let watcher = self.watchers.get_mut(&id).expect("matched watchers exist");
        watcher.active = self.now;
        let response = Response { events, fragment: watcher.fragment, ..Response::to(id.1, revision) };
        self.send(id.0, response, out);
    }

    /// The events of `revisions` that the watchers of `index` want, by watcher.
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
