//! Raising the cluster's feature level, which enables the operations of newer builds.
//!
//! No member proposes an operation above the active level, so members of different builds work together. Members report
//! their highest supported level in heartbeat replies. A raise locks older builds out for good, so the leader proposes one
//! by itself only for a new cluster, or to reach the [`BASELINE`]. Any other raise needs a request (see [`parked`]).
//!
//! A member that does not support the new level stops before it applies that entry (see [`crate::store::TooNew`]). This
//! happens if an older build is added or reinstalled after the leader's check.

mod parked;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::parked::Parked;
use super::Replica;
use super::io::Output;
use crate::command::Command;
use crate::entry::BASELINE;
use crate::error::Error;
use crate::format::codec;
use crate::operation::{Operation, Proposal};
use crate::{Blob, FeatureLevel, Instant, Term};

/// The level of a cluster that was just created, restored or migrated from etcd. In every release, a cluster leaves
/// this level as soon as all its members run, so there is nothing to roll back to.
const NEW_CLUSTER: FeatureLevel = FeatureLevel(0);
/// An encoded proposal of up to this size is within the memory limit of [`codec::decode`], whatever it contains.
const SHORT_BYTES_MAX: usize = 60 << 20;

impl Operation {
    /// Returns the level to which a cluster at level `active` must rise for this operation, if any.
    #[must_use]
    pub fn missing_level(&self, active: FeatureLevel) -> Option<FeatureLevel> {
        let needed = match self {
            Self::V3(Command::RaiseFeatureLevel(level)) => *level,
            _ => self.level(),
        };
        (needed > active).then_some(needed)
    }

    /// Returns whether a client that sends this operation finalizes an upgrade. Such a request only waits for its level,
    /// and is never proposed, because only the leader knows which levels the members support.
    pub(super) fn finalizes_upgrade(&self) -> bool {
        matches!(self, Self::V3(Command::RaiseFeatureLevel(_)))
    }
}

/// Checks that every member has the memory to decode `proposal`.
///
/// # Errors
/// [`Error::RequestTooLarge`].
pub(super) fn check_encoded(proposal: &Blob) -> Result<(), Error> {
    // Decoding does not copy values, so it is slow only for a txn with very many operations.
    let is_decoded = || codec::decode::<Proposal>(proposal.0.clone()).is_ok();
    if proposal.len() <= SHORT_BYTES_MAX || is_decoded() { Ok(()) } else { Err(Error::RequestTooLarge) }
}

/// This member's view of the cluster's feature level.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterLevel {
    /// The level in this member's applied state.
    active: FeatureLevel,
    /// The requests of this member's clients that wait for each level.
    parked: BTreeMap<FeatureLevel, Parked>,
    /// The levels that members have asked this leader for.
    wanted: BTreeMap<FeatureLevel, Wanted>,
    /// The level that this member last proposed as leader, and the term in which it did so. The proposal needs no retry
    /// within that term, because it is in the log and will commit unless the term ends.
    proposed: Option<(Term, FeatureLevel)>,
}

crate::at_rest! {
    ClusterLevel {
        temporary: parked, wanted;
        lasting: active, proposed;
    }
}

/// A member's request to the leader for a level.
#[derive(Clone, Debug)]
struct Wanted {
    term: Term,
    /// The first heartbeat round after the request. Earlier replies do not count, because their sender may have been
    /// stopped for a rollback since.
    round: u64,
    /// The time at which the request lapses, so that it cannot take effect long after its client was refused.
    until: Instant,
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

    /// Returns whether this member may send offers, polls, priorities and [`super::PeerMessage::FollowersReadIndex`].
    ///
    /// It must handle these messages at any level, because another member may have applied the raise first.
    pub(super) fn has_baseline(&self) -> bool {
        self.active >= BASELINE
    }

    pub(super) fn deadline(&self) -> Instant {
        self.parked.values().map(Parked::deadline).min().unwrap_or(Instant::FAR)
    }
}

impl Replica {
    /// Handles a member's request for `level`. Only a leader takes note of it.
    pub(super) fn on_want_level(&mut self, level: FeatureLevel) {
        if let Some(round) = self.raft.next_round() {
            let until = self.now + self.config.raft.election_timeout;
            self.level.wanted.entry(level).or_insert(Wanted { term: self.status.term, round, until });
        }
    }

    /// Proposes to raise the feature level, if all members support a level that is due or wanted.
    ///
    /// Proposes nothing unless this member is the leader and has applied an entry of its own term. Only then does it know
    /// the active level, because it has applied every raise by earlier leaders.
    pub(super) fn raise_level(&mut self, out: &mut Vec<Output>) {
        let (term, own) = (self.status.term, self.config.raft.feature_level_max);
        self.level.wanted.retain(|_, wanted| wanted.term == term && self.now < wanted.until);
        if own <= self.level.active || !self.has_applied_own_term() {
            return;
        }
        let current = self.level.proposed.filter(|(at, _)| *at == term).map_or(self.level.active, |(_, level)| level);
        let target = self.due_level(current).max(self.confirmed_level());
        if let Some(level) = target.filter(|level| *level > current)
            && self.propose_here(Command::RaiseFeatureLevel(level), out)
        {
            reach!(LevelRaised);
            self.level.proposed = Some((term, level));
        }
    }

    /// Returns the level to which a cluster at level `current` rises without a request, if all members support it.
    fn due_level(&self, current: FeatureLevel) -> Option<FeatureLevel> {
        if let Some(level) = self.level_for_bump() {
            return Some(level);
        }
        if current >= BASELINE {
            return None;
        }
        let supported = self.raft.feature_level_supported_by_all()?;
        if current == NEW_CLUSTER { Some(supported) } else { (supported >= BASELINE).then_some(BASELINE) }
    }

    /// Returns the highest wanted level for which all members have reported their support since the request.
    fn confirmed_level(&self) -> Option<FeatureLevel> {
        let mut wanted = self.level.wanted.iter().rev();
        wanted.find_map(|(&level, it)| (self.raft.feature_level_supported_since(it.round)? >= level).then_some(level))
    }
}
