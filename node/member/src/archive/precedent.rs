//! Finds out whether a timeline is encrypted, for a leader without keys.
//!
//! A cluster that was restored offline can stay at level 0, where nothing can be declared, until all its members have
//! started. A leader without keys therefore reads one part of the latest timeline's newest base. If that is encrypted,
//! it uploads nothing, and reports the reason.

use quorate_core::LogIndex;

use super::lane::{Action, Lane, Reply, is_in_cold_storage, timeout_for};
use super::listing::Listing;
use super::object::{Id, ciphertext_of, is_intact};
use super::turn::Turn;

/// A damaged or missing part shows nothing, so up to this many parts are read.
const PARTS_MAX: usize = 4;

/// Reads the last part of a timeline's newest base.
pub(super) struct Precedent {
    pub(super) timeline: Id,
    /// Its trouble has the reason why plaintext is not allowed, if there is one.
    pub(super) lane: Lane,
    /// Whether the part was read, and is encrypted.
    pub(super) is_encrypted: bool,
    listing: Option<Listing>,
    /// The last listed parts, until one is found to be unencrypted.
    parts: Vec<String>,
}

impl Precedent {
    pub(super) fn new(timeline: Id) -> Self {
        let listing = Some(Listing::bases(timeline, LogIndex(0)));
        Self { timeline, lane: Lane::default(), is_encrypted: false, listing, parts: Vec::new() }
    }

    /// Continues the check, and returns whether the timeline is known to be unencrypted, or is retired to cold storage.
    pub(super) fn allows_plaintext<S>(&mut self, turn: &mut Turn<'_, S>) -> bool {
        while let Some(listing) = &mut self.listing {
            let Some(page) = listing.next(&mut self.lane, turn) else { return false };
            self.parts.extend(page.names.iter().map(ToString::to_string));
            self.parts.drain(..self.parts.len().saturating_sub(PARTS_MAX));
            self.listing.take_if(|_| page.is_last);
        }
        let Some(part) = self.parts.last() else { return true };
        match self.lane.receive(&mut turn.outbox) {
            Some(Reply::Object(Some(object))) if ciphertext_of(part, &object).is_some() => {
                self.is_encrypted = true;
                self.lane.trouble.note(turn.now(), &refusal(self.timeline));
                self.lane.pause(turn.now() + turn.config.check_interval);
            }
            Some(Reply::Object(object)) if object.as_ref().is_none_or(|object| !is_intact(part, object)) => {
                self.parts.pop();
            }
            Some(reply) if matches!(reply, Reply::Object(_)) || is_in_cold_storage(&reply) => self.parts.clear(),
            _ if self.lane.is_free(turn.now()) => {
                self.lane.send(Action::Get(part.clone()), timeout_for(turn.config.object_bytes), &mut turn.outbox);
            }
            _ => {}
        }
        if self.parts.is_empty() {
            self.lane.recover();
        }
        self.parts.is_empty()
    }
}

fn refusal(timeline: Id) -> String {
    format!(
        "refusing to upload plaintext beside the encrypted timeline {timeline}: restart the members with \
         --archive-recipients. If you want plaintext, use another --archive"
    )
}
