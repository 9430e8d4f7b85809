//! Raising the cluster's feature level, which enables the commands of newer builds.
//!
//! During a rolling upgrade, members run different builds. They use only the features of the oldest build, because no
//! member proposes a command above the active level ([`Operation::level`]). Members report their highest supported level
//! in heartbeat replies. Once all of them support a higher level, the leader proposes an entry that raises the active
//! level.
//!
//! A member that does not support the new level stops before it applies that entry (see [`crate::store::TooNew`]). This
//! happens if an older build is added or reinstalled after the leader's check.

use alloc::vec::Vec;

use super::Replica;
use super::io::Output;
use crate::command::Command;
use crate::error::Error;
use crate::format::codec;
use crate::operation::{Operation, Proposal};
use crate::{Blob, FeatureLevel, Term};

/// The lowest feature level at which all members understand [`super::PeerMessage::FollowersReadIndex`].
const FOLLOWERS_READ_INDEX: FeatureLevel = FeatureLevel(3);
/// The lowest feature level at which an encoded command may be larger than [`SHORT_BYTES_MAX`].
const LONG_COMMANDS: FeatureLevel = FeatureLevel(2);
/// The largest encoded command that members without [`LONG_COMMANDS`] support can send to each other. A client request
/// of 24 MiB never exceeds this size when encoded.
const SHORT_BYTES_MAX: usize = 60 << 20;

/// This member's view of the cluster's feature level.
#[derive(Debug, Default)]
pub(super) struct ClusterLevel {
    /// The level in this member's applied state.
    active: FeatureLevel,
    /// The level that this member last proposed as leader, and the term in which it did so. The proposal needs no retry
    /// within that term, because it is in the log and will commit unless the term ends.
    proposed: Option<(Term, FeatureLevel)>,
}

impl ClusterLevel {
    /// Records the feature level of the applied state.
    pub(super) fn applied(&mut self, level: FeatureLevel) {
        self.active = level;
    }

    /// Returns the feature level of the applied state.
    pub(super) fn active(&self) -> FeatureLevel {
        self.active
    }

    /// Returns whether every member understands [`super::PeerMessage::FollowersReadIndex`].
    pub(super) fn has_followers_read_index(&self) -> bool {
        self.active >= FOLLOWERS_READ_INDEX
    }

    /// Checks that the active feature level allows `operation`.
    ///
    /// # Errors
    /// [`Error::FeatureLevelTooLow`] if some member might not support the command.
    pub(super) fn check(&self, operation: &Operation) -> Result<(), Error> {
        if operation.level() > self.active { Err(Error::FeatureLevelTooLow) } else { Ok(()) }
    }

    /// Checks that every member can handle the size of the encoded `command`.
    ///
    /// # Errors
    /// [`Error::RequestTooLarge`] if some member might not accept a command of this size, or might not have the memory
    /// to decode it.
    pub(super) fn check_encoded(&self, command: &Blob) -> Result<(), Error> {
        let is_short = command.len() <= SHORT_BYTES_MAX;
        // Decoding does not copy values, so it is slow only for a txn with very many operations.
        let is_decoded = || codec::decode::<Proposal>(command.0.clone()).is_ok();
        if is_short || self.active >= LONG_COMMANDS && is_decoded() { Ok(()) } else { Err(Error::RequestTooLarge) }
    }
}

impl Replica {
    /// Proposes to raise the feature level to the highest level that all members support.
    ///
    /// Does nothing unless this member is the leader and has applied an entry of its own term. Only then does it know
    /// the active level, because it has applied every raise by earlier leaders.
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
