//! One run of the command that restores a backup. It decides which calls to make, and does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CommitRestoreRequest, Phase, RestoreResponse, RestoreStatusRequest,
    StageRestoreRequest,
};
use quorate_core::restore::Size;
use quorate_member::rpc::Rpc;

use super::backup::SavedBackup;
use crate::devices::time::{MILLI, Nanos};
use crate::plan::schedule::{Mishap, Users};

/// The chunks that may be in flight.
const CHUNKS_IN_FLIGHT: u64 = 4;
/// The command gives up after this many failed calls.
const FAILURES_MAX: u64 = 20;
/// The pause before a poll, and after the first failed call. Each further failure adds as much.
const PAUSE: Nanos = 15 * MILLI;

/// A call of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Begin,
    Status,
    Stage(u64),
    Commit,
    Abort,
}

/// The arguments of the command, and its planned mishap.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) jump: u64,
    pub(super) users: Users,
    pub(super) mishap: Mishap,
    /// The calls that remain before the mishap.
    pub(super) calls: u64,
}

pub(super) struct Command {
    pub(super) id: u64,
    backup: Arc<SavedBackup>,
    plan: Plan,
    /// The latest phase, and the first missing chunk, that any reply has reported.
    progress: (Phase, u64),
    /// The calls in flight, and the chunks that have been acknowledged.
    sent: BTreeSet<Step>,
    /// Whether the command asks for the status before it continues.
    is_in_doubt: bool,
    failures: u64,
    paused_until: Nanos,
}

impl Command {
    pub(super) fn new(id: u64, backup: Arc<SavedBackup>, plan: Plan) -> Self {
        let (progress, sent) = ((Phase::Unknown, 0), BTreeSet::new());
        Self { id, backup, plan, progress, sent, is_in_doubt: false, failures: 0, paused_until: 0 }
    }

    /// Whether the command has exited or died.
    pub(super) fn has_ended(&self) -> bool {
        self.progress.0 >= Phase::Done || self.failures >= FAILURES_MAX || self.suffers(Mishap::Crash)
    }

    fn suffers(&self, mishap: Mishap) -> bool {
        self.plan.calls == 0 && self.plan.mishap == mishap
    }

    /// Returns the next call that is due, which then counts as sent.
    pub(super) fn next_step(&mut self, now: Nanos) -> Option<Step> {
        let chunks = self.backup.chunks.len() as u64;
        let step = match self.progress {
            _ if now < self.paused_until || self.has_ended() => return None,
            (Phase::Unknown, _) => Step::Begin,
            _ if self.suffers(Mishap::Abort) => Step::Abort,
            (Phase::Checking, _) => Step::Status,
            _ if self.is_in_doubt => Step::Status,
            (_, next) if next == chunks || self.suffers(Mishap::EarlyCommit) => Step::Commit,
            (_, next) => {
                (next..chunks.min(next + CHUNKS_IN_FLIGHT)).map(Step::Stage).find(|it| !self.sent.contains(it))?
            }
        };
        self.sent.insert(step).then_some(())?;
        self.plan.calls = if step == Step::Commit { 0 } else { self.plan.calls.saturating_sub(1) };
        Some(step)
    }

    /// Returns the method and the encoded request of `step`.
    pub(super) fn encode(&self, step: Step) -> (Rpc, Bytes) {
        let (id, backup) = (self.id, &self.backup);
        let (rpc, request) = match step {
            Step::Begin => {
                let Size { bytes, index_bytes } = backup.size;
                (Rpc::BeginRestore, BeginRestoreRequest { id, bytes, index_bytes }.encode_to_vec())
            }
            Step::Status => (Rpc::RestoreStatus, RestoreStatusRequest { id }.encode_to_vec()),
            Step::Stage(sequence) => {
                let chunk = backup.chunks[usize::try_from(sequence).expect("few chunks")].clone();
                (Rpc::StageRestore, StageRestoreRequest { id, sequence, chunk }.encode_to_vec())
            }
            Step::Commit => {
                let request = CommitRestoreRequest {
                    id,
                    chunks: backup.chunks.len() as u64,
                    revision: backup.revision.0 + self.plan.jump.cast_signed(),
                    replaces_users: self.plan.users == Users::Replace,
                };
                (Rpc::CommitRestore, request.encode_to_vec())
            }
            Step::Abort => (Rpc::AbortRestore, AbortRestoreRequest { id }.encode_to_vec()),
        };
        (rpc, request.into())
    }

    /// Handles the reply to `step`.
    pub(super) fn replied(&mut self, now: Nanos, step: Step, reply: &RestoreResponse) {
        if !matches!(step, Step::Stage(_)) {
            self.sent.remove(&step);
        }
        self.is_in_doubt = false;
        // The cluster forgets a restore only after it has ended.
        let phase = if reply.phase() == Phase::Unknown { Phase::Failed } else { reply.phase() };
        self.progress = self.progress.max((phase, reply.next_sequence));
        if phase == Phase::Checking {
            self.paused_until = now + PAUSE;
        }
    }

    /// Handles the failure or the timeout of `step`.
    pub(super) fn failed(&mut self, now: Nanos, step: Step) {
        self.sent.remove(&step);
        self.failures += 1;
        // Repeating a commit must be as safe as asking for its outcome.
        self.is_in_doubt = step == Step::Commit && self.failures.is_multiple_of(2);
        self.paused_until = now + self.failures * PAUSE;
    }
}
