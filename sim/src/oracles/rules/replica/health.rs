//! The rules for comparing state hashes, reporting damage and excluding members.
//! (`docs/internals/recovery-protocol.md`)

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::raft::{self, Body, Role};
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::{Instant, LogIndex, NodeId};

use super::{RaftStep, Step, leads};
use crate::oracles::rules::raft::is_quorum;
use crate::oracles::rules::{Check, require};

const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// Members exchange their hashes at every multiple of this index.
const HASH_INTERVAL: u64 = 128;
/// The number of indexes whose hashes are remembered.
const HASHES_KEPT: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Health {
    is_damaged: bool,
    /// Whether the member wanted a rebuild at the start of this step. It asks for one as a damaged member does.
    wants_rebuild: bool,
    /// Whether the state is lost, or the member has reported its divergence. A fence of the adapter does not count.
    is_diverged: bool,
    /// Set in a step that installs a snapshot, to whether the state had diverged.
    restored: Option<bool>,
    /// The hashes that this step must send.
    to_send: Vec<(LogIndex, u64)>,
    /// The index and the time of the member's last request for hashes.
    compared: (LogIndex, Instant),
    /// Since when the leader has had applied entries that it has not compared.
    uncompared_since: Option<Instant>,
    /// The first hash that the member has sent or received for each recent index.
    hashes: BTreeMap<LogIndex, u64>,
    /// The first heartbeat round of the term that began after any sign of a diverged, damaged or rolled-back member.
    suspicious_round: Option<u64>,
    has_seen_mismatch: bool,
    /// The next heartbeat round at the start of this step.
    first_round: u64,
    /// Whether the leader has applied entries since its last request for hashes.
    has_new_entries: bool,
    /// The latest round that each follower has answered in this term.
    answered: BTreeMap<NodeId, u64>,
}

impl Health {
    pub(super) fn observe(&mut self, replica: &Replica, input: &Input) {
        self.is_damaged |= replica.is_state_lost();
        self.is_diverged |= replica.is_state_lost();
        self.wants_rebuild = replica.wants_rebuild();
        match input {
            Input::Damaged => self.is_damaged = true,
            Input::Restored { .. } => {
                (self.is_damaged, self.restored) = (false, Some(std::mem::take(&mut self.is_diverged)))
            }
            Input::Applied { applied, .. } => {
                self.to_send.extend(applied.hashes.iter().filter(|(index, _)| index.0.is_multiple_of(HASH_INTERVAL)));
                if applied.index > self.compared.0 && !applied.hashes.is_empty() {
                    self.has_new_entries = true;
                }
            }
            Input::Receive { message: PeerMessage::Hashes { hashes, .. }, .. } => self.observe_hashes(hashes),
            _ => {}
        }
        self.first_round = replica.raft().next_heartbeat_round();
    }

    fn observe_hashes(&mut self, hashes: &[(LogIndex, u64)]) {
        for (index, hash) in hashes {
            self.has_seen_mismatch |= self.hashes.entry(*index).or_insert(*hash) != hash;
            if self.hashes.len() > HASHES_KEPT {
                self.hashes.pop_first();
            }
        }
    }

    pub(super) fn check_raft(&mut self, step: &RaftStep<'_>) -> Check {
        if step.after.role != Role::Leader {
            self.answered.clear();
            self.suspicious_round = None;
        }
        let Some((from, message)) = step.received().filter(|(_, it)| it.term == step.after.term) else { return Ok(()) };
        match message.body {
            Body::HeartbeatReply { round, .. } => {
                let answered = self.answered.entry(from).or_default();
                *answered = round.max(*answered);
            }
            Body::Damaged { .. } => _ = self.suspicious_round.get_or_insert(self.first_round),
            Body::Heartbeat { .. } => {
                let sends = |is: fn(&Body) -> bool| {
                    step.outputs.iter().any(|it| matches!(it, raft::Output::Send { message, .. } if is(&message.body)))
                };
                let is_due = (self.is_damaged || self.wants_rebuild)
                    && sends(|body| matches!(body, Body::HeartbeatReply { .. }));
                require(
                    sends(|body| matches!(body, Body::Damaged { .. })) == is_due,
                    "heartbeat replies report damage while, and only while, it exists",
                )?;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn check_proposal(&self, step: &RaftStep<'_>, command: &Command) -> Check {
        let Command::RaiseAlarm(alarm) = command else { return Ok(()) };
        let Some((excluded, _)) = alarm.excluded().filter(|_| step.after.role == Role::Leader) else { return Ok(()) };
        let since = self.suspicious_round.unwrap_or(0);
        let has_answered = |id| id == step.own().0 || self.answered.get(&id).is_some_and(|round| *round >= since);
        // The leader may append a configuration between its decision and the alarm.
        let is_confirmed = step.before.config_index > step.before.commit
            || is_quorum(step.config, |(id, _)| id != excluded && has_answered(id));
        require(
            is_confirmed,
            "an exclusion needs a quorum of the others that has answered since the fault was detected",
        )
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        let Step { now, replica, .. } = *step;
        if let Some(was_diverged) = self.restored.take() {
            let is_reported = step.outputs.contains(&Output::Repaired);
            require(
                !replica.is_diverged() && is_reported == was_diverged,
                "a snapshot repairs a diverged or lost state",
            )?;
            self.has_new_entries = false;
        }
        self.is_diverged |= step.outputs.iter().any(|output| matches!(output, Output::Diverged { .. }));
        for (_, message) in step.sent() {
            let PeerMessage::Hashes { hashes, wants_reply, .. } = message else { continue };
            self.observe_hashes(hashes);
            self.to_send.retain(|hash| !hashes.contains(hash));
            if let Some((index, _)) = hashes.last().filter(|_| *wants_reply) {
                let earlier = std::mem::replace(&mut self.compared, (*index, now));
                let is_paced = earlier.0 == LogIndex(0) || earlier.1 == now || now >= earlier.1 + COMPARE_INTERVAL;
                step.policies.expect(is_paced, "a leader compares hashes at most twice per second");
                (self.has_new_entries, self.uncompared_since) = (false, None);
            }
        }
        if leads(replica) && (self.has_seen_mismatch || replica.raft().last_rollback().is_some()) {
            self.suspicious_round.get_or_insert(self.first_round);
        }
        let config = &replica.status().config;
        let is_changed = step.outputs.iter().any(|output| matches!(output, Output::Changed(_)));
        let has_peers = config.voters.len() > 1 && !is_changed;
        step.policies.expect(
            std::mem::take(&mut self.to_send).is_empty() || !has_peers,
            "members exchange their hashes at every 128th entry",
        );
        self.has_new_entries &= has_peers && leads(replica);
        if !self.has_new_entries {
            self.uncompared_since = None;
            return Ok(());
        }
        step.expect_by(
            *self.uncompared_since.get_or_insert(now) + COMPARE_INTERVAL,
            "a leader compares the hash of new entries within 500 ms",
        );
        Ok(())
    }
}
