//! Proposals: sequence numbering, queueing, batching, forwarding to the leader, and matching results to client
//! requests.
//!
//! A client's proposal is resubmitted to every new leader until its result is known or the request times out, because
//! the previous leader may have lost it. This is safe because the store applies each sequence number of a process at
//! most once.
//!
//! The resubmissions end when the client cancels its call. Otherwise the write could take effect seconds later, and
//! overwrite the client's next write or take a lock that nobody releases. etcd never applies such a write.

mod awaited;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use self::awaited::Awaited;
use super::client_write::ClientWrite;
use super::feature_level::check_encoded;
use super::io::{Output, Response};
use super::queue::{Queue, WAITING_BYTES_MAX, Write};
use super::{Config, PeerMessage, Replica, raft};
use crate::auth::Author;
use crate::command::{Command, Origin, Outcome};
use crate::error::Error;
use crate::format::codec;
use crate::knob::Knob;
use crate::load::Load;
use crate::operation::{Operation, OperationResult, Proposal, Provenance};
use crate::request::Lease;
use crate::rng::Rng;
use crate::{Blob, BootId, Instant, LeaseId, LogIndex, NodeId, RequestId, Ttl};

/// The maximum lease TTL, in seconds. (etcd)
const LEASE_TTL_MAX: Ttl = Ttl(9_000_000_000);

/// The maximum number of times that a forwarded proposal is relayed by members that are not the leader.
const HOPS_MAX: u8 = 2;

/// A batch of this many commands is proposed without waiting for the previous batch to commit.
const BATCH_COMMANDS: usize = 1024;
/// A batch of this many bytes is proposed without waiting for the previous batch to commit.
const BATCH_BYTES: u64 = 8 << 20;
/// The maximum time that a batch waits for the previous batch to commit. The limit matters when the round trip to the
/// other members is long.
const BATCH_TIME: Duration = Duration::from_millis(5);
/// This many bytes of commands add as much to the [`Load`] as one more command.
const LOAD_BYTES: usize = 8 << 10;

/// Commands of at most [`SMALL_COMMAND_BYTES`] may exceed [`WAITING_BYTES_MAX`] by this many bytes, so that a flood of
/// large commands does not get them rejected.
const SMALL_RESERVE_BYTES: u64 = 16 << 20;
/// The maximum size of a command that may use [`SMALL_RESERVE_BYTES`].
const SMALL_COMMAND_BYTES: usize = 16 << 10;

/// The maximum total size of the commands in one [`PeerMessage::Forward`]. A larger command is sent in a message of its
/// own.
const FORWARD_BYTES_MAX: usize = 1 << 20;

/// The number of request timeouts after which a forwarded proposal that has timed out is considered lost.
const STUCK_TIMEOUTS: u32 = 4;

/// A queued command that has not yet been passed to the leader's Raft log or forwarded to the leader.
#[derive(Clone, Debug)]
struct Held {
    command: Blob,
    meta: Meta,
}

impl Write for Held {
    fn bytes(&self) -> u64 {
        self.command.len() as u64
    }
}

/// The metadata of a queued command.
#[derive(Clone, Copy, Debug)]
struct Meta {
    /// The command's sequence number, or `None` if the command was forwarded or deferred.
    sequence: Option<u64>,
    /// The hop count to send in [`PeerMessage::Forward`] if the command is forwarded.
    hops: u8,
}

impl Meta {
    /// Returns the metadata for a command that this process proposes.
    fn own(sequence: u64) -> Self {
        Self { sequence: Some(sequence), hops: 0 }
    }
}

/// The proposals that clients are waiting for, and the queue of commands for the leader.
#[derive(Clone, Debug)]
pub(super) struct Proposals {
    member: NodeId,
    boot_id: BootId,
    /// The sequence number of the latest proposal.
    sequence: u64,
    held_max: usize,
    /// The generator for lease IDs.
    rng: Rng,
    ttl_min: Ttl,
    awaited: Awaited,
    /// The abandoned requests that were not resubmitted, until they are answered.
    pub(super) dropped: Vec<RequestId>,
    /// The queue of commands for the leader, in order. Commands stay queued between steps if Raft rejected a proposal,
    /// or if the previous batch is not yet committed. The queue is empty while no leader is known.
    held: Queue<Held>,
    /// The metadata of the commands that are being passed to the local Raft instance. It is empty outside that call.
    proposing: Vec<Meta>,
    /// Whether the local Raft instance rejected the latest batch.
    is_refused: bool,
    /// The highest sequence number that this process has submitted to the current leader.
    last_proposed: u64,
    /// The sequence numbers of timed-out requests. They are collected here so that one pass can remove them all from
    /// `held`.
    timed_out: BTreeSet<u64>,
    /// The time until which the queue is not flushed, because Raft rejected a batch.
    blocked_until: Option<Instant>,
    /// The time at which this leader must propose the batch that it is collecting.
    collecting_until: Option<Instant>,
    /// The commands that this member has recently proposed or forwarded.
    load: Load,
    /// Whether the load was heavy at this leader's latest batch, and commits were quick or the batch was full. Offers would
    /// then cost throughput, and save little time.
    pub(super) is_saturated: bool,
    /// The sequence number of a large forwarded proposal that has timed out and may still be on its way, and the time at
    /// which it is considered lost.
    stuck: Option<(u64, Instant)>,
    /// The highest sequence number of this process that has been applied.
    last_applied: u64,
}

crate::at_rest! {
    Proposals {
        temporary: dropped, held, proposing, timed_out, blocked_until, collecting_until, stuck;
        parts: awaited;
        lasting: member, boot_id, sequence, held_max, rng, ttl_min, is_refused, last_proposed, load, is_saturated,
            last_applied;
    }
}

impl Proposals {
    pub(super) fn new(member: NodeId, config: &Config) -> Self {
        Self {
            member,
            boot_id: config.boot_id,
            sequence: 0,
            held_max: config.held_max,
            rng: Rng::new(config.boot_id.0).split(member.0),
            ttl_min: ttl_min(config.raft.election_timeout),
            awaited: Awaited::default(),
            dropped: Vec::new(),
            held: Queue::default(),
            proposing: Vec::new(),
            is_refused: false,
            last_proposed: 0,
            timed_out: BTreeSet::new(),
            blocked_until: None,
            collecting_until: None,
            load: Load::default(),
            is_saturated: false,
            stuck: None,
            last_applied: 0,
        }
    }

    /// Assigns the next sequence number to an operation. Returns that number and the encoded proposal.
    fn encode(&mut self, author: Author, operation: Operation) -> (u64, Blob) {
        self.sequence += 1;
        let origin = Origin { member: self.member, boot_id: self.boot_id, sequence: self.sequence };
        (self.sequence, codec::encode(&Proposal { provenance: Provenance::Quorate(origin), operation, author }))
    }

    /// Queues a command on behalf of this member itself, to be submitted to the current leader. No client waits for the
    /// result.
    pub(super) fn propose_via_leader(&mut self, operation: impl Into<Operation>) {
        let (sequence, bytes) = self.encode(Author::Member, operation.into());
        self.hold(bytes, Meta::own(sequence));
    }

    fn hold(&mut self, command: Blob, meta: Meta) {
        self.held.push_back(Held { command, meta });
    }

    /// Queues a forwarded or deferred command for the log of this leader, and returns the index that it will get unless Raft
    /// appends a configuration first.
    pub(super) fn hold_for_log(&mut self, command: Blob, raft: &raft::Raft) -> LogIndex {
        self.hold(command, Meta { sequence: None, hops: HOPS_MAX });
        LogIndex(raft.status().last.0 + self.held.len() as u64)
    }

    /// Returns the sequence number of the latest proposal.
    pub(super) fn last_sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns the total size of the queued commands.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Returns the queued commands, in order.
    pub(super) fn held_commands(&self) -> impl Iterator<Item = &Blob> {
        self.held.iter().map(|held| &held.command)
    }

    /// Returns the total size of the waiting and the queued commands. A command that is both is counted twice.
    pub(super) fn bytes(&self) -> u64 {
        self.awaited.bytes() + self.held.bytes()
    }

    /// Removes an applied proposal and returns its client request. Returns `None` if another process proposed
    /// it, or if its client has stopped waiting.
    pub(super) fn applied(&mut self, provenance: Provenance) -> Option<RequestId> {
        let (boot_id, applied) = match provenance {
            Provenance::Quorate(origin) if origin.member == self.member => (origin.boot_id, origin.sequence),
            Provenance::ViaEtcd { boot_id, sequence } => (boot_id, sequence),
            Provenance::Quorate(_) | Provenance::Followed(_) | Provenance::Converted(_) => return None,
        };
        if boot_id != self.boot_id {
            return None;
        }
        self.last_applied = self.last_applied.max(applied);
        self.stuck.take_if(|(sequence, _)| *sequence <= applied);
        self.awaited.remove(applied)
    }

    /// Records that a snapshot has replaced entries, which may have included the stuck proposal.
    pub(super) fn results_skipped(&mut self) {
        self.stuck = None;
    }

    /// Forgets the stuck proposal once it is considered lost.
    pub(super) fn expire_stuck(&mut self, now: Instant) {
        self.stuck.take_if(|(_, until)| now >= *until);
    }

    /// Stops submitting the proposal of request `id`, because the request has timed out or was aborted.
    pub(super) fn forget(&mut self, id: RequestId) {
        let Some(sequence) = self.awaited.sequence(id) else { return };
        self.awaited.remove(sequence);
        if !self.held.is_empty() {
            self.timed_out.insert(sequence);
        }
    }

    /// Removes the commands of timed-out requests from the queue.
    pub(super) fn drop_timed_out(&mut self) {
        if self.timed_out.is_empty() {
            return;
        }
        let timed_out = core::mem::take(&mut self.timed_out);
        self.held.retain(|held| held.meta.sequence.is_none_or(|sequence| !timed_out.contains(&sequence)));
    }

    /// Returns `commands` to the front of the queue, because the local Raft instance has just rejected them. They are
    /// retried at time `retry`, or when the leader changes.
    pub(super) fn rejected(&mut self, commands: Vec<Blob>, retry: Instant) {
        reach!(ProposalRefused);
        self.blocked_until = Some(retry);
        self.is_refused = true;
        let metas = core::mem::take(&mut self.proposing);
        assert_eq!(metas.len(), commands.len(), "what was proposed is what was refused");
        if let Some(first) = metas.iter().find_map(|meta| meta.sequence) {
            self.last_proposed = first - 1;
        }
        for (command, meta) in commands.into_iter().zip(metas).rev() {
            self.held.push_front(Held { command, meta: Meta { hops: meta.hops.max(1), ..meta } });
        }
    }

    /// Resets the queue after the leader changed or was lost. If there is a leader, refills the queue with all
    /// proposals that clients are waiting for.
    pub(super) fn leader_changed(&mut self, leader: Option<NodeId>) {
        self.blocked_until = None;
        self.collecting_until = None;
        self.stuck = None;
        self.last_proposed = 0;
        self.held = Queue::default();
        for id in self.awaited.abandoned() {
            self.forget(id);
            self.dropped.push(id);
        }
        if leader.is_some() {
            reach!(ProposalRetried if !self.awaited.is_empty());
            for (sequence, command) in self.awaited.commands() {
                self.held.push_back(Held { command: command.clone(), meta: Meta::own(sequence) });
            }
        }
    }

    /// Queues all proposals that clients are waiting for again, behind the commands that other members have forwarded.
    pub(super) fn resubmit_own(&mut self, leader: Option<NodeId>) {
        let forwarded = self.held.take_all().into_iter().filter(|held| held.meta.sequence.is_none());
        self.leader_changed(leader);
        for held in forwarded.rev() {
            self.held.push_front(held);
        }
    }

    /// Empties the queue, and returns its commands.
    pub(super) fn take_held(&mut self) -> Vec<Blob> {
        self.held.take_all().into_iter().map(|held| held.command).collect()
    }

    /// Empties the queue. Returns this process's commands with a sequence number above `last`, and advances `last`.
    pub(super) fn take_own_after(&mut self, last: &mut u64) -> Vec<Blob> {
        let is_new = |held: &Held| held.meta.sequence.filter(|it| it > last).map(|it| *last = it).is_some();
        self.held.take_all().into_iter().filter(is_new).map(|held| held.command).collect()
    }

    /// Stops submitting the proposals with a sequence number up to `last`. Returns their requests.
    pub(super) fn forget_through(&mut self, last: u64) -> Vec<RequestId> {
        let requests = self.awaited.requests_through(last);
        requests.iter().for_each(|id| self.forget(*id));
        requests
    }

    pub(super) fn deadline(&self) -> Instant {
        let unblocked = self.blocked_until.or(self.collecting_until);
        unblocked.filter(|_| !self.held.is_empty()).unwrap_or(Instant::FAR)
    }

    /// Removes and returns the next queued command.
    ///
    /// **Invariant:** a process submits its proposals to each leader in sequence-number order, so they enter the log in
    /// that order unless messages are lost. The store relies on this, because it treats a sequence number far below the
    /// highest one that it has seen as already applied. A follower's own reports can overtake its clients' writes
    /// while the leader [defers](super::deferred) those, and so can a delete at a transfer. A write that the store then skips
    /// times out.
    fn take(&mut self) -> Option<Held> {
        let held = self.held.pop_front()?;
        if let Some(sequence) = held.meta.sequence {
            assert!(sequence > self.last_proposed, "proposal {sequence} comes after {}", self.last_proposed);
            self.last_proposed = sequence;
        }
        Some(held)
    }

    /// Removes and returns the commands for one [`PeerMessage::Forward`], with their common hop count. The batch ends
    /// at [`FORWARD_BYTES_MAX`], or where the hop count changes.
    fn take_batch(&mut self) -> Option<(Vec<Blob>, u8)> {
        let hops = self.held.front()?.meta.hops;
        let (mut commands, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.held.front().filter(|held| held.meta.hops == hops) {
            bytes += next.command.len();
            if bytes > Knob::ForwardBytes.or(FORWARD_BYTES_MAX) && !commands.is_empty() {
                break;
            }
            commands.extend(self.take().map(|held| held.command));
        }
        Some((commands, hops))
    }

    /// Returns the load including the queued commands.
    fn load_with_held(&self, now: Instant) -> Load {
        let mut load = self.load;
        load.add(now, self.held.len() + usize::try_from(self.held.bytes()).unwrap_or(usize::MAX) / LOAD_BYTES);
        load
    }

    /// Returns whether the queue has reached its length or size limit.
    fn is_full(&self) -> bool {
        self.held.len() >= self.held_max || self.held.bytes() >= WAITING_BYTES_MAX
    }

    /// Checks the totals in O(n) time.
    pub(super) fn check_deep(&self) {
        self.held.check_deep();
        self.awaited.check_deep();
    }

    /// Returns a new random lease ID.
    fn lease_id(&mut self) -> LeaseId {
        // As in etcd, an ID consists of 15 bits of the member ID followed by 48 bits that the member chooses. It is
        // always positive.
        let member = i64::try_from(self.member.0 & 0x7fff).expect("15 bits");
        let own = i64::try_from(self.rng.next_u64() >> 16).expect("48 bits");
        LeaseId((member << 48 | own).max(1))
    }
}

/// Returns the number of bytes by which a command of this size may exceed the memory limits.
pub(super) fn reserve(command_bytes: usize) -> u64 {
    if command_bytes <= Knob::SmallCommandBytes.or(SMALL_COMMAND_BYTES) { SMALL_RESERVE_BYTES } else { 0 }
}

/// Returns the minimum lease TTL, which is 1.5 election timeouts rounded up to whole seconds, as in etcd. A lease must
/// be long enough to survive an election.
#[must_use]
pub fn ttl_min(election_timeout: Duration) -> Ttl {
    let milliseconds = election_timeout.as_millis() * 3 / 2;
    Ttl(i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX))
}

impl Replica {
    /// Queues a client's command as a proposal, or responds with an error if the command is not allowed or a limit is
    /// reached.
    pub(super) fn propose(&mut self, id: RequestId, author: Author, mut operation: Operation, out: &mut Vec<Output>) {
        if let Err(error) = operation.validate() {
            return self.respond(id, Err(error), out);
        }
        if let Operation::V3(Command::LeaseGrant(lease)) = &mut operation {
            if lease.ttl > LEASE_TTL_MAX {
                return self.respond(id, Err(Error::LeaseTtlTooLarge), out);
            }
            *lease = self.complete_lease(*lease);
        }
        match operation.missing_level(self.level.active()) {
            Some(level) => self.park(ClientWrite::new(id, author, operation), level, out),
            None => self.admit(ClientWrite::new(id, author, operation), out),
        }
    }

    /// Queues or defers a valid write whose feature level is active, or refuses it if a limit is reached.
    pub(super) fn admit(&mut self, write: ClientWrite, out: &mut Vec<Output>) {
        if write.operation().finalizes_upgrade() {
            return self.respond(write.id(), Ok(Response::Outcome(OperationResult::V3(Outcome::Done))), out);
        }
        let lag = self.raft.status().commit.0 - self.applied.0;
        let is_stuck = self.proposals.stuck.is_some_and(|(_, until)| self.now < until)
            && write.size() > Knob::SmallCommandBytes.or(SMALL_COMMAND_BYTES);
        if is_stuck {
            self.note_failed_call(out);
        }
        if lag > self.config.apply_lag_max || is_stuck || !self.has_room_for(write.size()) {
            self.respond(write.id(), Err(Error::TooManyRequests), out);
        } else if self.is_window_full() || self.defers_own_writes() {
            self.defer_own(write);
        } else if let Some((sequence, command)) = self.number(write, out)
            && self.status.leader.is_some()
        {
            // Without a leader, the command need not be queued. All awaited proposals are queued once a leader is known.
            self.proposals.hold(command, Meta::own(sequence));
        }
    }

    /// Returns whether a client's command of this size is within the limits of the queues and of the awaited proposals.
    pub(super) fn has_room_for(&self, command_bytes: usize) -> bool {
        let Proposals { held, held_max, awaited, .. } = &self.proposals;
        let awaited_bytes = awaited.bytes() + self.deferred().bytes_of(self.member);
        held.len() < *held_max
            && held.bytes().max(awaited_bytes) < WAITING_BYTES_MAX + reserve(command_bytes)
            && !self.is_backlog_full(command_bytes)
    }

    /// Gives `write` the next sequence number, and returns that with the encoded proposal. If its client still waits, each new
    /// leader gets the proposal from now on. Refuses a proposal that the members could not decode.
    pub(super) fn number(&mut self, write: ClientWrite, out: &mut Vec<Output>) -> Option<(u64, Blob)> {
        let (id, author, operation) = write.into_parts();
        let (sequence, command) = self.proposals.encode(author, operation);
        if let Err(error) = check_encoded(&command) {
            self.respond(id, Err(error), out);
            return None;
        }
        if self.waiting.contains(id) {
            self.proposals.awaited.insert(sequence, id, command.clone());
        }
        Some((sequence, command))
    }

    /// Handles [`Input::Abandoned`](super::io::Input::Abandoned). A command that has no proposal yet, such as a membership
    /// change that waits for the leader's report, never gets one. Only a write that this leader has deferred may still commit.
    pub(super) fn abandon(&mut self, id: RequestId, out: &mut Vec<Output>) {
        if self.status.leader.is_some() && self.proposals.awaited.sequence(id).is_some() {
            self.proposals.awaited.abandon(id);
        } else if self.waiting.contains(id) {
            self.respond(id, Err(Error::Timeout), out);
            self.forget(id);
        }
    }

    /// Handles the timeout of request `id`. If it is a large forwarded proposal, further large proposals are rejected
    /// until it or a later one is applied. Otherwise retries would fill a slow link's queue until every proposal arrives too late.
    pub(super) fn note_stuck_forward(&mut self, id: RequestId) {
        let Some(sequence) = self.proposals.awaited.sequence(id) else { return };
        let is_large = self.proposals.awaited.size(sequence) > Knob::SmallCommandBytes.or(SMALL_COMMAND_BYTES);
        // If a later proposal has been applied, this one was lost and no longer occupies the link.
        let may_be_in_flight = self.proposals.last_applied < sequence && sequence <= self.proposals.last_proposed;
        if is_large && may_be_in_flight && self.remote_leader().is_some() {
            let until = self.now + self.config.request_timeout.saturating_mul(STUCK_TIMEOUTS);
            self.proposals.stuck = Some((sequence, until));
        }
    }

    /// Assigns an ID to a lease that has none, and raises its TTL to the minimum.
    fn complete_lease(&mut self, lease: Lease) -> Lease {
        let id = if lease.id == LeaseId(0) { self.proposals.lease_id() } else { lease.id };
        Lease { id, ttl: lease.ttl.max(self.proposals.ttl_min) }
    }

    /// Proposes a command on behalf of this leader itself, after all queued commands. The command goes only to this
    /// member's own log and is never forwarded.
    ///
    /// Returns false if the command was rejected, in which case it will never take effect.
    pub(super) fn propose_here(&mut self, operation: impl Into<Operation>, out: &mut Vec<Output>) -> bool {
        assert!(self.leads(), "only a leader proposes for itself");
        let operation = operation.into();
        if operation.level() > self.level.active() || self.follows_etcd() {
            return false;
        }
        let (sequence, bytes) = self.proposals.encode(Author::Member, operation);
        self.proposals.hold(bytes, Meta::own(sequence));
        self.propose_held(out);
        // A rejected command is back in the queue, and must not be retried.
        self.proposals.held.retain(|held| held.meta.sequence != Some(sequence));
        !self.proposals.is_refused
    }

    /// Handles [`PeerMessage::Forward`] by queueing the commands. Drops them if the queue or the log is full, or if this
    /// member is not the leader and cannot relay them.
    pub(super) fn on_forward(&mut self, from: NodeId, commands: Vec<Blob>, hops: u8) {
        let is_for_another = !self.leads();
        let has_no_way = self.status.leader.is_none_or(|leader| leader == from) || hops >= HOPS_MAX;
        let held_bytes = self.proposals.held.bytes();
        let is_full = if is_for_another { self.proposals.is_full() } else { held_bytes >= WAITING_BYTES_MAX };
        if is_full || is_for_another && has_no_way {
            reach!(ForwardDropped);
            return; // The proposer is not notified, so its requests time out unless it resubmits them.
        }
        reach!(ForwardedAgain if is_for_another);
        for command in commands {
            if is_for_another {
                self.proposals.hold(command, Meta { sequence: None, hops: hops + 1 });
            } else if !self.is_backlog_full(command.len()) {
                self.admit_forwarded(command);
            }
        }
    }

    /// Proposes the queued commands if this member is the leader, or forwards them to the leader.
    ///
    /// Under a heavy load, a leader collects the next batch while the previous batch is uncommitted, because every batch
    /// costs a disk sync and several messages regardless of its size. With 64 clients, this gives 25% more put throughput
    /// than proposing a batch as soon as the log write finishes.
    pub(super) fn flush_proposals(&mut self, out: &mut Vec<Output>) {
        if self.proposals.held.is_empty() || self.follows_etcd() {
            return;
        }
        match self.proposals.blocked_until {
            Some(until) if self.now < until => return,
            _ => self.proposals.blocked_until = None,
        }
        if self.leads() {
            let raft = self.raft.status();
            let is_small = self.proposals.held.len() < Knob::BatchCommands.or(BATCH_COMMANDS)
                && self.proposals.held.bytes() < BATCH_BYTES;
            let is_heavy = !self.proposals.load_with_held(self.now).is_light(self.now);
            let collects = raft.commit < raft.last && is_small && is_heavy;
            if collects {
                let until = *self.proposals.collecting_until.get_or_insert(self.now + BATCH_TIME);
                reach!(BatchTimeOver if self.now >= until);
                if self.now < until {
                    return;
                }
            }
            self.proposals.is_saturated = is_heavy && !collects;
            self.propose_held(out);
        } else if let Some(to) = self.remote_leader() {
            self.proposals.load = self.proposals.load_with_held(self.now);
            while let Some((commands, hops)) = self.proposals.take_batch() {
                out.push(Output::Send { to, message: PeerMessage::Forward { commands, hops } });
            }
        }
    }

    /// Returns whether the driver should pass commands in even during a log write, because this member is a lightly
    /// loaded follower.
    #[must_use]
    pub fn forwards_at_once(&self) -> bool {
        self.remote_leader().is_some() && self.proposals.load.is_light(self.now)
    }

    /// Passes all queued commands to the local Raft instance, which rejects them unless it is the leader.
    pub(super) fn propose_held(&mut self, out: &mut Vec<Output>) {
        self.proposals.load = self.proposals.load_with_held(self.now);
        let mut commands = Vec::with_capacity(self.proposals.held.len());
        while let Some(held) = self.proposals.take() {
            self.proposals.proposing.push(held.meta);
            commands.push(held.command);
        }
        self.proposals.is_refused = false;
        self.proposals.collecting_until = None;
        self.consensus(raft::Input::Propose { commands }, out);
        self.proposals.proposing.clear();
    }
}
