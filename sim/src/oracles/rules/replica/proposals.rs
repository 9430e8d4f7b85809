//! The rules for forwarding, batching and resubmitting proposals. (`docs/internals/requests.md`)

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::operation::Operation;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::{Instant, NodeId, RequestId, raft};

use super::{RaftStep, Step, command, leads, remote_leader};

/// The longest time for which a leader collects a batch.
const BATCH_TIME: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The unanswered writes that their clients have not cancelled.
    waiting: BTreeSet<RequestId>,
    /// The writes that the member has not passed to the current leader's Raft instance, or sent to that leader.
    unsent: BTreeSet<RequestId>,
    /// The unanswered writes that etcd may have applied within a snapshot. The member submits only the others again.
    skipped: BTreeSet<RequestId>,
    /// The writes of this step that arrived while too many committed entries were not applied.
    excess: Vec<RequestId>,
    /// Whether a client has cancelled its write in this step.
    has_cancellation: bool,
    /// Whether this step has proposed to the member's own Raft instance.
    has_proposed: bool,
    /// Whether the member's own Raft instance has rejected a batch in this step.
    is_rejected: bool,
    collecting_since: Option<Instant>,
    /// The end of the pause after Raft has rejected a batch.
    blocked_until: Instant,
    /// The sender and the hop count of the proposals that this step has received.
    received: Option<(NodeId, u8)>,
    /// When the member last sent its name and URLs to the leader.
    published: Option<Instant>,
}

/// Returns whether only clients send this command, and a member proposes it without further steps.
pub(super) fn is_write(command: &Command) -> bool {
    matches!(
        command,
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::LeaseGrant(_) | Command::LeaseRevoke(_)
    )
}

impl Proposals {
    pub(super) fn observe(&mut self, replica: &Replica, input: &Input) {
        self.has_cancellation = matches!(input, Input::Abandoned(id) if self.waiting.remove(id));
        match input {
            Input::Requests(requests) => {
                let lag = replica.raft().status().commit.0.saturating_sub(replica.applied_index().0);
                for (id, request) in requests {
                    if matches!(request, Request::Command(Operation::V3(it)) | Request::CommandBy(_, Operation::V3(it)) if is_write(it))
                    {
                        self.waiting.insert(*id);
                        self.unsent.insert(*id);
                        self.excess.extend((lag > replica.config().apply_lag_max).then_some(*id));
                    }
                }
            }
            Input::Restored { .. } if replica.follows_etcd() => self.skipped.append(&mut self.waiting),
            Input::Receive { from, message: PeerMessage::Forward { hops, .. } }
                if !replica.members().is_removed(*from) =>
            {
                self.received = Some((*from, *hops))
            }
            _ => {}
        }
    }

    pub(super) fn observe_raft(&mut self, replica: &Replica, step: &RaftStep<'_>) {
        if let raft::Input::Propose { .. } = step.input {
            self.collecting_since = None;
            if step.after.last > step.before.last {
                self.has_proposed = true;
            } else {
                self.is_rejected = true;
                self.blocked_until = step.now + replica.config().read_retry;
            }
        }
    }

    pub(super) fn check(&mut self, step: &Step<'_>) {
        // A member may forward a write and then fail it in the same step, for example because it steps aside.
        let (mut has_forwarded, mut failed_later) = (false, 0);
        for output in step.outputs {
            match output {
                Output::Send { message: PeerMessage::Forward { hops: 0, .. }, .. } => has_forwarded = true,
                Output::Respond { id, .. } => {
                    self.waiting.remove(id);
                    failed_later += usize::from(self.unsent.remove(id) && has_forwarded);
                    self.skipped.remove(id);
                }
                _ => {}
            }
        }
        step.policies.expect(
            self.excess.drain(..).all(|id| !self.waiting.contains(&id)),
            "writes are rejected while the applier is too far behind",
        );
        let is_rejected = std::mem::take(&mut self.is_rejected);
        if step.is_leader_new {
            (self.unsent, self.collecting_since) = (self.waiting.clone(), None);
            // The resubmission ends an earlier pause. Raft may reject it in the same step, which starts a new pause.
            if !is_rejected {
                self.blocked_until = Instant(0);
            }
        }
        // Behind a bottleneck, the `liveness` scenarios judge when the deferred writes commit.
        if std::mem::take(&mut self.has_proposed) || step.replica.defers_own_writes() {
            self.unsent.clear();
        }
        let received = self.received.take();
        if step.replica.follows_etcd() {
            // The adapter takes the proposals between steps, and the oracles of the migration check its messages.
            return;
        }
        if let Some(leader) = remote_leader(step.replica) {
            self.check_forwarded(step, leader, received, failed_later);
            return;
        }
        if !leads(step.replica) || self.unsent.is_empty() {
            self.collecting_since = None;
            return;
        }
        if step.now < self.blocked_until {
            step.expect_by(self.blocked_until, "a rejected batch is retried");
            return;
        }
        let status = step.replica.raft().status();
        step.policies.expect(status.commit < status.last, "an idle leader proposes at once");
        step.expect_by(
            *self.collecting_since.get_or_insert(step.now) + BATCH_TIME,
            "a leader delays a batch by at most 5 ms",
        );
    }

    /// Checks the proposals that a follower has sent to its leader in this step.
    /// `failed_later` is the number of unsent writes that the step has answered after it had forwarded writes.
    fn check_forwarded(
        &mut self,
        step: &Step<'_>,
        leader: NodeId,
        received: Option<(NodeId, u8)>,
        failed_later: usize,
    ) {
        let (mut writes, mut relayed) = (0, None);
        self.published.take_if(|_| step.is_leader_new);
        for (_, message) in step.sent().filter(|(to, _)| *to == leader) {
            match message {
                PeerMessage::Forward { commands, hops: 0 } => {
                    for command in commands.iter().filter_map(command) {
                        writes += usize::from(is_write(&command));
                        if let Command::Publish(_) = command {
                            step.policies.expect(
                                !step.replica.is_published(),
                                "a member publishes its name and URLs only if its record differs",
                            );
                            self.published = Some(step.now);
                        }
                    }
                }
                PeerMessage::Forward { hops, .. } => relayed = Some(*hops),
                _ => {}
            }
        }
        // A reconnection queues its writes before the next step, which may still answer or cancel some of them.
        let uncertain = if step.is_leader_new {
            let answered = step.outputs.iter().filter(|it| matches!(it, Output::Respond { .. })).count();
            answered + self.skipped.len() + usize::from(self.has_cancellation)
        } else {
            failed_later
        };
        let unsent = std::mem::take(&mut self.unsent).len();
        step.policies.expect(
            (unsent..=unsent + uncertain).contains(&writes),
            "a follower sends each awaited write to each leader once, without delay, and no cancelled one",
        );
        if let Some((from, hops)) = received.filter(|_| !step.is_leader_new) {
            step.policies.expect(
                relayed == (from != leader && hops < 2).then_some(hops + 1),
                "proposals are relayed to the leader, at most twice",
            );
        }
        if step.replica.is_published() || !step.replica.has_record() {
            return;
        }
        let rule = "a member publishes its name and URLs until its record has them";
        let due = self.published.map_or(step.now, |at| at + 16 * step.replica.config().read_retry);
        step.expect_by(due, rule);
    }
}
