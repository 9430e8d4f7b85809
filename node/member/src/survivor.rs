//! Chooses the member from which to rebuild a cluster that has lost its quorum.
//!
//! The rule is that of an election: the higher term of the last entry wins, and then the higher index (Raft §5.4.1).
//! Revisions and indexes alone mislead, because a deposed leader's log may end with many uncommitted entries.

use std::collections::BTreeSet;

use quorate_core::entry::{Payload, Recovered, RecoveryState};
use quorate_core::raft::{UNKNOWN_INCARNATION, restored};
use quorate_core::store::Store;
use quorate_core::{Incarnation, LogIndex, Revision, Term};

/// The condition of a member's data, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The member has no entries.
    Empty,
    /// Only a part of the data is readable, or the data was set aside.
    Damaged,
    /// The member was still copying the data from a leader.
    Recovering,
    /// A new cluster can be forced from the data.
    Intact,
}

/// A summary of a stopped member's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The member's name, or else its ID. It is `unknown` if the log is lost.
    pub name: String,
    /// The condition of the data.
    pub condition: Condition,
    /// The term of the last entry.
    pub term: Term,
    /// The index of the last entry, which may be uncommitted.
    pub index: LogIndex,
    /// The store's revision after the last entry.
    pub revision: Revision,
    /// The number of keys after the last entry.
    pub keys: u64,
    /// The incarnations that the log names. Unlike the cluster ID, they change when the cluster is restored.
    pub incarnations: BTreeSet<Incarnation>,
}

impl Survivor {
    /// Summarizes `store`, to which all entries of `log` have been applied.
    #[must_use]
    pub fn of(store: &Store, log: Option<&Recovered>, condition: Condition) -> Self {
        let ((index, term), view) = (store.applied(), store.view());
        let name = log.map_or_else(
            || "unknown".to_owned(),
            |log| {
                let record = view.members().get(log.identity.member).filter(|record| !record.name.is_empty());
                record.map_or_else(|| format!("{:x}", log.identity.member.0), |record| record.name.clone())
            },
        );
        // A restored member that has not started knows only its own incarnation.
        let log = log.filter(|log| log.identity.recovery_state != RecoveryState::Bootstrapping);
        let later = log.iter().flat_map(|log| &log.entries).filter_map(|entry| match &entry.payload {
            Payload::Config(config) => Some(config),
            Payload::Empty | Payload::Command(_) => None,
        });
        let named = later.chain(log.map(|log| &log.config)).flat_map(|config| config.members().map(|(_, it)| it));
        let incarnations = named.filter(|it| *it != UNKNOWN_INCARNATION && !restored::is_placeholder(*it)).collect();
        Self { name, condition, term, index, revision: view.revision(), keys: view.keys(), incarnations }
    }
}

/// Why no survivor can be chosen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoChoice {
    /// All survivors are empty.
    #[error("no survivor holds any data: restore a backup")]
    Empty,
    /// The terms and indexes of the two named survivors cannot be compared.
    #[error(
        "{0} and {1} have no history in common: they belong to different clusters, or one is from before a restore. \
         Compare only members of the cluster that you want to keep"
    )]
    Unrelated(String, String),
}

/// Returns the position of the survivor with the most up-to-date data. Among equals, it is the first.
///
/// # Errors
/// See [`NoChoice`].
pub fn choose(survivors: &[Survivor]) -> Result<usize, NoChoice> {
    let with_data = || survivors.iter().enumerate().filter(|(_, it)| it.condition != Condition::Empty);
    let (position, _) =
        with_data().rev().max_by_key(|(_, it)| (it.term, it.index, it.condition)).ok_or(NoChoice::Empty)?;
    // The history of a survivor that names no incarnations is unknown.
    let with_log = || with_data().map(|(_, it)| it).filter(|it| !it.incarnations.is_empty());
    for one in with_log() {
        if let Some(other) = with_log().find(|other| other.incarnations.is_disjoint(&one.incarnations)) {
            return Err(NoChoice::Unrelated(one.name.clone(), other.name.clone()));
        }
    }
    Ok(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(term: u64, index: u32, condition: Condition) -> Survivor {
        let (term, revision, index) = (Term(term), Revision(index.into()), LogIndex(index.into()));
        Survivor { name: "m".into(), condition, term, index, revision, keys: 0, incarnations: [Incarnation(7)].into() }
    }

    #[test]
    fn the_term_decides_before_the_index_and_the_condition() {
        let [stale, current] = [(2, 30), (3, 20)].map(|(term, index)| survivor(term, index, Condition::Intact));
        assert_eq!(choose(&[stale, current.clone(), current.clone()]), Ok(1));
        assert_eq!(choose(&[survivor(3, 20, Condition::Damaged), current.clone()]), Ok(1));
        assert_eq!(choose(&[survivor(3, 21, Condition::Damaged), current]), Ok(0));
    }

    #[test]
    fn empty_or_unrelated_survivors_give_no_choice() {
        assert_eq!(choose(&[survivor(0, 0, Condition::Empty)]), Err(NoChoice::Empty));
        let former = Survivor { incarnations: [Incarnation(8)].into(), ..survivor(9, 99, Condition::Intact) };
        assert!(matches!(choose(&[survivor(2, 5, Condition::Intact), former]), Err(NoChoice::Unrelated(..))));
    }
}
