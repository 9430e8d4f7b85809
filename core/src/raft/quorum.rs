//! Quorum calculation for simple and joint configurations. (Raft §6; etcd: package quorum)

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::entry::Configuration;
use crate::{Incarnation, NodeId};

/// Returns the highest value, such as a match index or a heartbeat round, that a quorum has reached. A joint
/// configuration needs a majority of both the incoming and the outgoing voters. Returns 0 if there are no voters.
///
/// `reached` returns the value for one voter and its configured incarnation. It must return 0 unless that incarnation
/// is known to be in state Normal.
pub(super) fn agreed(config: &Configuration, reached: impl Fn(NodeId, Incarnation) -> u64) -> u64 {
    let incoming = majority(&config.voters, &reached);
    if config.outgoing.is_empty() { incoming } else { incoming.min(majority(&config.outgoing, &reached)) }
}

/// Returns whether the voters for which `holds` returns true form a quorum.
pub(super) fn is_quorum(config: &Configuration, holds: impl Fn(NodeId, Incarnation) -> bool) -> bool {
    agreed(config, |id, incarnation| u64::from(holds(id, incarnation))) == 1
}

/// Returns the highest value that more than half of `voters` have reached.
fn majority(voters: &BTreeMap<NodeId, Incarnation>, reached: &impl Fn(NodeId, Incarnation) -> u64) -> u64 {
    let mut numbers: Vec<u64> = voters.iter().map(|(id, incarnation)| reached(*id, *incarnation)).collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    // The values are in descending order, so more than half of them are at least as high as the middle one.
    numbers.get(numbers.len() / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeMap<NodeId, Incarnation> {
        ids.iter().map(|id| (NodeId(*id), Incarnation(*id))).collect()
    }

    /// Calls [`agreed`] with a table of member IDs and the values that they have reached.
    fn agreed_of(config: &Configuration, table: &[(u64, u64)]) -> u64 {
        agreed(config, |id, _| table.iter().find(|(n, _)| *n == id.0).map_or(0, |(_, value)| *value))
    }

    #[test]
    fn a_majority_is_more_than_half() {
        for n in 1..=7 {
            let ids: Vec<u64> = (1..=n).collect();
            let config = Configuration { voters: set(&ids), ..Configuration::default() };
            for k in 0..=n {
                assert_eq!(is_quorum(&config, |id, _| id.0 <= k), k > n / 2, "{k} of {n}");
            }
        }
        assert!(!is_quorum(&Configuration::default(), |_, _| true), "an empty configuration has no quorum");
    }

    #[test]
    fn the_agreed_number_is_the_median_of_the_worse_half() {
        let config = Configuration { voters: set(&[1, 2, 3]), ..Configuration::default() };
        assert_eq!(agreed_of(&config, &[(1, 9), (2, 5), (3, 7)]), 7);
        let config = Configuration { voters: set(&[1, 2, 3, 4]), ..Configuration::default() };
        assert_eq!(agreed_of(&config, &[(1, 9), (2, 5), (3, 7), (4, 6)]), 6);
    }

    #[test]
    fn a_joint_configuration_needs_both_majorities() {
        let config = Configuration { voters: set(&[1, 2, 3]), outgoing: set(&[3, 4, 5]), ..Configuration::default() };
        assert_eq!(agreed_of(&config, &[(1, 9), (2, 9), (3, 9)]), 0);
        assert_eq!(agreed_of(&config, &[(1, 9), (3, 8), (4, 7)]), 7);
        assert_eq!(agreed_of(&config, &[(3, 9), (4, 9), (5, 9)]), 0);
    }

    #[test]
    fn an_incarnation_that_is_not_configured_does_not_count() {
        let config = Configuration { voters: set(&[1, 2, 3]), ..Configuration::default() };
        let answered = [(1, 1), (2, 99), (3, 98)];
        assert!(!is_quorum(&config, |id, incarnation| answered.contains(&(id.0, incarnation.0))));
    }
}
