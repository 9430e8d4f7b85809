//! Keeps a leader without keys from uploading plaintext beside an encrypted timeline, while the other voters' flags are
//! unknown. That is the case after a restore, until the last member has started.

use quorate_core::LogIndex;

use super::lane::{Action, Lane, Reply, timeout_for};
use super::listing::Listing;
use super::object::{Id, ciphertext_of};
use super::turn::Turn;

const REFUSAL: &str = "the archive is encrypted, but this member has no --archive-recipients: add that flag, or start all \
                       voters with --archive so that their flags can decide";

/// Reads the last part of a timeline's newest base.
pub(super) struct Precedent {
    pub(super) lane: Lane,
    /// Whether the part was read, and is encrypted.
    pub(super) is_encrypted: bool,
    listing: Option<Listing>,
    /// The last listed part, unless it was found to be unencrypted.
    part: Option<String>,
}

impl Precedent {
    pub(super) fn new(timeline: Id) -> Self {
        Self {
            lane: Lane::default(),
            is_encrypted: false,
            listing: Some(Listing::bases(timeline, LogIndex(0))),
            part: None,
        }
    }

    /// Continues the check, and returns whether the timeline is known to be unencrypted.
    pub(super) fn allows_plaintext<S>(&mut self, turn: &mut Turn<'_, S>) -> bool {
        while let Some(listing) = &mut self.listing {
            let Some(page) = listing.next(&mut self.lane, turn) else { return false };
            self.part = page.names.last().map(ToString::to_string).or(self.part.take());
            self.listing.take_if(|_| page.is_last);
        }
        let Some(part) = &self.part else { return true };
        match self.lane.receive(&mut turn.outbox) {
            Some(Reply::Object(Some(object))) if ciphertext_of(part, &object).is_some() => {
                self.is_encrypted = true;
                self.lane.trouble.note(turn.now(), REFUSAL);
                self.lane.pause(turn.now() + turn.config.check_interval);
            }
            Some(Reply::Object(_)) => {
                self.lane.recover();
                self.part = None;
            }
            _ if self.lane.is_free(turn.now()) => {
                self.lane.send(Action::Get(part.clone()), timeout_for(turn.config.object_bytes), &mut turn.outbox);
            }
            _ => {}
        }
        self.part.is_none()
    }
}
