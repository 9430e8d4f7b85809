//! The life cycle of a watcher: creation, the transitions between synced and behind, and cancellation.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::batch::UNBATCHED_REVISIONS;
use super::{Create, Output, Response, WatchHub, WatcherId};
use crate::error::Error;
use crate::knob::Knob;
use crate::request::KeyRange;
use crate::store::Event;
use crate::{Instant, Revision, StreamId, WatchId};

/// One watcher.
#[derive(Clone, Debug)]
pub(super) struct Watcher {
    pub(super) range: KeyRange,
    /// The start revision that the client asked for, or 0 to start after the current revision.
    pub(super) start: Revision,
    /// The next revision that the watcher needs. While the watcher is [`WatcherState::Synced`], this may be lower than
    /// the hub's next revision, which then applies instead.
    pub(super) next: Revision,
    pub(super) state: WatcherState,
    /// The number of revisions that the watcher still gets as if it were synced, while it is behind.
    pub(super) unbatched: usize,
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    /// The deadline of the progress timer, if the client asked for progress notifications.
    pub(super) progress: Option<Instant>,
    /// The time at which the watcher last received an event or a follow-up.
    pub(super) active: Instant,
}

/// Where a watcher gets its next events from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    /// The watcher has received every event so far, and receives new ones as they are published. It is in the hub's
    /// `index`.
    Synced,
    /// The watcher is behind, and the next pass may serve it. It is in the hub's `ready` set.
    Ready,
    /// The watcher is behind, and its stream is full. It is in the stream's `blocked` set.
    Blocked,
    /// The watcher is behind, and waits for the history read in progress.
    Reading,
}

impl Watcher {
    pub(super) fn wants(&self, event: &Event, revision: Revision) -> bool {
        revision >= self.next && !(if event.deleted { self.no_delete } else { self.no_put })
    }
}

impl WatchHub {
    pub(super) fn create(&mut self, stream: StreamId, create: Create, out: &mut Vec<Output>) {
        if !self.streams.contains_key(&stream) {
            return; // The stream has been closed.
        }
        if create.start.is_some_and(|start| start < Revision(0)) {
            let reason = Error::Compacted { oldest: self.compacted }.to_string();
            return self.refuse(stream, &reason, out);
        }
        let range = match create.range {
            Some(KeyRange::Bounded { start, end }) if end <= start => None,
            range => range,
        };
        let Some(range) = range else {
            return self.refuse(stream, "mvcc: watcher range is empty", out);
        };
        let Some(watch) = self.choose_id(stream, create.id) else {
            return self.refuse(stream, "mvcc: duplicate watch ID provided on the WatchStream", out);
        };
        let id = (stream, watch);
        let now = self.now;
        let start = create.start.unwrap_or(Revision(0));
        let next = if start == Revision(0) { self.revision.next() } else { start };
        let watcher = Watcher {
            range: range.clone(),
            start,
            next,
            state: WatcherState::Synced,
            unbatched: if next > self.revision { Knob::WatchUnbatchedRevisions.or(UNBATCHED_REVISIONS) } else { 0 },
            no_put: create.no_put,
            no_delete: create.no_delete,
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            progress: None,
            active: now,
        };
        self.index.insert(&range, id);
        self.watchers.insert(id, watcher);
        self.prev_kv_watchers += usize::from(create.prev_kv);
        self.streams.entry(stream).and_modify(|stream| stream.latest_start = stream.latest_start.max(start));
        if create.progress_notify {
            self.arm_progress(id, now);
        }
        self.send(stream, Response { created: true, ..Response::to(watch, self.revision) }, out);
        if next < self.compacted {
            self.cancel_compacted(id, out);
        } else if next <= self.revision {
            self.set_state(id, WatcherState::Ready, next);
        }
    }

    /// Handles a cancel request. As in etcd, there is no reply if the watcher is unknown.
    pub(super) fn cancel(&mut self, id: WatcherId, out: &mut Vec<Output>) {
        let (has_ended, exists) = (self.forget_ended(id), self.watchers.contains_key(&id));
        if exists {
            self.remove_watcher(id);
        }
        if exists || has_ended {
            self.send(id.0, Response { canceled: true, ..Response::to(id.1, self.revision) }, out);
        }
    }

    /// Cancels a watcher that needs compacted history.
    pub(super) fn cancel_compacted(&mut self, id: WatcherId, out: &mut Vec<Output>) {
        self.end_watcher(id);
        let response = Response {
            revision: None,
            canceled: true,
            compact_revision: Some(self.compacted),
            ..Response::to(id.1, self.revision)
        };
        self.send(id.0, response, out);
    }

    fn refuse(&mut self, stream: StreamId, reason: &str, out: &mut Vec<Output>) {
        let response = Response {
            watch: None,
            created: true,
            canceled: true,
            cancel_reason: String::from(reason),
            ..Response::to(WatchId(0), self.revision)
        };
        self.send(stream, response, out);
    }

    /// Moves a watcher to `state`. `next` is the next revision that it needs.
    pub(super) fn set_state(&mut self, id: WatcherId, state: WatcherState, next: Revision) {
        self.leave_state(id);
        let watcher = self.watchers.get_mut(&id).expect("only held watchers are moved");
        assert!(next >= watcher.next, "watcher {id:?} goes back from {} to {next}", watcher.next);
        (watcher.state, watcher.next) = (state, next);
        match state {
            WatcherState::Synced => {
                assert!(next > self.revision, "watcher {id:?} is behind: {next} of {}", self.revision);
                watcher.unbatched = Knob::WatchUnbatchedRevisions.or(UNBATCHED_REVISIONS);
                self.index.insert(&watcher.range, id);
                self.follow_ups.note_synced(id);
                self.give_up_turn(id);
                return;
            }
            WatcherState::Ready => _ = self.ready.insert((next, id)),
            WatcherState::Blocked => {
                let stream = self.streams.get_mut(&id.0).expect("a watcher's stream is open");
                assert!(stream.blocks(id.1), "stream {} has room", id.0);
                stream.blocked.insert((next, id.1));
            }
            WatcherState::Reading => {}
        }
        self.lagging.insert((next, id));
    }

    /// Makes a blocked watcher ready, because its stream has room again.
    pub(super) fn unblock(&mut self, id: WatcherId, next: Revision) {
        let watcher = self.watchers.get_mut(&id).expect("a blocked watcher is held");
        assert_eq!((watcher.state, watcher.next), (WatcherState::Blocked, next), "watcher {id:?}");
        watcher.state = WatcherState::Ready;
        self.ready.insert((next, id));
    }

    /// Removes a watcher.
    pub(super) fn remove_watcher(&mut self, id: WatcherId) {
        self.leave_state(id);
        let watcher = self.watchers.remove(&id).expect("only held watchers are removed");
        self.prev_kv_watchers -= usize::from(watcher.prev_kv);
        self.unfinished.remove(id);
        self.follow_ups.remove(id);
        if let Some(at) = watcher.progress {
            self.timers.remove(&(at, id));
        }
        self.give_up_turn(id);
    }

    fn leave_state(&mut self, id: WatcherId) {
        let watcher = self.watchers.get(&id).expect("only held watchers have a state");
        let at = (watcher.next, id);
        match watcher.state {
            WatcherState::Synced => return self.index.remove(&watcher.range, id),
            WatcherState::Ready => _ = self.ready.remove(&at),
            WatcherState::Blocked => {
                let stream = self.streams.get_mut(&id.0).expect("a watcher's stream is open");
                stream.blocked.remove(&(watcher.next, id.1));
            }
            WatcherState::Reading => {}
        }
        self.lagging.remove(&at);
    }
}
