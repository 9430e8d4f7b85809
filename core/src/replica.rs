//! One member around consensus: clients' requests, linearizable reads, lease expiry, snapshots, comparing states.
//!
//! [`Replica::step`] never touches stored values and does no long work; what takes long or needs the state goes to the
//! applier as an [`Output`] and comes back as an [`Input`].

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::auth::Author;
use crate::command::{Command, Outcome};
use crate::entry::{Entry, Record, Recovered};
use crate::error::Error;
use crate::raft::{self, Raft, Role};
use crate::request::{Alarm, Member};
use crate::store::{Applied, LeaseRecord, Members};
use crate::{
    Blob, FeatureLevel, Generation, Incarnation, Instant, LeaseId, LogIndex, NodeId, RequestId, Revision, Term, Ttl,
    WriteId,
};

pub mod lease_expiry;

mod compactor;
mod exclusion;
mod feature_level;
mod leader_request;
mod lease;
mod membership;
mod peer;
mod proposal;
mod publication;
mod read;
mod snapshot;
mod state_hash;
mod waiting;

pub use compactor::AutoCompaction;
pub use peer::{LeaderReply, LeaderRequest, MembersReport, PeerMessage, SnapshotChunk, SnapshotId};
pub use proposal::ttl_min;

use compactor::Compactor;
use exclusion::Exclusion;
use feature_level::ClusterLevel;
use leader_request::{LeaderRequests, Requester};
use lease::Leases;
use membership::Membership;
use proposal::Proposals;
use publication::Publication;
use read::Reads;
use snapshot::{SnapshotReceiver, SnapshotSender};
use state_hash::StateHashes;
use waiting::WaitingRequests;

/// Clients' requests that may wait for their answers; more are refused.
const WAITING_MAX: usize = 100_000;

/// What does not change while a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Consensus.
    pub raft: raft::Config,
    /// The boot ID: drawn at random at each start. It distinguishes proposals and requests of this process from those
    /// of earlier ones.
    pub boot_id: Incarnation,
    /// A request times out after this; its outcome is unknown then. (etcd: 5 s + 2 election timeouts)
    pub request_timeout: Duration,
    /// A read index request is sent again if it is not answered for so long, and within half an election timeout:
    /// later reads wait behind it. (etcd: 500 ms)
    pub read_retry: Duration,
    /// Committed entries that may wait to be applied before new proposals are refused. (etcd: 5000)
    pub apply_lag_max: u64,
    /// Proposals that wait here for a leader that takes them; more are refused.
    pub held_max: usize,
    /// Leases longer than this have their remaining TTL recorded this often. (etcd: 5 min)
    pub lease_checkpoint: Duration,
    /// How much history the leader keeps, if it compacts by itself.
    pub auto_compaction: Option<AutoCompaction>,
    /// What this member tells the cluster about itself once it has started; nothing if `None`. (etcd: publish)
    pub publish: Option<Member>,
    /// The initial members, as far as this one was told (etcd: initial-cluster). The first leader proposes their
    /// records.
    pub initial_members: Vec<Member>,
}

/// What a client's request asks of consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Replicate and apply; answered by [`Response::Outcome`].
    Command(Command),
    /// The same on a user's behalf. While authentication is on, most commands without a user are refused.
    CommandBy(Author, Command),
    /// Wait until everything that any member has acknowledged before now is applied here; answered by
    /// [`Response::Readable`].
    ReadIndex,
    /// Renew a lease. The leader does that, once a quorum has confirmed that it leads.
    KeepAlive(LeaseId),
    /// How much of a lease is left, by the leader's clock. What the leader had applied then is applied here before the
    /// answer.
    TimeToLive(LeaseId),
    /// Transfer leadership; answered once the new leader is known. Refused unless this member leads.
    Transfer(NodeId),
}

/// The answer to a request that is not refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To a command.
    Outcome(Outcome),
    /// To a read index: the published view is recent enough for a linearizable read.
    Readable,
    /// To a keep-alive: the granted TTL, or `None` if the lease does not exist (any more).
    KeptAlive(Option<Ttl>),
    /// To a time-to-live: granted and remaining TTL, or `None` if there is no such lease.
    TimeToLive(Option<(Ttl, Ttl)>),
    /// To a transfer.
    Transferred,
}

/// Everything that can happen to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// `message` arrived from a peer: late, twice or out of order, but never altered.
    Receive {
        /// The sender.
        from: NodeId,
        /// What it sent.
        message: PeerMessage,
    },
    /// A peer opened a stream to this member.
    PeerConnected {
        /// The peer.
        from: NodeId,
    },
    /// Requests of clients; each is answered by one [`Output::Respond`].
    Requests(Vec<(RequestId, Request)>),
    /// All writes up to and including `write` are on stable storage.
    Persisted {
        /// The latest of them.
        write: WriteId,
    },
    /// Entries were applied and published.
    Applied {
        /// What they did.
        applied: Applied,
        /// The applied index that a crash now would leave on disk.
        durable: LogIndex,
    },
    /// Answer to [`Output::Restore`]: the state of the snapshot is published.
    Restored {
        /// Its applied index.
        index: LogIndex,
        /// Its leases.
        leases: Vec<LeaseRecord>,
        /// Its state hash, for checkers.
        hash: u64,
        /// Its revision.
        revision: Revision,
        /// Its alarms.
        alarms: Vec<Alarm>,
        /// Its members.
        members: Arc<Members>,
        /// Its feature level.
        level: FeatureLevel,
    },
    /// Answer to [`Output::ReadSnapshot`].
    SnapshotRead {
        /// As asked.
        snapshot: SnapshotId,
        /// As asked.
        to: NodeId,
        /// The last index that the snapshot contains.
        index: LogIndex,
        /// The term of the entry there.
        term: Term,
        /// Its next rows, in key order.
        rows: Vec<(Blob, Blob)>,
        /// Nothing follows.
        last: bool,
    },
    /// Answer to [`Output::WriteSnapshot`]: the rows are stored. If they were the last, all of them are durable.
    SnapshotWritten {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The chunk.
        sequence: u64,
        /// The folder they are in.
        generation: Generation,
    },
    /// This member is about to stop: if it leads, it transfers leadership to the voter with the most up-to-date log.
    StepDown,
    /// The applied state is damaged on disk. This incarnation is to be excluded once the others are a quorum without
    /// it.
    Damaged,
    /// Nothing but time: `now` has reached [`Replica::deadline`].
    Wake,
}

/// Everything a member can ask of the world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send, at most once, whenever convenient.
    Send {
        /// The receiver.
        to: NodeId,
        /// What to send; see [`PeerMessage::is_bulk`].
        message: PeerMessage,
    },
    /// Store durably, in the order of `write`; then answer with [`Input::Persisted`].
    Persist {
        /// Its number, ascending.
        write: WriteId,
        /// What to append to the log file.
        records: Vec<Record>,
    },
    /// Apply in order; answered by [`Input::Applied`].
    Apply {
        /// Committed and durable here, without gaps.
        entries: Vec<Entry>,
    },
    /// Replace the applied state by the one in `generation`; answered by [`Input::Restored`].
    Restore {
        /// The snapshot's last index.
        index: LogIndex,
        /// The folder its rows are in.
        generation: Generation,
    },
    /// Read the next rows of a snapshot of the applied state; answered by [`Input::SnapshotRead`]. The snapshot is
    /// taken when its ID first comes here. It is released after its last rows, or after [`Output::DropSnapshot`].
    ReadSnapshot {
        /// Which snapshot.
        snapshot: SnapshotId,
        /// The follower it is for.
        to: NodeId,
    },
    /// Release the snapshot.
    DropSnapshot {
        /// Which snapshot.
        snapshot: SnapshotId,
    },
    /// Store rows of a snapshot that is being received, in a folder of its own; with chunk 0 that starts empty.
    /// Answered by [`Input::SnapshotWritten`].
    WriteSnapshot {
        /// Which snapshot.
        snapshot: SnapshotId,
        /// The chunk's number, from 0 without gaps.
        sequence: u64,
        /// Rows in key order.
        rows: Vec<(Blob, Blob)>,
        /// These are the last rows: make all of them durable before answering.
        last: bool,
    },
    /// A snapshot that was being received is incomplete, or not needed: delete what is stored of it.
    AbandonSnapshot {
        /// Which snapshot.
        snapshot: SnapshotId,
    },
    /// Answer a client.
    Respond {
        /// The request.
        id: RequestId,
        /// Its answer.
        result: Result<Response, Error>,
    },
    /// Role, term, leader or recovery state changed.
    Changed(raft::Status),
    /// The members changed: messages go to these from now on, too.
    Members(Arc<Members>),
    /// This member was removed, and is in no configuration any more: soon, no messages are sent there or accepted from
    /// there.
    MemberRemoved(NodeId),
    /// This member itself was removed from the cluster, and that is committed.
    Removed,
    /// This member's applied state differs from the majority's. It serves no client any more; the driver has to refuse
    /// reads of the published state, which do not come here.
    Diverged {
        /// The index at which the hashes were compared.
        index: LogIndex,
        /// This member's hash.
        ours: u64,
        /// The majority's.
        theirs: u64,
    },
    /// The state that had diverged is replaced: this member serves again.
    Repaired,
    /// The cluster has excluded this incarnation, or has begun without it after it was restored: it does nothing any more.
    /// Restart the member as if its disk had been lost.
    Excluded,
    /// The others belong to another cluster than this member's data: see [`raft::Output::OtherCluster`]. It does nothing
    /// any more, and its data stays as it is: an administrator has to decide which of the two is wanted.
    OtherCluster {
        /// Who leads them.
        leader: NodeId,
    },
}

/// One member.
#[derive(Debug)]
pub struct Replica {
    config: Config,
    member: NodeId,
    now: Instant,
    raft: Raft,
    /// A buffer for the outputs of `raft`; empty between steps.
    raft_outputs: Vec<raft::Output>,
    /// As last announced by consensus.
    status: raft::Status,
    /// Everything up to here is applied and published.
    applied: LogIndex,
    waiting: WaitingRequests,
    proposals: Proposals,
    publication: Publication,
    reads: Reads,
    leader_requests: LeaderRequests,
    leases: Leases,
    membership: Membership,
    /// The client that waits for a transfer of leadership, and the next leader.
    transfer: Option<(RequestId, NodeId)>,
    /// By the follower that gets the snapshot.
    senders: BTreeMap<NodeId, SnapshotSender>,
    snapshots_sent: u64,
    receiver: Option<SnapshotReceiver>,
    hashes: StateHashes,
    exclusion: Exclusion,
    /// The cluster has excluded this incarnation, or is another one.
    is_excluded: bool,
    /// The store's revision.
    revision: Revision,
    compactor: Compactor,
    level: ClusterLevel,
}

impl Replica {
    /// A member as it starts: from its log, and the last applied index, leases and members of its applied state.
    #[must_use]
    pub fn new(
        mut config: Config,
        recovered: Recovered,
        applied: LogIndex,
        leases: &[LeaseRecord],
        members: Arc<Members>,
        now: Instant,
    ) -> Self {
        config.read_retry = config.read_retry.min(config.raft.election_timeout / 2);
        let member = recovered.identity.member;
        let raft = Raft::new(config.raft.clone(), recovered, applied, now);
        let status = raft.status().clone();
        Self {
            member,
            now,
            status,
            raft,
            raft_outputs: Vec::new(),
            applied,
            waiting: WaitingRequests::default(),
            proposals: Proposals::new(member, &config),
            publication: Publication::new(member, &config, &members),
            reads: Reads::default(),
            leader_requests: LeaderRequests::new(),
            leases: Leases::new(&config, leases),
            membership: Membership::new(members, now),
            transfer: None,
            senders: BTreeMap::new(),
            snapshots_sent: 0,
            receiver: None,
            hashes: StateHashes::default(),
            exclusion: Exclusion::new(now),
            is_excluded: false,
            revision: Revision(0),
            compactor: Compactor::new(config.auto_compaction, now),
            level: ClusterLevel::default(),
            config,
        }
    }

    /// Adds the rest of its applied state: the revision, the alarms that are on, and the feature level.
    #[must_use]
    pub fn with_state(mut self, revision: Revision, alarms: Vec<Alarm>, level: FeatureLevel) -> Self {
        self.revision = revision;
        self.level.applied(level);
        self.alarms_changed(alarms);
        self
    }

    /// Its applied state is lost, or does not reach the log: `applied` is where the log starts. It votes, acknowledges
    /// entries and, if it is elected, gives leadership away. It serves no client, and reports that it should be
    /// excluded. Until an [`Output::Restore`] its driver must not answer an [`Output::Apply`] or
    /// [`Output::ReadSnapshot`].
    #[must_use]
    pub fn without_state(mut self) -> Self {
        self.exclusion.state_lost();
        self.raft.set_state_damaged(true);
        self
    }

    /// A majority of the initial members is enough to begin a new cluster: see [`Raft::begin_with_majority`].
    #[must_use]
    pub fn beginning_with_majority(mut self) -> Self {
        self.raft.begin_with_majority();
        self
    }

    /// Whether its applied state differs from the majority's, or is lost: it serves no client.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        self.exclusion.is_diverged()
    }

    /// Takes one input at time `now` and appends what must be done about it to `out`.
    ///
    /// Every output may be carried out at once; one that depends on a write comes only after it is persisted.
    ///
    /// # Panics
    /// If `now` runs backwards, or an invariant is broken.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        assert!(now >= self.now, "clock ran backwards: {now:?} < {:?}", self.now);
        self.now = now;
        if self.is_excluded {
            self.refuse(input, out);
            return;
        }
        match input {
            Input::Receive { from, message } => self.receive(from, message, out),
            Input::Requests(requests) => {
                for (id, request) in requests {
                    self.request(id, request, out);
                }
            }
            Input::Persisted { write } => self.consensus(raft::Input::Persisted { write }, out),
            Input::Applied { applied, durable } => self.applied(applied, durable, out),
            Input::Restored { index, leases, hash: _, revision, alarms, members, level } => {
                self.revision = revision;
                self.level.applied(level);
                self.state_replaced(alarms, out);
                self.restored(index, &leases, members, out);
            }
            Input::SnapshotRead { snapshot, to, index, term, rows, last } => {
                self.snapshot_read(snapshot, to, (index, term), rows, last, out);
            }
            Input::SnapshotWritten { snapshot, sequence, generation } => {
                self.snapshot_written(snapshot, sequence, generation, out);
            }
            Input::StepDown => self.consensus(raft::Input::Transfer { to: None }, out),
            Input::PeerConnected { from } => self.consensus(raft::Input::PeerConnected { from }, out),
            Input::Damaged => self.damage_found(),
            Input::Wake => {}
        }
        self.tick(out);
        self.run_membership(out);
        self.raise_level(out);
        self.flush_proposals(out);
        self.flush_reads(out);
        self.clear_checkpoints(out);
        self.check();
    }

    /// This member's stream to `to` has been opened, so messages sent there before may be lost. If `to` leads, the next step
    /// sends it all unanswered requests again. Otherwise forwarded proposals would wait until they time out.
    pub fn stream_opened(&mut self, to: NodeId) {
        if self.remote_leader() == Some(to) {
            self.resubmit_requests();
        }
    }

    /// Makes all unanswered requests wait to be sent to the present leader. The store applies each proposal at most once.
    fn resubmit_requests(&mut self) {
        self.proposals.leader_changed(self.status.leader);
        self.publication.leader_changed();
        self.reads.requeue_outstanding();
        self.leader_requests.leader_changed();
    }

    /// When [`Input::Wake`] is due at the latest.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.is_excluded {
            return Instant::FAR;
        }
        [
            self.raft.deadline(),
            self.waiting.deadline(),
            self.reads.deadline(&self.config),
            self.leader_requests.deadline(),
            self.leases.deadline(),
            self.proposals.deadline(),
            self.publication.deadline(),
            self.compactor.deadline(),
            self.exclusion_deadline(),
            self.senders.values().map(SnapshotSender::deadline).min().unwrap_or(Instant::FAR),
            self.receiver.as_ref().map_or(Instant::FAR, SnapshotReceiver::deadline),
        ]
        .into_iter()
        .min()
        .expect("the list is not empty")
    }

    /// The settings that the member runs with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Role, term, leader, recovery state and indexes of consensus.
    #[must_use]
    pub fn status(&self) -> &raft::Status {
        &self.status
    }

    /// Everything up to here is applied and published.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied
    }

    /// [`Raft::reseed`]
    pub fn reseed(&mut self, number: u64) {
        self.raft.reseed(number);
    }

    /// Consensus itself, for checkers.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// What is in memory for clients, whether they still wait or not: about so many bytes of commands, and so many
    /// reads. For checkers.
    #[must_use]
    pub fn memory_for_clients(&self) -> (u64, usize) {
        (self.proposals.bytes(), self.reads.len())
    }

    /// Asserts every invariant of the state, in O(n).
    ///
    /// # Panics
    /// If one of them is broken.
    pub fn check_deep(&self) {
        self.raft.check_deep();
        self.leases.check_deep();
        assert!(!self.leases.is_leading() || self.has_applied_own_term(), "lease timers run on an old state");
        self.reads.check_deep(self.applied);
    }

    fn leads(&self) -> bool {
        self.status.role == Role::Leader
    }

    /// The leader, if it is another member.
    fn remote_leader(&self) -> Option<NodeId> {
        self.status.leader.filter(|&leader| leader != self.member)
    }

    fn receive(&mut self, from: NodeId, message: PeerMessage, out: &mut Vec<Output>) {
        // The answer to a message of a removed member is `Removed`. If that was answered, too, two removed members
        // would go on for ever.
        if message != PeerMessage::Removed && self.reject_removed(from, out) {
            return;
        }
        match message {
            PeerMessage::Raft(message) => self.consensus(raft::Input::Receive { from, message }, out),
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
                self.on_leader_request(Requester::Member { id: from, request_id, boot_id }, request, out);
            }
            PeerMessage::LeaderReply { request_id, boot_id, reply } => {
                self.on_leader_reply(request_id, boot_id, reply, out);
            }
            PeerMessage::Hashes { incarnation, hashes, wants_reply } => {
                let reply = self.hashes.received(from, incarnation, &hashes, wants_reply);
                self.send_hashes(reply, false, out);
                self.compare_hashes(out);
            }
            PeerMessage::Snapshot(chunk) => self.on_snapshot_chunk(from, chunk, out),
            PeerMessage::SnapshotAck { snapshot, sequence, installed } => {
                self.on_snapshot_ack(from, snapshot, sequence, installed, out);
            }
            PeerMessage::Removed => self.on_removed(out),
        }
    }

    fn request(&mut self, id: RequestId, request: Request, out: &mut Vec<Output>) {
        if self.exclusion.is_diverged() {
            return out.push(refusal(id, Error::Stopped));
        }
        if self.waiting.len() >= WAITING_MAX {
            return out.push(refusal(id, Error::TooManyRequests));
        }
        self.waiting.insert(id, self.now, self.now + self.config.request_timeout);
        let client = Requester::Client(id);
        match request {
            Request::Command(Command::Members(change)) => self.change_members(id, Author::Nobody, change, out),
            Request::CommandBy(author, Command::Members(change)) => self.change_members(id, author, change, out),
            Request::Command(command) => self.propose(id, Author::Nobody, command, out),
            Request::CommandBy(author, command) => self.propose(id, author, command, out),
            Request::ReadIndex => self.reads.queue(id),
            Request::KeepAlive(lease) => self.on_leader_request(client, LeaderRequest::KeepAlive(lease), out),
            Request::TimeToLive(lease) => self.on_leader_request(client, LeaderRequest::TimeToLive(lease), out),
            Request::Transfer(to) => self.start_transfer(id, to, out),
        }
    }

    /// Answers a client, unless it waits no more.
    fn respond(&mut self, id: RequestId, result: Result<Response, Error>, out: &mut Vec<Output>) {
        self.membership.forget(id);
        if self.waiting.remove(id) {
            out.push(Output::Respond { id, result });
        }
    }

    /// Gives consensus one input and carries out what it asks for.
    fn consensus(&mut self, input: raft::Input, out: &mut Vec<Output>) {
        let mut outputs = core::mem::take(&mut self.raft_outputs);
        self.raft.step(self.now, input, &mut outputs);
        for output in outputs.drain(..) {
            match output {
                raft::Output::Send { to, message } => {
                    out.push(Output::Send { to, message: PeerMessage::Raft(message) });
                }
                raft::Output::Persist { write, records } => out.push(Output::Persist { write, records }),
                raft::Output::Commit { entries } => out.push(Output::Apply { entries }),
                raft::Output::Restore { index, generation } => out.push(Output::Restore { index, generation }),
                raft::Output::DiscardSnapshot { .. } => self.abandon_snapshot(out),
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
    }

    /// [`raft::Output::Changed`]
    fn changed(&mut self, status: raft::Status, out: &mut Vec<Output>) {
        let before = core::mem::replace(&mut self.status, status.clone());
        if before.leader != status.leader || before.term != status.term {
            if before.leader.is_some() && status.leader != before.leader {
                self.waiting.leader_lost(self.now);
            }
            self.resubmit_requests();
            if let (Some((id, to)), Some(leader)) = (self.transfer, status.leader) {
                self.transfer = None;
                let result = if leader == to { Ok(Response::Transferred) } else { Err(Error::TimeoutLeaderTransfer) };
                self.respond(id, result, out);
            }
        }
        if before.role == Role::Leader && status.role != Role::Leader {
            self.leases.demote();
            self.stop_excluding();
            self.stop_sending_snapshots(out);
        }
        out.push(Output::Changed(status));
    }

    /// [`Input::Applied`]
    fn applied(&mut self, applied: Applied, durable: LogIndex, out: &mut Vec<Output>) {
        assert!(applied.index >= self.applied, "applied {} after {}", applied.index, self.applied);
        self.applied = applied.index;
        self.revision = applied.revision;
        for (origin, result) in applied.results {
            match (self.proposals.applied(&origin), result) {
                (Some(id), Ok(Outcome::Members(members))) => self.membership.change_applied(id, members),
                (Some(id), result) => self.respond(id, result.map(Response::Outcome), out),
                (None, _) => {}
            }
        }
        for change in &applied.leases {
            self.lease_changed(change, out);
        }
        if self.leads() && applied.term == self.status.term {
            self.leases.promote(self.now);
        }
        self.membership.entry_applied(applied.term);
        self.level.applied(applied.level);
        if let Some(members) = applied.members {
            self.members_changed(members, out);
        }
        self.serve_reads(out);
        self.alarms_applied(applied.index, applied.alarms, out);
        self.consensus(raft::Input::Applied { index: applied.index, durable }, out);
        let hashes = self.hashes.applied(&applied.hashes);
        self.send_hashes(hashes, false, out);
    }

    /// [`Input::Restored`]
    fn restored(&mut self, index: LogIndex, leases: &[LeaseRecord], members: Arc<Members>, out: &mut Vec<Output>) {
        assert!(index >= self.applied, "restored {index} after {}", self.applied);
        self.applied = index;
        self.leases.restore(leases);
        self.members_changed(members, out);
        self.snapshot_installed(index, out);
        self.serve_reads(out);
        self.consensus(raft::Input::Applied { index, durable: index }, out);
    }

    /// All other members of the configuration.
    fn peers(&self) -> Vec<NodeId> {
        let config = &self.status.config;
        let mut peers: Vec<NodeId> = config.members().map(|(id, _)| id).collect();
        peers.sort_unstable();
        peers.dedup();
        peers.retain(|&peer| peer != self.member);
        peers
    }

    /// An excluded member refuses requests, and ignores everything else.
    fn refuse(&mut self, input: Input, out: &mut Vec<Output>) {
        if let Input::Requests(requests) = input {
            out.extend(requests.into_iter().map(|(id, _)| refusal(id, Error::Stopped)));
        }
    }

    fn start_transfer(&mut self, id: RequestId, to: NodeId, out: &mut Vec<Output>) {
        let refused = if !self.leads() {
            Some(Err(Error::NotLeader))
        } else if to == self.member {
            Some(Ok(Response::Transferred))
        } else if !self.status.config.voters.contains_key(&to) {
            Some(Err(Error::BadLeaderTransferee))
        } else if self.transfer.is_some() {
            Some(Err(Error::TimeoutLeaderTransfer))
        } else {
            None
        };
        match refused {
            Some(result) => self.respond(id, result, out),
            None => {
                self.transfer = Some((id, to));
                self.consensus(raft::Input::Transfer { to: Some(to) }, out);
            }
        }
    }

    /// Does what is due by now.
    fn tick(&mut self, out: &mut Vec<Output>) {
        if self.now >= self.raft.deadline() {
            self.consensus(raft::Input::Wake, out);
        }
        let is_leader_known = self.status.leader.is_some();
        while let Some((id, error)) = self.waiting.remove_timed_out(self.now, is_leader_known) {
            let is_transfer = self.transfer.take_if(|(waiting, _)| *waiting == id).is_some();
            self.forget(id);
            out.push(refusal(id, if is_transfer { Error::TimeoutLeaderTransfer } else { error }));
        }
        self.proposals.drop_timed_out();
        self.retry_reads();
        self.run_leases(out);
        self.run_leader_requests(out);
        self.run_compactor(out);
        self.publish();
        self.run_exclusion(out);
        self.retry_snapshots(out);
    }

    /// Nobody waits for the answer to `id` any more.
    fn forget(&mut self, id: RequestId) {
        self.proposals.forget(id);
        self.leader_requests.forget(id);
        self.membership.forget(id);
        let is_leading = self.leads();
        self.reads.forget_one(is_leading, |id| self.waiting.contains(id));
    }

    fn check(&self) {
        let commit = self.raft.status().commit;
        assert!(self.applied <= commit, "applied {} > commit {commit}", self.applied);
        assert!(self.raft_outputs.is_empty(), "{} outputs of consensus were not carried out", self.raft_outputs.len());
    }
}

fn refusal(id: RequestId, error: Error) -> Output {
    Output::Respond { id, result: Err(error) }
}
