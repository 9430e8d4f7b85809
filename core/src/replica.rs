//! The member logic on top of Raft: client requests, linearizable reads, lease expiry, snapshot transfer and state hash
//! comparison.
//!
//! A [`Replica`] is a state machine without I/O. Its caller, the *driver*, passes [`io::Input`]s to [`Replica::handle`]
//! and executes the resulting [`io::Output`]s. A step never accesses stored values and never runs for long. Work that
//! is slow or needs the store is delegated to the *applier*, which owns the store: the replica emits an output, and the
//! result returns as an input.
//!
//! An *incarnation* is one lifetime of a member's disk. A member gets a new incarnation when it loses or discards its
//! data. A [`BootId`] identifies one run of the member's process.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::auth::Author;
use crate::command::{Command, Outcome};
use crate::error::Error;
use crate::operation::{Operation, OperationResult};
use crate::raft::eviction::StoredLog;
use crate::raft::{self, Raft, Role};
use crate::request::{Alarm, Member};
use crate::restore::Summary;
use crate::store::io::Applied;
use crate::store::{LeaseRecord, Members};
use crate::{BootId, FeatureLevel, Instant, LogIndex, NodeId, RequestId, Revision};

pub mod io;
pub mod lease_expiry;
pub mod observer;
pub mod poll;
pub mod priority;
pub mod space;
pub mod stall;

mod bottleneck;
mod bump;
mod client_write;
mod compactor;
mod deferred;
mod etcd;
mod exclusion;
mod feature_level;
mod handover;
mod keep_alive;
mod lag;
mod leader_request;
mod leading;
mod lease;
mod lease_log;
mod membership;
mod offer;
mod pace;
mod peer;
mod peer_encoding;
mod proposal;
mod publication;
mod queue;
mod read;
mod restore;
mod results;
mod snapshot;
mod state_hash;
mod traffic;
mod waiting;

pub use compactor::{AutoCompaction, Capacity, Discard, HistoryLimit, HistoryMessage, LimitedResource, RevisionAges};
pub use handover::{Handover, HandoverReason};
pub use peer::{ChunkAck, LeaderReply, LeaderRequest, MembersReport, PeerMessage, SnapshotChunk, SnapshotId};
pub use proposal::ttl_min;
pub use snapshot::{TransferReport, TransferStage};
pub use traffic::Traffic;

use compactor::Compactor;
use etcd::Following;
use exclusion::Exclusion;
use feature_level::ClusterLevel;
use handover::Handovers;
use leader_request::{LeaderRequests, Requester};
use leading::Leading;
use lease::Leases;
use membership::Membership;
use observer::{Observation, ObserverSlot};
use pace::Pace;
use poll::Polls;
use priority::Candidacy;
use proposal::Proposals;
use publication::Publication;
use read::Reads;
use restore::Restores;
use results::Results;
use snapshot::SnapshotReceiver;
use space::Space;
use stall::Stalls;
use state_hash::StateHashes;
use waiting::WaitingRequests;

/// The maximum number of client requests that can wait for a response. Further requests fail with
/// [`Error::TooManyRequests`].
const WAITING_MAX: usize = 100_000;

/// The settings of a [`Replica`]. They are fixed while the member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The Raft settings.
    pub raft: raft::Config,
    /// The boot ID, which must be chosen at random each time the process starts. It distinguishes this process's
    /// proposals and requests from those of the member's earlier processes.
    pub boot_id: BootId,
    /// The timeout for client requests. The outcome of a request that times out is unknown. (etcd: 5 s + 2 election
    /// timeouts)
    pub request_timeout: Duration,
    /// The time after which an unanswered read index request is retried. It is capped at half the election timeout,
    /// because later reads can queue behind the request. (etcd: 500 ms)
    ///
    /// Requests forwarded to the leader, rejected proposals and [`Config::publish`] use the same retry interval.
    pub read_retry: Duration,
    /// The maximum number of entries that can be committed but not yet applied. Beyond this limit, client proposals
    /// fail with [`Error::TooManyRequests`]. (etcd: 5000)
    pub apply_lag_max: u64,
    /// The maximum number of proposals that this member queues until a leader accepts them. Further client proposals
    /// fail with [`Error::TooManyRequests`].
    pub held_max: usize,
    /// The interval at which the leader records each lease's remaining TTL in the log. Only leases with a TTL longer
    /// than this interval are checkpointed. (etcd: 5 min)
    pub lease_checkpoint: Duration,
    /// The automatic compaction policy that this member uses while it is the leader. With `None`, it keeps all
    /// history for which the members have room. The store may [override](crate::overrides) it.
    pub auto_compaction: Option<AutoCompaction>,
    /// The limit for the store's logical size, if there is one. The store may [override](crate::overrides) it.
    pub quota_bytes: Option<u64>,
    /// The name and client URLs that this member publishes to the cluster after it starts. If `None`, it publishes
    /// nothing. (etcd: publish)
    pub publish: Option<Member>,
    /// The initial members according to this member's configuration (etcd: initial-cluster). The first leader proposes
    /// their member records.
    pub initial_members: Vec<Member>,
    /// This member's priority as a leader at its start. The lowest is 0, with which it never asks to lead.
    pub leader_priority: u64,
    /// The memory for the unacknowledged chunks of each snapshot transfer. One chunk may exceed it. A value below 4 MiB
    /// counts as 4 MiB.
    pub snapshot_window_bytes: u64,
    /// Whether a member that restarts asks for pre-votes early, because all others may have restarted too. (etcd:
    /// `--initial-election-tick-advance`)
    pub elects_early: bool,
    /// Whether the cluster waits for a restore if its store is unused. (`--await-restore`)
    pub awaits_restore: bool,
}

impl Config {
    /// Returns settings with etcd's default timeouts and limits. The member neither compacts nor publishes its record.
    #[must_use]
    pub fn new(raft: raft::Config, boot_id: BootId) -> Self {
        Self {
            raft,
            boot_id,
            request_timeout: Duration::from_secs(7),
            read_retry: Duration::from_millis(500),
            apply_lag_max: 5000,
            held_max: 10_000,
            lease_checkpoint: Duration::from_secs(300),
            auto_compaction: None,
            quota_bytes: None,
            publish: None,
            initial_members: Vec::new(),
            leader_priority: 0,
            snapshot_window_bytes: 4 << 20,
            elects_early: false,
            awaits_restore: false,
        }
    }
}

/// The state machine of one cluster member. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Replica {
    config: Config,
    member: NodeId,
    now: Instant,
    raft: Raft,
    /// A reusable buffer for the outputs of `raft`. It is empty between steps.
    raft_outputs: Vec<raft::Output>,
    /// The status from the most recent [`raft::Output::Changed`], or the initial status.
    status: raft::Status,
    /// When the leader or the term last changed.
    leader_since: Instant,
    /// `Some` if and only if this member leads according to `status`.
    leading: Option<Box<Leading>>,
    /// The index of the last entry that is applied and published.
    applied: LogIndex,
    waiting: WaitingRequests,
    proposals: Proposals,
    results: Results,
    publication: Publication,
    reads: Reads,
    polls: Polls,
    leader_requests: LeaderRequests,
    leases: Leases,
    membership: Membership,
    snapshots_sent: u64,
    receiver: Option<SnapshotReceiver>,
    hashes: StateHashes,
    exclusion: Exclusion,
    pace: Pace,
    candidacy: Candidacy,
    handovers: Handovers,
    space: Space,
    stalls: Stalls,
    /// Whether the replica is inactive, after [`io::Output::Excluded`] or [`io::Output::OtherCluster`].
    is_excluded: bool,
    /// The store's revision at the applied index.
    revision: Revision,
    /// See [`Replica::bumping`].
    bump: Option<bump::PendingBump>,
    compactor: Compactor,
    level: ClusterLevel,
    restores: Restores,
    /// Set until a member that follows etcd has applied the switch.
    following: Option<Following>,
    /// See [`Replica::fence`].
    is_fenced: bool,
    traffic: Traffic,
    observer: ObserverSlot,
}

crate::at_rest! {
    Replica {
        temporary: raft_outputs, receiver, is_excluded, bump;
        parts: raft, leading, waiting, proposals, results, publication, reads, polls, leader_requests, leases, membership,
            exclusion, pace, handovers, space, stalls, level;
        lasting: config, member, now, status, leader_since, applied, snapshots_sent, hashes,
            candidacy, revision, compactor, restores, following, is_fenced, traffic, observer;
    }
}

impl Replica {
    /// Creates the replica of a starting member. `log` is the content of its write-ahead log, such as a
    /// [`Recovered`](crate::entry::Recovered). `applied`, `leases` and `members` come from its applied state.
    #[must_use]
    pub fn new(
        mut config: Config,
        log: impl Into<StoredLog>,
        applied: LogIndex,
        leases: &[LeaseRecord],
        members: Arc<Members>,
        now: Instant,
    ) -> Self {
        config.read_retry = config.read_retry.min(config.raft.election_timeout / 2);
        config.snapshot_window_bytes = config.snapshot_window_bytes.max(snapshot::WINDOW_BYTES_MIN);
        let mut raft = Raft::new(config.raft.clone(), log, applied, now);
        if config.elects_early {
            raft.advance_election();
        }
        let member = raft.identity().member;
        let status = raft.status().clone();
        Self {
            member,
            now,
            leader_since: now,
            leading: None,
            status,
            raft,
            raft_outputs: Vec::new(),
            applied,
            waiting: WaitingRequests::default(),
            proposals: Proposals::new(member, &config),
            results: Results::default(),
            publication: Publication::new(member, &config, &members),
            reads: Reads::default(),
            polls: Polls::default(),
            leader_requests: LeaderRequests::new(),
            leases: Leases::new(&config, leases),
            membership: Membership::new(members, now),
            snapshots_sent: 0,
            receiver: None,
            hashes: StateHashes::default(),
            exclusion: Exclusion::new(now),
            pace: Pace::default(),
            candidacy: Candidacy::new(config.leader_priority),
            handovers: Handovers::new(member, &config),
            space: Space::default(),
            stalls: Stalls::default(),
            is_excluded: false,
            revision: Revision(0),
            bump: None,
            compactor: Compactor::new(config.auto_compaction, now),
            level: ClusterLevel::default(),
            restores: Restores::default(),
            following: None,
            is_fenced: false,
            traffic: Traffic::default(),
            observer: ObserverSlot::default(),
            config,
        }
    }

    /// Sets the parts of the applied state that [`Replica::new`] does not take: the revision, the active alarms, the
    /// feature level and the state of restores.
    #[must_use]
    pub fn with_state(
        mut self,
        revision: Revision,
        alarms: Vec<Alarm>,
        level: FeatureLevel,
        restores: Summary,
    ) -> Self {
        self.revision = revision;
        self.restores.applied(self.now, restores);
        self.level.applied(level);
        self.alarms_changed(alarms);
        self
    }

    /// Starts the replica without an applied state, because the state is lost or is older than the start of the log.
    /// The `applied` argument of [`Replica::new`] must be the index at which the log starts.
    ///
    /// Such a member still votes and acknowledges entries, but transfers leadership away if it is elected. It rejects
    /// client requests and reports to the leader that it should be excluded. The driver must not answer
    /// [`io::Output::Apply`] or [`io::Output::ReadSnapshot`] until it has received an [`io::Output::Restore`].
    #[must_use]
    pub fn without_state(mut self) -> Self {
        self.exclusion.state_lost();
        self.raft.set_state_damaged(true);
        self
    }

    /// Allows a majority of the initial members to bootstrap a new cluster. See [`Raft::begin_with_majority`] for the
    /// risk.
    #[must_use]
    pub fn beginning_with_majority(mut self) -> Self {
        self.raft.begin_with_majority();
        self
    }

    /// Returns whether the applied state differs from the majority's, is lost or is [fenced](Replica::fence). In
    /// each case, the replica rejects client requests.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        self.exclusion.is_diverged() || self.is_fenced
    }

    /// Processes one input at time `now`, and appends the resulting outputs to `out`.
    ///
    /// The driver may execute every output immediately. An output that depends on a write is withheld until that write
    /// is persisted.
    ///
    /// # Panics
    /// If `now` is earlier than in the previous step, or if an invariant is violated.
    pub fn handle(&mut self, now: Instant, input: io::Input, out: &mut Vec<io::Output>) {
        assert!(now >= self.now, "clock ran backwards: {now:?} < {:?}", self.now);
        self.now = now;
        if self.is_excluded {
            self.refuse(input, out);
            return;
        }
        let input = self.space.admit(input);
        self.notify(Observation::Input(&input));
        let earlier_outputs = out.len();
        match input {
            io::Input::Receive { from, message } => self.receive(from, message, out),
            io::Input::DiskMeasured(disk) => self.disk_measured(disk),
            io::Input::IndexMeasured(index) => self.space.index_measured(index),
            io::Input::LogMemoryChanged(bytes) => {
                self.raft.limit_log_memory(bytes);
                self.consensus(raft::Input::Wake, out);
            }
            io::Input::CompactionPlanned(revision) => self.compaction_planned(revision, out),
            io::Input::SnapshotOutOfSpace => self.reject_snapshot(out),
            io::Input::Requests(requests) => {
                for (id, request) in requests {
                    self.request(id, request, out);
                }
            }
            io::Input::Abandoned(id) => self.abandon(id, out),
            io::Input::Persisted { write } => {
                self.consensus(raft::Input::Persisted { write }, out);
                self.offer_synced_writes(out);
            }
            io::Input::LogRead { read, entries } => {
                self.raft.log_read(read, entries);
                self.consensus(raft::Input::Wake, out);
            }
            io::Input::Applied { applied, durable } => self.applied(applied, durable, out),
            io::Input::Restored {
                index, leases, hash, revision, alarms, members, level, restores, footprint, ..
            } => {
                self.footprint_changed(footprint);
                self.restores.applied(now, restores);
                self.space.snapshot_installed();
                self.revision = revision;
                self.level.applied(level);
                self.state_replaced(alarms, out);
                self.restored(index, &leases, members, out);
                self.followed_snapshot_restored(hash, out);
            }
            io::Input::SnapshotRead { snapshot, to, index, term, rows, last } => {
                self.snapshot_read(snapshot, to, (index, term), rows, last, out);
            }
            io::Input::SnapshotWritten { snapshot, sequence, generation } => {
                self.snapshot_written(snapshot, sequence, generation, out);
            }
            io::Input::StepDown => self.step_down(out),
            io::Input::PeerConnected { from } => self.consensus(raft::Input::PeerConnected { from }, out),
            io::Input::Streams { peer, streams } => {
                let may_reach_leader = self.remote_leader().is_none_or(|leader| leader == peer);
                if may_reach_leader && (streams.is_stalled || self.raft.stalled_peers().any(|id| id == peer)) {
                    self.waiting.stall_changed(peer, streams.is_stalled, self.now);
                }
                self.raft.report_streams(peer, streams);
                self.consensus(raft::Input::Wake, out);
            }
            io::Input::EtcdFound => {
                self.raft.note_existing_cluster();
                self.consensus(raft::Input::Wake, out);
            }
            io::Input::Damaged => self.damage_found(),
            io::Input::Wake => {}
        }
        self.tick(out);
        self.run_membership(out);
        self.run_parked(out);
        self.raise_level(out);
        self.run_deferred(out);
        self.results.expire(self.now);
        self.flush_proposals(out);
        self.run_polls();
        self.flush_reads(out);
        self.run_keep_alives(out);
        self.run_space(out);
        self.run_stall(out);
        self.run_handover(out);
        self.check();
        self.notify(Observation::Outputs(&out[earlier_outputs..]));
    }

    /// Notifies the replica that its stream to `to` has just opened, which means that earlier messages to `to` may have
    /// been lost. If `to` is the leader, the next step resends all unanswered requests, so that lost proposals do not
    /// have to wait for their timeout. A snapshot transfer to `to` checks for lost chunks.
    pub fn stream_opened(&mut self, to: NodeId) {
        self.hurry_rebuild_notices();
        if let Some(sender) = self.leading.as_mut().and_then(|leading| leading.senders.get_mut(&to)) {
            sender.stream_opened(self.now);
        }
        if self.remote_leader() == Some(to) {
            self.waiting.reconnected(self.now);
            self.resubmit_requests();
            self.notify(Observation::LeaderStreamOpened);
        }
    }

    /// Queues all unanswered requests to be sent to the current leader. Resubmitting a proposal is safe because the
    /// store deduplicates it.
    fn resubmit_requests(&mut self) {
        self.proposals.leader_changed(self.status.leader);
        self.defer_resubmitted();
        self.publication.leader_changed();
        self.reads.requeue_outstanding();
        self.leader_requests.leader_changed();
        self.resubmit_parked();
    }

    /// Returns the time at which the driver must send [`io::Input::Wake`], unless another input arrives first.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.is_excluded {
            return Instant::FAR;
        }
        [
            self.raft.deadline(),
            self.waiting.deadline(),
            self.reads.deadline(&self.config),
            self.polls.deadline(),
            self.leader_requests.deadline(),
            self.leases.deadline(),
            self.leading.as_ref().map_or(Instant::FAR, |leading| leading.deadline(self.applied)),
            self.proposals.deadline(),
            self.level.deadline(),
            self.publication.deadline(),
            self.bump_deadline(),
            self.compactor_deadline(),
            self.restore_deadline(),
            self.exclusion_deadline(),
            self.removal_deadline(),
            self.receiver_deadline(),
        ]
        .into_iter()
        .min()
        .expect("the list is not empty")
    }

    /// Returns whether `message` should take the bulk stream to `to`. In addition to [`PeerMessage::is_bulk`], that holds
    /// for urgent messages that would otherwise wait behind entries on a slow link.
    #[must_use]
    pub fn takes_bulk_stream(&self, to: NodeId, message: &PeerMessage) -> bool {
        match message {
            PeerMessage::Raft(raft::Message { body: raft::Body::Heartbeat { round, .. }, .. }) => {
                self.raft.heartbeat_overtakes(to, *round)
            }
            PeerMessage::ReadIndexReply { .. } | PeerMessage::LeaderReply { .. } => self.raft.is_congested(to),
            _ => message.is_bulk(),
        }
    }

    /// Returns the settings that the replica runs with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns Raft's status as of the last [`io::Output::Changed`]. Its log indexes can be out of date. Use
    /// [`Replica::raft`] for the current indexes.
    #[must_use]
    pub fn status(&self) -> &raft::Status {
        &self.status
    }

    /// Returns the index of the last entry that is applied and published.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied
    }

    /// Makes later random choices, such as election timeouts, also depend on `number`. It is meant for simulations. See
    /// [`Raft::reseed`].
    pub fn reseed(&mut self, number: u64) {
        self.raft.reseed(number);
    }

    /// Returns the underlying Raft state machine for inspection.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the approximate bytes of commands and the number of reads that are held in memory for clients, including
    /// clients that have stopped waiting. It is meant for test checkers.
    #[must_use]
    pub fn memory_for_clients(&self) -> (u64, usize) {
        (self.proposals.bytes() + self.deferred().bytes(), self.reads.len())
    }

    /// Checks the invariants that are too expensive to check on every step. It takes O(n) time.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_deep(&self) {
        self.raft.check_deep();
        self.leases.check_deep();
        self.proposals.check_deep();
        self.deferred().check_deep();
        assert!(!self.leases.is_leading() || self.has_applied_own_term(), "lease timers run on an old state");
        self.reads.check_deep(self.applied);
    }

    fn leads(&self) -> bool {
        self.status.role == Role::Leader
    }

    /// Returns the leader's ID, or `None` if the leader is unknown or is this member.
    fn remote_leader(&self) -> Option<NodeId> {
        self.status.leader.filter(|&leader| leader != self.member)
    }

    fn receive(&mut self, from: NodeId, message: PeerMessage, out: &mut Vec<io::Output>) {
        // Messages from a removed member are answered with `Removed`. That message itself gets no answer. Otherwise two
        // removed members would reply to each other forever.
        if message != PeerMessage::Removed && self.reject_removed(from, out) {
            return;
        }
        match message {
            // Heartbeats and their replies would keep a leader that cannot get entries or proposals across this link.
            PeerMessage::Raft(message) if self.raft.is_stalled(from, &message) => {}
            PeerMessage::Raft(message) => {
                self.traffic.count_received(from, &message.body);
                self.consensus(raft::Input::Receive { from, message }, out);
            }
            PeerMessage::Forward { commands, hops } => self.on_forward(from, commands, hops),
            PeerMessage::ReadIndex { read, boot_id } => self.on_read_index(from, (read, boot_id), None, out),
            PeerMessage::FollowersReadIndex { read, boot_id, term, incarnation } => {
                let follower = raft::Follower { member: from, incarnation, term };
                self.on_read_index(from, (read, boot_id), Some(follower), out);
            }
            PeerMessage::ReadIndexReply { read, boot_id, index } => {
                self.on_read_index_reply(read, boot_id, index, out);
            }
            PeerMessage::LeaderRequest { request_id, boot_id, request } => {
                let requester = Requester::Member { id: from, request_id, boot_id };
                self.on_leader_request(requester, request, out);
            }
            PeerMessage::LeaderReply { request_id, boot_id, reply } => {
                self.on_leader_reply(request_id, boot_id, reply, out);
            }
            PeerMessage::Hashes { incarnation, hashes, wants_reply } => {
                self.on_applied_report(from, &hashes, out);
                let reply = self.hashes.received(from, incarnation, &hashes, wants_reply);
                self.send_hashes(reply, false, out);
                self.compare_hashes(out);
            }
            PeerMessage::Snapshot(chunk) => self.on_snapshot_chunk(from, chunk, out),
            PeerMessage::SnapshotAck { snapshot, sequence, installed } => {
                self.on_snapshot_ack(from, snapshot, sequence.into(), installed, out);
            }
            PeerMessage::Removed => self.on_removed(out),
            PeerMessage::WantLevel(level) => self.on_want_level(level),
            PeerMessage::SnapshotWindow { snapshot, bytes } => self.on_snapshot_window(from, snapshot, bytes),
            PeerMessage::SpaceReport(report) => self.on_space_report(from, report, out),
            PeerMessage::SpaceVerdict(verdict) => self.on_space_verdict(from, verdict),
            PeerMessage::Offer { offer, read } => self.on_offer(from, offer, read, out),
            PeerMessage::SnapshotSaving(bytes) => self.on_snapshot_saving(from, bytes),
            PeerMessage::Index(message) => self.on_index_message(from, message, out),
            PeerMessage::Poll(message) => self.on_poll_message(from, message, out),
            PeerMessage::Priority(message) => self.on_priority_message(from, message),
            PeerMessage::Choked { streak } => self.on_choked(from, streak),
            PeerMessage::History(message) => self.on_history_message(from, message, out),
            PeerMessage::CallsFail => self.on_calls_fail(from),
            PeerMessage::AreYouWell => self.on_are_you_well(from, out),
            PeerMessage::Well { applied } => self.on_well(from, applied),
            PeerMessage::Throughput { bytes_per_second } => self.on_throughput(from, bytes_per_second),
            PeerMessage::RebuildForRoom { alarm, is_withdrawn } => self.on_rebuild_notice(alarm, is_withdrawn),
        }
    }

    fn request(&mut self, id: RequestId, request: io::Request, out: &mut Vec<io::Output>) {
        if self.is_diverged() {
            return out.push(refusal(id, Error::Stopped));
        }
        if !self.space.state().takes_entries() {
            return out.push(refusal(id, Error::Stopped));
        }
        if self.waiting.len() >= WAITING_MAX {
            return out.push(refusal(id, Error::TooManyRequests));
        }
        self.waiting.insert(id, self.now, self.now + self.config.request_timeout);
        let client = Requester::Client(id);
        match request {
            io::Request::Command(operation) => self.submit(id, Author::Nobody, operation, out),
            io::Request::CommandBy(author, operation) => self.submit(id, author, operation, out),
            io::Request::ReadIndex => self.reads.queue(id),
            io::Request::TryReadIndex => self.try_read_index(id, out),
            io::Request::KeepAlive(lease) => self.on_leader_request(client, LeaderRequest::KeepAlive(lease), out),
            io::Request::TimeToLive(lease) => self.on_leader_request(client, LeaderRequest::TimeToLive(lease), out),
            io::Request::Transfer(to) => self.move_leader(id, to, out),
        }
    }

    fn submit(&mut self, id: RequestId, author: Author, operation: Operation, out: &mut Vec<io::Output>) {
        match operation {
            Operation::V3(Command::Members(change)) => self.change_members(id, author, change, out),
            operation if !self.find_room(&operation) => self.respond(id, Err(Error::NoSpace), out),
            operation => self.propose(id, author, operation, out),
        }
    }

    /// Responds to a client request, unless it has already been answered or has timed out.
    fn respond(&mut self, id: RequestId, result: Result<io::Response, Error>, out: &mut Vec<io::Output>) {
        self.membership.forget(id);
        if self.waiting.remove(id) {
            out.push(io::Output::Respond { id, result });
        }
    }

    /// Steps Raft with one input and handles its outputs.
    fn consensus(&mut self, input: raft::Input, out: &mut Vec<io::Output>) {
        let mut outputs = core::mem::take(&mut self.raft_outputs);
        self.notify(Observation::RaftInput(&input));
        self.raft.step(self.now, input, &mut outputs);
        self.notify(Observation::RaftOutputs(&outputs));
        for output in outputs.drain(..) {
            match output {
                raft::Output::Send { to, message } => {
                    self.traffic.count_sent(&message.body);
                    out.push(io::Output::Send { to, message: PeerMessage::Raft(message) });
                }
                raft::Output::Persist { write, records } => out.push(io::Output::Persist { write, records }),
                raft::Output::Commit { entries } => {
                    self.note_proposers(&entries);
                    out.push(io::Output::Apply { entries });
                }
                raft::Output::Restore { index, generation } => {
                    self.results.snapshot_installed(self.proposals.last_sequence());
                    out.push(io::Output::Restore { index, generation });
                }
                raft::Output::DiscardSnapshot { .. } => {
                    self.abandon_snapshot("the snapshot is obsolete or invalid", out)
                }
                raft::Output::ReadReady { read, index } => self.read_ready(read, index, out),
                raft::Output::ReadLost { read } => self.read_lost(read, out),
                raft::Output::Rejected { commands } => {
                    self.proposals.rejected(commands, self.now + self.config.read_retry)
                }
                raft::Output::NeedsSnapshot { to } => self.send_snapshot(to, out),
                raft::Output::Changed(status) => self.changed(status, out),
                raft::Output::StartOver => self.end_incarnation(out),
                raft::Output::OtherCluster { leader } => self.leave_other_cluster(leader, out),
            }
        }
        self.raft_outputs = outputs;
        while let Some(read) = self.raft.next_log_read() {
            out.push(io::Output::ReadLog(read));
        }
    }

    /// Handles [`raft::Output::Changed`]. Resubmits requests if the leader or term changed, and stops leader-only work
    /// if this member stepped down.
    fn changed(&mut self, status: raft::Status, out: &mut Vec<io::Output>) {
        let before = core::mem::replace(&mut self.status, status.clone());
        self.follow_role(out);
        if before.leader != status.leader || before.term != status.term {
            if before.leader.is_some() && status.leader != before.leader {
                self.waiting.leader_lost(self.now);
            }
            if let Some(leader) = status.leader {
                self.waiting.leader_found(leader, status.term, self.now);
            }
            self.resubmit_requests();
            self.leader_since = self.now;
            self.space.leader_changed();
            if let Some(leader) = status.leader {
                self.finish_move(leader, out);
            }
        }
        out.push(io::Output::Changed(status));
    }

    /// Handles [`io::Input::Applied`]. Responds to the requests that waited for the applied entries, and passes their
    /// effects to the replica's components.
    fn applied(&mut self, applied: Applied, durable: LogIndex, out: &mut Vec<io::Output>) {
        assert!(applied.index >= self.applied, "applied {} after {}", applied.index, self.applied);
        self.applied = applied.index;
        self.revision = applied.revision;
        self.footprint_changed(applied.footprint);
        for (provenance, result) in applied.results {
            match (self.proposals.applied(provenance), result) {
                (Some(id), Ok(OperationResult::V3(Outcome::Members(members)))) => {
                    self.membership.change_applied(id, members)
                }
                (Some(id), result) => self.respond(id, result.map(io::Response::Outcome), out),
                (None, _) => {}
            }
        }
        self.fail_skipped_proposals(out);
        if let Some(leading) = &mut self.leading {
            leading.lease_log.applied(applied.index);
        }
        for change in &applied.leases {
            self.lease_changed(change, out);
        }
        self.restores.applied(self.now, applied.restores);
        self.follow_lease_timers(applied.term);
        self.membership.entry_applied(applied.term);
        self.level.applied(applied.level);
        let has_new_members = applied.members.is_some();
        if let Some(members) = applied.members {
            self.members_changed(members, out);
        }
        self.followed_entries_applied(applied.hash, has_new_members);
        self.serve_reads(out);
        self.alarms_applied(applied.index, applied.alarms, out);
        self.raft.keep_for_results(self.needed_by_proposers());
        self.consensus(raft::Input::Applied { index: applied.index, durable }, out);
        let hashes = self.hashes.applied(&applied.hashes);
        self.send_hashes(hashes, false, out);
    }

    /// Handles the part of [`io::Input::Restored`] that adopts the snapshot's index, leases and member records.
    fn restored(&mut self, index: LogIndex, leases: &[LeaseRecord], members: Arc<Members>, out: &mut Vec<io::Output>) {
        assert!(index >= self.applied, "restored {index} after {}", self.applied);
        self.applied = index;
        self.leases.restore(leases);
        self.proposals.results_skipped();
        self.members_changed(members, out);
        self.snapshot_installed(index, out);
        self.serve_reads(out);
        self.consensus(raft::Input::Applied { index, durable: index }, out);
    }

    /// Returns the IDs of all other members in the Raft configuration, in ascending order.
    fn peers(&self) -> Vec<NodeId> {
        let config = &self.status.config;
        let mut peers: Vec<NodeId> = config.members().map(|(id, _)| id).collect();
        peers.sort_unstable();
        peers.dedup();
        peers.retain(|&peer| peer != self.member);
        peers
    }

    /// Handles an input while the replica is inactive. Client requests fail with [`Error::Stopped`], and all other
    /// inputs are ignored.
    fn refuse(&mut self, input: io::Input, out: &mut Vec<io::Output>) {
        if let io::Input::Requests(requests) = input {
            out.extend(requests.into_iter().map(|(id, _)| refusal(id, Error::Stopped)));
        }
    }

    /// Runs the timeouts, retries and periodic work that are due.
    fn tick(&mut self, out: &mut Vec<io::Output>) {
        if self.now >= self.raft.deadline() {
            self.consensus(raft::Input::Wake, out);
        }
        let is_leader_known = self.status.leader.is_some();
        while let Some((id, error)) = self.waiting.remove_timed_out(self.now, is_leader_known) {
            let is_transfer = self.handovers.forget(id);
            self.note_stuck_forward(id);
            if !is_transfer {
                self.note_failed_call(out);
            }
            self.forget(id);
            out.push(refusal(id, if is_transfer { Error::TimeoutLeaderTransfer } else { error }));
        }
        core::mem::take(&mut self.proposals.dropped).into_iter().for_each(|id| self.abandon(id, out));
        self.proposals.drop_timed_out();
        self.proposals.expire_stuck(self.now);
        self.expire_tries(out);
        self.retry_reads();
        self.run_leases(out);
        self.run_leader_requests(out);
        self.run_bump();
        self.run_compactor(out);
        self.run_restore();
        self.publish();
        self.run_exclusion(out);
        self.retry_snapshots(out);
        self.expire_incoming_snapshot(out);
    }

    /// Drops the state kept for request `id`, because its client has stopped waiting.
    fn forget(&mut self, id: RequestId) {
        self.proposals.forget(id);
        self.leader_requests.forget(id);
        self.release_lease(Requester::Client(id));
        self.membership.forget(id);
        let is_leading = self.leads();
        self.reads.forget_one(is_leading, |id| self.waiting.contains(id));
    }

    /// Checks the invariants that are cheap enough to check after every step.
    fn check(&self) {
        let commit = self.raft.status().commit;
        assert!(self.applied <= commit, "applied {} > commit {commit}", self.applied);
        assert_eq!(self.leading.is_some(), self.leads(), "only a leader has a leader's state");
        assert!(self.raft_outputs.is_empty(), "{} outputs of consensus were not carried out", self.raft_outputs.len());
    }
}

fn refusal(id: RequestId, error: Error) -> io::Output {
    io::Output::Respond { id, result: Err(error) }
}
