//! Tells a waiting cache about new revisions before it asks again.
//!
//! To serve a consistent read, a cache such as Kubernetes' waits until its watcher has reached the store's revision. It
//! requests progress at most every 100 ms. After a request, the stream's watchers with `progress_notify` therefore get
//! *follow-ups* for a short time: progress notifications for the new revisions. This works whichever member has served the
//! read, and a store without writes sends nothing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::stream::watchers_of;
use super::{Output, Response, WatchHub, WatcherId};
use crate::{Instant, Revision, StreamId, WatchId};

/// A watcher gets follow-ups for this long after a request. That outlasts the pause between two requests of Kubernetes.
pub const FOLLOW_UP_TIME: Duration = Duration::from_millis(200);
/// Follow-ups are at least this far apart.
pub const FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(4);
/// A stream with more watchers gets no follow-ups, because each watcher needs its own message. A cache has only one.
pub const FOLLOW_UP_WATCHERS_MAX: usize = 8;
/// At most this many watchers get follow-ups at a time, which bounds their cost for any clients.
const AWAITING_MAX: usize = 64;
/// A watcher with this ID gets no follow-ups. The proxy uses it, because its regular requests mean that nobody waits.
pub const POLLED_WATCH: WatchId = WatchId(i64::MAX - 1);

/// The watchers that get follow-ups. One timer serves all of them.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowUps {
    watchers: BTreeMap<WatcherId, Awaiting>,
    /// The hub's revision in the latest round of follow-ups.
    revision: Revision,
    /// The earliest time of the next round.
    next: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Awaiting {
    until: Instant,
    /// The latest revision that the client knows its watcher to have reached.
    known: Revision,
}

impl FollowUps {
    /// Returns the time of the next round, if the hub is at `revision`.
    pub(super) fn deadline(&self, revision: Revision) -> Instant {
        if self.watchers.is_empty() || revision <= self.revision { Instant::FAR } else { self.next }
    }

    /// Records that an event has told a watcher of `revision`.
    pub(super) fn note_event(&mut self, id: WatcherId, revision: Revision) {
        self.watchers.entry(id).and_modify(|awaiting| awaiting.known = revision);
    }

    /// Records that a watcher has caught up, because it may have missed the latest round.
    pub(super) fn note_synced(&mut self, id: WatcherId) {
        if self.watchers.contains_key(&id) {
            self.revision = Revision(0);
        }
    }

    pub(super) fn remove(&mut self, id: WatcherId) {
        self.watchers.remove(&id);
    }
}

impl WatchHub {
    /// Begins or prolongs the follow-ups of a stream that has requested progress.
    pub(super) fn begin_follow_ups(&mut self, stream: StreamId, is_answered: bool) {
        let watchers = self.watchers.range(watchers_of(stream));
        if watchers.clone().nth(FOLLOW_UP_WATCHERS_MAX).is_some() {
            return;
        }
        let known = if is_answered { self.revision } else { Revision(0) };
        let awaiting = Awaiting { until: self.now + FOLLOW_UP_TIME, known };
        let all = &mut self.follow_ups.watchers;
        all.retain(|_, earlier| self.now < earlier.until);
        for (id, _) in watchers.filter(|(id, watcher)| watcher.progress.is_some() && id.1 != POLLED_WATCH) {
            if all.len() < AWAITING_MAX || all.contains_key(id) {
                all.insert(*id, awaiting);
            }
        }
    }

    /// Sends a round of follow-ups, if one is due. A watcher that is behind or blocked waits for a later round.
    pub(super) fn send_follow_ups(&mut self, out: &mut Vec<Output>) {
        let (now, revision) = (self.now, self.revision);
        if now < self.follow_ups.deadline(revision) {
            return;
        }
        let FollowUps { mut watchers, mut next, .. } = core::mem::take(&mut self.follow_ups);
        watchers.retain(|_, awaiting| now < awaiting.until);
        for (id, awaiting) in &mut watchers {
            if awaiting.known < revision && self.may_notify(*id) {
                awaiting.known = revision;
                next = now + FOLLOW_UP_INTERVAL;
                self.watchers.entry(*id).and_modify(|watcher| watcher.active = now);
                self.send(id.0, Response::to(id.1, revision), out);
            }
        }
        self.follow_ups = FollowUps { watchers, revision, next };
    }
}
