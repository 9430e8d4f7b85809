//! One run of the command that restores a backup: the product's [`Restore`], with a simulated disk and a planned mishap.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::quorate::restore::v1::{CommitRestoreRequest, RestoreResponse};
use quorate_core::error::Error;
use quorate_core::{Instant, Revision};
use quorate_member::client::restore::{Action, Ending, Pause, Plan, Request, Restore, Step};
use quorate_member::status::{Code, Status};

use super::backup::SavedBackup;
use crate::devices::time::{MILLI, Nanos};
use crate::plan::call::CallError;
use crate::plan::schedule::{Mishap, Users};

/// A call is not repeated after it has failed for this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the save of the paused state takes.
const SAVE_TIME: Nanos = 40 * MILLI;

/// The arguments of the command, and its planned mishap.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arguments {
    pub(super) jump: u64,
    pub(super) users: Users,
    /// The pause outlasts the leases whose TTL is at most this long.
    pub(super) pause: Nanos,
    pub(super) mishap: Mishap,
    /// The calls that remain before the mishap.
    pub(super) calls: u64,
}

pub(super) struct Command {
    pub(super) id: u64,
    restore: Restore,
    backup: Arc<SavedBackup>,
    arguments: Arguments,
    chunks_read: usize,
    /// When the running save ends.
    saved_at: Option<Nanos>,
}

impl Command {
    pub(super) fn new(now: Nanos, id: u64, backup: Arc<SavedBackup>, arguments: Arguments) -> Self {
        let plan = Plan {
            id,
            size: backup.size,
            only_checks: arguments.mishap == Mishap::DryRun,
            needs_awaiting: false,
            lowest_revision: Revision(if arguments.jump == 0 {
                0
            } else {
                backup.revision.0 + arguments.jump.cast_signed()
            }),
            replaces_users: arguments.users == Users::Replace,
            saves: true,
            pause: Pause { ttl_max: Duration::from_nanos(arguments.pause), ..Pause::fixed(Duration::ZERO) },
            call_timeout: CALL_TIMEOUT,
        };
        Self { id, restore: Restore::new(Instant(now), plan), backup, arguments, chunks_read: 0, saved_at: None }
    }

    /// Returns what the command reports to its user, once it has exited.
    pub(super) fn ending(&self) -> Option<&Ending> {
        self.restore.ending()
    }

    /// Whether the command has exited or died.
    pub(super) fn has_ended(&self) -> bool {
        self.ending().is_some() || self.suffers(Mishap::Crash)
    }

    fn suffers(&self, mishap: Mishap) -> bool {
        self.arguments.calls == 0 && self.arguments.mishap == mishap
    }

    /// Returns the next call that is due, which then counts as sent.
    pub(super) fn next_call(&mut self, now: Nanos) -> Option<Request> {
        if self.saved_at.take_if(|at| now >= *at).is_some() {
            self.restore.saved();
        }
        if self.suffers(Mishap::Abort) {
            self.restore.cancel(Instant(now));
        }
        while !self.has_ended() {
            match self.restore.poll(Instant(now))? {
                Action::Call(request) => return Some(self.sent(request)),
                Action::ReadChunk { .. } => {
                    let chunk = self.backup.chunks.get(self.chunks_read).filter(|_| !self.suffers(Mishap::EarlyCommit));
                    self.restore.chunk_read(Instant(now), chunk.cloned());
                    self.chunks_read += 1;
                }
                Action::Save => self.saved_at = (self.arguments.mishap != Mishap::Hang).then_some(now + SAVE_TIME),
                Action::Announce(_) => {}
            }
        }
        None
    }

    fn sent(&mut self, request: Request) -> Request {
        self.arguments.calls = self.arguments.calls.saturating_sub(1);
        let Request::Commit(commit) = request else { return request };
        self.arguments.calls = 0;
        // After an early end of the upload, this number exceeds the one that the client has counted.
        Request::Commit(CommitRestoreRequest { chunks: self.backup.chunks.len() as u64, ..commit })
    }

    /// Handles the result of `step`, which is `None` after a timeout.
    pub(super) fn answered(&mut self, now: Nanos, step: Step, answer: Option<Result<RestoreResponse, CallError>>) {
        let answer = match answer {
            Some(Ok(reply)) => Ok(reply),
            // `quoratectl` logs in again below this client.
            Some(Err(CallError::Status(status))) if status != Error::InvalidAuthToken.into() => Err(status),
            _ => Err(Status::new(Code::Unavailable, "the member has not answered")),
        };
        self.restore.answered(Instant(now), step, answer);
    }
}
