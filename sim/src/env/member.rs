//! One simulated member: the machines of a real one (driver, log writer and applier), with the queues of its threads
//! between them. The world decides when each thread takes its turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::command::{Command, Envelope};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::replica::{self, Replica};
use quorate_core::request::Member as Published;
use quorate_core::rng::Rng;
use quorate_core::store::RevisionEvents;
use quorate_core::store::Store;
use quorate_core::{
    ClusterId, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, RequestId, StreamId, Term, raft, watch,
};
use quorate_node::applier::{self, Applier, HistoryRead, OpenError};
use quorate_node::backend::BackendError;
use quorate_node::boot::{self, BootError, BootOptions, StartOptions, Started, Storage};
use quorate_node::driver::{self, Driver};
use quorate_node::log_writer::LogWriter;
use quorate_node::quorum_info::QuorumInfo;
use quorate_node::service::watch::Encoder;
use quorate_node::service::{MemberStatus, ServerState, Settings, WallClock};
use quorate_node::status::Status;
use quorate_node::wal;
use quorate_node::wire::{Limits, Responder};

use crate::devices::backend::{SimBackends, SimSnapshot};
use crate::devices::disk::SimDisk;
use crate::oracles::transfer::TransferAnswer;
use crate::plan::swarm::policies::Policies;
use crate::plan::swarm::{Churn, Knobs};
use crate::plan::workload::Token;

mod calls;
mod lifecycle;
mod outputs;
mod watches;

pub(crate) use calls::hash_password;
use calls::{ActiveCall, CompactionWaiters};
pub use calls::{CallProgress, ResumedCall};
pub use watches::WatchDecision;
use watches::{Outbox, WatchRequests};

/// The cluster that every run simulates.
pub const CLUSTER: ClusterId = ClusterId(0xC1);

/// The ID of the initial member on machine `number`. Members that join later are given theirs by the cluster.
#[must_use]
pub fn initial_member_id(number: usize) -> NodeId {
    NodeId(number as u64 + 1)
}

/// Where the member on machine `number` is reached, at one of its ports. [`machine_of_url`] is the way back.
#[must_use]
pub fn peer_url(number: usize, port: u64) -> String {
    format!("http://m{number}:{port}")
}

/// The machine behind a [`peer_url`].
#[must_use]
pub fn machine_of_url(url: &str) -> Option<usize> {
    url.strip_prefix("http://m")?.split(':').next()?.parse().ok()
}

/// Which call of which client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallId {
    /// The client.
    pub client: usize,
    /// Its number among the client's calls.
    pub call: u64,
}

/// A watch stream of a client, for as long as the connection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    /// The client.
    pub client: usize,
    /// Its number among the client's connections.
    pub connection: u64,
}

/// What consensus hands to the applier.
pub enum Committed {
    /// Committed entries, and the member's term when they are handed over.
    Entries(Term, Vec<quorate_core::entry::Entry>),
    /// A snapshot up to this index replaces the applied state.
    Snapshot(LogIndex),
}

/// What the world carries out for a member's process.
#[derive(Default)]
pub struct Actions {
    /// Frames to send.
    pub frames: Vec<driver::Frame>,
    /// Calls that go on in tasks of their own.
    pub resumed_calls: Vec<ResumedCall>,
    /// Calls that are answered.
    pub answers: Vec<(CallId, Result<Bytes, Status>)>,
    /// Watch messages, in order, with what to give back once the client has taken them.
    pub watch: Vec<(Subscription, Bytes, u64)>,
    /// Tokens of watchers that were looked up.
    pub used_tokens: Vec<Token>,
    /// Who was allowed to watch what.
    pub watch_decisions: Vec<WatchDecision>,
    /// Reads of history, each for a task of its own.
    pub history: Vec<HistoryRead<SimSnapshot>>,
    /// Answers to [`Process::transfer`].
    pub transfers: Vec<TransferAnswer>,
    /// What consensus said of itself.
    pub changed: Vec<raft::Status>,
    /// What the applier reports to consensus.
    pub applied: Vec<replica::Input>,
    /// The changes of each new revision.
    pub changes: Vec<RevisionEvents>,
    /// What was handed to the applier, in order.
    pub committed: Vec<Committed>,
    /// The state differs from the majority's.
    pub diverged: Option<(LogIndex, u64, u64)>,
    /// The cluster has excluded this incarnation.
    pub is_excluded: bool,
    /// The others belong to another cluster than this member's data: it has to stop.
    pub is_other_cluster: bool,
    /// Members that were removed from the cluster: this one does not listen to them any more.
    pub removed_peers: Vec<NodeId>,
    /// This member was removed from the cluster.
    pub is_removed: bool,
    /// The entry whose value was changed on its way to the applied state.
    pub tampered: Option<LogIndex>,
    /// Frames that could not be decoded.
    pub malformed: usize,
}

/// A running member. Dropping it is a crash of its process.
pub struct Process {
    driver: Driver,
    boot_id: Incarnation,
    events: Vec<driver::Event>,
    effects: driver::Effects,
    log: LogWriter<SimDisk>,
    applier: Applier<SimBackends>,
    applier_inputs: VecDeque<applier::Input>,
    applier_effects: applier::Effects<SimSnapshot>,
    published: Arc<applier::Published<SimSnapshot>>,
    status: MemberStatus,
    settings: Settings,
    encoder: Encoder,
    calls: BTreeMap<RequestId, ActiveCall>,
    compaction_waiters: CompactionWaiters,
    /// The unanswered requests of [`Process::transfer`], each with its target.
    transfers: BTreeMap<RequestId, NodeId>,
    /// How many requests were brought to the driver.
    requests: u64,
    /// How many of them it has answered.
    responses: u64,
    streams: BTreeMap<StreamId, Subscription>,
    stream_ids: BTreeMap<Subscription, StreamId>,
    outboxes: BTreeMap<StreamId, Outbox>,
    /// Requests of watch streams that are not authorized yet.
    watch_requests: BTreeMap<StreamId, WatchRequests>,
    opened: u64,
    /// For the tokens of sessions.
    secrets: Rng,
    /// The next value that is put is changed on its way to the applied state.
    tampers: bool,
    /// Members that were removed from the cluster: their streams are refused.
    removed_peers: BTreeSet<NodeId>,
    /// The index of the last configuration in its log when it started.
    config_index: LogIndex,
    /// What became of the log on its disk.
    pub boot_result: boot::BootResult,
}

/// How a member is started.
#[derive(Clone, Debug)]
pub struct Start<'a> {
    /// The number of its machine.
    pub machine: usize,
    /// The member.
    pub member: NodeId,
    /// The initial voters. A member that has a log needs none.
    pub voters: Vec<NodeId>,
    /// Without a log it joins a running cluster.
    pub joins: bool,
    /// The voters of each active configuration, as another member says, if any was asked.
    pub active_configs: Option<Vec<Vec<NodeId>>>,
    /// The number of initial members.
    pub initial_members: usize,
    /// How the membership changes.
    pub churn: Option<Churn>,
    /// The cluster has excluded the incarnation on its disk.
    pub is_excluded: bool,
    /// A majority of the initial members is enough to begin the cluster.
    pub begins_with_majority: bool,
    /// The highest feature level that its build supports.
    pub level: FeatureLevel,
    /// Settings.
    pub knobs: &'a Knobs,
    /// More of them.
    pub policies: &'a Policies,
    /// The member's clock.
    pub now: Instant,
}

/// A simulated machine's disks.
struct SimStorage<'a> {
    disk: &'a SimDisk,
    backends: &'a SimBackends,
}

impl Storage for SimStorage<'_> {
    type Disk = SimDisk;
    type Backends = SimBackends;

    fn log(&mut self) -> io::Result<SimDisk> {
        Ok(self.disk.clone())
    }

    fn state(&mut self, _: NodeId, _: Generation) -> Result<SimBackends, BackendError> {
        Ok(self.backends.clone())
    }

    fn put_state_aside(&mut self) -> Result<(), BackendError> {
        self.backends.wipe();
        Ok(())
    }

    fn inventory(&mut self) -> io::Result<Option<boot::Inventory>> {
        Ok(Some(self.backends.inventory()))
    }

    fn stamp(&mut self, stamp: boot::Stamp) {
        self.backends.set_stamp(stamp);
    }
}

impl Process {
    /// Starts a member on what its disks hold.
    ///
    /// # Errors
    /// They cannot be used.
    pub fn start(start: &Start<'_>, disk: &SimDisk, backends: &SimBackends, rng: &mut Rng) -> Result<Self, BootError> {
        let Start { member, joins, knobs, policies, now, .. } = *start;
        let voters = start.voters.clone();
        let active_configs = start.active_configs.clone();
        let incarnation = Incarnation(rng.next_u64());
        let watch = watch::Config {
            progress_interval: Duration::from_secs(5),
            stream_bytes_max: knobs.stream_bytes_max,
            ring_bytes_max: knobs.ring_bytes_max,
            history_bytes_max: knobs.history_bytes_max,
            seed: rng.next_u64(),
        };
        let options = StartOptions {
            boot: BootOptions { cluster: CLUSTER, member, voters, incarnation, joins, active_configs },
            is_excluded: start.is_excluded,
            begins_with_majority: start.begins_with_majority,
            forces_new_cluster: false,
            wal: wal::Options { segment_bytes: u32::try_from(knobs.segment_bytes).expect("small segments") },
            applier: applier::Config {
                member,
                watch,
                flush_entries: knobs.flush_batches,
                slices: knobs.slices,
                feature_level_max: start.level,
                session_ttl: policies.session_ttl,
                sessions_since: LogIndex(0),
            },
            replica: replica_config(start, rng),
            now,
        };
        let boot_id = options.replica.boot_id;
        let mut storage = SimStorage { disk, backends };
        let Started { wal, applier, replica, result } = boot::start(&mut storage, options, &mut |_| {})?;
        let responder = Responder { cluster: CLUSTER, member };
        let settings = Settings {
            responder,
            limits: Limits::default(),
            quota_bytes: policies.quota_bytes,
            initial_cluster: Vec::new(),
            strict_reconfig_check: start.churn.is_none_or(|churn| churn.strict),
            learners_max: start.churn.map_or(1, |churn| churn.learners_max),
            election_timeout: Duration::from_nanos(knobs.election),
            wall_clock: WallClock::default(),
        };
        let config_index = replica.raft().config_index();
        let status = MemberStatus {
            raft: replica.status().clone(),
            applied: applier.applied(),
            disk_bytes: 0,
            is_diverged: replica.is_diverged(),
        };
        Ok(Self {
            driver: Driver::new(replica),
            boot_id,
            events: Vec::new(),
            effects: driver::Effects::default(),
            log: LogWriter::new(wal),
            published: applier.published(),
            applier,
            applier_inputs: VecDeque::new(),
            applier_effects: applier::Effects { changes: Some(Vec::new()), ..applier::Effects::default() },
            status,
            settings,
            encoder: Encoder::new(responder, knobs.fragment_bytes),
            calls: BTreeMap::new(),
            compaction_waiters: CompactionWaiters::default(),
            transfers: BTreeMap::new(),
            requests: 0,
            responses: 0,
            streams: BTreeMap::new(),
            stream_ids: BTreeMap::new(),
            outboxes: BTreeMap::new(),
            watch_requests: BTreeMap::new(),
            opened: 0,
            secrets: rng.split(0x5EC2),
            tampers: false,
            removed_peers: BTreeSet::new(),
            config_index,
            boot_result: result,
        })
    }

    /// What consensus last said of itself.
    #[must_use]
    pub fn status(&self) -> &raft::Status {
        &self.status.raft
    }

    /// The replica, for oracles.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    /// The applied state, for oracles.
    #[must_use]
    pub fn store(&self) -> &Store {
        self.applier.store()
    }

    /// Asserts every invariant of its watchers.
    pub fn check_watchers(&self) {
        self.applier.hub().check_deep();
    }

    /// The published state.
    #[must_use]
    pub fn published(&self) -> &applier::Published<SimSnapshot> {
        &self.published
    }

    /// Whether something waits for the driver.
    #[must_use]
    pub fn has_input(&self) -> bool {
        !self.events.is_empty()
    }

    /// When the driver's next turn is due at the latest.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.driver.deadline()
    }

    /// Whether the log's thread is idle and has something to write.
    #[must_use]
    pub fn can_write(&self) -> bool {
        self.log.can_append()
    }

    /// Whether something waits for the applier.
    #[must_use]
    pub fn can_apply(&self) -> bool {
        !self.applier_inputs.is_empty() || self.applier.has_work()
    }

    /// Whether the applier is about to load a snapshot.
    #[must_use]
    pub fn is_to_restore(&self) -> bool {
        self.applier_inputs.iter().any(|input| matches!(input, applier::Input::Restore { .. }))
    }

    /// When the applier's next turn is due at the latest.
    #[must_use]
    pub fn applier_deadline(&self) -> Instant {
        self.applier.deadline()
    }

    /// A frame arrived.
    pub fn receive(&mut self, from: NodeId, bytes: Bytes) {
        self.events.push(driver::Event::Frame(from, bytes));
    }

    /// Brings a request to the driver.
    pub fn ask(&mut self, request: replica::Request) -> RequestId {
        self.requests += 1;
        self.events.push(driver::Event::Request(RequestId(self.requests), request));
        RequestId(self.requests)
    }

    /// Asks it to transfer leadership to `to`. The answer comes in [`Actions::transfers`].
    pub fn transfer(&mut self, to: NodeId) {
        let id = self.ask(replica::Request::Transfer(to));
        self.transfers.insert(id, to);
    }

    /// Gives space on disk back.
    fn defragment(&mut self) {
        self.applier_inputs.push_back(applier::Input::Defragment);
    }

    /// Sets its machine's wall clock, in Unix seconds.
    pub fn set_wall_clock(&mut self, seconds: u64) {
        self.settings.wall_clock = WallClock::Simulated(seconds);
    }

    /// Draws its random choices from another seed.
    pub fn reseed(&mut self, sample: u64) {
        self.driver.reseed(sample);
    }

    /// Changes the next value that is put, on its way to the applied state.
    pub fn tamper(&mut self) {
        self.tampers = true;
    }

    /// Hands the leadership to the best follower, as a server does before it stops.
    pub fn step_down(&mut self) {
        self.events.push(driver::Event::Input(replica::Input::StepDown));
    }

    /// A scrub has found that its applied state on disk is damaged.
    pub fn report_damage(&mut self) {
        self.events.push(driver::Event::Input(replica::Input::Damaged));
    }

    /// Whether it has its log, and has lost the applied state that the log continues.
    #[must_use]
    pub fn is_state_lost(&self) -> bool {
        self.applier.is_state_lost()
    }

    /// What it says of its active configurations to a member that has lost its log or its state.
    #[must_use]
    pub fn quorum_info(&self) -> QuorumInfo {
        QuorumInfo::of(self.replica().raft())
    }

    /// Whether it says that the cluster has excluded the incarnation of `other`. (The server: `peer::accept`)
    #[must_use]
    pub fn excludes(&self, other: &Self) -> bool {
        let asked = other.replica().raft().identity();
        let (view, asked) = (&self.published.view, (asked.member, asked.incarnation));
        let knows = !self.status.is_diverged && view.members().iter().next().is_some();
        knows && self.quorum_info().is_excluded(view, asked, other.config_index)
    }

    /// Whether it refuses streams of `id`, since that was removed from the cluster.
    #[must_use]
    pub fn refuses(&self, id: NodeId) -> bool {
        self.removed_peers.contains(&id)
    }

    /// Whether it dials `id`.
    #[must_use]
    pub fn dials(&self, id: NodeId) -> bool {
        let config = &self.replica().raft().status().config;
        config.members().any(|(member, _)| member == id) || self.published.view.members().get(id).is_some()
    }

    /// Whether it is a learner, and so serves no watches.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.server_state().is_learner()
    }

    /// A client opened a watch stream.
    pub fn subscribe(&mut self, subscription: Subscription, token: Option<Token>) {
        self.opened += 1;
        let stream = StreamId(self.opened);
        self.watch_requests.insert(stream, WatchRequests::new(token));
        self.outboxes.insert(stream, Outbox::new(stream));
        self.streams.insert(stream, subscription);
        self.stream_ids.insert(subscription, stream);
        self.applier_inputs.push_back(applier::Input::Watch(watch::Input::Open(stream)));
    }

    /// The client took responses of so many bytes.
    pub fn taken(&mut self, subscription: Subscription, bytes: u64) {
        if let Some(&stream) = self.stream_ids.get(&subscription) {
            self.outboxes.get_mut(&stream).expect("an open stream has an outbox").taken(bytes);
            self.applier_inputs.push_back(applier::Input::Watch(watch::Input::Taken(stream, bytes)));
        }
    }

    /// The client closed its watch stream.
    pub fn unsubscribe(&mut self, subscription: Subscription) {
        if let Some(stream) = self.stream_ids.remove(&subscription) {
            self.streams.remove(&stream);
            self.watch_requests.remove(&stream);
            self.outboxes.remove(&stream);
            self.applier_inputs.push_back(applier::Input::Watch(watch::Input::Close(stream)));
        }
    }

    /// The calls and watch streams that break if the process dies now.
    #[must_use]
    pub fn connections(&self) -> (Vec<CallId>, Vec<Subscription>) {
        (
            self.calls.values().chain(self.compaction_waiters.calls()).map(|call| call.id).collect(),
            self.stream_ids.keys().copied().collect(),
        )
    }

    /// One turn of the driver.
    pub fn turn(&mut self, now: Instant, actions: &mut Actions) {
        self.driver.turn(now, &mut self.events, &mut self.effects);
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
            self.responses += 1;
            if let Some(call) = self.calls.remove(&id) {
                actions.resumed_calls.push(ResumedCall::answered(call, id, answer));
            } else if let Some(to) = self.transfers.remove(&id) {
                let statuses = [&self.status.raft].into_iter().chain(&self.effects.status_changes).cloned().collect();
                actions.transfers.push(TransferAnswer { to, answer, statuses });
            } else {
                self.watch_confirmed(now, id, answer.map_err(Status::from), actions);
            }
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
        self.removed_peers.extend(&effects.removed_peers);
        actions.removed_peers.append(&mut effects.removed_peers);
        effects.members = None;
        actions.malformed += effects.malformed.drain(..).count();
    }

    /// The log's thread writes everything that waits, and gives the number of records; [`Process::synced`] follows a
    /// sync later.
    ///
    /// # Errors
    /// The disk failed: the process must end.
    pub fn write(&mut self) -> io::Result<usize> {
        self.log.append()
    }

    /// The sync that began with [`Process::write`] ends. `is_idle`: nothing arrives for a while. Returns whether the
    /// log's thread has found nothing to do then.
    ///
    /// # Errors
    /// The disk failed: the process must end.
    pub fn synced(&mut self, is_idle: bool) -> io::Result<bool> {
        let write = self.log.sync()?;
        self.events.push(driver::Event::Input(replica::Input::Persisted { write }));
        let has_released = self.log.release()?;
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
    pub fn apply(&mut self, now: Instant, inputs_max: usize, actions: &mut Actions) -> Result<(), OpenError> {
        let rest = self.applier_inputs.split_off(inputs_max.min(self.applier_inputs.len()));
        let result = self.applier.turn(now, &mut self.applier_inputs, &mut self.applier_effects);
        self.applier_inputs.extend(rest);
        result?;
        self.deliver_applier_outputs(actions);
        let effects = &mut self.applier_effects;
        actions.changes.append(effects.changes.as_mut().expect("asked for at the start"));
        actions.history.append(&mut effects.history);
        if let Some(job) = effects.defragment.take() {
            job().map_err(OpenError::Backend)?;
        }
        self.send_watch_replies(actions);
        Ok(())
    }

    /// A read of history ended.
    pub fn history_read(&mut self, input: applier::Input) {
        self.applier_inputs.push_back(input);
    }

    fn server_state(&self) -> ServerState<'_> {
        ServerState {
            settings: &self.settings,
            status: &self.status,
            view: &self.published.view,
            rows: &self.published.rows,
        }
    }
}

/// Changes the value that `entry` puts, if it puts one.
fn tamper(entry: &mut Entry) -> Option<LogIndex> {
    let Payload::Command(command) = &mut entry.payload else { return None };
    let mut envelope: Envelope = codec::decode(command.0.clone()).expect("the store can read it, too");
    let Command::Put(put) = &mut envelope.command else { return None };
    if put.ignore_value {
        return None;
    }
    put.value = quorate_core::Blob::from([&put.value[..], b"~"].concat());
    *command = codec::encode(&envelope);
    Some(entry.index)
}

fn replica_config(start: &Start<'_>, rng: &mut Rng) -> replica::Config {
    let Start { machine, member, knobs, policies, .. } = *start;
    let published = lifecycle::draw_own_record(machine, record(machine, member), rng);
    replica::Config {
        raft: raft::Config {
            heartbeat: Duration::from_nanos(knobs.heartbeat),
            election_timeout: Duration::from_nanos(knobs.election),
            seed: rng.next_u64(),
            append_bytes_max: knobs.append_bytes_max,
            inflight_messages_max: knobs.inflight_messages_max,
            inflight_bytes_max: knobs.inflight_bytes_max,
            catchup_entries: knobs.catchup_entries,
            catchup_bytes: knobs.catchup_bytes(),
            feature_level_max: start.level,
        },
        boot_id: Incarnation(rng.next_u64()),
        request_timeout: Duration::from_nanos(5_000_000_000 + 2 * knobs.election),
        read_retry: Duration::from_nanos(knobs.read_retry),
        apply_lag_max: knobs.apply_lag_max,
        held_max: knobs.held_max,
        lease_checkpoint: Duration::from_nanos(knobs.lease_checkpoint),
        auto_compaction: policies.auto_compaction,
        publish: Some(published),
        initial_members: if start.joins { vec![] } else { (0..start.initial_members).map(initial_member).collect() },
    }
}

fn initial_member(machine: usize) -> Published {
    record(machine, initial_member_id(machine))
}

fn record(machine: usize, id: NodeId) -> Published {
    let peer_urls = vec![peer_url(machine, 2380)];
    Published { id, name: format!("m{machine}"), peer_urls, client_urls: vec![], is_learner: false }
}
