//! Slows this member's clients to the rate at which etcd applies their writes.
//!
//! An etcd answers a write once it has applied it, so its own clients cannot outrun it. This member may apply much faster.
//! It therefore sends a *probe* with each batch of proposals, and holds the next batch until the probe is answered. The probe
//! is [`Question::Downgrade`], which etcd answers only after a linearizable read.
//!
//! The probe goes to the leader. If that fails or stalls, for example during a defragmentation, it goes to another etcd voter.
//!
//! An etcd also stalls while it hashes its database for this member. If it is the last etcd, nobody else can be probed, and
//! all writes in the cluster would wait. A voter therefore sends a limited number of proposals during its own hash request.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::{Instant, NodeId};

use super::Turn;
use super::io::Output;
use crate::peer::Question;

/// The time after which a probe without any result counts as lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of unconfirmed proposals that all voters together may send during their hash requests. etcd rejects the writes
/// of its own clients once it has 5,000 entries to apply.
const PROPOSALS_DURING_HASHES: usize = 4000;

/// Returns the number of unconfirmed proposals at which one of this many `voters` waits even during its hash request. All
/// voters but the leader may ask for a hash at the same time.
pub(super) fn allowance_during_hash(voters: usize) -> usize {
    PROPOSALS_DURING_HASHES / (voters.max(3) - 1)
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The number of batches so far.
    batches: u64,
    /// While the last batch is unconfirmed: the leader that it went to, and the time of the next probe.
    unconfirmed: Option<(NodeId, Instant)>,
    /// The number of proposals since the last confirmed batch.
    proposals: usize,
    /// The etcd members whose last probe has not succeeded: its batch, and the time until which they get no other probe.
    busy: BTreeMap<NodeId, (u64, Instant)>,
}

impl Throttle {
    pub(super) fn deadline(&self) -> Instant {
        self.unconfirmed.map_or(Instant::FAR, |(_, due)| due)
    }

    /// Returns whether the next batch may be sent to `leader`. Up to `allowance` proposals need no confirmation.
    pub(super) fn allows(&mut self, leader: Option<NodeId>, allowance: usize) -> bool {
        self.unconfirmed.take_if(|(former, _)| Some(*former) != leader);
        self.unconfirmed.is_none() || self.proposals < allowance
    }

    /// Notes that a batch was sent to `leader`.
    pub(super) fn sent(&mut self, leader: NodeId, proposals: usize, now: Instant) {
        self.proposals = self.unconfirmed.map_or(0, |_| self.proposals) + proposals;
        (self.batches, self.unconfirmed) = (self.batches + 1, Some((leader, now)));
    }

    /// Sends a probe if one is due. `etcds` are the etcd voters that answer at their peer URLs.
    pub(super) fn probe(&mut self, etcds: &[NodeId], turn: &mut Turn<'_>) {
        let Some((leader, due)) = self.unconfirmed.as_mut().filter(|(_, due)| *due <= turn.now) else { return };
        self.busy.retain(|_, (_, until)| turn.now < *until);
        match etcds.iter().filter(|id| !self.busy.contains_key(id)).min_by_key(|id| *id != leader) {
            Some(&to) => {
                *due = turn.now + turn.election_timeout();
                self.busy.insert(to, (self.batches, turn.now + PROBE_TIMEOUT));
                turn.out.push(Output::Ask { to, question: Question::Downgrade });
            }
            // etcd also works if only it can open connections. Nobody can be asked then, and the writes must not stop.
            None if etcds.is_empty() => self.unconfirmed = None,
            None => *due = turn.now + turn.replica().config().raft.heartbeat,
        }
    }

    /// Handles the result of a probe.
    pub(super) fn answered(&mut self, from: NodeId, has_succeeded: bool, turn: &Turn<'_>) {
        let Some((batch, _)) = self.busy.remove(&from) else { return };
        if !has_succeeded {
            self.busy.insert(from, (batch, turn.now + turn.election_timeout() / 2));
        }
        if batch == self.batches {
            self.unconfirmed = self.unconfirmed.filter(|_| !has_succeeded).map(|(leader, _)| (leader, turn.now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of proposals that reach `leader` if it confirms none.
    fn send_until_held(throttle: &mut Throttle, leader: NodeId, allowance: usize) -> usize {
        let send = |_| throttle.allows(Some(leader), allowance).then(|| throttle.sent(leader, 1, Instant(0)));
        (0..10_000).map_while(send).count()
    }

    #[test]
    fn a_limited_number_of_proposals_passes_during_a_hash() {
        let mut throttle = Throttle::default();
        for (leader, voters, more) in [(NodeId(1), 2, 1999), (NodeId(2), 3, 1999), (NodeId(3), 5, 999)] {
            assert_eq!(send_until_held(&mut throttle, leader, 0), 1);
            assert_eq!(send_until_held(&mut throttle, leader, allowance_during_hash(voters)), more);
            assert_eq!(send_until_held(&mut throttle, leader, allowance_during_hash(voters)), 0);
        }
    }
}
