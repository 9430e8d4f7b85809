//! Answers progress requests. (etcd: WatchProgressRequest)
//!
//! The answer names one revision for all watchers of the stream, and clients resume from there after a failure. If a
//! watcher still lacked an earlier event, that event would be lost. If it had got a later event, that event would be
//! repeated. The watchers' feeds may be on different members, so a *round* brings them to the same revision:
//!
//! 1. It polls the feeds until each has reported that it is synced.
//! 2. It takes the highest revision that a watcher has reached as its target, and holds back all later events until the
//!    other watchers have reached the target, too.
//!
//! A round that takes too long ends without an answer. Members do not answer while a watcher is behind, either.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;

use super::client::Client;
use super::timers::Timer;
use super::{ClientId, Output, WHOLE_STREAM, WatcherId, Watches};
use crate::client::backoff;
use crate::service::watch::WatchReply;

/// How long a round waits for feeds to be synced.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a round holds back events.
const HOLD_TIMEOUT: Duration = Duration::from_millis(250);

/// How many progress requests may wait behind a round. More requests share the answers of these.
const QUEUED_MAX: u32 = 16;

#[derive(Debug)]
pub(super) struct Round {
    /// The watchers that are not synced yet or, once there is a target, that have not reached it.
    awaited: BTreeSet<i64>,
    target: Option<i64>,
    /// Replies about revisions after the target, in order.
    pub(super) held: Vec<WatchReply>,
    deadline: Instant,
    polls: u32,
    /// Requests that arrived during this round. Each gets a round of its own.
    queued: u32,
}

impl Client {
    /// Replies about later revisions than this one must be held back.
    pub(super) fn revision_limit(&self) -> i64 {
        self.round.as_ref().and_then(|round| round.target).unwrap_or(i64::MAX)
    }
}

impl Watches {
    pub(super) fn request_progress(&mut self, id: ClientId) {
        let deadline = self.now + SYNC_TIMEOUT;
        let Some(round) = &mut self.client(id).round else { return self.begin_round(id, 0) };
        round.queued = (round.queued + 1).min(QUEUED_MAX);
        if round.target.is_none() {
            round.deadline = deadline;
        }
        self.poll_awaited(id);
    }

    fn begin_round(&mut self, id: ClientId, queued: u32) {
        let deadline = self.now + SYNC_TIMEOUT;
        let client = self.client(id);
        let awaited: BTreeSet<i64> = client.watchers.keys().copied().collect();
        if !awaited.is_empty() {
            client.round = Some(Round { awaited, target: None, held: Vec::new(), deadline, polls: 0, queued });
            self.poll_awaited(id);
        }
    }

    /// Polls the feeds of the awaited watchers, and sets the timer to do so again. A member ignores a progress request
    /// while its watcher is behind.
    fn poll_awaited(&mut self, id: ClientId) {
        let now = self.now;
        let Client { round: Some(round), watchers, .. } = self.client(id) else { return };
        let feeds: BTreeSet<_> = round.awaited.iter().filter_map(|watch_id| watchers[watch_id].feed).collect();
        let at = (now + backoff(round.polls)).min(round.deadline);
        round.polls = round.polls.saturating_add(1);
        self.timers.set(Timer::Progress(id), at);
        feeds.into_iter().for_each(|feed| self.poll(feed));
    }

    pub(super) fn progress_timer(&mut self, id: ClientId) {
        let now = self.now;
        if self.client(id).round.as_ref().is_some_and(|round| now < round.deadline) {
            self.poll_awaited(id);
        } else {
            self.end_round(id);
        }
    }

    /// Ends the round, and begins the next one if a request is queued.
    fn end_round(&mut self, id: ClientId) {
        self.release_held_replies(id);
        self.timers.cancel(Timer::Progress(id));
        let Some(round) = self.client(id).round.take() else { return };
        if round.queued > 0 {
            // After a timeout, one more round serves all queued requests.
            self.begin_round(id, if round.awaited.is_empty() { round.queued - 1 } else { 0 });
        }
    }

    /// Sends the replies that a round holds back, and returns that round to its first step.
    pub(super) fn release_held_replies(&mut self, id: ClientId) {
        let Some(round) = &mut self.client(id).round else { return };
        round.target = None;
        let held = std::mem::take(&mut round.held);
        self.out.extend(held.into_iter().map(|reply| Output::Reply(id, reply)));
    }

    /// Includes a new watcher in the current round, because the client applies the answer to that watcher, too.
    pub(super) fn await_new_watcher(&mut self, (client, watch_id): WatcherId) {
        self.release_held_replies(client);
        if let Some(round) = &mut self.client(client).round {
            round.awaited.insert(watch_id);
        }
    }

    /// A watcher has got events or progress. `is_synced`: its member has no more events for it.
    pub(super) fn watcher_advanced(&mut self, id: WatcherId, is_synced: bool) {
        let Client { round: Some(round), watchers, .. } = self.client(id.0) else { return };
        if round.target.map_or(is_synced, |target| watchers[&id.1].complete >= target) {
            self.stop_awaiting(id);
        }
    }

    /// Continues the current round without waiting for this watcher.
    pub(super) fn stop_awaiting(&mut self, (id, watch_id): WatcherId) {
        let now = self.now;
        let Client { round: Some(round), watchers, .. } = self.client(id) else { return };
        if !round.awaited.remove(&watch_id) || !round.awaited.is_empty() {
            return;
        }
        let Some(revision) = round.target.or_else(|| watchers.values().map(|watcher| watcher.complete).max()) else {
            return self.end_round(id);
        };
        round.awaited.extend(watchers.iter().filter(|(_, it)| it.complete < revision).map(|(watch_id, _)| watch_id));
        if round.awaited.is_empty() {
            let header = Some(pb::ResponseHeader { revision, ..self.newest });
            self.reply(id, WatchReply { header, watch_id: WHOLE_STREAM, ..WatchReply::default() });
            self.end_round(id);
        } else {
            (round.target, round.deadline, round.polls) = (Some(revision), now + HOLD_TIMEOUT, 0);
            self.poll_awaited(id);
        }
    }
}
