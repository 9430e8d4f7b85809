//! The rules that keep a snapshot from skipping the result of a follower's write. (`docs/internals/requests.md`)
//!
//! Exemption: a write can time out although it took effect, if its member lags for longer than a request timeout or by
//! more than its applier's queue, or a new leader lacks the entry.

use std::collections::BTreeMap;

use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::raft::{self, Raft, Role};
use quorate_core::replica::io::Input;
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::{Blob, Instant, LogIndex, NodeId};

use super::RaftStep;
use super::proposals::is_write;

/// A leader may drop entries that a proposer needs once it has committed this many bytes of commands. The real limit
/// also counts an overhead for each entry, and is at least twice as high.
const KEPT_BYTES_MIN: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Results {
    /// When the latest write of each other member arrived.
    forwarded: BTreeMap<NodeId, Instant>,
    /// The writes that this step has received from members that are behind the log.
    early: Vec<Blob>,
    /// The index of each follower's latest write in this leader's log, and the time at which its client stops waiting.
    awaited: BTreeMap<NodeId, (LogIndex, Instant)>,
    /// When this member last received or committed a proposal of another member.
    last_foreign: Option<Instant>,
    committed_bytes: u64,
}

/// Returns the member that proposed `command`, and whether the command is a client's write.
fn proposer(command: &Blob) -> Option<(NodeId, bool)> {
    let Proposal { provenance, operation, .. } = codec::decode(command.0.clone()).ok()?;
    let Provenance::Quorate(origin) = provenance else { return None };
    Some((origin.member, matches!(&operation, Operation::V3(it) if is_write(it))))
}

fn writer(command: &Blob) -> Option<NodeId> {
    proposer(command).and_then(|(member, is_write)| is_write.then_some(member))
}

fn command_of(entry: &Entry) -> Option<&Blob> {
    if let Payload::Command(command) = &entry.payload { Some(command) } else { None }
}

fn matched(raft: &Raft, member: NodeId) -> Option<LogIndex> {
    raft.match_indexes().find(|it| it.member == member).map(|it| it.index)
}

impl Results {
    pub(super) fn observe(&mut self, now: Instant, replica: &Replica, input: &Input) {
        self.early.clear();
        let Input::Receive { message: PeerMessage::Forward { commands, .. }, .. } = input else { return };
        self.last_foreign = Some(now);
        for command in commands {
            let Some(member) = writer(command) else { continue };
            self.forwarded.insert(member, now);
            if matched(replica.raft(), member).is_some_and(|index| index < replica.raft().log_start()) {
                self.early.push(command.clone());
            }
        }
    }

    pub(super) fn check_raft(&mut self, replica: &Replica, step: &RaftStep<'_>) {
        let timeout = replica.config().request_timeout;
        for output in step.outputs {
            let raft::Output::Commit { entries } = output else { continue };
            let commands = || entries.iter().filter_map(command_of);
            self.committed_bytes += commands().map(|it| it.len() as u64).sum::<u64>();
            if commands().filter_map(proposer).any(|(member, _)| member != step.own().0) {
                self.last_foreign = Some(step.now);
            }
        }
        if step.after.role != Role::Leader {
            self.awaited.clear();
        }
        match step.input {
            raft::Input::Propose { commands } => {
                step.policies.expect(
                    !commands.iter().any(|command| self.early.contains(command)),
                    "a leader defers the writes of a follower that may need a snapshot",
                );
                for index in (step.before.last.0 + 1..=step.after.last.0).map(LogIndex) {
                    let Some(member) = step.raft.entry(index).and_then(command_of).and_then(writer) else { continue };
                    self.awaited.extend(self.forwarded.get(&member).map(|at| (member, (index, *at + timeout))));
                }
            }
            raft::Input::Applied { .. } if step.raft.log_start() > step.before.start => {
                let is_dropped = |(member, &(index, until)): (&NodeId, &(LogIndex, Instant))| {
                    step.now < until
                        && matched(step.raft, *member).is_some_and(|it| it < index.min(step.raft.log_start()))
                };
                step.policies.expect(
                    !self.awaited.iter().any(is_dropped) || self.committed_bytes >= KEPT_BYTES_MIN,
                    "a leader keeps the entries that a follower needs for the results of its writes",
                );
            }
            raft::Input::Applied { index, .. } if *index > step.raft.log_start() => {
                step.policies.expect(
                    step.raft.kept_for_results().is_none()
                        || self.last_foreign.is_some_and(|at| step.now < at + timeout),
                    "entries are kept for another member's results for at most one request timeout",
                );
            }
            _ => {}
        }
    }
}
