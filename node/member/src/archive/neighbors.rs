//! Looks for an encrypted timeline beside the one that a leader without keys writes. A backup does not contain the
//! cluster's keys, so after a restore into new members, that is the only sign of a forgotten `--archive-recipients`.
//!
//! The leader begins a new timeline only if each other one is unencrypted or in cold storage. It continues an existing
//! timeline, and reports an encrypted one beside it.

use std::time::Duration;

use super::lane::{Action, Lane, Reply, Trouble, timeout_for};
use super::object::{HEADS, Head, Id};
use super::precedent::Precedent;
use super::turn::Turn;

/// A writer whose timeline already has plaintext retries an unreadable timeline only for this time.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Neighbors {
    /// The timelines to check. It is `None` while a listing of the heads is due.
    unread: Option<Vec<Id>>,
    /// The timeline that is being checked, or that was found to be encrypted.
    reading: Option<Precedent>,
    lane: Lane,
}

impl Neighbors {
    /// Starts the check. `listed` has the archive's timelines, if they are already known.
    pub(super) fn new(listed: Option<Vec<Id>>) -> Self {
        Self { unread: listed, reading: None, lane: Lane::default() }
    }

    /// Returns another timeline whose newest base is encrypted.
    pub(super) fn encrypted(&self) -> Option<Id> {
        self.reading.as_ref().filter(|it| it.is_encrypted).map(|it| it.timeline)
    }

    /// Whether all other timelines have been checked, and none is encrypted.
    pub(super) fn allow_plaintext(&self) -> bool {
        self.unread.is_some() && self.reading.is_none()
    }

    /// Returns the reason why plaintext is not allowed. There is none while the check makes progress.
    pub(super) fn trouble(&self) -> &Trouble {
        &self.reading.as_ref().map_or(&self.lane, |it| &it.lane).trouble
    }

    /// Continues the check. Unless the result `is_awaited`, it skips a timeline that stays unreadable.
    pub(super) fn advance<S>(&mut self, own: Id, is_awaited: bool, turn: &mut Turn<'_, S>) {
        if self.unread.is_none() {
            self.list(turn);
        }
        while self.encrypted().is_none() {
            let Some(mut precedent) = self.reading.take().or_else(|| self.next_unread(own)) else { return };
            let is_plain = precedent.allows_plaintext(turn);
            if precedent.is_encrypted {
                (self.reading, self.unread) = (Some(precedent), None);
            } else if !is_plain && (is_awaited || precedent.lane.trouble.duration(turn.now()) < Some(TIMEOUT)) {
                self.reading = Some(precedent);
                return;
            }
        }
    }

    fn next_unread(&mut self, own: Id) -> Option<Precedent> {
        let unread = self.unread.as_mut()?;
        unread.retain(|timeline| *timeline != own);
        unread.pop().map(Precedent::new)
    }

    /// Lists the heads. This repeats while an encrypted timeline is known, because an operator may remove it.
    fn list<S>(&mut self, turn: &mut Turn<'_, S>) {
        if let Some(Reply::Names(names)) = self.lane.receive(&mut turn.outbox) {
            let timelines = Vec::from_iter(names.iter().filter_map(|name| Head::timeline_of(name)));
            self.reading.take_if(|known| !timelines.contains(&known.timeline));
            self.unread = self.reading.is_none().then_some(timelines);
            self.lane.recover();
            self.lane.pause(turn.now() + turn.config.base_pause);
        } else if self.lane.is_free(turn.now()) {
            self.lane.send(Action::List(HEADS.to_owned()), timeout_for(0), &mut turn.outbox);
        }
    }
}
