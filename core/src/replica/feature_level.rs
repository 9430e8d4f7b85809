//! Raising the cluster's feature level, so that commands of a newer build may be proposed.
//!
//! Members of different builds work together while a cluster is upgraded. They do what the oldest of them supports: no
//! command is proposed above the active level ([`Command::level`]). Once every member supports a higher one, by what
//! they answer to heartbeats, the leader raises the level by an entry. A member that does not support that entry (an
//! older build that was added or put back since) stops when it is about to apply it: see [`crate::store::TooNew`].

use alloc::vec::Vec;

use super::{Output, Replica};
use crate::command::{Command, Envelope};
use crate::error::Error;
use crate::format::codec;
use crate::{Blob, FeatureLevel, Term};

/// The level from which on members know [`super::PeerMessage::FollowersReadIndex`].
const FOLLOWERS_READ_INDEX: FeatureLevel = FeatureLevel(3);
/// The level from which on commands may be longer than [`SHORT_BYTES_MAX`].
const LONG_COMMANDS: FeatureLevel = FeatureLevel(2);
/// What members that do not support [`LONG_COMMANDS`] can pass on: a request of 24 MiB takes no more.
const SHORT_BYTES_MAX: usize = 60 << 20;

/// The cluster's feature level, as far as this member knows it.
#[derive(Debug, Default)]
pub(super) struct ClusterLevel {
    /// As applied here.
    active: FeatureLevel,
    /// What this member has proposed as the leader of that term. It is in the log, so either it is committed or the
    /// term ends.
    proposed: Option<(Term, FeatureLevel)>,
}

impl ClusterLevel {
    /// The applied state has this level.
    pub(super) fn applied(&mut self, level: FeatureLevel) {
        self.active = level;
    }

    /// Whether every member knows [`super::PeerMessage::FollowersReadIndex`].
    pub(super) fn has_followers_read_index(&self) -> bool {
        self.active >= FOLLOWERS_READ_INDEX
    }

    /// # Errors
    /// A member of the cluster may not support `command`.
    pub(super) fn check(&self, command: &Command) -> Result<(), Error> {
        if command.level() > self.active { Err(Error::FeatureLevelTooLow) } else { Ok(()) }
    }

    /// # Errors
    /// A member of the cluster may not take a command of so many bytes, or may not have the memory to decode it.
    pub(super) fn check_encoded(&self, command: &Blob) -> Result<(), Error> {
        let is_short = command.len() <= SHORT_BYTES_MAX;
        // Values are not copied, so this takes long only for a txn of a great many operations.
        let is_decoded = || codec::decode::<Envelope>(command.0.clone()).is_ok();
        if is_short || self.active >= LONG_COMMANDS && is_decoded() { Ok(()) } else { Err(Error::RequestTooLarge) }
    }
}

impl Replica {
    /// Raises the level to what all members support, if this member leads and knows the active level: once it has
    /// applied an entry of its own term, it has applied everything that former leaders have raised.
    pub(super) fn raise_level(&mut self, out: &mut Vec<Output>) {
        let (term, own) = (self.status.term, self.config.raft.feature_level_max);
        if own <= self.level.active || !self.has_applied_own_term() {
            return;
        }
        let supported = self.raft.feature_level_supported_by_all();
        let Some(level) = supported.filter(|level| *level > self.level.active) else { return };
        let is_proposed = self.level.proposed.is_some_and(|(at, proposed)| at == term && proposed >= level);
        if !is_proposed && self.propose_here(Command::RaiseFeatureLevel(level), out) {
            reach!(LevelRaised);
            self.level.proposed = Some((term, level));
        }
    }
}
