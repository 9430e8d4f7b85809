//! Lets a follower look for the leader's uploads in its own archive. Equal flags do not prove that members share a storage,
//! because a file system may not be mounted.
//!
//! After each election and every hour, a follower reads the timeline's head, and lists the later segments until it
//! finds an entry of the leader's term. The head alone would prove nothing, because each former leader has stored one.

use std::time::Duration;

use quorate_core::LogIndex;

use super::lane::{Action, Lane, Reply, Trouble, timeout_for};
use super::listing::Listing;
use super::object::{Head, Id};
use super::turn::Turn;

/// An upload or a read may fail for this long before a follower reports it.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// Reads the head of a timeline, and then lists the segments after it until one has reached the goal.
pub(super) struct Lookup {
    pub(super) timeline: Id,
    /// An entry of the leader's term. The head alone proves nothing, because this member may have stored it as the leader.
    pub(super) goal: LogIndex,
    lane: Lane,
    tail: Option<Listing>,
    misses: Trouble,
    is_reported: bool,
}

impl Lookup {
    pub(super) fn new<S>(timeline: Id, goal: LogIndex, turn: &Turn<'_, S>) -> Self {
        let mut lane = Lane::default();
        // A new leader needs a moment for its first upload.
        lane.pause(turn.now() + turn.config.handover);
        Self { timeline, goal, lane, tail: None, misses: Trouble::default(), is_reported: false }
    }

    /// Returns the failed lookups, unless they may still be due to a delay.
    pub(super) fn trouble(&self) -> Option<&Trouble> {
        self.is_reported.then_some(&self.misses)
    }

    pub(super) fn advance<S>(&mut self, turn: &mut Turn<'_, S>) {
        if self.tail.is_none() {
            self.read_head(turn);
        }
        while let Some(page) = self.tail.as_mut().and_then(|tail| tail.next(&mut self.lane, turn)) {
            if page.names.iter().any(|name| name.end.index >= self.goal) {
                self.succeed(turn);
            } else if page.is_last {
                let reason = format!("timeline {} lacks the changes of the current leader", self.timeline);
                self.miss(&reason, turn.config.segment_interval + DELAY_MAX, turn);
            }
        }
        if let Some(reason) = self.lane.trouble.reason().map(str::to_owned) {
            self.miss(&reason, DELAY_MAX, turn);
        }
    }

    fn read_head<S>(&mut self, turn: &mut Turn<'_, S>) {
        match self.lane.receive(&mut turn.outbox) {
            Some(Reply::Object(Some(object))) => match Head::decode(self.timeline, &object) {
                Ok(head) if head.end.index >= self.goal => self.succeed(turn),
                Ok(head) => self.tail = Some(Listing::log(self.timeline, head.end.index)),
                Err(damage) => self.miss(&format!("cannot use the head: {damage}"), DELAY_MAX, turn),
            },
            // The cluster records a timeline only after its head is stored.
            Some(Reply::Object(None)) => {
                self.miss(&format!("timeline {} is missing", self.timeline), turn.config.handover, turn);
            }
            _ if self.lane.is_free(turn.now()) => {
                self.lane.send(Action::Get(Head::name(self.timeline)), timeout_for(0), &mut turn.outbox);
            }
            _ => {}
        }
    }

    fn succeed<S>(&mut self, turn: &Turn<'_, S>) {
        (self.tail, self.misses, self.is_reported) = (None, Trouble::default(), false);
        self.lane.pause(turn.now() + turn.config.check_interval);
    }

    /// Starts again after a pause that grows with the trouble. Reports the trouble once it has lasted for `tolerance`.
    fn miss<S>(&mut self, reason: &str, tolerance: Duration, turn: &Turn<'_, S>) {
        self.misses.note(turn.now(), reason);
        let duration = self.misses.duration(turn.now()).unwrap_or_default();
        (self.tail, self.is_reported) = (None, self.is_reported || duration >= tolerance);
        self.lane.recover();
        self.lane.pause(turn.now() + duration.min(turn.config.base_pause).max(turn.config.handover));
    }
}
