//! The Raft consensus algorithm for one member. References such as "Raft §5.2" are to the paper by Ongaro and
//! Ousterhout (2014), and "Raft thesis" is Ongaro's dissertation (2014).
//!
//! [`Raft`] is a deterministic state machine without I/O. [`Raft::step`] takes one [`Input`] and appends the resulting
//! [`Output`]s to a buffer, and the caller (the *driver*) carries them out. An output that depends on a write is held
//! back until the driver reports the write with [`Input::Persisted`]. The driver therefore has no ordering rules to
//! follow between sending and syncing, unlike with etcd's `Ready`.
//!
//! This implementation extends Raft to survive the loss of a disk. An *incarnation* ([`Incarnation`]) is a random ID
//! that a member draws whenever it starts without a usable log. A configuration lists one incarnation for each member.
//! A vote or an acknowledgement counts towards a quorum only if it comes from the listed incarnation, and only if that
//! incarnation is in state [`RecoveryState::Normal`].
//!
//! This file dispatches the inputs, and enforces durability. For example, `record_vote` adds a vote to the
//! current step's write, `send_after_vote` holds the reply, and `persisted` releases the reply once the write is
//! durable. The rest of the algorithm is in `raft/`:
//!
//! | File | Contents |
//! |---|---|
//! | `io.rs`, `message.rs` | inputs, outputs, and messages between members |
//! | `election.rs` | pre-vote, elections, check quorum and leadership transfer |
//! | `succession.rs` | detection of a dead leader, and the order of the candidates that replace it |
//! | `replication.rs`, `progress.rs` | appends, heartbeats, the commit rule and the leader's view of each follower |
//! | `congestion.rs`, `fitness.rs` | slow links, and members with a slow disk or applier |
//! | `log.rs`, `snapshot.rs` | the in-memory log, log compaction and snapshots |
//! | `eviction.rs` | the log's memory limit, and reading entries back from the disk |
//! | `read_index.rs`, `poll.rs` | linearizable reads |
//! | `offer.rs` | commits that a follower makes before its leader |
//! | `membership.rs`, `quorum.rs` | configuration changes and quorum calculation |
//! | `recovery.rs` | bootstrap of a new cluster, and recovery of a member that lost its disk |
//! | `rollback.rs` | detection of followers whose disk was reverted to an older copy |
//! | `former_cluster.rs` | detection of members whose data belongs to an earlier cluster with the same IDs |
//! | `etcd.rs` | following etcd's log while a cluster migrates from etcd |

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::entry::{Configuration, Entry, HardState, Identity, RESTORED_LOG_START, Record, Recovered, RecoveryState};
use crate::load::Load;
use crate::rng::Rng;
use crate::{FeatureLevel, Incarnation, Instant, LogIndex, NodeId, Term, WriteId};

/// Settings of a [`Raft`] instance. They do not change while the member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The interval at which the leader sends heartbeats.
    pub heartbeat: Duration,
    /// The time for which a voter waits for a silent leader before it campaigns. A voter that has not heard from a leader
    /// in its term waits for a random time between this value and twice this value.
    pub election_timeout: Duration,
    /// The seed for all random choices, such as election timeouts.
    pub seed: u64,
    /// The maximum size of the entries in one append message, in bytes. A single larger entry is still sent.
    pub append_bytes_max: u64,
    /// The maximum number of unacknowledged append messages per follower. (etcd: MaxInflightMsgs)
    pub inflight_messages_max: u64,
    /// The leader pauses appends to a follower while this many bytes of entries are unacknowledged.
    /// (etcd: MaxInflightBytes)
    pub inflight_bytes_max: u64,
    /// The number of applied entries that compaction keeps, so that a slow follower can catch up without a snapshot.
    pub catchup_entries: u64,
    /// The target limit on applied entries kept in the log, in bytes. Three kinds of entries are kept even beyond the
    /// limit: entries whose effects on the applied state are not durable yet, entries that a follower will need after
    /// the snapshot that it is receiving, and entries that another member needs for the results of its proposals.
    pub catchup_bytes: u64,
    /// The highest feature level that this member supports. Raft reports it to the leader but does not depend on it.
    pub feature_level_max: FeatureLevel,
}

impl Config {
    /// Returns settings with etcd's default timeouts, for a small cluster.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            seed,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            inflight_bytes_max: 1 << 20,
            catchup_entries: 1000,
            catchup_bytes: 1 << 20,
            feature_level_max: crate::entry::FEATURE_LEVEL,
        }
    }
}

mod congestion;
mod election;
mod etcd;
pub mod eviction;
mod fitness;
mod former_cluster;
mod io;
mod log;
mod membership;
pub mod message;
mod name;
pub mod offer;
pub mod poll;
mod progress;
mod quorum;
mod read_index;
mod recovery;
mod replication;
pub mod restored;
mod rollback;
mod snapshot;
pub mod succession;

pub(crate) use congestion::CONGESTED_BYTES_MIN;
pub use etcd::DeriveIncarnation;
pub(crate) use fitness::Fitness;
pub use io::{Follower, Input, Output, Role, Status};
pub use membership::{TargetMembership, UNKNOWN_INCARNATION};
pub use message::{Body, Message};
pub use rollback::Rollback;

use eviction::{EvictedPrefix, Eviction, Reader, StoredLog};
use former_cluster::LeaderCheck;
use log::Log;
use offer::{EarlyCommit, Offered};
use progress::Progress;
use recovery::{Bootstrap, StateChange};
use rollback::Rollbacks;
use succession::Succession;

/// The maximum number of messages that wait for a write. Further messages are dropped, because a member with a hung
/// disk would otherwise keep a reply to every heartbeat.
const HELD_MAX: usize = 4096;

/// The Raft state machine of one member. Drive it with [`Raft::step`].
#[derive(Clone, Debug)]
pub struct Raft {
    config: Config,
    identity: Identity,
    now: Instant,
    rng: Rng,
    /// Whether [`Raft::step`] has been called.
    is_started: bool,
    /// The status from the last [`Output::Changed`], with its indexes updated after every step.
    status: Status,

    // Persistent state (Raft figure 2). These fields may be ahead of their copies on disk.
    /// The current term. It never decreases.
    term: Term,
    /// The candidate that this member voted for in `term`. It is set at most once per term.
    vote: Option<NodeId>,
    log: Log,

    // Volatile state.
    role: Role,
    /// The commit index. It never decreases. `applied <= emitted <= commit <= last`
    commit: LogIndex,
    /// The last index handed to the state machine, in an [`Output::Commit`] or a snapshot. `emitted <= durable`, except
    /// while a snapshot's record is being written.
    emitted: LogIndex,
    /// The highest index up to which this log is known to match the current leader's log. The entries may not be
    /// durable yet. On a follower, `commit <= received <= last`.
    received: LogIndex,
    early: EarlyCommit,
    /// The leader of `term`, if known.
    leader_id: Option<NodeId>,
    succession: Succession,
    /// The time at which this member starts a pre-vote unless it hears from a leader.
    election_deadline: Instant,
    /// The replies in the current election or pre-vote. Each voter maps to its incarnation and whether it granted its
    /// vote.
    votes: BTreeMap<NodeId, (Incarnation, bool)>,
    /// The number of elections that this member has started since it last knew a leader.
    campaigns: u32,
    /// The number of election timeouts that this member has let pass since it last knew a leader.
    skipped_campaigns: u32,
    fitness: Fitness,
    /// The last index that is both committed and durable, or covered by a snapshot. `emitted <= settled <= commit`
    settled: LogIndex,
    eviction: Eviction,
    /// See [`Raft::kept_for_results`].
    kept_for_results: Option<LogIndex>,
    /// The leader's state. It is `Some` if and only if `role` is [`Role::Leader`].
    leader: Option<Box<Leader>>,
    /// The progress of the bootstrap, and the initial members that started after it.
    bootstrap: Bootstrap,
    /// The incarnations of the members that this member bootstrapped the cluster with.
    bootstrap_peers: BTreeMap<NodeId, Incarnation>,
    /// A change of the recovery state that is not durable yet.
    state_change: Option<StateChange>,
    /// The state of the check that the leader belongs to this member's cluster.
    leader_check: LeaderCheck,
    /// Detected rollbacks, in which a member lost entries that it had acknowledged.
    rollbacks: Rollbacks,
    /// Whether the applied state is damaged or lost. If so, each heartbeat reply is preceded by [`Body::Damaged`].
    is_state_damaged: bool,
    /// The number of heartbeats answered since this member started.
    heartbeats_answered: u64,
    /// Set while this member follows etcd's log.
    etcd_incarnation: Option<DeriveIncarnation>,
    /// Set if the next step must start a campaign. The value is whether the leader has asked for it.
    requested_campaign: Option<bool>,

    // Pending writes.
    /// The records produced by the current step. They are emitted at its end as write `next_write`.
    records: Vec<Record>,
    /// The ID of the next write to be emitted.
    next_write: WriteId,
    /// The latest write that is durable. All earlier writes are durable too.
    persisted: WriteId,
    /// Whether `term` or `vote` changed in the current step.
    is_vote_new: bool,
    /// The write that contains the current `term` and `vote`.
    vote_write: WriteId,
    /// The commit index in the most recently written hard state.
    written_commit: LogIndex,
    /// Outputs that are held back, each with the write that must be durable before it is released.
    held: Vec<(WriteId, Output)>,
}

crate::at_rest! {
    Raft {
        temporary: campaigns, skipped_campaigns, fitness, state_change, is_state_damaged, requested_campaign, records,
            is_vote_new, held;
        parts: leader, eviction, succession;
        lasting: config, identity, now, rng, is_started, status, term, vote, log, role, commit, emitted, received,
            early, leader_id, election_deadline, votes, settled, kept_for_results, bootstrap, bootstrap_peers,
            leader_check, rollbacks, heartbeats_answered, etcd_incarnation, next_write, persisted, vote_write,
            written_commit;
    }
}

/// The state that a member has only while it is the leader.
#[derive(Clone, Debug)]
struct Leader {
    /// The replication progress of every other member of the latest configuration, and of recently removed members.
    peers: BTreeMap<NodeId, Progress>,
    /// The removed members in `peers`. Each one receives entries until the given time, so that it learns of its
    /// removal.
    removed: BTreeMap<NodeId, Instant>,
    /// The desired membership. It is cleared once the configuration matches it.
    target: Option<TargetMembership>,
    /// The index of the first entry that this leader appended in its term.
    term_start: LogIndex,
    /// The time at which the next periodic heartbeat is due.
    heartbeat_deadline: Instant,
    /// The time at which check quorum starts. From then on, the leader steps down at a heartbeat if it has not heard
    /// from a quorum within the last election timeout.
    quorum_deadline: Instant,
    /// The number of the latest heartbeat round.
    round: u64,
    /// The heartbeat rounds that have unconfirmed reads, oldest first.
    rounds: VecDeque<Round>,
    /// The IDs of reads that wait for the next heartbeat round to start.
    reads: Vec<u64>,
    /// The heartbeats that were sent for reads.
    read_load: Load,
    /// The offers to each follower. A record may be dropped once its index is committed.
    offers: BTreeMap<NodeId, Offered>,
    transfer: Option<Transfer>,
    /// The size of the entries that this leader has committed.
    committed_bytes: u64,
}

crate::at_rest! {
    Leader {
        temporary: removed, rounds, reads, transfer;
        parts: peers;
        lasting: target, term_start, heartbeat_deadline, quorum_deadline, round, read_load, offers, committed_bytes;
    }
}

/// A batch of reads that are confirmed once a quorum answers heartbeat round `round` or a later one.
#[derive(Clone, Debug)]
struct Round {
    round: u64,
    /// The commit index at the start of the round.
    index: LogIndex,
    /// The highest index that a follower may have committed early by then.
    offered: LogIndex,
    reads: Vec<u64>,
}

/// A leadership transfer in progress. The leader rejects proposals during a transfer. (Raft thesis §3.10)
#[derive(Clone, Debug)]
struct Transfer {
    to: NodeId,
    /// The time at which the transfer is aborted.
    deadline: Instant,
    /// Whether [`Body::TimeoutNow`] has been sent to the target since the last heartbeat round started.
    is_timeout_now_sent: bool,
}

/// The fields that describe the sender in every [`Message`].
#[derive(Clone, Copy, Debug)]
struct Header {
    term: Term,
    incarnation: Incarnation,
    is_normal: bool,
}

impl Header {
    fn with(self, body: Body) -> Message {
        let Self { term, incarnation, is_normal } = self;
        Message { term, incarnation, is_normal, body }
    }
}

/// The leader's match index for one follower. (Raft figure 2, matchIndex)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MatchIndex {
    /// The follower.
    pub member: NodeId,
    /// The incarnation of the follower's disk that `index` applies to.
    pub incarnation: Incarnation,
    /// How many times this leader has reset the match index to 0, because the follower had a new incarnation or was
    /// rolled back.
    pub resets: u64,
    /// The highest index up to which the follower's log is known to be durable and to match the leader's log.
    pub index: LogIndex,
}

impl Raft {
    /// Creates a follower from the content of its write-ahead log, such as a [`Recovered`]. It sends nothing before the
    /// first call to [`Raft::step`].
    ///
    /// `applied` is the applied index of the member's backend. Entries up to that index are not emitted again.
    ///
    /// # Panics
    /// Panics if the recovered entries have gaps, or if `applied` is before the start or after the end of the log. A
    /// member that has lost its log must therefore clear its backend too.
    #[must_use]
    pub fn new(config: Config, log: impl Into<StoredLog>, applied: LogIndex, now: Instant) -> Self {
        let StoredLog { prefix, recovered } = log.into();
        let Recovered { identity, hard_state, start_index, start_term, entries, .. } = recovered;
        let EvictedPrefix { mut log, memory_bytes } = prefix;
        log.extend_durable(entries);
        log.check_deep();
        assert!(applied >= start_index, "applied {applied}, but the log starts after {start_index}");
        assert!(applied <= log.last(), "applied {applied}, but the log ends at {}", log.last());
        log.set_applied(applied);
        let HardState { term, vote, commit: written_commit } = hard_state;
        let (term, vote) = if log.last_term() > term { (log.last_term(), None) } else { (term, vote) };
        let commit = written_commit.min(log.last()).max(applied);
        // If the last entry is from the current term, the current leader created it, so the whole log matches the
        // leader's (Raft §5.3). This must be restored here, because the leader does not resend acknowledged entries and
        // the commit index cannot advance past `received`.
        let received = if log.last_term() == term { log.last() } else { commit };
        let is_first = start_index == LogIndex(0) || (start_index, start_term) == RESTORED_LOG_START;
        let knows_bootstrap = identity.recovery_state == RecoveryState::Normal && is_first;
        let bootstrap_peers =
            if knows_bootstrap { log.config_at(start_index).1.voters.clone() } else { BTreeMap::new() };
        let status = Status {
            term,
            role: Role::Follower,
            leader: None,
            recovery_state: identity.recovery_state,
            commit,
            last: log.last(),
            config: log.config().clone(),
        };
        let rng = Rng::new(config.seed).split(identity.member.0);
        let mut raft = Self {
            config,
            identity,
            now,
            rng,
            is_started: false,
            status,
            term,
            vote,
            log,
            role: Role::Follower,
            commit,
            emitted: applied,
            received,
            early: EarlyCommit::after_restart(received),
            leader_id: None,
            succession: Succession::default(),
            election_deadline: now,
            votes: BTreeMap::new(),
            campaigns: 0,
            skipped_campaigns: 0,
            fitness: Fitness::Fit,
            settled: applied,
            eviction: Eviction::new(memory_bytes),
            kept_for_results: None,
            leader: None,
            bootstrap: Bootstrap::default(),
            bootstrap_peers,
            state_change: None,
            leader_check: LeaderCheck::default(),
            rollbacks: Rollbacks::default(),
            is_state_damaged: false,
            heartbeats_answered: 0,
            etcd_incarnation: None,
            requested_campaign: None,
            records: Vec::new(),
            next_write: WriteId(1),
            persisted: WriteId(0),
            is_vote_new: false,
            vote_write: WriteId(0),
            written_commit: written_commit.min(commit),
            held: Vec::new(),
        };
        raft.reset_election_deadline();
        if raft.has_single_voter() {
            raft.election_deadline = now; // A single voter has no other leader to wait for.
        }
        raft
    }

    /// Processes one input at time `now` and appends the resulting outputs to `out`.
    ///
    /// The driver may carry out every output immediately. An output that depends on a write is held back until the
    /// driver reports that write with [`Input::Persisted`].
    ///
    /// # Panics
    /// Panics if `now` is earlier than in the previous call, or if a Raft invariant is violated.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        assert!(now >= self.now, "clock ran backwards: {now:?} < {:?}", self.now);
        self.now = now;
        self.is_started = true;
        self.eviction.begin_step();
        // This must precede `tick`, which could finish the bootstrap although the input has been waiting while the
        // process was suspended.
        self.note_peer_contact(&input);
        self.tick(out);
        match input {
            Input::Receive { from, message } => self.receive(from, message, out),
            Input::Propose { commands } => self.propose(commands, out),
            Input::ReadIndex { read } => self.read_index(read, out),
            Input::FollowersReadIndex { read, follower } => self.followers_read_index(read, follower, out),
            Input::SetMembership(target) => self.set_target_membership(target),
            Input::Transfer { to } => self.start_transfer(to),
            Input::Persisted { write } => self.persisted(write, out),
            Input::Applied { index, durable } => self.applied(index, durable),
            Input::Install { index, term, config, generation } => self.install((index, term), config, generation, out),
            Input::SnapshotProgress { to, bytes } => self.snapshot_progress(to, bytes),
            Input::SnapshotSent { to, index } => self.snapshot_sent(to, index),
            Input::PeerConnected { .. } => self.end_suspicion(),
            Input::Wake => {}
        }
        self.handle_streams();
        self.start_requested_campaign(out);
        self.append_next_config();
        self.commit_offered();
        self.step_down_if_removed(out);
        self.start_waiting_reads(out);
        self.send_ready_messages(out);
        self.finish_recovery();
        self.emit_committed(out);
        self.evict_entries();
        self.persist_records(out);
        self.emit_status_change(out);
        self.check();
    }

    /// Returns the time of the next timer. If no other input arrives by then, the driver must pass [`Input::Wake`].
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match &self.leader {
            _ if !self.is_started => self.now,
            _ if self.state_change.is_some() && self.recovery_state() == RecoveryState::Bootstrapping => Instant::FAR,
            _ if self.recovery_state() == RecoveryState::Bootstrapping => self.bootstrap.deadline,
            Some(leader) => match &leader.transfer {
                Some(transfer) => leader.heartbeat_deadline.min(transfer.deadline),
                None => leader.heartbeat_deadline,
            },
            None => self.election_deadline,
        }
    }

    /// Returns the status as of the last step.
    #[must_use]
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Mixes `number` into the random number generator, which changes later choices such as election timeouts. The
    /// simulator uses this to explore different continuations of one run.
    pub fn reseed(&mut self, number: u64) {
        self.rng = self.rng.split(number);
    }

    /// Returns this member's cluster ID, member ID, incarnation and recovery state.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns this member's vote in the current term, which may not be durable yet.
    #[must_use]
    pub fn vote(&self) -> Option<NodeId> {
        self.vote
    }

    /// Returns the index of the last log entry that is on stable storage.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.log.durable()
    }

    /// Returns whether the latest configuration in the log lists this member as a learner.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.log.config().learners.contains_key(&self.id())
    }

    /// Returns how many heartbeats this member has answered since it started. Each reply tells the leader how much of
    /// the log this member has stored.
    #[must_use]
    pub fn heartbeats_answered(&self) -> u64 {
        self.heartbeats_answered
    }

    /// Returns the match index of each follower, for invariant checks. The result is empty unless this member is the
    /// leader.
    pub fn match_indexes(&self) -> impl Iterator<Item = MatchIndex> {
        let peers = self.leader.iter().flat_map(|leader| &leader.peers);
        peers.map(|(id, progress)| MatchIndex {
            member: *id,
            incarnation: progress.incarnation,
            resets: progress.resets,
            index: progress.matched,
        })
    }

    /// Returns the match index of `follower`, or `None` unless this member is the leader and replicates to it.
    pub(crate) fn match_index(&self, follower: NodeId) -> Option<LogIndex> {
        Some(self.leader.as_ref()?.peers.get(&follower)?.matched)
    }

    /// Returns the index just before the first entry in the log. A follower that lacks entries up to this index needs a
    /// snapshot.
    #[must_use]
    pub fn log_start(&self) -> LogIndex {
        self.log.start()
    }

    /// Returns the entry at `index`, or `None` if it has been compacted or is beyond the end of the log. The server's
    /// instance also returns `None` for an old entry that is only on the disk.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.get(index)
    }

    /// Returns the index of the latest configuration in the log.
    #[must_use]
    pub fn config_index(&self) -> LogIndex {
        self.log.config_index()
    }

    /// Returns the configuration that is active at `index`, for use in a snapshot at that index. Returns `None` if
    /// `index` is before [`Raft::log_start`] or is not committed.
    #[must_use]
    pub fn config_at(&self, index: LogIndex) -> Option<Configuration> {
        let is_known = self.log.start() <= index && index <= self.commit;
        is_known.then(|| self.log.config_at(index).1.clone())
    }

    fn id(&self) -> NodeId {
        self.identity.member
    }

    fn incarnation(&self) -> Incarnation {
        self.identity.incarnation
    }

    fn recovery_state(&self) -> RecoveryState {
        self.identity.recovery_state
    }

    fn has_single_voter(&self) -> bool {
        self.log.config().voters.len() == 1
    }

    /// Validates a message, steps down if it has a higher term, and dispatches it to its handler. (Raft §5.1)
    fn receive(&mut self, from: NodeId, message: Message, out: &mut Vec<Output>) {
        if from == self.id() || !message.is_plausible() {
            return;
        }
        match message.body {
            Body::BootstrapQuery if self.may_have_removed(from, &message) => return,
            Body::BootstrapQuery => return self.on_bootstrap_query(from, message.incarnation, out),
            Body::BootstrapReply { .. } => return self.on_bootstrap_reply(from, &message, out),
            _ if self.recovery_state() == RecoveryState::Bootstrapping => return,
            // A pre-vote does not change our term, so a member that cannot win does not disrupt the cluster.
            Body::PreVote { last_index, last_term } if message.is_normal => {
                return self.on_pre_vote(from, message.term, last_index, last_term, out);
            }
            // Only members in state Normal may request votes, grant votes or act as the leader.
            Body::PreVote { .. }
            | Body::PreVoteReply { .. }
            | Body::Vote { .. }
            | Body::VoteReply { .. }
            | Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::Commit { .. }
            | Body::TimeoutNow
                if !message.is_normal =>
            {
                return;
            }
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Commit { .. } | Body::TimeoutNow
                if !self.knows_leader(from, &message, out) =>
            {
                return;
            }
            Body::Vote { transfer, .. } if message.term > self.term && self.is_election_refused(transfer) => {
                reach!(ElectionRefused);
                return;
            }
            _ => {}
        }
        let was_expected = self.succession.expects_vote(self.now);
        if message.term > self.term {
            self.become_follower(message.term, None, out);
        }
        let is_current = message.term == self.term;
        match message.body {
            Body::PreVoteReply { campaign, granted } => {
                self.on_pre_vote_reply(from, message.incarnation, campaign, granted, out);
            }
            Body::Vote { last_index, last_term, .. } => {
                self.on_vote(from, &message, last_index, last_term, was_expected, out)
            }
            Body::Append { .. } | Body::Heartbeat { .. } if !is_current => {
                reach!(StaleLeader);
                self.send_after_vote(from, Body::Stale, out);
            }
            _ if !is_current => {}
            Body::VoteReply { to, granted } => self.on_vote_reply(from, message.incarnation, to, granted, out),
            Body::Append { prev_index, prev_term, entries, commit } => {
                self.on_append(from, (prev_index, prev_term), entries, commit, out);
            }
            Body::Heartbeat { round, commit } => self.on_heartbeat(from, round, commit, out),
            Body::Commit { commit } => self.on_commit(from, commit, out),
            Body::TimeoutNow => self.on_timeout_now(from, out),
            Body::Accepted { .. } | Body::Refused { .. } | Body::HeartbeatReply { .. } | Body::Damaged { .. } => {
                self.on_follower_reply(from, &message, out);
            }
            Body::Stale | Body::BootstrapQuery | Body::BootstrapReply { .. } | Body::PreVote { .. } => {}
        }
    }

    /// Moves to a higher term and clears the vote. The new term is durable once `vote_write` is.
    fn set_term(&mut self, term: Term) {
        assert!(term > self.term, "new term {term} <= current term {}", self.term);
        self.term = term;
        self.vote = None;
        self.succession.forget_contact();
        self.received = self.commit;
        self.early = EarlyCommit::default();
        self.is_vote_new = true;
        self.vote_write = self.next_write;
    }

    /// Records this member's vote in the current term. The vote is durable once `vote_write` is, and
    /// [`Self::send_after_vote`] holds back dependent messages until then.
    fn record_vote(&mut self, candidate: NodeId) {
        assert!(self.vote.is_none(), "second vote in term {}", self.term);
        self.vote = Some(candidate);
        self.is_vote_new = true;
        self.vote_write = self.next_write;
    }

    /// Emits the current step's records as one write. A new commit index is added to a write, but never causes one.
    fn persist_records(&mut self, out: &mut Vec<Output>) {
        // The stored commit index must cover only entries that are already durable, because a crash could persist the
        // hard state of this write and lose the entries that follow it.
        let commit = self.commit.min(self.log.durable()).max(self.written_commit);
        let is_commit_new = !self.records.is_empty() && commit > self.written_commit;
        if self.is_vote_new || is_commit_new {
            let hard_state = HardState { term: self.term, vote: self.vote, commit };
            self.records.insert(0, Record::HardState(hard_state));
            (self.is_vote_new, self.written_commit) = (false, commit);
        }
        if !self.records.is_empty() {
            let write = self.next_write;
            self.next_write = write.next();
            out.push(Output::Persist { write, records: core::mem::take(&mut self.records) });
        }
    }

    /// Handles [`Input::Persisted`]. Releases the outputs that were held for `write` or an earlier write, and counts
    /// this member's own vote and entries now that they are durable.
    fn persisted(&mut self, write: WriteId, out: &mut Vec<Output>) {
        assert!(write < self.next_write, "write {write} persisted, but {} was not issued", self.next_write);
        if write <= self.persisted {
            return;
        }
        self.persisted = write;
        self.log.persisted(write);
        for (after, output) in core::mem::take(&mut self.held) {
            if after <= write {
                // Drop a vote request if its election is over, because the log that it describes may have changed.
                let is_void = matches!(&output, Output::Send { message: Message { term, body: Body::Vote { .. }, .. }, .. }
                    if self.role != Role::Candidate || *term != self.term);
                reach!(CandidacyEndedEarly if is_void);
                if !is_void {
                    out.push(output);
                }
            } else {
                self.held.push((after, output));
            }
        }
        self.apply_state_change();
        self.tally_votes(out);
        self.advance_commit();
    }

    fn header(&self) -> Header {
        let is_normal = self.recovery_state() == RecoveryState::Normal;
        Header { term: self.term, incarnation: self.incarnation(), is_normal }
    }

    /// On the leader, sends pending appends, and sends [`Body::TimeoutNow`] to a transfer target that has caught up.
    fn send_ready_messages(&mut self, out: &mut Vec<Output>) {
        self.send_appends(out);
        self.send_timeout_now(out);
    }

    /// Sends a message immediately. Use this only for messages that do not depend on a pending write.
    fn send(&self, to: NodeId, body: Body, out: &mut Vec<Output>) {
        out.push(Output::Send { to, message: self.header().with(body) });
    }

    /// Sends a message once the current term and vote are durable.
    fn send_after_vote(&mut self, to: NodeId, body: Body, out: &mut Vec<Output>) {
        self.send_after(self.vote_write, to, body, out);
    }

    /// Sends a message once `write` is durable. Consecutive acknowledgements that wait for the same write are merged
    /// into one.
    fn send_after(&mut self, write: WriteId, to: NodeId, body: Body, out: &mut Vec<Output>) {
        let message = self.header().with(body);
        if write <= self.persisted {
            out.push(Output::Send { to, message });
            return;
        }
        if let (Body::Accepted { matched }, Some((last_write, Output::Send { to: last_to, message: last }))) =
            (&message.body, self.held.last_mut())
            && *last_write == write
            && *last_to == to
            && last.term == message.term
            && let Body::Accepted { matched: last_matched } = &mut last.body
        {
            reach!(AckMerged);
            *last_matched = (*matched).max(*last_matched);
            return;
        }
        if self.held.len() < HELD_MAX {
            self.hold(write, Output::Send { to, message });
        }
    }

    /// Holds `output` back until `write` is durable.
    fn hold(&mut self, write: WriteId, output: Output) {
        self.held.push((write, output));
    }

    /// Emits the entries that are committed, durable on this member and not emitted yet, until the applier's
    /// unfinished entries reach the memory limit.
    fn emit_committed(&mut self, out: &mut Vec<Output>) {
        let to = self.commit.min(self.log.durable());
        self.settled = self.settled.max(to);
        while self.emitted < to && self.applier_room() > 0 {
            let (first, room) = (self.emitted.next(), self.applier_room());
            let entries = self.log.range(first, self.log.index_reaching(first, room).min(to));
            let Some(last) = entries.last() else {
                return self.eviction.want(Reader::Applier, &self.log, first, self.settled, room);
            };
            self.emitted = last.index;
            out.push(Output::Commit { entries });
        }
    }

    /// Returns how many more bytes of entries the applier may receive.
    fn applier_room(&self) -> u64 {
        self.eviction.memory_bytes.saturating_sub(self.log.bytes_between(self.log.applied(), self.emitted))
    }

    /// Updates the status, and emits [`Output::Changed`] if anything other than its indexes has changed.
    fn emit_status_change(&mut self, out: &mut Vec<Output>) {
        let status = &mut self.status;
        (status.commit, status.last) = (self.commit, self.log.last());
        let new = (self.term, self.role, self.leader_id, self.identity.recovery_state);
        let is_same = (status.term, status.role, status.leader, status.recovery_state) == new;
        if is_same && status.config == *self.log.config() {
            return;
        }
        (status.term, status.role, status.leader, status.recovery_state) = new;
        status.config.clone_from(self.log.config());
        out.push(Output::Changed(status.clone()));
    }

    /// Asserts the invariants that hold between steps and can be checked in O(1) time.
    fn check(&self) {
        let last = self.log.last();
        assert!(self.emitted <= self.commit, "emitted {} > commit {}", self.emitted, self.commit);
        assert!(self.log.start() <= self.emitted, "start {} > emitted {}", self.log.start(), self.emitted);
        assert!(self.commit <= last, "commit {} > last {last}", self.commit);
        assert!(
            self.received >= self.commit || self.role == Role::Leader,
            "received {} < commit {}",
            self.received,
            self.commit
        );
        assert!(self.received <= last, "received {} > last {last}", self.received);
        assert!(self.log.last_term() <= self.term, "last term {} > term {}", self.log.last_term(), self.term);
        assert!(
            (self.role == Role::Leader) == self.leader.is_some(),
            "leader state does not match role {:?}",
            self.role
        );
        let may_lead =
            self.is_promotable() || (self.role == Role::Leader && !self.log.config().voters.contains_key(&self.id()));
        assert!(self.role == Role::Follower || may_lead, "role is {:?}, but this member is not promotable", self.role);
        assert!(self.vote_write < self.next_write, "vote write {} was not emitted", self.vote_write);
        assert!(self.records.is_empty(), "{} records not written", self.records.len());
    }

    /// Asserts all invariants that hold between steps. This takes O(n) time in the length of the log, so it is meant
    /// for tests and for sampled steps of a simulation.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check_deep(&self) {
        self.check();
        self.log.check_deep();
        for (id, progress) in self.leader.iter().flat_map(|leader| &leader.peers) {
            assert!(*id != self.id(), "the leader tracks itself as a follower");
            progress.check_deep(self.log.last());
        }
        assert!(
            self.held.iter().all(|(write, _)| *write > self.persisted),
            "an output is held although write {} is durable",
            self.persisted
        );
    }
}
