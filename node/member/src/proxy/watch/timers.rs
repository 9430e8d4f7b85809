//! The timers of the proxy's watch streams.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::Instant;

use super::ClientId;
use super::creation::ProbeId;
use super::feed::FeedId;

/// The owner of a timer. Each owner has at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    Feed(FeedId),
    Probe(ProbeId),
    Progress(ClientId),
    Resume(ClientId),
    LeaderMonitor,
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    by_time: BTreeSet<(Instant, Timer)>,
    by_owner: BTreeMap<Timer, Instant>,
}

impl Timers {
    /// Sets `timer`, replacing its earlier time.
    pub(super) fn set(&mut self, timer: Timer, at: Instant) {
        self.cancel(timer);
        self.by_owner.insert(timer, at);
        self.by_time.insert((at, timer));
    }

    pub(super) fn cancel(&mut self, timer: Timer) {
        if let Some(at) = self.by_owner.remove(&timer) {
            self.by_time.remove(&(at, timer));
        }
    }

    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.by_owner.contains_key(&timer)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.by_time.first().map_or(Instant::FAR, |&(at, _)| at)
    }

    /// Removes and returns the earliest timer, if it is due.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Timer> {
        let &(_, timer) = self.by_time.first().filter(|(at, _)| *at <= now)?;
        self.cancel(timer);
        Some(timer)
    }
}
