//! `level`: checks the cluster's feature level.
//! - The level depends only on the log, and every state that a member publishes has the correct level.
//! - The level never decreases. It never exceeds the level that any current member, including learners, supported at
//!   its last start. Therefore only a removed member can be forced to stop because its build is too old.
//! - After a new cluster's first raise, the level rises only to the baseline, or to a level that a write or the operator
//!   has asked for.
//! - The log has no v2 command before the level that introduced them.
//!
//! `oracles/liveness.rs` checks that, after the faults end, the level rises to the highest one that all members
//! support. If that is the baseline, the operator does not finalize.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::command::Command;
use quorate_core::entry::{BASELINE, Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::{FeatureLevel, LogIndex, NodeId};

use super::{Oracle, Verdict};
use crate::devices::name::Name;

/// The feature level according to the log, and the levels that members support.
#[derive(Debug)]
pub(crate) struct Level {
    /// The feature level after the entry at an index; both ascend.
    versions: Vec<(LogIndex, FeatureLevel)>,
    next: LogIndex,
    /// The members of the last committed configuration.
    members: Vec<NodeId>,
    /// The highest level that the current build of each member supports.
    supported: BTreeMap<NodeId, FeatureLevel>,
    /// The levels that writes and finalizations have asked for.
    requested: BTreeSet<FeatureLevel>,
}

impl Level {
    /// For a cluster with these initial members.
    #[must_use]
    pub(crate) fn new(members: impl Iterator<Item = NodeId>) -> Self {
        Self {
            versions: vec![(LogIndex(0), FeatureLevel(0))],
            next: LogIndex(1),
            members: members.collect(),
            supported: BTreeMap::new(),
            requested: BTreeSet::new(),
        }
    }

    /// Returns the number of times that the level was raised.
    #[must_use]
    pub(crate) fn times_raised(&self) -> u64 {
        self.versions.len() as u64 - 1
    }

    /// A member starts with a build that supports `level`.
    pub(crate) fn observe_start(&mut self, id: NodeId, level: FeatureLevel) {
        self.supported.insert(id, level);
    }

    /// Records that a member has received a request that needs `level`.
    pub(crate) fn observe_request(&mut self, level: FeatureLevel) {
        self.requested.insert(level);
    }

    /// Returns the level after the last committed entry.
    pub(crate) fn committed(&self) -> FeatureLevel {
        self.at(self.next)
    }

    /// Returns whether the cluster has no reason so far to exceed `level`, whichever builds its members run.
    pub(crate) fn allows_rollback_to(&self, level: FeatureLevel) -> bool {
        let due = self.requested.last().map_or(BASELINE, |last| BASELINE.max(*last));
        self.times_raised() > 0 && self.committed() <= level && due <= level
    }

    /// Checks that every raise was requested, except a new cluster's first and the one to the baseline.
    pub(crate) fn check_requested(&self) -> Verdict {
        match self.versions.iter().skip(2).find(|(_, level)| *level != BASELINE && !self.requested.contains(level)) {
            Some((index, level)) => {
                Err(Oracle::Level
                    .violation(format!("index {index} raises the feature level to {level} without a request")))
            }
            None => Ok(()),
        }
    }

    /// Checks the level changes in these committed entries.
    ///
    /// # Errors
    /// A change does not raise the level, or raises it above the level that a member supports.
    pub(crate) fn check_commit(&mut self, entries: &[Entry]) -> Verdict {
        for entry in entries {
            if entry.index != self.next {
                continue;
            }
            self.next = entry.index.next();
            match &entry.payload {
                Payload::Config(config) => {
                    self.members = config.members().map(|(id, _)| id).collect();
                }
                Payload::Command(command) => {
                    let proposal: Proposal = codec::decode(command.0.clone()).expect("the store can decode it, too");
                    if let Operation::V3(Command::RaiseFeatureLevel(level)) = proposal.operation {
                        self.raise(entry.index, level)?;
                    }
                    let (index, needed) = (entry.index, proposal.operation.level());
                    if needed > self.at(index) {
                        return Err(Oracle::Level.violation(format!("index {index} needs feature level {needed}")));
                    }
                }
                Payload::Empty => {}
            }
        }
        Ok(())
    }

    fn raise(&mut self, index: LogIndex, level: FeatureLevel) -> Verdict {
        let wrong = |text: String| {
            Err(Oracle::Level.violation(format!("index {index} raises the feature level to {level}: {text}")))
        };
        let before = self.at(index);
        if level <= before {
            return wrong(format!("it is {before} already"));
        }
        for id in &self.members {
            let supported = self.supported.get(id).copied();
            let is_supported = supported.is_some_and(|supported| level <= supported);
            if !is_supported {
                return wrong(format!("{id} supports {supported:?}"));
            }
        }
        self.versions.push((index, level));
        Ok(())
    }

    /// The feature level after this entry.
    fn at(&self, index: LogIndex) -> FeatureLevel {
        let (_, level) = self.versions.iter().rev().find(|(since, _)| *since <= index).expect("it begins at 0");
        *level
    }

    /// Checks the level in the state that a member has published at `index`.
    ///
    /// # Errors
    /// The log implies another level.
    pub(crate) fn check_published(&self, member: usize, index: LogIndex, level: FeatureLevel) -> Verdict {
        let expected = self.at(index);
        if level == expected {
            return Ok(());
        }
        let text = format!(
            "{member} has feature level {level} after {index}, but the log implies {expected}",
            member = Name(member)
        );
        Err(Oracle::Level.violation(text))
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::auth::Author;
    use quorate_core::command::Origin;
    use quorate_core::entry::Configuration;
    use quorate_core::operation::Proposal;
    use quorate_core::{BootId, Incarnation, Term};

    use super::*;

    fn entry(index: u64, payload: Payload) -> Entry {
        Entry { term: Term(1), index: LogIndex(index), payload }
    }

    fn raise(index: u64, level: u32) -> Entry {
        let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index };
        let command = Command::RaiseFeatureLevel(FeatureLevel(level));
        entry(index, Payload::Command(codec::encode(&Proposal::new(origin.into(), command, Author::Member))))
    }

    fn config(index: u64, voters: &[u64], learners: &[u64]) -> Entry {
        let set = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), Incarnation(1))).collect();
        let (voters, learners) = (set(voters), set(learners));
        entry(index, Payload::Config(Configuration { voters, learners, ..Configuration::default() }))
    }

    fn cluster() -> Level {
        let mut level = Level::new([1, 2].map(NodeId).into_iter());
        level.observe_start(NodeId(1), FeatureLevel(2));
        level.observe_start(NodeId(2), FeatureLevel(1));
        level
    }

    #[test]
    fn the_level_must_not_rise_above_what_every_member_supports() {
        let mut level = cluster();
        level.check_commit(&[raise(1, 1)]).unwrap();
        assert!(level.check_commit(&[raise(2, 2)]).is_err(), "member 2 does not");
        let mut level = cluster();
        level.observe_start(NodeId(2), FeatureLevel(2));
        assert!(
            level.check_commit(&[config(1, &[1, 2], &[3]), raise(2, 2)]).is_err(),
            "nobody knows what member 3 supports"
        );
        let mut level = cluster();
        level.check_commit(&[config(1, &[1], &[]), raise(2, 2)]).unwrap();
        assert!(level.check_commit(&[raise(3, 2)]).is_err(), "it is so already");
    }

    #[test]
    fn only_the_first_raise_needs_no_request() {
        let mut level = cluster();
        level.check_commit(&[raise(1, 1)]).unwrap();
        level.check_requested().unwrap();
        level.check_commit(&[config(2, &[1], &[]), raise(3, 2)]).unwrap();
        assert!(level.check_requested().is_err());
        level.observe_request(FeatureLevel(2));
        level.check_requested().unwrap();
    }

    #[test]
    fn the_baseline_needs_no_request_but_a_higher_level_does() {
        for (raised, is_allowed) in [(BASELINE.0, true), (BASELINE.0 + 1, false)] {
            let mut level = Level::new([NodeId(1)].into_iter());
            level.observe_start(NodeId(1), BASELINE.next());
            level.check_commit(&[raise(1, 4), raise(2, raised)]).unwrap();
            assert_eq!(level.check_requested().is_ok(), is_allowed);
        }
    }

    #[test]
    fn a_published_state_must_have_the_level_of_its_index() {
        let mut level = cluster();
        level.check_commit(&[entry(1, Payload::Empty), raise(2, 1)]).unwrap();
        level.check_published(0, LogIndex(1), FeatureLevel(0)).unwrap();
        level.check_published(0, LogIndex(7), FeatureLevel(1)).unwrap();
        assert!(level.check_published(0, LogIndex(2), FeatureLevel(0)).is_err());
        assert!(level.check_published(0, LogIndex(1), FeatureLevel(1)).is_err());
    }
}
