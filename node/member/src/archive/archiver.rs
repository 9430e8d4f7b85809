//! Decides when a member archives, and reports how far the archive is behind.

use std::time::Duration;

use quorate_core::raft::Role;
use quorate_core::rng::Rng;
use quorate_core::rows::Rows;
use quorate_core::{Instant, Term};

use super::Config;
use super::backlog::Backlog;
use super::lane::{Outbox, Reply, Request, Ticket};
use super::object::{Id, Point};
use super::search::Search;
use super::writer::{Turn, Writer};
use crate::applier::Published;
use crate::service::MemberStatus;

/// Copies the cluster's changes to the archive while this member leads. Nothing else in the member waits for it.
///
/// Two leaders need no lock, because both upload only committed entries, under different names.
pub struct Archiver<S> {
    config: Config,
    backlog: Backlog,
    rng: Rng,
    duty: Option<Duty<S>>,
    is_stopping: bool,
    report: Option<Report>,
}

/// The work of one term as the leader.
struct Duty<S> {
    term: Term,
    since: Instant,
    search: Search,
    writer: Option<Writer<S>>,
}

/// The state of the archive, as its writer knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The timeline, once it is chosen.
    pub timeline: Option<Id>,
    /// The newest restorable state, if one is known.
    pub restorable: Option<Point>,
    /// The time since that state was the latest one. Without such a state, the time since this member became the leader.
    pub age: Duration,
    /// Whether nothing is left to upload.
    pub is_current: bool,
    /// How often this leader has skipped entries on this timeline, because its backlog lacked them.
    pub gaps: u64,
    /// Why the latest attempt at some operation failed, if it did.
    pub error: Option<String>,
}

impl<S: Rows + Clone> Archiver<S> {
    /// The longest time between two turns.
    pub const TICK: Duration = Duration::from_millis(100);
    /// How long a stopping member waits for [`Archiver::has_finished`].
    pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates an archiver. `seed` must be random, because it names timelines.
    #[must_use]
    pub fn new(config: Config, backlog: Backlog, seed: u64) -> Self {
        Self { config, backlog, rng: Rng::new(seed), duty: None, is_stopping: false, report: None }
    }

    /// Processes `replies`, and returns new requests. Call it after each reply, and every [`Archiver::TICK`]. It may read
    /// the disk through `state`.
    pub fn run_turn(
        &mut self,
        now: Instant,
        status: &MemberStatus,
        state: &Published<S>,
        replies: Vec<(Ticket, Reply)>,
    ) -> Vec<Request> {
        let term = status.raft.term;
        let leads = status.raft.role == Role::Leader && self.backlog.has_reached(term, state.applied);
        // A member that has lost its quorum has no successor to upload its last entries.
        let finishes = self.is_stopping || (status.raft.leader.is_none() && !self.has_finished());
        self.duty = match self.duty.take() {
            _ if status.is_diverged => None,
            Some(duty) if leads && duty.term == term => Some(duty),
            Some(duty) if finishes && duty.writer.is_some() => Some(duty),
            _ => leads.then(|| Duty { term, since: now, search: Search::default(), writer: None }),
        };
        let outbox = Outbox { now, rng: &mut self.rng, replies, requests: Vec::new() };
        let mut turn =
            Turn { config: &self.config, backlog: &self.backlog, state, is_stopping: self.is_stopping, outbox };
        self.report = self.duty.as_mut().map(|duty| duty.advance(&mut turn));
        turn.outbox.requests
    }

    /// Returns the result of the latest turn, if this member archives.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.report.as_ref()
    }

    /// Reports that the member has begun to stop. Changes are then uploaded at once, even after a leadership transfer.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether the latest turn has left nothing to upload.
    #[must_use]
    pub fn has_finished(&self) -> bool {
        self.report.as_ref().is_none_or(|report| report.is_current)
    }
}

impl<S: Rows + Clone> Duty<S> {
    fn advance(&mut self, turn: &mut Turn<'_, S>) -> Report {
        // A storage that looks empty and refuses writes may be a mount point, on which the old timeline has yet to appear.
        if let Some(error) = self.writer.as_ref().and_then(Writer::founding_error) {
            self.search.retry(error, turn);
            self.writer = None;
        }
        self.writer = self.writer.take().or_else(|| self.search.advance(turn));
        let age = turn.outbox.now.since(self.since);
        let Some(writer) = &mut self.writer else {
            let error = self.search.lane.error.clone();
            return Report { timeline: None, restorable: None, age, is_current: false, gaps: 0, error };
        };
        writer.advance(turn);
        let age = writer.restorable.map_or(age, |point| match turn.backlog.pending(point.index) {
            _ if point.index == turn.state.applied => Duration::ZERO,
            pending => turn.backlog.now().since(pending.map_or(point.time, |(time, _)| time)),
        });
        let Writer { timeline, is_founded, restorable, gaps, .. } = *writer;
        let (is_current, error) = (writer.is_current(turn), writer.error().cloned());
        Report { timeline: is_founded.then_some(timeline), restorable, age, is_current, gaps, error }
    }
}
