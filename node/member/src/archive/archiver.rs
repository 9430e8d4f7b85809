//! Decides when a member archives, and reports how far the archive is behind.

use std::time::Duration;

use quorate_core::raft::Role;
use quorate_core::rng::Rng;
use quorate_core::rows::Rows;
use quorate_core::{Instant, Term};

use super::Config;
use super::backlog::Backlog;
use super::lane::{Outbox, Reply, Request, Ticket, Trouble};
use super::object::{Id, Point};
use super::search::Search;
use super::turn::Turn;
use super::writer::{Job, Task, Writer};
use crate::applier::Published;
use crate::service::MemberStatus;

/// An order fails once a task that it needs has failed for this time.
const ORDER_PATIENCE: Duration = Duration::from_secs(15);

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
    /// The restorable state that is no longer the latest one, and the moment at which it had the given age.
    behind: Option<(Point, Instant, Duration)>,
}

/// A [`Job`] that an archiver has accepted.
#[derive(Clone, Copy, Debug)]
pub struct Order {
    job: Job,
    writer: Id,
    number: u64,
    since: Instant,
}

/// The state of the archive, as its writer knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// How often this leader has skipped entries on this timeline because its backlog lacked them, or has found objects
    /// missing.
    pub gaps: u64,
    /// Why the latest attempt at some operation failed, if it did.
    pub error: Option<String>,
    /// The tasks that are failing, each with the time since its first failure.
    pub failing: Vec<(Task, Duration)>,
    /// The newest base of the restorable state.
    pub base: Option<Point>,
    /// The number of objects that this leader has deleted on this timeline.
    pub deleted: u64,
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
            _ if status.is_diverged || state.view.is_unloaded() => None,
            Some(duty) if leads && duty.term == term => Some(duty),
            Some(duty) if finishes && duty.writer.is_some() => Some(duty),
            _ => leads.then(|| Duty {
                term,
                since: now,
                search: Search::new(Id(self.rng.next_u64())),
                writer: None,
                behind: None,
            }),
        };
        let outbox = Outbox { now, rng: &mut self.rng, replies, requests: Vec::new() };
        let mut turn =
            Turn { config: &self.config, backlog: &self.backlog, state, leads, is_stopping: self.is_stopping, outbox };
        self.report = self.duty.as_mut().map(|duty| duty.advance(&mut turn));
        turn.outbox.requests
    }

    /// Returns the result of the latest turn, if this member archives.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.report.as_ref()
    }

    /// Counts the names and states that the archiver holds, for invariant checks.
    #[must_use]
    pub fn measure(&self) -> usize {
        self.duty.as_ref().and_then(|duty| duty.writer.as_ref()).map_or(0, Writer::measure)
    }

    /// Starts `job` in the next turn.
    ///
    /// # Errors
    /// This member cannot do the job, for the given reason.
    pub fn order(&mut self, now: Instant, job: Job) -> Result<Order, String> {
        let duty = self.duty.as_mut().ok_or("this member does not write the archive")?;
        if matches!(job, Job::Expire(_)) && self.config.retention.is_none() {
            return Err("nothing expires, because --archive-retention is 0".into());
        }
        let reason = duty.search.trouble().reason().unwrap_or("try again in a few seconds");
        let writer =
            duty.writer.as_mut().ok_or_else(|| format!("the leader has not found its timeline yet: {reason}"))?;
        Ok(Order { job, writer: writer.id, number: writer.order(job), since: now })
    }

    /// Returns the result of `order`, once it has one. After a failure of the storage, the archiver keeps trying.
    #[must_use]
    pub fn outcome(&self, now: Instant, order: Order) -> Option<Result<(), String>> {
        let writer = self.duty.as_ref().and_then(|duty| duty.writer.as_ref());
        let Some(writer) = writer.filter(|writer| writer.id == order.writer) else {
            return Some(Err("the leader or its timeline has changed: try again".into()));
        };
        if writer.finished(order.job) >= order.number {
            let task = if order.job == Job::Base { Task::Base } else { Task::Deletion };
            return Some(writer.trouble(task).reason().map_or(Ok(()), |reason| Err(reason.into())));
        }
        let is_lasting = |it: &&Trouble| it.duration(now).min(Some(now.since(order.since))) >= Some(ORDER_PATIENCE);
        writer.obstacles(order.job).into_iter().find(is_lasting)?.reason().map(|reason| Err(reason.into()))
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
        if let Some(writer) = self.writer.take_if(|it| !it.head.is_founded && it.head.lane.is_failing()) {
            self.search.retry(writer.timeline, writer.trouble(Task::Head).reason().unwrap_or_default(), turn);
        }
        self.writer = self.writer.take().or_else(|| self.search.advance(turn));
        self.writer.iter_mut().for_each(|writer| writer.advance(turn));
        let (now, age) = (turn.now(), self.age(turn));
        let report = |troubles: &[(Task, &Trouble)]| Report {
            age,
            error: troubles.iter().find_map(|(_, trouble)| trouble.reason()).map(str::to_owned),
            failing: troubles.iter().filter_map(|(task, trouble)| Some((*task, trouble.duration(now)?))).collect(),
            ..Report::default()
        };
        let Some(writer) = self.writer.as_ref().filter(|writer| writer.head.is_founded) else {
            return report(&[(Task::Listing, self.search.trouble())]);
        };
        let Writer { timeline, restorable, gaps, base, .. } = *writer;
        let (is_current, deleted) = (writer.is_current(turn), writer.sweeper.deleted);
        let troubles = Task::ALL.map(|task| (task, writer.trouble(task)));
        Report { timeline: Some(timeline), restorable, is_current, gaps, base, deleted, ..report(&troubles) }
    }

    /// See [`Report::age`]. It grows with the monotonic clock, so that a step of the wall clock hides no outage.
    fn age(&mut self, turn: &Turn<'_, S>) -> Duration {
        let Some(point) = self.writer.as_ref().and_then(|it| it.restorable) else {
            return turn.now().since(self.since);
        };
        if point.index == turn.state.applied {
            return Duration::ZERO;
        }
        let age = match (turn.backlog.pending(point.index), self.behind) {
            (Some((age, _)), _) => age,
            (None, Some((known, moment, age))) if known.link() == point.link() => age + turn.now().since(moment),
            (None, _) => turn.backlog.now().since(point.time),
        };
        self.behind = Some((point, turn.now(), age));
        age
    }
}
