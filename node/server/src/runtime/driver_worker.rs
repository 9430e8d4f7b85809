//! The driver's worker. It steps consensus through all queued items, and passes the effects to the log, the applier,
//! peers and clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::overrides::Overrides;
use quorate_core::{Instant, RequestId, WriteId, raft, replica};
use quorate_member::applier;
use quorate_member::driver::Driver;
use quorate_member::driver::io::{Effects, Event};
use quorate_member::lifecycle::Gate;
use tokio::sync::watch;
use tracing::{info, warn};

use super::queue::Queue;
use super::worker::{Answer, DriverItem, LogItem, Wakeups, Worker};
use super::{Following, Observer, Peers, deadline, since};
use crate::overridden::overridden_flags;

/// Under heavy writes, history gives way every second. It is logged at most this often.
const DISCARD_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The channels on which the member publishes its status.
pub(super) struct StatusSenders {
    /// The Raft status.
    pub(super) raft: watch::Sender<raft::Status>,
    /// Whether the state has diverged or is lost. If so, it must not be read.
    pub(super) is_diverged: watch::Sender<bool>,
    /// Whether the cluster has excluded this incarnation.
    pub(super) is_excluded: watch::Sender<bool>,
    /// Whether clients are served.
    pub(super) gate: watch::Sender<Gate>,
    /// The ages that the member wants to keep across a restart.
    pub(super) ages: watch::Sender<Option<replica::RevisionAges>>,
}

pub(super) struct DriverWorker {
    pub(super) driver: Driver,
    /// Set while the member follows etcd.
    following: Option<Box<Following>>,
    /// Whether the member has followed etcd since it started. The adapter's fence can outlast the switch.
    may_be_fenced: bool,
    epoch: std::time::Instant,
    peers: Box<dyn Peers>,
    observer: Arc<dyn Observer>,
    log: Queue<LogItem>,
    applier: Queue<applier::Input>,
    status: StatusSenders,
    /// The requests that are not answered yet.
    answers: HashMap<RequestId, Answer>,
    /// When the next turn is due at the latest.
    due: Instant,
    events: Vec<Event>,
    effects: Effects,
    /// The last write handed to the log, until it is persisted.
    writing: Option<WriteId>,
    /// The last rollback reported to the observer.
    rollback: Option<raft::Rollback>,
    /// The last handover that was logged.
    handover: Option<replica::Handover>,
    /// The overrides that were logged last.
    overrides: Overrides,
    /// When a discard of history was logged last.
    discard_logged: Option<std::time::Instant>,
    is_stopped: bool,
}

impl Worker for DriverWorker {
    type Item = DriverItem;
    type Output = Wakeups;

    fn turn(&mut self, now: std::time::Instant, items: &mut Vec<DriverItem>, wakeups: &mut Wakeups) {
        if self.is_stopped {
            items.clear(); // Clients notice that their answers are dropped.
            return;
        }
        for item in items.drain(..) {
            let event = match item {
                DriverItem::Event(event) => event,
                DriverItem::Etcd(input) => {
                    if let Some(following) = &mut self.following {
                        following.inputs.push(*input);
                    }
                    continue;
                }
                DriverItem::Request(id, request, answer) => {
                    self.answers.insert(id, answer);
                    Event::Request(id, request)
                }
            };
            if let Event::Input(replica::io::Input::Persisted { write }) = &event
                && self.writing.is_some_and(|writing| writing <= *write)
            {
                self.writing = None;
            }
            self.events.push(event);
        }
        let now = since(self.epoch, now);
        if now > self.due {
            self.observer.delayed(Duration::from_nanos(now.0 - self.due.0));
        }
        let gate = self.driver.gate();
        match &mut self.following {
            None => {
                self.driver.run_turn(now, &mut self.events, &mut self.effects);
                self.due = self.driver.deadline();
            }
            Some(following) => {
                following.turn(now, &mut self.driver, &mut self.events, &mut self.effects);
                self.due = self.driver.deadline().min(following.adapter.deadline());
                self.following.take_if(|following| following.adapter.status().is_switched);
            }
        }
        self.carry_out(wakeups);
        if self.may_be_fenced {
            // The fence has no effect of its own.
            let is_diverged = self.driver.replica().is_diverged() || *self.status.is_excluded.borrow();
            self.status.is_diverged.send_if_modified(|old| std::mem::replace(old, is_diverged) != is_diverged);
        }
        if self.driver.gate() != gate {
            self.status.gate.send_replace(self.driver.gate());
        }
    }

    fn deadline(&self) -> Option<std::time::Instant> {
        if self.is_stopped { None } else { deadline(self.epoch, self.due) }
    }

    /// A command proposed during a log write would have to wait for that write anyway. Deferring it makes the next
    /// batch larger. A lightly loaded follower forwards the command instead, because the log write can end meanwhile.
    fn is_busy(&self) -> bool {
        self.writing.is_some() && !self.is_stopped && !self.driver.replica().forwards_at_once()
    }
}

impl DriverWorker {
    pub(super) fn new(
        driver: Driver,
        epoch: std::time::Instant,
        peers: Box<dyn Peers>,
        observer: Arc<dyn Observer>,
        log: Queue<LogItem>,
        applier: Queue<applier::Input>,
        status: StatusSenders,
    ) -> Self {
        Self {
            due: driver.deadline(),
            driver,
            following: None,
            may_be_fenced: false,
            epoch,
            peers,
            observer,
            log,
            applier,
            status,
            answers: HashMap::new(),
            events: Vec::new(),
            effects: Effects::default(),
            writing: None,
            rollback: None,
            handover: None,
            overrides: Overrides::default(),
            discard_logged: None,
            is_stopped: false,
        }
    }

    /// Lets `following` run the turns until the switch. Must be called before the first turn.
    pub(super) fn follow(&mut self, following: Following) {
        self.due = self.due.min(following.adapter.deadline());
        (self.following, self.may_be_fenced) = (Some(Box::new(following)), true);
    }

    fn carry_out(&mut self, wakeups: &mut Wakeups) {
        let effects = &mut self.effects;
        if let Some(leader) = effects.other_cluster {
            self.observer.fatal(&format!(
                "the data directory belongs to a former cluster. The other members, led by {:x}, form a different \
                 cluster with the same IDs: they were restored from a backup or bootstrapped again, or this member's \
                 disk was replaced. This directory may hold the only copy of later writes. To join the other \
                 members, move it aside together with the --wal-dir directory, and restart this member",
                leader.0
            ));
        }
        if let Some(rollback) = self.driver.replica().raft().last_rollback().filter(|it| Some(*it) != self.rollback) {
            self.rollback = Some(rollback);
            self.observer.rolled_back(rollback);
        }
        if let Some(handover) = self.driver.replica().last_handover().filter(|it| Some(*it) != self.handover) {
            self.handover = Some(handover);
            let (to, reason) = (format!("{:x}", handover.to.0), handover.reason.to_string());
            if handover.reason.is_fault() {
                warn!(to, reason, "transferring leadership because the leader has fallen behind");
            } else {
                info!(to, reason, "transferring leadership");
            }
        }
        if let Some(discard) = effects.discard.take()
            && self.discard_logged.is_none_or(|at| at.elapsed() >= DISCARD_LOG_INTERVAL)
        {
            self.discard_logged = Some(std::time::Instant::now());
            log_discard(discard);
        }
        let overrides = self.driver.replica().footprint().overrides;
        if std::mem::replace(&mut self.overrides, overrides) != overrides {
            log_overrides(overrides);
        }
        if !effects.frames.is_empty() {
            self.peers.send(&mut effects.frames);
            effects.frames.clear();
        }
        if let Some(through) = effects.persist_through.take() {
            self.writing = Some(through);
            self.log.add([LogItem::Write { records: std::mem::take(&mut effects.records), through }]);
            wakeups.log = true;
        }
        if !effects.log_reads.is_empty() {
            self.log.add(effects.log_reads.drain(..).map(LogItem::Read));
            wakeups.log = true;
        }
        if !effects.applier.is_empty() {
            self.applier.add(effects.applier.drain(..));
            wakeups.applier = true;
        }
        let is_diverged = effects.diverged.is_some() || effects.is_excluded;
        if is_diverged || effects.is_repaired {
            self.status.is_diverged.send_replace(is_diverged);
        }
        for (id, result) in effects.responses.drain(..) {
            self.observer.answered(result.is_err());
            if let Some(answer) = self.answers.remove(&id) {
                wakeups.answers.push((answer, result));
            }
        }
        for status in effects.status_changes.drain(..) {
            self.observer.changed(&status);
            self.status.raft.send_replace(status);
        }
        if let Some(ages) = effects.ages.take() {
            self.status.ages.send_replace(Some(ages));
        }
        if let Some(members) = effects.members.take() {
            self.peers.update(&members);
        }
        for id in effects.removed_peers.drain(..) {
            self.peers.remove(id);
        }
        if std::mem::take(&mut effects.is_removed) {
            self.observer.removed();
        }
        for report in effects.transfers.drain(..) {
            self.observer.transfer_reported(&report);
        }
        for (from, error) in effects.malformed.drain(..) {
            self.observer.malformed(from, &error.to_string());
        }
        if std::mem::take(&mut effects.is_repaired) {
            self.observer.repaired();
        }
        if let Some((index, ours, theirs)) = effects.diverged.take() {
            self.observer.diverged(&format!(
                "the applied state at index {index} has hash {ours:016x}, but a majority of members has {theirs:016x}: \
                 this member's state has diverged, so it no longer serves clients"
            ));
        }
        if std::mem::take(&mut effects.is_excluded) {
            self.exclude();
        }
    }

    /// Publishes that the cluster has excluded this incarnation.
    pub(super) fn exclude(&self) {
        self.status.is_excluded.send_replace(true);
    }

    /// Stops accepting items. The log and the applier still finish their queued work.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.answers.clear();
        self.log.close();
        self.applier.close();
    }
}

fn log_discard(replica::Discard { revision, member, limit, history_bytes }: replica::Discard) {
    let near = match limit.resource {
        replica::LimitedResource::Quota => "quota",
        replica::LimitedResource::Disk => "disk",
        replica::LimitedResource::Memory => "memory",
    };
    info!(
        compact_revision = revision.0,
        member = format!("{:x}", member.0),
        near,
        history_bytes,
        history_limit_bytes = limit.bytes,
        "discarding the oldest history by a compaction, because a member nears its limit and no retention is set"
    );
}

fn log_overrides(overrides: Overrides) {
    let flags = Vec::from_iter(overridden_flags(overrides).iter().map(|(name, value)| format!("{name}={value}")));
    if flags.is_empty() {
        info!("the cluster's settings no longer override any flag");
    } else {
        info!(settings = flags.join(" "), "the cluster's settings override flags until quoratectl config unset");
    }
}
