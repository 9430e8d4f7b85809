//! Passes each step of a replica to the rules for requests, leases, snapshots and the health of the state.

use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::raft::{self, Role};
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::store::LeaseRecord;
use quorate_core::{Blob, Instant, LogIndex, NodeId, Term};

use super::raft::{Context, Step as RaftStep};
use super::{Breach, Check, Policies, abridged};

mod claims;
pub(super) mod etcd;
mod health;
mod leases;
mod proposals;
mod reads;
mod removals;
mod requests;
mod results;
mod snapshots;

/// A member does not count as slow until its log writer or its applier has been behind for this long.
const LAG_MIN: Duration = Duration::from_secs(5);

/// A finished step of a replica. The rules have already seen its input.
#[derive(Clone, Copy)]
struct Step<'a> {
    now: Instant,
    policies: &'a Policies,
    replica: &'a Replica,
    outputs: &'a [Output],
    /// The time at which the replica asks to be woken.
    deadline: Instant,
    /// Whether the term or the leader has changed, or the stream to the leader has reopened.
    is_leader_new: bool,
}

impl Step<'_> {
    fn sent(&self) -> impl Iterator<Item = (NodeId, &PeerMessage)> {
        self.outputs
            .iter()
            .filter_map(|it| if let Output::Send { to, message } = it { Some((*to, message)) } else { None })
    }

    /// Checks that work that is due `at` that time is not overdue, and that the replica will wake for it.
    fn expect_by(&self, at: Instant, rule: &'static str) {
        self.policies.expect(self.now < at && self.deadline <= at, rule);
    }
}

fn leads(replica: &Replica) -> bool {
    replica.status().role == Role::Leader
}

fn remote_leader(replica: &Replica) -> Option<NodeId> {
    replica.status().leader.filter(|_| !leads(replica))
}

fn command(proposal: &Blob) -> Option<Command> {
    match codec::decode::<Proposal>(proposal.0.clone()).ok()?.operation {
        Operation::V3(command) => Some(command),
        _ => None,
    }
}

/// The history of one replica, as far as the rules depend on it.
#[derive(Debug, Default)]
pub(super) struct ReplicaRules {
    leader: (Term, Option<NodeId>),
    is_leader_new: bool,
    /// The last time at which all entries were synced, and the last time at which all committed ones were applied.
    up_to_date: Option<[Instant; 2]>,
    may_be_slow: bool,
    /// Whether the member has ever handed over for a fault of its own.
    has_resigned: bool,
    /// Whether the replica is in a step. Between its steps, only the adapter for etcd calls it.
    is_stepping: bool,
    /// Whether the member refused clients after its previous step.
    was_diverged: bool,
    /// The responses that the adapter has caused since the previous step, by fencing the member.
    refusals: Vec<Output>,
    /// Whether the member followed etcd after its previous step.
    follows_etcd: bool,
    claims: claims::Claims,
    health: health::Health,
    leases: leases::Leases,
    proposals: proposals::Proposals,
    pub(super) reads: reads::Reads,
    removals: removals::Removals,
    requests: requests::Requests,
    results: results::Results,
    snapshots: snapshots::Snapshots,
}

impl ReplicaRules {
    pub(super) fn new(replica: &Replica, leases: &[LeaseRecord]) -> Self {
        Self {
            leader: (replica.status().term, None),
            follows_etcd: replica.follows_etcd(),
            leases: leases::Leases::new(leases),
            ..Self::default()
        }
    }

    /// Returns the context of the step that Raft is about to take.
    pub(super) fn context(&self, replica: &Replica) -> Context {
        Context {
            may_be_slow: self.may_be_slow,
            follows_etcd: replica.follows_etcd(),
            is_campaign_requested: !self.is_stepping,
        }
    }

    pub(super) fn observe_reconnection(&mut self) {
        self.is_leader_new = true;
        self.reads.observe_new_leader();
    }

    pub(super) fn begin(&mut self, now: Instant, replica: &Replica, input: &Input) {
        self.is_stepping = true;
        if replica.is_diverged() && !self.was_diverged {
            // The observer does not see these responses. If one is missing, the later response counts as a second one.
            self.refusals.extend(self.requests.waiting().map(|id| Output::Respond { id, result: Err(Error::Stopped) }));
        }
        self.requests.observe(now, replica, input);
        self.proposals.observe(replica, input);
        self.results.observe(now, replica, input);
        self.reads.observe(replica, input);
        self.leases.observe(now, replica, input);
        self.snapshots.observe(replica, input);
        self.removals.observe(input);
        self.health.observe(replica, input);
        self.claims.observe(input);
    }

    pub(super) fn check_raft_step(&mut self, replica: &Replica, step: &RaftStep<'_>) -> Check {
        let leader = (step.after.term, step.after.leader);
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.observe_reconnection();
        }
        self.requests.observe_raft(step);
        self.proposals.observe_raft(replica, step);
        self.snapshots.observe_raft(step);
        self.leases.observe_raft(step);
        self.claims.observe_raft(step);
        self.health.check_raft(step)?;
        etcd::check_raft(replica, step)?;
        self.results.check_raft(replica, step);
        if let raft::Input::Propose { commands } = step.input {
            for command in commands.iter().filter_map(command) {
                self.leases.check_proposal(step, &command, replica.applied_index())?;
                self.health.check_proposal(step, &command)?;
                claims::check_proposal(replica, step, &command)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish(&mut self, now: Instant, replica: &Replica, outputs: &[Output]) -> Result<(), Breach> {
        (self.is_stepping, self.was_diverged) = (false, replica.is_diverged());
        let mut with_refusals = std::mem::take(&mut self.refusals);
        let outputs = if with_refusals.is_empty() {
            outputs
        } else {
            with_refusals.extend_from_slice(outputs);
            &with_refusals
        };
        let is_leader_new = std::mem::take(&mut self.is_leader_new);
        let policies = &Policies::default();
        let step = Step { now, policies, replica, outputs, deadline: replica.deadline(), is_leader_new };
        policies.judge(self.check(&step), |rule| {
            format!("{rule}\n  state: {:?}\n  outputs: {}", replica.raft().status(), abridged(&outputs))
        })
    }

    fn check(&mut self, step: &Step<'_>) -> Check {
        let Step { now, replica, .. } = *step;
        self.requests.check_answers(step)?;
        if step.outputs.iter().any(|output| matches!(output, Output::Excluded | Output::OtherCluster { .. })) {
            return Ok(());
        }
        step.policies.expect(step.deadline <= replica.raft().deadline(), "a member wakes for Raft's timers");
        self.requests.check_forwarding(step);
        // At the switch, a member submits its unanswered proposals as it does to a new leader.
        let has_switched = std::mem::replace(&mut self.follows_etcd, replica.follows_etcd()) != replica.follows_etcd();
        self.proposals.check(&Step { is_leader_new: step.is_leader_new || has_switched, ..*step });
        self.reads.check(step)?;
        self.leases.check(step)?;
        self.snapshots.check(step)?;
        self.removals.check(step)?;
        self.health.check(step)?;
        self.claims.check(step)?;
        etcd::check(step)?;

        let status = replica.raft().status();
        let stages: [(LogIndex, LogIndex); 2] =
            [(replica.raft().durable(), status.last), (replica.applied_index(), status.commit)];
        self.has_resigned |= replica.last_handover().is_some_and(|it| it.reason.is_fault());
        self.may_be_slow = self.has_resigned || replica.is_aside();
        for (since, (done, goal)) in self.up_to_date.get_or_insert([now; 2]).iter_mut().zip(stages) {
            *since = if done >= goal { now } else { *since };
            self.may_be_slow |= now >= *since + LAG_MIN;
        }
        Ok(())
    }
}
