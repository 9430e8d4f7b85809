//! Consensus: one member's part in agreeing on the log. (Raft, Ongaro & Ousterhout 2014; thesis, Ongaro 2014)
//!
//! A pure machine: [`Raft::step`] takes one input at a time and appends what must be done about it to `out`. It holds
//! back every output that depends on a write until that write is [`Input::Persisted`], so a driver cannot lose data by
//! acting in the wrong order.
//!
//! This file has the inputs, the outputs and everything about durability: `record_vote` puts a vote into the step's
//! write, and `send_after_vote` holds the reply back until `persisted` hears that the write is durable. The rest is
//! under `raft/`:
//!
//! | File | Concern |
//! |---|---|
//! | `election.rs` | pre-vote, votes, leadership and its transfer |
//! | `replication.rs`, `progress.rs` | appends, heartbeats, commit; what the leader knows of each follower |
//! | `log.rs`, `snapshot.rs` | the log in memory, its compaction, followers behind its start |
//! | `read_index.rs` | linearizable reads |
//! | `membership.rs`, `quorum.rs` | changes of the configuration; majorities |
//! | `recovery.rs` | members with an empty disk: a new cluster, or a lost disk |
//! | `rollback.rs` | followers that were put back to an older copy of their disk |
//! | `former_cluster.rs` | members with the data of a cluster that was replaced by another one |

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::entry::{Configuration, Entry, HardState, Identity, RESTORED_LOG_START, Record, Recovered, RecoveryState};
use crate::rng::Rng;
use crate::{Blob, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, Term, WriteId};

/// What does not change while a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The leader's interval between heartbeats.
    pub heartbeat: Duration,
    /// A voter that has not heard a leader for this long, up to twice as long, campaigns.
    pub election_timeout: Duration,
    /// The seed of all randomness in this machine.
    pub seed: u64,
    /// Entry bytes one append message may carry; one entry always fits.
    pub append_bytes_max: u64,
    /// The most append messages that may be sent to one follower and not answered yet.
    pub inflight_messages_max: u64,
    /// The most entry bytes that may be sent to one follower and not answered yet.
    pub inflight_bytes_max: u64,
    /// Entries kept behind the applied index for followers that lag, before they need a snapshot.
    pub catchup_entries: u64,
    /// Bytes of entries kept in memory behind the applied index. Two kinds of entries are kept beyond that: those that
    /// are not durable in the applied state yet, and those that a follower needs after the snapshot it is receiving.
    pub catchup_bytes: u64,
    /// The highest feature level that this member supports. Consensus only reports it to the leader.
    pub feature_level_max: FeatureLevel,
}

/// A member that followed this one when it sent its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Who.
    pub member: NodeId,
    /// The incarnation of its disk, in state Normal.
    pub incarnation: Incarnation,
    /// Its term at that time.
    pub term: Term,
}

/// Everything that can happen to consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// `message` arrived from a peer: late, twice or out of order, but never altered.
    Receive {
        /// The sender.
        from: NodeId,
        /// What it sent.
        message: Message,
    },
    /// A peer opened a stream to this member. Only a member that is bootstrapping uses it: a peer that it does not know
    /// shows that the cluster is not new.
    PeerConnected {
        /// The peer.
        from: NodeId,
    },
    /// Replicate these commands, in order. Answered by [`Output::Rejected`] unless this member is a leader that takes
    /// proposals.
    Propose {
        /// Encoded [`crate::command::Envelope`]s.
        commands: Vec<Blob>,
    },
    /// Confirm that this member still leads; answered by [`Output::ReadReady`] or [`Output::ReadLost`].
    ReadIndex {
        /// The caller's number for the request.
        read: u64,
    },
    /// The same for a follower that has just asked.
    FollowersReadIndex {
        /// The caller's number for the request.
        read: u64,
        /// Who asked.
        follower: Follower,
    },
    /// Change the configuration to this one, step by step, as long as this member leads. Ignored unless it does.
    SetMembership(TargetMembership),
    /// Transfer leadership to `to`, or to the most up-to-date voter if that is `None`. Ignored unless this member
    /// leads. (Raft thesis §3.10)
    Transfer {
        /// The next leader.
        to: Option<NodeId>,
    },
    /// All writes up to and including `write` are on stable storage.
    Persisted {
        /// The latest of them.
        write: WriteId,
    },
    /// Everything up to `index` was applied. With [`Config::catchup_entries`] it bounds how much log is kept.
    Applied {
        /// The applied index.
        index: LogIndex,
        /// The applied index that would survive a crash now: the log is never cut above it.
        durable: LogIndex,
    },
    /// A snapshot from the leader is complete and durable in folder `generation`: replace the log with it.
    Install {
        /// The last index it contains.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The configuration at `index`.
        config: Configuration,
        /// Where the rows are.
        generation: Generation,
    },
    /// The follower `to` has stored `bytes` more of the snapshot that it is being sent.
    SnapshotProgress {
        /// The follower.
        to: NodeId,
        /// Bytes of rows.
        bytes: u64,
    },
    /// Sending a snapshot to `to` has ended: the follower has installed it, or it failed if `index` is `None`.
    SnapshotSent {
        /// The follower.
        to: NodeId,
        /// The last index of the snapshot that the follower has durably installed.
        index: Option<LogIndex>,
    },
    /// Nothing but time: `now` has reached [`Raft::deadline`].
    Wake,
}

/// Everything consensus can ask of the world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send, at most once, whenever convenient.
    Send {
        /// The receiver.
        to: NodeId,
        /// What to send.
        message: Message,
    },
    /// Store durably, in the order of `write`; then answer with [`Input::Persisted`].
    Persist {
        /// The write's number, ascending.
        write: WriteId,
        /// What to append to the log file.
        records: Vec<Record>,
    },
    /// These entries are committed and durable here; apply them in order. Each index comes once, without gaps.
    Commit {
        /// What to apply.
        entries: Vec<Entry>,
    },
    /// [`Record::Snapshot`] is durable: from now on the applied state is the one in folder `generation`.
    Restore {
        /// The snapshot's last index.
        index: LogIndex,
        /// Where the rows are.
        generation: Generation,
    },
    /// The snapshot of an [`Input::Install`] is not needed: folder `generation` can be deleted.
    DiscardSnapshot {
        /// The folder.
        generation: Generation,
    },
    /// This member was confirmed as the leader after `read` was asked: a read at `index` or later is linearizable.
    ReadReady {
        /// As given in [`Input::ReadIndex`].
        read: u64,
        /// What must be applied before the read.
        index: LogIndex,
    },
    /// This member does not lead, or not any more: ask the leader again.
    ReadLost {
        /// As given in [`Input::ReadIndex`].
        read: u64,
    },
    /// These proposals were not appended: they will never take effect.
    Rejected {
        /// As given in [`Input::Propose`].
        commands: Vec<Blob>,
    },
    /// `to` needs entries that the log no longer has: start sending it a snapshot.
    NeedsSnapshot {
        /// The follower.
        to: NodeId,
    },
    /// The role, the term, the known leader, the recovery state or the configuration changed.
    Changed(Status),
    /// The cluster of this restored member has begun without it, or its log lacks entries that it had acknowledged. Start
    /// the member again as if its disk had been lost.
    StartOver,
    /// The other members belong to another cluster than this member's log, although the IDs are the same: they were
    /// restored from a backup, or this member's disk has been replaced since. It must stop.
    OtherCluster {
        /// Who leads them.
        leader: NodeId,
    },
}

/// What a member does in its term. (Raft §5.1)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows. Learners and recovering members do, too.
    Follower,
    /// Asks whether an election could be won, without disturbing anyone. (Raft thesis §9.6)
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Replicates.
    Leader,
}

/// What others may know of a member's consensus state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Current term.
    pub term: Term,
    /// Role in it.
    pub role: Role,
    /// Its leader, once known.
    pub leader: Option<NodeId>,
    /// Whether this member votes and counts.
    pub recovery_state: RecoveryState,
    /// Highest committed index known.
    pub commit: LogIndex,
    /// Last index of the log, durable or not.
    pub last: LogIndex,
    /// The active configuration: the latest in the log.
    pub config: Configuration,
}

mod election;
mod former_cluster;
mod log;
mod membership;
pub mod message;
mod progress;
mod quorum;
mod read_index;
mod recovery;
mod replication;
mod rollback;
mod snapshot;

pub use membership::{TargetMembership, UNKNOWN_INCARNATION};
pub use message::{Body, Message};
pub use rollback::Rollback;

use former_cluster::LeaderCheck;
use log::Log;
use progress::Progress;
use recovery::{Bootstrap, StateChange};
use rollback::Rollbacks;

/// One member's consensus state.
#[derive(Clone, Debug)]
pub struct Raft {
    config: Config,
    identity: Identity,
    now: Instant,
    rng: Rng,
    /// The first step has been taken.
    is_started: bool,
    /// As in the last [`Output::Changed`], but with current indexes.
    status: Status,

    // Persistent state (Raft figure 2); in memory it may be ahead of the disk.
    /// Never falls.
    term: Term,
    /// Set once per term.
    vote: Option<NodeId>,
    log: Log,

    // Volatile state.
    role: Role,
    /// `applied <= emitted <= commit <= last`; never falls.
    commit: LogIndex,
    /// The last index in an [`Output::Commit`]. `emitted <= durable`, unless a restore is under way.
    emitted: LogIndex,
    /// The log is known to equal that of this term's leader up to here. `commit <= received <= last`
    received: LogIndex,
    /// The leader of `term`, if known.
    leader_id: Option<NodeId>,
    /// When the leader was last heard.
    leader_heard: Option<Instant>,
    election_deadline: Instant,
    /// Replies to our (pre-)candidacy: the voter, the incarnation of its disk, and whether it granted its vote.
    votes: BTreeMap<NodeId, (Incarnation, bool)>,
    /// Present exactly while `role` is Leader.
    leader: Option<Box<Leader>>,
    /// What a bootstrapping member knows; not used afterwards.
    bootstrap: Bootstrap,
    /// The incarnations of the members with which this one has bootstrapped.
    bootstrap_peers: BTreeMap<NodeId, Incarnation>,
    /// A change of the recovery state that is being written.
    state_change: Option<StateChange>,
    /// Leaders that the log does not name.
    leader_check: LeaderCheck,
    /// What is known of members that have lost acknowledged entries.
    rollbacks: Rollbacks,
    /// The applied state is damaged or lost: leaders are told.
    is_state_damaged: bool,
    /// See [`Raft::heartbeats_answered`].
    heartbeats_answered: u64,

    // Writes.
    /// What this step adds to the log file, as write `next_write`.
    records: Vec<Record>,
    next_write: WriteId,
    /// Writes up to this one are durable.
    persisted: WriteId,
    /// `term` or `vote` changed in this step.
    is_vote_new: bool,
    /// The write that makes `term` and `vote` durable.
    vote_write: WriteId,
    /// The commit index that was last written.
    written_commit: LogIndex,
    /// Outputs that wait for a write to be durable.
    held: Vec<(WriteId, Output)>,
}

/// What only a leader has.
#[derive(Clone, Debug)]
struct Leader {
    /// Every other member of the latest configuration, and those that were removed lately.
    peers: BTreeMap<NodeId, Progress>,
    /// Those of `peers` that were removed. Each is sent entries until the given time, so that it learns of its removal.
    removed: BTreeMap<NodeId, Instant>,
    /// The membership to bring about, until that is reached.
    target: Option<TargetMembership>,
    /// The first entry of this leadership.
    term_start: LogIndex,
    heartbeat_deadline: Instant,
    /// From then on the leader steps down unless it has heard a quorum within an election timeout.
    quorum_deadline: Instant,
    /// The last heartbeat round.
    round: u64,
    /// Rounds that reads wait for, ascending.
    rounds: VecDeque<Round>,
    /// Reads that wait for the next round to begin.
    reads: Vec<u64>,
    transfer: Option<Transfer>,
}

/// Reads that wait for one heartbeat round (or a later one) to be answered by a quorum.
#[derive(Clone, Debug)]
struct Round {
    round: u64,
    /// The commit index when it began.
    index: LogIndex,
    reads: Vec<u64>,
}

/// A leadership transfer under way; no proposals are taken meanwhile. (Raft thesis §3.10)
#[derive(Clone, Debug)]
struct Transfer {
    to: NodeId,
    /// When it is given up.
    deadline: Instant,
    /// [`Body::TimeoutNow`] was sent to it.
    is_timeout_now_sent: bool,
}

/// What every message of this member says about its sender.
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

/// How much of the leader's log a follower has, as far as the leader knows. (Raft figure 2, matchIndex)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MatchIndex {
    /// The follower.
    pub member: NodeId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// How often this leader has started over with match index 0, for another incarnation or after a rollback.
    pub resets: u64,
    /// The follower's log is durable and equal to the leader's up to here.
    pub index: LogIndex,
}

impl Raft {
    /// A member as it starts, from what its log holds. Nothing is sent before the first [`Raft::step`].
    ///
    /// `applied` is the applied index of its backend: entries up to it are not emitted again.
    ///
    /// # Panics
    /// If `recovered` has gaps, or `applied` is outside of it: the log never ends before the applied index (a member
    /// that lost its log must empty its backend, too), and never starts after it.
    #[must_use]
    pub fn new(config: Config, recovered: Recovered, applied: LogIndex, now: Instant) -> Self {
        let Recovered { identity, hard_state, start_index, start_term, config: initial, entries, .. } = recovered;
        let mut log = Log::new(start_index, start_term, initial, entries);
        log.check_deep();
        assert!(applied >= start_index, "applied {applied}, but the log starts after {start_index}");
        assert!(applied <= log.last(), "applied {applied}, but the log ends at {}", log.last());
        log.set_applied(applied);
        let HardState { term, vote, commit: written_commit } = hard_state;
        let (term, vote) = if log.last_term() > term { (log.last_term(), None) } else { (term, vote) };
        let commit = written_commit.min(log.last()).max(applied);
        // The leader of this term created the last entry, so its log has that entry and all before it. (Raft §5.3) It
        // sends nothing again that this member has acknowledged, and the commit index counts only up to `received`.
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
            leader_id: None,
            leader_heard: None,
            election_deadline: now,
            votes: BTreeMap::new(),
            leader: None,
            bootstrap: Bootstrap::default(),
            bootstrap_peers,
            state_change: None,
            leader_check: LeaderCheck::default(),
            rollbacks: Rollbacks::default(),
            is_state_damaged: false,
            heartbeats_answered: 0,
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
            raft.election_deadline = now; // There is no leader to wait for.
        }
        raft
    }

    /// Takes one input at time `now` and appends what must be done about it to `out`.
    ///
    /// Every output may be carried out at once: one that depends on a write is held back until that write is
    /// [`Input::Persisted`].
    ///
    /// # Panics
    /// If `now` runs backwards, or an invariant of consensus is broken.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        assert!(now >= self.now, "clock ran backwards: {now:?} < {:?}", self.now);
        self.now = now;
        self.is_started = true;
        self.note_peer_contact(&input); // Before `tick`: the input may have waited while this member was suspended.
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
            Input::PeerConnected { .. } | Input::Wake => {}
        }
        self.append_next_config();
        self.start_waiting_reads(out);
        self.send_ready_messages(out);
        self.step_down_if_removed(out);
        self.finish_recovery();
        self.emit_committed(out);
        self.persist_records(out);
        self.emit_status_change(out);
        self.check();
    }

    /// When [`Input::Wake`] is due at the latest.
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

    /// Role, term, leader, recovery state and indexes.
    #[must_use]
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Makes later random choices, such as election timeouts, depend on `number`, too. For simulations.
    pub fn reseed(&mut self, number: u64) {
        self.rng = self.rng.split(number);
    }

    /// Who this member is.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The last index on stable storage.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.log.durable()
    }

    /// Whether this member is a learner, according to its log.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.log.config().learners.contains_key(&self.id())
    }

    /// How many heartbeats this member has answered since it started: each answer says what it has stored.
    #[must_use]
    pub fn heartbeats_answered(&self) -> u64 {
        self.heartbeats_answered
    }

    /// The match index of each follower, for checkers. Nothing unless this member leads.
    pub fn match_indexes(&self) -> impl Iterator<Item = MatchIndex> {
        let peers = self.leader.iter().flat_map(|leader| &leader.peers);
        peers.map(|(id, progress)| MatchIndex {
            member: *id,
            incarnation: progress.incarnation,
            resets: progress.resets,
            index: progress.matched,
        })
    }

    /// The log starts after this index. A follower that lacks entries up to it needs a snapshot.
    #[must_use]
    pub fn log_start(&self) -> LogIndex {
        self.log.start()
    }

    /// The entry at `index`, if it is still in memory.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.get(index)
    }

    /// The index of the latest configuration in the log.
    #[must_use]
    pub fn config_index(&self) -> LogIndex {
        self.log.config_index()
    }

    /// The configuration that is active at `index`, as a snapshot up to `index` needs it. `None` if `index` is
    /// compacted or not committed.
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

    /// Compares a message's term with ours and passes it on. (Raft §5.1)
    fn receive(&mut self, from: NodeId, message: Message, out: &mut Vec<Output>) {
        if from == self.id() || !message.is_plausible() {
            return;
        }
        match message.body {
            Body::BootstrapQuery => return self.on_bootstrap_query(from, message.incarnation, out),
            Body::BootstrapReply { .. } => return self.on_bootstrap_reply(from, &message, out),
            _ if self.recovery_state() == RecoveryState::Bootstrapping => return,
            // A pre-vote changes no terms: a member that cannot win disturbs nobody.
            Body::PreVote { last_index, last_term } if message.is_normal => {
                return self.on_pre_vote(from, message.term, last_index, last_term, out);
            }
            // Only members in state Normal may ask for votes, grant them, or lead.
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
        if message.term > self.term {
            self.become_follower(message.term, None, out);
        }
        let is_current = message.term == self.term;
        match message.body {
            Body::PreVoteReply { campaign, granted } => {
                self.on_pre_vote_reply(from, message.incarnation, campaign, granted, out);
            }
            Body::Vote { last_index, last_term, .. } => self.on_vote(from, &message, last_index, last_term, out),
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

    /// Enters a later term. The term is durable with the write in `vote_write`.
    fn set_term(&mut self, term: Term) {
        assert!(term > self.term, "term {term} after {}", self.term);
        self.term = term;
        self.vote = None;
        self.received = self.commit;
        self.is_vote_new = true;
        self.vote_write = self.next_write;
    }

    /// Records our vote of this term. It is durable with the write in `vote_write`; until then
    /// [`Self::send_after_vote`] holds back what depends on it.
    fn record_vote(&mut self, candidate: NodeId) {
        assert!(self.vote.is_none(), "second vote in term {}", self.term);
        self.vote = Some(candidate);
        self.is_vote_new = true;
        self.vote_write = self.next_write;
    }

    /// Hands this step's records to the driver as one write. The commit index is added to it, but never causes a write.
    fn persist_records(&mut self, out: &mut Vec<Output>) {
        // Only of what is durable by now: a crash may tear off the entries behind it in this very write.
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

    /// [`Input::Persisted`]: votes, acknowledgements and entries up to `write` are durable. What waited for them is
    /// sent.
    fn persisted(&mut self, write: WriteId, out: &mut Vec<Output>) {
        assert!(write < self.next_write, "write {write} persisted, but {} was not issued", self.next_write);
        if write <= self.persisted {
            return;
        }
        self.persisted = write;
        self.log.persisted(write);
        for (after, output) in core::mem::take(&mut self.held) {
            if after <= write {
                // A request for votes is dropped if its candidacy has ended: it describes a log that may be gone.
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

    /// As the leader: sends appends to followers, and tells a transfer target that has all entries to campaign.
    fn send_ready_messages(&mut self, out: &mut Vec<Output>) {
        self.send_appends(out);
        self.send_timeout_now(out);
    }

    /// Sends a message that promises nothing, at once.
    fn send(&self, to: NodeId, body: Body, out: &mut Vec<Output>) {
        out.push(Output::Send { to, message: self.header().with(body) });
    }

    /// Sends a message that depends on our term and vote, once these are durable.
    fn send_after_vote(&mut self, to: NodeId, body: Body, out: &mut Vec<Output>) {
        self.send_after(self.vote_write, to, body, out);
    }

    /// Sends a message once `write` is durable. An acknowledgement replaces an earlier one that waits for the same
    /// write.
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
        self.hold(write, Output::Send { to, message });
    }

    fn hold(&mut self, write: WriteId, output: Output) {
        self.held.push((write, output));
    }

    /// Emits the entries that are committed, and durable here.
    fn emit_committed(&mut self, out: &mut Vec<Output>) {
        let to = self.commit.min(self.log.durable());
        if to > self.emitted {
            out.push(Output::Commit { entries: self.log.range(self.emitted.next(), to) });
            self.emitted = to;
        }
    }

    /// Updates the status, and emits it if more than its indexes changed.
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

    /// What must be true between steps. O(1).
    fn check(&self) {
        let last = self.log.last();
        assert!(self.emitted <= self.commit, "emitted {} > commit {}", self.emitted, self.commit);
        assert!(self.log.start() <= self.emitted, "start {} > emitted {}", self.log.start(), self.emitted);
        assert!(self.commit <= last, "commit {} > last {last}", self.commit);
        assert!(self.received >= self.commit || self.role == Role::Leader, "{} < {}", self.received, self.commit);
        assert!(self.received <= last, "received {} > last {last}", self.received);
        assert!(self.log.last_term() <= self.term, "last term {} > term {}", self.log.last_term(), self.term);
        assert!((self.role == Role::Leader) == self.leader.is_some(), "{:?} with the wrong state", self.role);
        let may_lead =
            self.is_promotable() || (self.role == Role::Leader && !self.log.config().voters.contains_key(&self.id()));
        assert!(self.role == Role::Follower || may_lead, "a {:?} that may not lead", self.role);
        assert!(self.vote_write < self.next_write, "the vote waits for write {}", self.vote_write);
        assert!(self.records.is_empty(), "{} records not written", self.records.len());
    }

    /// What must be true between steps, O(n): for tests and sampled simulation.
    ///
    /// # Panics
    /// If it is not.
    pub fn check_deep(&self) {
        self.check();
        self.log.check_deep();
        for (id, progress) in self.leader.iter().flat_map(|leader| &leader.peers) {
            assert!(*id != self.id(), "a leader is not its own follower");
            progress.check_deep(self.log.last());
        }
        assert!(
            self.held.iter().all(|(write, _)| *write > self.persisted),
            "an output is held although write {} is durable",
            self.persisted
        );
    }
}
