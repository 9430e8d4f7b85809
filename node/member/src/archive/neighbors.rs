//! Looks for an encrypted timeline beside the one that a leader without keys writes. A restore forgets the cluster's keys,
//! so that is the only sign of a forgotten `--archive-recipients`.

use std::time::Duration;

use quorate_core::Instant;

use super::lane::{Action, Lane, Reply, timeout_for};
use super::object::{HEADS, Head, Id};
use super::precedent::Precedent;
use super::turn::Turn;

/// The longest time that a new timeline waits for the result, and that an unreadable timeline is retried.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Neighbors {
    /// Another timeline whose newest base is encrypted.
    pub(super) encrypted: Option<Id>,
    /// The timelines to check. It is `None` while a listing of the heads is due.
    unread: Option<Vec<Id>>,
    reading: Option<(Id, Precedent)>,
    lane: Lane,
    since: Instant,
}

impl Neighbors {
    /// Starts the check. `listed` has the archive's timelines, if they are already known.
    pub(super) fn new(listed: Option<Vec<Id>>, now: Instant) -> Self {
        Self { encrypted: None, unread: listed, reading: None, lane: Lane::default(), since: now }
    }

    /// Whether a new timeline should wait, so that any warning precedes its first upload.
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        let is_pending = self.encrypted.is_none() && (self.unread.is_none() || self.reading.is_some());
        is_pending && now.since(self.since) < TIMEOUT
    }

    pub(super) fn advance<S>(&mut self, own: Id, turn: &mut Turn<'_, S>) {
        if self.unread.is_none() {
            self.list(turn);
        }
        while let Some((timeline, mut precedent)) = self.reading.take().or_else(|| self.next_unread(own)) {
            let is_plain = precedent.allows_plaintext(turn);
            if precedent.is_encrypted {
                self.encrypted = Some(timeline);
                self.unread = None;
            } else if !is_plain && precedent.lane.trouble.duration(turn.now()) < Some(TIMEOUT) {
                self.reading = Some((timeline, precedent));
                return;
            }
        }
    }

    fn next_unread(&mut self, own: Id) -> Option<(Id, Precedent)> {
        let unread = self.unread.as_mut()?;
        unread.retain(|timeline| *timeline != own);
        unread.pop().map(|timeline| (timeline, Precedent::new(timeline)))
    }

    /// Lists the heads. This repeats while an encrypted timeline is known, because an operator may remove it.
    fn list<S>(&mut self, turn: &mut Turn<'_, S>) {
        if let Some(Reply::Names(names)) = self.lane.receive(&mut turn.outbox) {
            let timelines = Vec::from_iter(names.iter().filter_map(|name| Head::timeline_of(name)));
            self.encrypted.take_if(|known| !timelines.contains(known));
            self.unread = self.encrypted.is_none().then_some(timelines);
            self.lane.recover();
            self.lane.pause(turn.now() + turn.config.base_pause);
        } else if self.lane.is_free(turn.now()) {
            self.lane.send(Action::List(HEADS.to_owned()), timeout_for(0), &mut turn.outbox);
        }
    }
}
