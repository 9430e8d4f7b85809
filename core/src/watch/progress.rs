//! Progress notifications, which tell a client that a watcher has received every event up to a revision.
//! (etcd: progress_notify, progress_request)
//!
//! They are sent only for synced watchers. A stream is a single queue, so a notification arrives after all events that
//! were sent before it.

use alloc::vec::Vec;
use core::time::Duration;

use super::stream::watchers_of;
use super::watcher::{Watcher, WatcherState};
use super::{Output, Response, WatchHub, WatcherId};
use crate::{Instant, StreamId, WatchId};

/// etcd's minimum for `--watch-progress-notify-interval`.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

impl WatchHub {
    /// Replies to a progress request. As in etcd, there is a reply only if the stream has watchers, and all of them are
    /// synced and have reached their start revision.
    pub(super) fn request_progress(&mut self, id: StreamId, out: &mut Vec<Output>) {
        let mut watchers = self.watchers.range(watchers_of(id)).map(|(_, watcher)| watcher).peekable();
        // Usually, that is known without visiting the watchers.
        let are_current = || self.lagging.is_empty() && self.streams[&id].latest_start <= self.revision;
        let is_answered =
            watchers.peek().is_some() && (are_current() || watchers.all(|watcher| self.is_current(watcher)));
        if is_answered {
            self.send(id, Response { watch: None, ..Response::to(WatchId(0), self.revision) }, out);
        }
        self.begin_follow_ups(id, is_answered);
    }

    /// Sends progress notifications to the watchers that have been idle for an interval.
    pub(super) fn send_due_progress(&mut self, out: &mut Vec<Output>) {
        while let Some(&(at, id)) = self.timers.first()
            && at <= self.now
        {
            let watcher = &self.watchers[&id];
            let is_idle = watcher.active + self.interval() <= self.now;
            let since = if is_idle { self.now } else { watcher.active };
            let is_due = is_idle && self.may_notify(id);
            if is_due {
                self.send(id.0, Response::to(id.1, self.revision), out);
            }
            self.arm_progress(id, since);
        }
    }

    /// Sets the watcher's progress timer to one interval after `since`, plus up to 10% jitter.
    pub(super) fn arm_progress(&mut self, id: WatcherId, since: Instant) {
        let jitter = self.rng.below(self.interval().as_nanos() as u64 / 10 + 1);
        let at = since + self.interval() + Duration::from_nanos(jitter);
        let watcher = self.watchers.get_mut(&id).expect("only held watchers have timers");
        if let Some(old) = watcher.progress.replace(at) {
            self.timers.remove(&(old, id));
        }
        self.timers.insert((at, id));
    }

    /// Whether a watcher may get a notification that its client has not requested.
    pub(super) fn may_notify(&self, id: WatcherId) -> bool {
        self.is_current(&self.watchers[&id]) && !self.streams[&id.0].blocks(id.1)
    }

    fn is_current(&self, watcher: &Watcher) -> bool {
        watcher.state == WatcherState::Synced && watcher.start <= self.revision
    }

    fn interval(&self) -> Duration {
        self.config.progress_interval.max(INTERVAL_MIN)
    }
}
