//! `votes`: a member leads a term only if a quorum has voted for it in that term (Raft §5.2).
//!
//! A violation could give a term two leaders, or a leader that lacks committed entries. Those outcomes need several
//! rare events to coincide, so this oracle checks the votes directly.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::raft::Status;
use quorate_core::{NodeId, Term};

use super::evidence::Clue;
use super::{Oracle, Verdict};

/// The members that have voted for each candidate in each term.
#[derive(Debug, Default)]
pub(crate) struct Votes(BTreeMap<(NodeId, Term), BTreeSet<NodeId>>);

impl Votes {
    /// `voter` sends its vote of this term to `candidate`.
    pub(crate) fn observe_vote(&mut self, voter: NodeId, candidate: NodeId, term: Term) {
        self.0.entry((candidate, term)).or_default().insert(voter);
    }

    /// Checks the votes of member `id`, which has just become leader.
    ///
    /// # Errors
    /// Too few of the voters, or of the outgoing ones, have voted for it.
    pub(crate) fn check_election(&mut self, id: NodeId, status: &Status) -> Verdict {
        let mut votes = self.0.remove(&(id, status.term)).unwrap_or_default();
        votes.insert(id);
        let sets = [&status.config.voters, &status.config.outgoing];
        let mut sets = sets.into_iter().filter(|voters| !voters.is_empty());
        if sets.all(|voters| voters.keys().filter(|voter| votes.contains(voter)).count() > voters.len() / 2) {
            return Ok(());
        }
        let text = format!("{id} leads term {} with the votes of {votes:?}, in {:?}", status.term, status.config);
        Err(Oracle::Votes.violation(text).involving([Clue::MemberId(id), Clue::Term(status.term)]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixtures::leader_of;

    /// Whether member 1 may lead term 2 among these voters, after these votes: by whom, for whom, in which term.
    fn is_elected(voters: &[u64], outgoing: &[u64], sent: &[(u64, u64, u64)]) -> bool {
        let mut votes = Votes::default();
        for (voter, candidate, term) in sent {
            votes.observe_vote(NodeId(*voter), NodeId(*candidate), Term(*term));
        }
        votes.check_election(NodeId(1), &leader_of(voters, outgoing)).is_ok()
    }

    #[test]
    fn a_leader_needs_a_quorum_of_votes_for_itself_in_its_term() {
        assert!(is_elected(&[1], &[], &[]));
        assert!(is_elected(&[1, 2, 3], &[], &[(2, 1, 2)]));
        assert!(!is_elected(&[1, 2, 3], &[], &[(2, 1, 1)]), "of an earlier term");
        assert!(!is_elected(&[1, 2, 3], &[], &[(2, 3, 2)]), "for another member");
        assert!(!is_elected(&[1, 2, 3], &[], &[(4, 1, 2)]), "of no voter");
        assert!(!is_elected(&[1, 2, 3, 4], &[], &[(2, 1, 2), (2, 1, 2)]), "half is no majority");
        assert!(!is_elected(&[1, 2, 3], &[1, 4, 5], &[(2, 1, 2)]), "none of the outgoing voters");
        assert!(is_elected(&[1, 2, 3], &[1, 4, 5], &[(2, 1, 2), (5, 1, 2)]));
    }
}
