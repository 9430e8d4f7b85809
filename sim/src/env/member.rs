//! The process of one simulated member: the server's own driver, log writer and applier, with queues between them in
//! place of threads. The simulation decides when each of them takes a turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_core::command::Command;
use quorate_core::entry::{Entry, Payload};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::replica::{self, Replica};
use quorate_core::rest::{Leftovers, Rest};
use quorate_core::rng::Rng;
use quorate_core::rows::Rows as _;
use quorate_core::store::{ReplyLimits, Store};
use quorate_core::{BootId, Instant, LogIndex, NodeId, RequestId, StreamId, raft, watch};
use quorate_member::applier::{self, Applier, OpenError};
use quorate_member::archive::Backlog;
use quorate_member::boot;
use quorate_member::driver::{self, Driver};
use quorate_member::log_writer::LogWriter;
use quorate_member::quorum_info::QuorumInfo;
use quorate_member::scrub::Scrub;
use quorate_member::service::grant::AuthVersion;
use quorate_member::service::watch::Encoder;
use quorate_member::service::{MemberStatus, ServerState, Settings, WallClock};
use quorate_member::status::Status;

use crate::devices::backend::{SimBackends, SimSnapshot};
use crate::devices::disk::SimDisk;
use crate::plan::workload::Token;

mod actions;
mod budget;
mod calls;
pub(crate) mod following;
mod frontend;
mod lifecycle;
mod outputs;
mod peers;
pub(crate) mod sizes;
mod space;
mod start;
pub(crate) mod v2;
mod watches;
mod work;

pub(crate) use actions::{Actions, Committed, TransferAnswer};
pub(crate) use calls::hash_password;
use calls::{ActiveCall, CompactionWaiters};
pub(crate) use calls::{CallProgress, ResumedCall};
pub(crate) use start::Start;
pub(crate) use start::{Flags, Launched, SimStorage, initial_member};
use watches::{Outbox, WatchRequests};
pub(crate) use watches::{WatchDecision, WatchDelivery, WatchRevocation};
pub(crate) use work::LongTurn;

pub(crate) use crate::plan::addresses::CLUSTER;

/// Identifies a call of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallId {
    /// The client.
    pub client: usize,
    /// Its number among the client's calls.
    pub call: u64,
}

/// A watch stream of a client, for as long as the connection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subscription {
    /// The client.
    pub client: usize,
    /// Its number among the client's connections.
    pub connection: u64,
}

/// The first protocol rule of each class that a process has broken. The observer of its replica sets them.
#[derive(Clone, Debug, Default)]
pub(crate) struct BrokenRule {
    pub(crate) unsafe_step: Arc<OnceLock<String>>,
    pub(crate) missed_policy: Arc<OnceLock<String>>,
}

/// A running member. Dropping it is a crash of its process.
pub(crate) struct Process {
    driver: Driver,
    boot_id: BootId,
    sizer: sizes::Sizer,
    /// The first protocol rule that a step of the replica has broken.
    pub(crate) broken_rule: BrokenRule,
    /// The adapter for etcd and its queues, in a migration.
    pub(crate) following: Option<Box<following::Following>>,
    events: Vec<driver::io::Event>,
    effects: driver::io::Effects,
    log: LogWriter<SimDisk>,
    /// The error of a read of the log. [`Process::write`] returns it, which ends the process.
    failed_read: Option<io::Error>,
    /// Why the start could not load the stored state.
    pub(crate) load_error: Option<String>,
    /// The disk on which the member saves the ages of revisions.
    backends: SimBackends,
    applier: Applier<SimBackends>,
    applier_inputs: VecDeque<applier::Input>,
    applier_effects: applier::io::Effects<SimSnapshot>,
    /// The applier's turn in progress, if its entries take long.
    pub(crate) long_turn: Option<LongTurn>,
    /// The applier's turns leave out their slice of compaction.
    pub(crate) defers_compaction: bool,
    published: Arc<applier::Published<SimSnapshot>>,
    status: MemberStatus,
    settings: Settings,
    encoder: Encoder,
    calls: BTreeMap<RequestId, ActiveCall>,
    /// The unanswered requests of calls that are commands.
    commands: BTreeSet<RequestId>,
    compaction_waiters: CompactionWaiters,
    /// The unanswered requests of [`Process::transfer`], each with its target.
    transfers: BTreeMap<RequestId, NodeId>,
    /// How many requests were submitted to the driver.
    requests: u64,
    /// How many of them it has answered.
    responses: u64,
    streams: BTreeMap<StreamId, Subscription>,
    stream_ids: BTreeMap<Subscription, StreamId>,
    outboxes: BTreeMap<StreamId, Outbox>,
    /// The users and roles against which the watch streams were last checked.
    checked_auth: Option<AuthVersion>,
    /// Requests of watch streams that are not authorized yet.
    watch_requests: BTreeMap<StreamId, WatchRequests>,
    opened: u64,
    budget: Option<Box<budget::SimBudget>>,
    pub(crate) v2: v2::V2,
    /// For the tokens of sessions.
    secrets: Rng,
    /// The next value that is put is changed on its way to the applied state.
    tampers: bool,
    peers: peers::Peers,
    pub(crate) space: space::SpaceTasks,
    /// The schedule of its scrubs once they have begun, and whether the latest pass found damage by mistake.
    pub(crate) scrub: Option<(Scrub, bool)>,
    /// Whether the start opened, created or discarded the log.
    pub boot_result: boot::BootResult,
}

impl Rest for Process {
    fn leftovers(&self, found: &mut Leftovers) {
        self.driver.leftovers(found);
        self.applier.leftovers(found);
        self.budget.iter().for_each(|it| it.budget.leftovers(found));
    }
}

impl Process {
    /// Returns the latest Raft status.
    #[must_use]
    pub(crate) fn status(&self) -> &raft::Status {
        &self.status.raft
    }

    /// The replica, for oracles.
    #[must_use]
    pub(crate) fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    /// The applied state, for oracles.
    #[must_use]
    pub(crate) fn store(&self) -> &Store {
        self.applier.store()
    }

    /// The watchers, for oracles, unless a read has borrowed them.
    pub(crate) fn hub(&self) -> Option<&watch::WatchHub> {
        self.applier.hub()
    }

    /// The published state.
    #[must_use]
    pub(crate) fn published(&self) -> &applier::Published<SimSnapshot> {
        &self.published
    }

    /// Returns the published state for a long reader, such as a backup.
    pub(crate) fn pin(&self) -> Arc<applier::Published<SimSnapshot>> {
        Arc::clone(&self.published)
    }

    /// Limits the size of the replies to writes.
    pub(crate) fn limiting_replies(mut self, limits: ReplyLimits) -> Self {
        self.applier = self.applier.limiting_replies(move || limits);
        self
    }

    /// Records the applied entries for an archiver.
    pub(crate) fn archiving(mut self, backlog: Backlog) -> Self {
        self.applier = self.applier.archiving(backlog);
        self
    }

    /// Turns `--strict-reconfig-check` off.
    pub(crate) fn allow_risky_changes(&mut self) {
        self.settings.strict_reconfig_check = false;
    }

    /// Whether the driver has pending input.
    #[must_use]
    pub(crate) fn has_input(&self) -> bool {
        !self.events.is_empty() || self.following.as_ref().is_some_and(|it| it.has_input())
    }

    /// When the driver's next turn is due at the latest.
    #[must_use]
    pub(crate) fn deadline(&self) -> Instant {
        self.driver.deadline().min(self.following.as_ref().map_or(Instant::FAR, |it| it.deadline()))
    }

    /// Whether the log's thread is idle and has something to write, or a failure to report.
    #[must_use]
    pub(crate) fn can_write(&self) -> bool {
        self.log.can_append() || self.failed_read.is_some()
    }

    /// Whether the applier has pending work.
    #[must_use]
    pub(crate) fn can_apply(&self) -> bool {
        !self.applier_inputs.is_empty() || self.applier.has_work()
    }

    /// Whether a compaction is the applier's only work.
    pub(crate) fn only_compacts(&self) -> bool {
        self.applier_inputs.is_empty() && self.applier.has_work()
    }

    /// Whether the applier is about to load a snapshot.
    #[must_use]
    pub(crate) fn is_to_restore(&self) -> bool {
        self.restores_within(usize::MAX)
    }

    /// Whether one of the applier's next `inputs` loads a snapshot.
    pub(crate) fn restores_within(&self, inputs: usize) -> bool {
        self.applier_inputs.iter().take(inputs).any(|input| matches!(input, applier::Input::Restore { .. }))
    }

    /// When the applier's next turn is due at the latest.
    #[must_use]
    pub(crate) fn applier_deadline(&self) -> Instant {
        self.applier.deadline().min(self.budget.as_ref().map_or(Instant::FAR, |budget| budget.deadline()))
    }

    /// A frame arrived.
    pub(crate) fn receive(&mut self, from: NodeId, bytes: Bytes) {
        self.events.push(driver::io::Event::Frame(from, bytes));
    }

    /// Submits a request to the driver.
    pub(crate) fn submit(&mut self, request: replica::io::Request) -> RequestId {
        self.requests += 1;
        self.events.push(driver::io::Event::Request(RequestId(self.requests), request));
        RequestId(self.requests)
    }

    /// Asks it to transfer leadership to `to`. The answer comes in [`Actions::transfers`].
    pub(crate) fn transfer(&mut self, to: NodeId) {
        let id = self.submit(replica::io::Request::Transfer(to));
        self.transfers.insert(id, to);
    }

    /// Gives it a `--leader-priority`.
    pub(crate) fn set_leader_priority(&mut self, priority: u64) {
        self.driver.set_leader_priority(priority);
    }

    /// Asks the applier to release unused disk space.
    fn defragment(&mut self) {
        self.applier_inputs.push_back(applier::Input::Defragment);
    }

    /// Sets its machine's wall clock, in Unix seconds.
    pub(crate) fn set_wall_clock(&mut self, seconds: u64) {
        self.settings.wall_clock = WallClock::Simulated(seconds);
    }

    /// Draws its random choices from another seed.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.driver.reseed(sample);
    }

    /// Changes the next value that is put, on its way to the applied state.
    pub(crate) fn tamper(&mut self) {
        self.tampers = true;
    }

    /// Hands the leadership to the best follower, as a server does before it stops.
    pub(crate) fn step_down(&mut self) {
        self.events.push(driver::io::Event::Input(replica::io::Input::StepDown));
    }

    /// A scrub has found that its applied state on disk is damaged.
    pub(crate) fn report_damage(&mut self) {
        self.events.push(driver::io::Event::Input(replica::io::Input::Damaged));
    }

    /// Whether it has its log, and has lost the applied state that the log continues.
    #[must_use]
    pub(crate) fn is_state_lost(&self) -> bool {
        self.applier.is_state_lost()
    }

    /// Returns the active configurations that it reports to a member that has lost its log or its state.
    #[must_use]
    pub(crate) fn quorum_info(&self) -> QuorumInfo {
        QuorumInfo::of(self.replica().raft())
    }

    /// Whether it is a learner, and so serves no watches.
    #[must_use]
    pub(crate) fn is_learner(&self) -> bool {
        self.server_state().is_learner()
    }

    /// A client opened a watch stream.
    pub(crate) fn subscribe(&mut self, subscription: Subscription, token: Option<Token>) {
        self.opened += 1;
        let stream = StreamId(self.opened);
        self.watch_requests.insert(stream, WatchRequests::new(token));
        self.outboxes.insert(stream, Outbox::new(stream));
        self.budget.iter_mut().for_each(|budget| budget.open_stream(stream));
        self.streams.insert(stream, subscription);
        self.stream_ids.insert(subscription, stream);
        self.applier_inputs.push_back(applier::Input::Watch(watch::Input::Open(stream)));
    }

    /// The client took responses of this many bytes.
    pub(crate) fn taken(&mut self, subscription: Subscription, bytes: u64) {
        if let Some(&stream) = self.stream_ids.get(&subscription) {
            self.outboxes.get_mut(&stream).expect("an open stream has an outbox").taken(bytes);
            self.budget.iter_mut().for_each(|budget| budget.taken(stream, bytes));
            self.applier_inputs.push_back(applier::Input::Watch(watch::Input::Taken(stream, bytes)));
        }
    }

    /// The client closed its watch stream.
    pub(crate) fn unsubscribe(&mut self, subscription: Subscription) {
        if let Some(stream) = self.stream_ids.remove(&subscription) {
            self.streams.remove(&stream);
            self.watch_requests.remove(&stream);
            self.outboxes.remove(&stream);
            self.budget.iter_mut().for_each(|budget| budget.close_stream(stream));
            self.applier_inputs.push_back(applier::Input::Watch(watch::Input::Close(stream)));
        }
    }

    /// The calls and watch streams that break if the process dies now.
    #[must_use]
    pub(crate) fn connections(&self) -> (Vec<CallId>, Vec<Subscription>) {
        (
            self.calls.values().chain(self.compaction_waiters.calls()).map(|call| call.id).collect(),
            self.stream_ids.keys().copied().collect(),
        )
    }

    /// One turn of the driver.
    pub(crate) fn turn(&mut self, now: Instant, actions: &mut Actions) {
        self.run_driver(now);
        self.read_log();
        let effects = &mut self.effects;
        actions.frames.append(&mut effects.frames);
        if let Some(through) = effects.persist_through.take() {
            self.log.add(effects.records.drain(..), through);
        }
        let term = self.driver.replica().raft().status().term;
        for input in effects.applier.drain(..) {
            match &input {
                applier::Input::Apply(entries) => actions.committed.push(Committed::Entries(term, entries.clone())),
                applier::Input::Restore { index, .. } => actions.committed.push(Committed::Snapshot(*index)),
                _ => {}
            }
            let input = match input {
                applier::Input::Apply(mut entries) if self.tampers => {
                    actions.tampered = entries.iter_mut().find_map(tamper);
                    self.tampers = actions.tampered.is_none();
                    applier::Input::Apply(entries)
                }
                input => input,
            };
            self.applier_inputs.push_back(input);
        }
        for (id, answer) in std::mem::take(&mut effects.responses) {
            self.respond(now, id, answer, actions);
        }
        let effects = &mut self.effects;
        if let Some(status) = effects.status_changes.last() {
            self.status.raft = status.clone();
        }
        actions.changed.append(&mut effects.status_changes);
        actions.diverged = effects.diverged.take();
        self.status.is_diverged &= !std::mem::take(&mut effects.is_repaired);
        self.status.is_diverged |= actions.diverged.is_some();
        actions.is_excluded |= std::mem::take(&mut effects.is_excluded);
        actions.is_other_cluster |= effects.other_cluster.take().is_some();
        actions.is_removed |= std::mem::take(&mut effects.is_removed);
        if let Some(members) = effects.members.take() {
            self.peers.record(&members);
        }
        for id in &effects.removed_peers {
            self.peers.roster.remove(*id);
        }
        actions.removed_peers.append(&mut effects.removed_peers);
        effects.transfers.clear();
        if let Some(ages) = effects.ages.take() {
            self.backends.set_ages(ages);
        }
        actions.malformed += effects.malformed.drain(..).count();
    }

    /// Passes the answer of consensus to the call or the stream that waits for it.
    pub(crate) fn respond(
        &mut self,
        now: Instant,
        id: RequestId,
        answer: Result<replica::io::Response, Error>,
        actions: &mut Actions,
    ) {
        self.responses += 1;
        self.commands.remove(&id);
        if let Some(call) = self.calls.remove(&id) {
            actions.resumed_calls.push(ResumedCall::answered(call, id, answer));
        } else if let Some(call) = self.v2.asked.remove(&id) {
            self.v2.answered.push(v2::Task::answered(call, answer));
        } else if let Some(to) = self.transfers.remove(&id) {
            let statuses = [&self.status.raft].into_iter().chain(&self.effects.status_changes).cloned().collect();
            actions.transfers.push(TransferAnswer { to, answer, statuses });
        } else {
            self.watch_confirmed(now, id, answer.map_err(Status::from), actions);
        }
    }

    /// The log's thread reads the requested entries, unless it is waiting for a sync.
    fn read_log(&mut self) {
        if self.log.is_syncing() {
            return;
        }
        for read in self.effects.log_reads.drain(..) {
            match self.log.read(read) {
                Ok(report) => self.events.push(driver::io::Event::Input(report)),
                Err(error) => self.failed_read = Some(error),
            }
        }
    }

    /// The log's thread writes all pending records, and returns their number. Call [`Process::synced`] when the
    /// sync has finished.
    ///
    /// # Errors
    /// The disk failed: the process must exit.
    pub(crate) fn write(&mut self) -> io::Result<usize> {
        self.failed_read.take().map_or(Ok(()), Err)?;
        self.following.iter_mut().for_each(|following| following.flush_archive());
        self.log.append()
    }

    /// The sync that began with [`Process::write`] ends. With `is_idle`, no input arrives for a while. Returns
    /// whether the log's thread was idle and found nothing to do.
    ///
    /// # Errors
    /// The disk failed: the process must exit.
    pub(crate) fn synced(&mut self, is_idle: bool) -> io::Result<bool> {
        let write = self.log.sync()?;
        self.events.push(driver::io::Event::Input(replica::io::Input::Persisted { write }));
        let has_released = self.log.release()?;
        self.read_log();
        if !is_idle || has_released {
            return Ok(false);
        }
        self.log.mark()?;
        Ok(!self.log.can_append())
    }

    /// One turn of the applier over at most `inputs_max` inputs.
    ///
    /// # Errors
    /// The applied state is damaged.
    pub(crate) fn apply(&mut self, now: Instant, inputs_max: usize, actions: &mut Actions) -> Result<(), OpenError> {
        let rest = self.applier_inputs.split_off(inputs_max.min(self.applier_inputs.len()));
        let run_turn = if self.defers_compaction { Applier::run_inputs } else { Applier::run_turn };
        let mut result = run_turn(&mut self.applier, now, &mut self.applier_inputs, &mut self.applier_effects);
        // A turn ends early when it frees the index for a snapshot. The server holds its calls until the next turn.
        while result.is_ok() && !self.applier_inputs.is_empty() {
            result = run_turn(&mut self.applier, now, &mut self.applier_inputs, &mut self.applier_effects);
        }
        self.applier_inputs.extend(rest);
        // The batches before an error are stored, so the oracles must see them.
        if self.applier_effects.compacted.is_some() && !self.is_state_lost() {
            self.space.usage_at_compaction = self.published().rows.disk_usage();
        }
        self.deliver_applier_outputs(actions);
        let effects = &mut self.applier_effects;
        actions.changes.append(effects.changes.as_mut().expect("asked for at the start"));
        actions.history.append(&mut effects.history);
        if let Some(job) = effects.defragment.take() {
            self.space.has_defragmented = true;
            // The server only logs a failed defragmentation.
            _ = job();
        }
        self.send_watch_replies(now, actions);
        result
    }

    /// A read of history ended.
    pub(crate) fn history_read(&mut self, input: applier::Input) {
        self.applier_inputs.push_back(input);
    }

    pub(crate) fn server_state(&self) -> ServerState<'_> {
        ServerState::new(&self.settings, &self.status, &self.published)
    }
}

/// Changes the value that `entry` puts, if it puts one.
fn tamper(entry: &mut Entry) -> Option<LogIndex> {
    let Payload::Command(command) = &mut entry.payload else { return None };
    let mut proposal: Proposal = codec::decode(command.0.clone()).expect("the store can read it, too");
    let Operation::V3(Command::Put(put)) = &mut proposal.operation else { return None };
    if put.ignore_value {
        return None;
    }
    put.value = quorate_core::Blob::from([&put.value[..], b"~"].concat());
    *command = codec::encode(&proposal);
    Some(entry.index)
}
