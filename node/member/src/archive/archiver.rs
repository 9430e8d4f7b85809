//! Decides when a member archives, and reports how far the archive is behind.

use std::time::Duration;

use quorate_core::archive::{Command, LEVEL, Policy};
use quorate_core::raft::Role;
use quorate_core::rng::Rng;
use quorate_core::rows::Rows;
use quorate_core::{ClusterId, FeatureLevel, Instant, NodeId, Term};

use super::Config;
use super::backlog::Backlog;
use super::expiry::Preview;
use super::lane::{Outbox, Reply, Request, Ticket, Trouble};
use super::lookup::Lookup;
use super::neighbors::Neighbors;
use super::object::{Id, Point};
use super::proposer::Proposer;
use super::search::Search;
use super::successor::Uptime;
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
    member: NodeId,
    clusters: Vec<ClusterId>,
    flags: Policy,
    /// The settings in effect. They are this member's own until the cluster has a policy.
    policy: Policy,
    proposer: Proposer,
    backlog: Backlog,
    rng: Rng,
    duty: Option<Duty<S>>,
    /// It exists while this member follows a leader that has recorded a timeline.
    lookup: Option<Lookup>,
    is_stopping: bool,
    /// See [`Archiver::awaiting_restore`].
    awaits_restore: bool,
    uptime: Uptime,
    report: Option<Report>,
}

/// The work of one term as the leader.
struct Duty<S> {
    term: Term,
    since: Instant,
    search: Search,
    writer: Option<Writer<S>>,
    /// It exists while the writer has no keys.
    neighbors: Option<Neighbors>,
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
    /// The oldest restorable state, if it is known.
    pub oldest: Option<Point>,
    /// The timeline that this leader has left, because it holds states that this cluster has not had.
    pub forked: Option<Id>,
    /// The result of the latest [`Job::Preview`].
    pub preview: Preview,
    /// An encrypted timeline in the same archive, if this leader has no keys. It then starts no timeline.
    pub encrypted_neighbor: Option<Id>,
}

impl<S: Rows + Clone> Archiver<S> {
    /// The longest time between two turns.
    pub const TICK: Duration = Duration::from_millis(100);
    /// How long a stopping member waits for [`Archiver::has_finished`].
    pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates the archiver of `member`, whose flags have these sorted `recipients`. `clusters` has the cluster's ID, and
    /// the ID that the flags would give to a new cluster, if that differs. `seed` must be random, because it names timelines.
    #[must_use]
    pub fn new(
        member: NodeId,
        clusters: Vec<ClusterId>,
        config: Config,
        recipients: Vec<String>,
        backlog: Backlog,
        seed: u64,
    ) -> Self {
        let policy = Policy { recipients, retention: config.retention };
        Self {
            config,
            member,
            clusters,
            flags: policy.clone(),
            policy,
            proposer: Proposer::default(),
            backlog,
            rng: Rng::new(seed),
            duty: None,
            lookup: None,
            is_stopping: false,
            awaits_restore: false,
            uptime: Uptime::default(),
            report: None,
        }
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
        // The declaration counts before it is applied. Otherwise a member that was restarted with new flags would use the
        // old ones for a moment.
        let (recorded, level) = (state.view.archive(), state.view.feature_level());
        if let Some(policy) = recorded.policy.as_ref().filter(|_| !self.config.is_retention_chosen) {
            self.flags.retention = policy.at_least(&self.flags).retention;
        }
        let declaration = Command::Declare(self.member, self.flags.clone());
        let declared = (level >= LEVEL).then(|| state.view.archive_after(&declaration));
        if let Some(policy) = declared.as_ref().and_then(|it| it.policy.as_ref()) {
            self.adopt(&policy.at_least(&self.flags));
        }
        let leads = status.raft.role == Role::Leader && self.backlog.has_reached(term, state.applied);
        // A member that has lost its quorum has no successor to upload its last entries.
        let finishes = self.is_stopping || (status.raft.leader.is_none() && !self.has_finished());
        // The timeline of an empty cluster would hide the one that the operator wants to restore.
        let is_empty = state.view.restore().is_awaited() || (self.awaits_restore && state.view.is_unused());
        self.duty = match self.duty.take() {
            _ if status.is_diverged || state.view.is_unloaded() || is_empty => None,
            Some(duty) if leads && duty.term == term => Some(duty),
            Some(duty) if finishes && duty.writer.is_some() => Some(duty),
            _ => leads.then(|| Duty {
                term,
                since: now,
                search: Search::new(Id(self.rng.next_u64())),
                writer: None,
                neighbors: None,
                behind: None,
            }),
        };
        self.uptime.advance(now, &self.config);
        let outbox = Outbox { now, rng: &mut self.rng, replies, requests: Vec::new() };
        let (config, backlog, led) = (&self.config, &self.backlog, self.duty.as_ref().map_or(term, |duty| duty.term));
        // A stopping member may never learn of its successor, because its consensus stops before its archiver does.
        let (is_stopping, uptime) = (self.is_stopping, self.uptime);
        let clusters = &self.clusters;
        let mut turn = Turn {
            config,
            clusters,
            backlog,
            state,
            term: led,
            leads: leads && !is_stopping,
            is_stopping,
            uptime,
            outbox,
        };
        // A new or restored cluster is about to leave level 0.
        let awaits_flags =
            declared.as_ref().map_or(level == FeatureLevel(0), |it| !it.is_established && it.timeline.is_none());
        let has_keys = !self.policy.recipients.is_empty();
        self.report = self.duty.as_mut().map(|duty| duty.advance(awaits_flags, has_keys, &mut turn));

        let follows = status.raft.role != Role::Leader && status.raft.leader.is_some() && !status.is_diverged;
        let sought = turn.timeline().filter(|_| follows && self.duty.is_none()).map(|id| (id, backlog.term_start()));
        self.lookup.take_if(|lookup| Some((lookup.timeline, lookup.goal)) != sought);
        if let Some((timeline, goal)) = sought {
            self.lookup.get_or_insert_with(|| Lookup::new(timeline, goal, &turn)).advance(&mut turn);
        }

        let timeline = self.report.as_ref().and_then(|report| report.timeline).filter(|_| leads);
        // The leader declares first, so that the timeline keeps the keys of its writer.
        let may_propose = (leads || recorded.policy.is_some()) && status.raft.leader.is_some() && !status.is_diverged;
        let is_plain = recorded.policy.as_ref().is_some_and(|policy| policy.recipients.is_empty());
        let command = match declared.filter(|_| may_propose) {
            Some(declared) if declared != *recorded => Some(declaration),
            Some(_) if leads && has_keys && is_plain => Some(Command::StartEncryption(self.member)),
            Some(_) if timeline != turn.timeline() => timeline.map(|id| Command::SetTimeline(term, Some(id.0))),
            _ => None,
        };
        self.proposer.advance(now, command.map(|command| (command, term)));
        turn.outbox.requests
    }

    /// Makes the archiver upload nothing while the store is unused. (`--await-restore`)
    #[must_use]
    pub fn awaiting_restore(self) -> Self {
        Self { awaits_restore: true, ..self }
    }

    fn adopt(&mut self, policy: &Policy) {
        if *policy == self.policy {
            return;
        }
        if let Some(writer) = self.duty.as_mut().and_then(|duty| duty.writer.as_mut()) {
            writer.change_policy(policy.recipients != self.policy.recipients);
        }
        (self.policy, self.config.retention) = (policy.clone(), policy.retention);
    }

    /// Returns the settings of the latest turn. The caller must encrypt that turn's puts for these recipients.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns the settings that this member asks for.
    #[must_use]
    pub fn flags(&self) -> &Policy {
        &self.flags
    }

    /// If this member follows and does not find the leader's uploads in its own archive, returns for how long, and why.
    #[must_use]
    pub fn failed_lookup(&self, now: Instant) -> Option<(Duration, &str)> {
        let trouble = self.lookup.as_ref()?.trouble()?;
        trouble.duration(now).zip(trouble.reason())
    }

    /// Returns a command to submit in the member's own name. Call it after each turn. The result is not needed.
    pub fn take_proposal(&mut self) -> Option<Command> {
        self.proposer.ready.take()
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
        if matches!(job, Job::Expire(_) | Job::Preview(_)) && self.config.retention.is_none() {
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
            return Some(Err(match writer.and_then(|writer| writer.forked) {
                Some(left) => format!("timeline {left} has forked, so the cluster has started another one: try again"),
                None => "the leader or its timeline has changed: try again".into(),
            }));
        };
        if let Some(reason) = self.duty.as_ref().and_then(Duty::hold).and_then(Trouble::reason) {
            return Some(Err(reason.into()));
        }
        if writer.finished(order.job) >= order.number {
            let task = match order.job {
                Job::Base => Task::Base,
                Job::Expire(_) => Task::Deletion,
                Job::Preview(_) => return Some(Ok(())),
            };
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
    fn advance(&mut self, awaits_flags: bool, has_keys: bool, turn: &mut Turn<'_, S>) -> Report {
        // Another voter may be about to declare keys that this member lacks. A voter without an archive never declares.
        let age = turn.now().since(self.since);
        if awaits_flags && self.writer.is_none() && age < turn.config.handover {
            return Report { age, ..Report::default() };
        }
        // A storage that looks empty and refuses writes may be a mount point, on which the old timeline has yet to appear.
        if let Some(writer) = self.writer.take_if(|it| !it.head.is_founded && it.head.lane.is_failing()) {
            self.search.retry(writer.timeline, writer.trouble(Task::Head).reason().unwrap_or_default(), turn);
        }
        self.writer = self.writer.take().or_else(|| self.search.advance(awaits_flags && !has_keys, turn));
        self.check_neighbors(has_keys, turn);
        let is_held = self.hold().is_some();
        match &mut self.writer {
            Some(writer) if is_held => writer.wait(turn),
            Some(writer) => writer.advance(turn),
            None => {}
        }
        let encrypted_neighbor = self.neighbors.as_ref().and_then(Neighbors::encrypted).or(self.search.encrypted());
        let (now, age) = (turn.now(), self.age(turn));
        let report = |troubles: &[(Task, &Trouble)]| Report {
            age,
            encrypted_neighbor,
            error: troubles.iter().find_map(|(_, trouble)| trouble.reason()).map(str::to_owned),
            failing: troubles.iter().filter_map(|(task, trouble)| Some((*task, trouble.duration(now)?))).collect(),
            ..Report::default()
        };
        let Some(writer) = self.writer.as_ref().filter(|writer| writer.head.is_founded) else {
            return report(&[(Task::Listing, self.hold().unwrap_or(self.search.trouble()))]);
        };
        let Writer { timeline, restorable, gaps, base, forked, .. } = *writer;
        let (oldest, preview) = (writer.oldest.point, writer.rehearsal.preview);
        let (is_current, deleted) = (writer.is_current(turn), writer.sweeper.deleted);
        let troubles = Task::ALL.map(|task| (task, writer.trouble(task)));
        Report {
            timeline: Some(timeline),
            restorable,
            is_current,
            gaps,
            base,
            deleted,
            oldest,
            forked,
            preview,
            ..report(&troubles)
        }
    }

    fn check_neighbors(&mut self, has_keys: bool, turn: &mut Turn<'_, S>) {
        self.neighbors.take_if(|_| has_keys || self.writer.is_none());
        if let Some(writer) = self.writer.as_ref().filter(|_| !has_keys) {
            let neighbors = self.neighbors.get_or_insert_with(|| Neighbors::new(self.search.listed.take()));
            neighbors.advance(writer.timeline, !writer.has_uploaded(), turn);
        }
    }

    /// Returns the trouble of the check for encrypted timelines, while that check keeps a new timeline from beginning.
    fn hold(&self) -> Option<&Trouble> {
        let is_new = self.writer.as_ref().is_some_and(|writer| !writer.has_uploaded());
        self.neighbors.as_ref().filter(|it| is_new && !it.allow_plaintext()).map(Neighbors::trouble)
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
