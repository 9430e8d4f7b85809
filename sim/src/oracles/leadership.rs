//! `leadership`: a leader that does not hear from a quorum steps down, so that a member that can commit entries may
//! take over (Raft thesis §6.2, check quorum).
//!
//! A real leader counts only responses in its own term. This oracle counts every message from a voter, so it never
//! reports a correct leader.

use std::collections::BTreeMap;

use quorate_core::raft::{Role, Status};
use quorate_core::{LogIndex, NodeId, Term};

use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::Nanos;

/// Tracks when each member last heard from each peer, and when it became leader.
#[derive(Debug)]
pub(crate) struct Leadership {
    /// How long a leader may continue without hearing from a quorum.
    patience: Nanos,
    members: BTreeMap<usize, Member>,
}

#[derive(Debug, Default)]
struct Member {
    /// When the last message of each peer arrived.
    heard: BTreeMap<NodeId, Nanos>,
    /// If it leads: the term, the index of its configuration, and since when, or when it was last known to hear a
    /// quorum.
    leads: Option<(Term, LogIndex, Nanos)>,
}

impl Leadership {
    /// For members with this election timeout and heartbeat interval.
    #[must_use]
    pub(crate) fn new(election: Nanos, heartbeat: Nanos) -> Self {
        // A leader checks once per heartbeat, by a clock that may be slow.
        Self { patience: 2 * (election + heartbeat), members: BTreeMap::new() }
    }

    /// A message of `sender` has arrived at the member on machine `member`.
    pub(crate) fn observe_message(&mut self, now: Nanos, member: usize, sender: NodeId) {
        self.members.entry(member).or_default().heard.insert(sender, now);
    }

    /// The member on machine `member` has started.
    pub(crate) fn observe_start(&mut self, member: usize) {
        self.members.remove(&member);
    }

    /// Checks member `id` on machine `member` after a step. `config` is the index of its latest configuration.
    ///
    /// # Errors
    /// The member still leads, although it has not heard from a quorum for too long.
    pub(crate) fn check_quorum_contact(
        &mut self,
        now: Nanos,
        (member, id): (usize, NodeId),
        status: &Status,
        config: LogIndex,
    ) -> Verdict {
        let (patience, Some(known)) = (self.patience, self.members.get_mut(&member)) else { return Ok(()) };
        if status.role != Role::Leader {
            known.leads = None;
            return Ok(());
        }
        let leads = (status.term, config);
        let (.., since) = match &mut known.leads {
            Some(before) if (before.0, before.1) == leads => before,
            other => other.insert((leads.0, leads.1, now)),
        };
        if now <= *since + patience {
            return Ok(());
        }
        let sets = [&status.config.voters, &status.config.outgoing];
        let quorums = sets.into_iter().filter(|voters| !voters.is_empty()).map(|voters| {
            let heard = |voter: &NodeId| if *voter == id { now } else { known.heard.get(voter).copied().unwrap_or(0) };
            let mut heard: Vec<Nanos> = voters.keys().map(heard).collect();
            heard.sort_unstable_by(|one, two| two.cmp(one));
            heard[voters.len() / 2]
        });
        *since = quorums.min().unwrap_or(now).max(*since);
        let has_quorum = now <= *since + patience;
        if has_quorum {
            return Ok(());
        }
        let text = format!(
            "{member} leads term {} at {now}, but has not heard from a quorum since {since}",
            leads.0,
            member = Name(member)
        );
        Err(Oracle::Leadership.suspicion(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixtures::leader_of;

    #[test]
    fn a_leader_must_step_down_without_a_quorum_of_each_set_of_voters() {
        let mut leadership = Leadership::new(100, 10);
        let check = |leadership: &mut Leadership, now, (status, config): (&Status, u64)| {
            leadership.check_quorum_contact(now, (0, NodeId(1)), status, LogIndex(config))
        };
        let (three, joint) = (leader_of(&[1, 2, 3], &[]), leader_of(&[1, 2, 3], &[1, 4, 5]));
        leadership.observe_message(0, 0, NodeId(2));
        check(&mut leadership, 50, (&three, 5)).unwrap();
        check(&mut leadership, 270, (&three, 5)).unwrap();
        assert!(check(&mut leadership, 271, (&three, 5)).is_err());
        leadership.observe_message(271, 0, NodeId(2));
        check(&mut leadership, 271, (&three, 5)).unwrap();
        check(&mut leadership, 272, (&joint, 6)).unwrap();
        leadership.observe_message(480, 0, NodeId(2));
        check(&mut leadership, 492, (&joint, 6)).unwrap();
        assert!(check(&mut leadership, 493, (&joint, 6)).is_err(), "no quorum of the outgoing voters");
        let follower = Status { role: Role::Follower, ..joint.clone() };
        check(&mut leadership, 500, (&follower, 6)).unwrap();
        check(&mut leadership, 800, (&joint, 6)).unwrap();
        check(&mut leadership, 2_000, (&leader_of(&[1], &[]), 7)).unwrap();
        check(&mut leadership, 3_000, (&leader_of(&[1], &[]), 7)).unwrap();
    }
}
