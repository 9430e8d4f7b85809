//! The client's side of an [online restore](quorate_core::restore), as a state machine without I/O. `quoratectl`, the
//! simulator and `quorate-jepsen` run it.
//!
//! ```text
//! Beginning ──► Uploading ──► Pausing ──► Paused ──► Committing ──► Ended
//!     └─────────────┴────────────┴──────────┴────────────┴──► Aborting ──┘
//! ```
//!
//! The client's clock measures the pause, from the reply that confirms it. No lease is renewed after that reply, so a holder
//! whose TTL is within the pause has given up before the commit is sent.

mod io;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CheckRestoreRequest, CommitRestoreRequest, PauseRestoreRequest, Phase,
    RestoreResponse, RestoreStatusRequest, StageRestoreRequest,
};
use quorate_core::format::codec;
use quorate_core::restore::{CHUNK_BYTES, Chunk, PAUSE_TIMEOUT, Size, WINDOW};
use quorate_core::{Instant, Revision};

pub use self::io::{Action, Ending, Error, Pause, Plan, Request, Step};
use super::{Outcome, backoff, may_pass};
use crate::status::Status;

/// No chunk is sent that lies this far after the first unacknowledged one.
const CHUNKS_IN_FLIGHT: u64 = 4;
const _: () = assert!(CHUNKS_IN_FLIGHT <= WINDOW);

/// How long the members may take to check their disks and memory.
const CHECK_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the client waits for the end of a restore that it has not committed. The cluster also ends it by itself.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two renewals of the pause.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause is not renewed after the save has made no progress for this long, so that a hung command cannot prolong it.
const STALL_MAX: Duration = Duration::from_secs(3);

/// One restore, from its first call to its end.
#[derive(Debug)]
pub struct Restore {
    plan: Plan,
    state: State,
    /// The calls that have not succeeded yet.
    calls: BTreeMap<Step, Call>,
    /// The actions other than calls that the caller has not taken yet.
    actions: VecDeque<Action>,
    /// The number of chunks that have been read.
    chunks: u64,
    chunk_bytes: usize,
    /// The pause that the sessions in all replies so far need.
    pause: Duration,
}

#[derive(Debug)]
enum State {
    /// Waits until the members have accepted the size.
    Beginning {
        until: Instant,
        polls: u32,
    },
    Uploading(Reading),
    Pausing,
    /// `save_progressed` is `None` unless a save is running.
    Paused {
        since: Instant,
        save_progressed: Option<Instant>,
        renewed: Instant,
    },
    Committing,
    /// Ends a restore whose commit was never sent. The cluster's reply does not affect the `ending`.
    Aborting {
        until: Instant,
        ending: Ending,
    },
    /// Ends a restore unless its commit has taken effect, and finds out which of the two has happened.
    Settling(Error),
    Ended(Ending),
}

/// The progress of reading the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    Idle,
    Asked,
    Complete,
}

#[derive(Debug)]
struct Call {
    request: Request,
    /// The time of the first attempt.
    began: Instant,
    failures: u32,
    /// The time of the next attempt, or `None` while one is in flight.
    due: Option<Instant>,
}

impl Restore {
    /// Starts a restore. Unless it only checks, it ends any other one.
    #[must_use]
    pub fn new(now: Instant, plan: Plan) -> Self {
        let mut restore = Self {
            plan,
            state: State::Beginning { until: now + CHECK_TIMEOUT, polls: 0 },
            calls: BTreeMap::new(),
            actions: VecDeque::new(),
            chunks: 0,
            chunk_bytes: CHUNK_BYTES,
            pause: Duration::ZERO,
        };
        restore.begin(now);
        restore
    }

    /// Returns the next action that is due. Call it until it returns `None`, after every other method and at the
    /// [deadline](Self::deadline).
    pub fn poll(&mut self, now: Instant) -> Option<Action> {
        self.advance(now);
        self.actions.pop_front().or_else(|| {
            let call = self.calls.values_mut().find(|call| call.due.is_some_and(|due| now >= due))?;
            call.due = None;
            Some(Action::Call(call.request.clone()))
        })
    }

    /// Returns when [`Restore::poll`] is due at the latest.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let of_state = match self.state {
            State::Paused { save_progressed: Some(at), .. } => self.renewal_due().min(at + STALL_MAX + PAUSE_TIMEOUT),
            State::Paused { since, .. } => self.renewal_due().min(since + self.pause),
            State::Aborting { until, .. } => until,
            _ => Instant::FAR,
        };
        self.calls.values().filter_map(|call| call.due).fold(of_state, Instant::min)
    }

    /// Returns the result, once the restore has ended. Its remaining actions may then be dropped.
    #[must_use]
    pub fn ending(&self) -> Option<&Ending> {
        if let State::Ended(ending) = &self.state { Some(ending) } else { None }
    }

    /// Takes the chunk that [`Action::ReadChunk`] has asked for, or `None` after the last one.
    pub fn chunk_read(&mut self, now: Instant, chunk: Option<Chunk>) {
        let State::Uploading(reading) = &mut self.state else { return };
        *reading = if chunk.is_some() { Reading::Idle } else { Reading::Complete };
        if let Some(mut chunk) = chunk {
            chunk.rename_leases(self.plan.id);
            let request =
                StageRestoreRequest { id: self.plan.id, sequence: self.chunks, chunk: codec::encode(&chunk).0 };
            self.chunks += 1;
            self.call(now, Request::Stage(request));
        }
    }

    /// Records that the [save](Action::Save) makes progress.
    pub fn saving(&mut self, now: Instant) {
        if let State::Paused { save_progressed: Some(at), .. } = &mut self.state {
            *at = now;
        }
    }

    /// Records that the [save](Action::Save) has succeeded.
    pub fn saved(&mut self) {
        if let State::Paused { save_progressed, .. } = &mut self.state {
            *save_progressed = None;
        }
    }

    /// Ends the restore, because the user has interrupted it or an action has failed. It still succeeds if its commit has
    /// taken effect.
    pub fn cancel(&mut self, now: Instant) {
        self.fail(now, Error::Canceled);
    }

    /// Takes the result of the call of `step`.
    pub fn answered(&mut self, now: Instant, step: Step, answer: Result<RestoreResponse, Status>) {
        let Some(mut call) = self.calls.remove(&step) else { return };
        match answer {
            Ok(reply) => self.replied(now, step, reply),
            Err(status) if is_repeated(&status) && now < call.began + self.plan.call_timeout => {
                call.due = Some(now + backoff(call.failures));
                call.failures += 1;
                self.calls.insert(step, call);
            }
            Err(status) => match (&self.state, step) {
                (State::Aborting { ending, .. }, _) => self.enter(State::Ended(ending.clone())),
                (State::Settling(_), Step::Abort) => {
                    self.call(now, Request::Status(RestoreStatusRequest { id: self.plan.id }));
                }
                (State::Settling(error), _) => self.enter(State::Ended(Ending::Unknown(error.clone()))),
                _ => self.fail(now, Error::Call(status)),
            },
        }
    }

    fn replied(&mut self, now: Instant, step: Step, reply: RestoreResponse) {
        let announced = self.pause;
        self.pause = announced.max(self.plan.pause.length(&reply));
        match (&mut self.state, reply.phase()) {
            (State::Aborting { ending, .. }, _) => self.state = State::Ended(ending.clone()),
            (State::Committing | State::Settling(_), Phase::Done) => {
                let (revision, replaced_users) = (Revision(reply.revision), reply.replaced_users);
                self.enter(State::Ended(Ending::Done { revision, replaced_users }));
            }
            (State::Settling(error), Phase::Failed) => self.state = State::Ended(Ending::Unchanged(error.clone())),
            (State::Settling(error), _) => self.state = State::Ended(Ending::Unknown(error.clone())),
            (_, Phase::Failed) => self.enter(State::Ended(Ending::Unchanged(Error::Failed(reply.reason)))),
            (State::Beginning { .. }, Phase::Unknown) => self.enter(State::Ended(Ending::Unchanged(Error::Busy))),
            (State::Beginning { .. }, _) if self.plan.needs_awaiting && !reply.awaits_restore => {
                self.fail(now, Error::NotAwaited);
            }
            (State::Beginning { until, .. }, Phase::Checking) if now >= *until => self.fail(now, Error::Unchecked),
            (State::Beginning { polls, .. }, Phase::Checking) => {
                let due = now + backoff(*polls);
                *polls += 1;
                self.begin(due);
            }
            (State::Beginning { .. }, Phase::Staging) if self.plan.only_checks => {
                self.abort(now, Ending::Checked { pause: self.pause, chunk_bytes_max: reply.chunk_bytes_max });
            }
            (State::Beginning { .. }, Phase::Staging) => {
                self.chunk_bytes = usize::try_from(reply.chunk_bytes_max).unwrap_or(usize::MAX).min(CHUNK_BYTES);
                self.enter(State::Uploading(Reading::Idle));
            }
            (State::Uploading(_), Phase::Staging) => {}
            (State::Pausing, Phase::Paused) => {
                let save_progressed = self.plan.saves.then_some(now);
                self.enter(State::Paused { since: now, save_progressed, renewed: now });
                self.actions.extend(self.plan.saves.then_some(Action::Save));
            }
            (State::Paused { renewed, .. }, Phase::Paused) => *renewed = now,
            _ => self.fail(now, Error::Forgotten),
        }
        // A client has come since the announcement.
        if step == Step::Pause && self.pause != announced {
            self.actions.push_front(Action::Announce(self.pause));
        }
    }

    /// Takes the step that is due at `now`, if there is one.
    fn advance(&mut self, now: Instant) {
        let id = self.plan.id;
        match &self.state {
            State::Uploading(Reading::Idle) if self.has_room_for_chunk() => {
                self.state = State::Uploading(Reading::Asked);
                self.actions.push_back(Action::ReadChunk { bytes_max: self.chunk_bytes });
            }
            State::Uploading(Reading::Complete) if self.calls.is_empty() => {
                self.enter(State::Pausing);
                self.actions.push_back(Action::Announce(self.pause));
                self.call(now, Request::Pause(PauseRestoreRequest { id }));
            }
            State::Paused { since, save_progressed: None, .. } if now >= *since + self.pause => {
                let Plan { lowest_revision, replaces_users, .. } = self.plan;
                let request =
                    CommitRestoreRequest { id, chunks: self.chunks, revision: lowest_revision.0, replaces_users };
                self.enter(State::Committing);
                self.call(now, Request::Commit(request));
            }
            State::Paused { save_progressed: Some(at), .. } if now >= *at + STALL_MAX + PAUSE_TIMEOUT => {
                self.fail(now, Error::SaveStalled);
            }
            State::Paused { .. } if now >= self.renewal_due() => {
                self.call(now, Request::Pause(PauseRestoreRequest { id }))
            }
            State::Aborting { until, ending } if now >= *until => self.enter(State::Ended(ending.clone())),
            _ => {}
        }
    }

    /// Returns when the pause is renewed next. That is never while a renewal is in flight, or while the save is stalled.
    fn renewal_due(&self) -> Instant {
        let State::Paused { save_progressed, renewed, .. } = self.state else { return Instant::FAR };
        let due = renewed + RENEWAL_INTERVAL;
        let is_stalled = save_progressed.is_some_and(|at| due > at + STALL_MAX);
        if is_stalled || self.calls.contains_key(&Step::Pause) { Instant::FAR } else { due }
    }

    fn has_room_for_chunk(&self) -> bool {
        match self.calls.keys().next() {
            Some(Step::Stage(first)) => self.chunks < first + CHUNKS_IN_FLIGHT,
            _ => true,
        }
    }

    fn begin(&mut self, due: Instant) {
        let (id, Size { bytes, index_bytes }) = (self.plan.id, self.plan.size);
        let request = match self.plan.only_checks {
            true => Request::Check(CheckRestoreRequest { id, bytes, index_bytes }),
            false => Request::Begin(BeginRestoreRequest { id, bytes, index_bytes }),
        };
        self.call(due, request);
    }

    /// Aborts the restore. A commit that is still in flight then has no effect.
    fn fail(&mut self, now: Instant, error: Error) {
        match self.state {
            State::Aborting { .. } | State::Settling(_) | State::Ended(_) => {}
            State::Committing => {
                self.enter(State::Settling(error));
                self.call(now, Request::Abort(AbortRestoreRequest { id: self.plan.id }));
            }
            _ => self.abort(now, Ending::Unchanged(error)),
        }
    }

    fn abort(&mut self, now: Instant, ending: Ending) {
        self.enter(State::Aborting { until: now + ABORT_TIMEOUT, ending });
        self.call(now, Request::Abort(AbortRestoreRequest { id: self.plan.id }));
    }

    /// Changes the state, and forgets the work of the previous one.
    fn enter(&mut self, state: State) {
        self.state = state;
        self.calls.clear();
        self.actions.clear();
    }

    fn call(&mut self, due: Instant, request: Request) {
        self.calls.insert(request.step(), Call { request, began: due, failures: 0, due: Some(due) });
    }
}

/// Whether a call that has failed with `status` is repeated. After a learner's refusal, the next attempt may reach a voter.
fn is_repeated(status: &Status) -> bool {
    may_pass(status.code, &status.message) || Outcome::of_status(status.code, &status.message) == Outcome::NotExecuted
}
