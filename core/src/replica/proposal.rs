//! Proposals: numbering them, holding them until the leader takes them, forwarding them, and matching results to them.
//!
//! A proposal of a client is proposed again to every new leader until its result is known: the leader before may have
//! lost it. The store applies each number once.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::{Config, Output, PeerMessage, Replica, raft};
use crate::auth::Author;
use crate::command::{Command, Envelope, Origin};
use crate::error::Error;
use crate::format::codec;
use crate::request::Lease;
use crate::rng::Rng;
use crate::{Blob, Incarnation, Instant, LeaseId, NodeId, RequestId, Ttl};

/// The largest TTL, in seconds. (etcd)
const LEASE_TTL_MAX: Ttl = Ttl(9_000_000_000);

/// Members that receive a forwarded proposal and do not lead (any more) pass it on at most this often.
const HOPS_MAX: u8 = 2;

/// A batch of so many commands is proposed although the one before is not committed yet.
const BATCH_COMMANDS: usize = 1024;
/// So is one of so many bytes.
const BATCH_BYTES: u64 = 8 << 20;
/// And one whose first command has waited for so long: the other members may be far away.
const BATCH_TIME: Duration = Duration::from_millis(5);

/// Limit for the bytes of proposals that clients wait for, and for those that are held. More are refused.
const WAITING_BYTES_MAX: u64 = 64 << 20;

/// Bytes of commands in one forward message; a single command always fits.
const FORWARD_BYTES_MAX: usize = 1 << 20;

/// A command that the leader has not taken yet.
#[derive(Debug)]
struct Held {
    command: Blob,
    meta: Meta,
}

/// What is known of a command beside its bytes.
#[derive(Clone, Copy, Debug)]
struct Meta {
    /// Its number, if this process proposed it.
    sequence: Option<u64>,
    /// How often it was forwarded.
    hops: u8,
}

impl Meta {
    /// Of a command that this process proposes.
    fn own(sequence: u64) -> Self {
        Self { sequence: Some(sequence), hops: 0 }
    }
}

#[derive(Debug)]
pub(super) struct Proposals {
    member: NodeId,
    boot_id: Incarnation,
    /// The number of the last proposal.
    sequence: u64,
    held_max: usize,
    /// Lease IDs are drawn from here.
    rng: Rng,
    ttl_min: Ttl,
    /// Own proposals that a client waits for, by number.
    waiting: BTreeMap<u64, (RequestId, Blob)>,
    /// The numbers of `waiting`.
    sequences: BTreeMap<RequestId, u64>,
    /// Bytes of `waiting`.
    waiting_bytes: u64,
    /// Commands for the leader, in order. They wait because it refused some, or because a batch is not committed yet.
    /// Empty while no leader is known.
    held: VecDeque<Held>,
    /// Bytes of `held`.
    held_bytes: u64,
    /// What is being proposed to consensus here; empty otherwise.
    proposing: Vec<Meta>,
    /// Consensus refused what was last proposed to it here.
    is_refused: bool,
    /// The highest of this process's numbers that was proposed to the present leader.
    last_proposed: u64,
    /// The numbers of requests that timed out: they are dropped from `held` together.
    timed_out: BTreeSet<u64>,
    /// This leader refused proposals: nothing is proposed before then.
    blocked_until: Option<Instant>,
    /// This member leads and collects a batch, until then at the latest.
    collecting_until: Option<Instant>,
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
            waiting: BTreeMap::new(),
            sequences: BTreeMap::new(),
            waiting_bytes: 0,
            held: VecDeque::new(),
            held_bytes: 0,
            proposing: Vec::new(),
            is_refused: false,
            last_proposed: 0,
            timed_out: BTreeSet::new(),
            blocked_until: None,
            collecting_until: None,
        }
    }

    /// The next proposal's number and bytes.
    fn encode(&mut self, author: Author, command: Command) -> (u64, Blob) {
        self.sequence += 1;
        let origin = Origin { member: self.member, incarnation: self.boot_id, sequence: self.sequence };
        (self.sequence, codec::encode(&Envelope { origin, command, author }))
    }

    /// Proposes something that this member itself wants, through whichever member leads. Nobody waits for the result.
    pub(super) fn propose_via_leader(&mut self, command: Command) {
        let (sequence, bytes) = self.encode(Author::Member, command);
        self.hold(bytes, Meta::own(sequence));
    }

    fn hold(&mut self, command: Blob, meta: Meta) {
        self.held_bytes += command.len() as u64;
        self.held.push_back(Held { command, meta });
    }

    /// The commands that the leader has not taken yet.
    pub(super) fn held_commands(&self) -> impl Iterator<Item = &Blob> {
        self.held.iter().map(|held| &held.command)
    }

    /// Bytes of commands in memory here, whether somebody waits for them or not.
    pub(super) fn bytes(&self) -> u64 {
        self.waiting_bytes + self.held_bytes
    }

    /// The request that `origin` answers, if it is one of this process's and still waited for.
    pub(super) fn applied(&mut self, origin: &Origin) -> Option<RequestId> {
        if origin.member != self.member || origin.incarnation != self.boot_id {
            return None;
        }
        let (id, command) = self.waiting.remove(&origin.sequence)?;
        self.waiting_bytes -= command.len() as u64;
        self.sequences.remove(&id);
        Some(id)
    }

    /// A client's request timed out: it is not proposed any more.
    pub(super) fn forget(&mut self, id: RequestId) {
        let Some(sequence) = self.sequences.remove(&id) else { return };
        if let Some((_, command)) = self.waiting.remove(&sequence) {
            self.waiting_bytes -= command.len() as u64;
        }
        if !self.held.is_empty() {
            self.timed_out.insert(sequence);
        }
    }

    /// Drops what is held of requests that timed out.
    pub(super) fn drop_timed_out(&mut self) {
        if self.timed_out.is_empty() {
            return;
        }
        let timed_out = core::mem::take(&mut self.timed_out);
        self.held.retain(|held| held.meta.sequence.is_none_or(|sequence| !timed_out.contains(&sequence)));
        self.held_bytes = self.held.iter().map(|held| held.command.len() as u64).sum();
    }

    /// Consensus refused what was just proposed to it here: `commands` wait for a leader that takes them.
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
            self.held_bytes += command.len() as u64;
            self.held.push_front(Held { command, meta: Meta { hops: meta.hops.max(1), ..meta } });
        }
    }

    /// There is a new leader, or none.
    pub(super) fn leader_changed(&mut self, leader: Option<NodeId>) {
        self.blocked_until = None;
        self.collecting_until = None;
        self.last_proposed = 0;
        self.held.clear();
        self.held_bytes = 0;
        if leader.is_some() {
            reach!(ProposalRetried if !self.waiting.is_empty());
            for (&sequence, (_, command)) in &self.waiting {
                self.held.push_back(Held { command: command.clone(), meta: Meta::own(sequence) });
            }
            self.held_bytes = self.waiting_bytes;
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        let unblocked = self.blocked_until.or(self.collecting_until);
        unblocked.filter(|_| !self.held.is_empty()).unwrap_or(Instant::FAR)
    }

    /// The next command to propose.
    ///
    /// **Invariant:** this process proposes to each leader in the order of its numbers, so they come into the log in
    /// that order unless messages are lost. The store needs that: a number far below the highest it has seen counts as
    /// applied.
    fn take(&mut self) -> Option<Held> {
        let held = self.held.pop_front()?;
        self.held_bytes -= held.command.len() as u64;
        if let Some(sequence) = held.meta.sequence {
            assert!(sequence > self.last_proposed, "proposal {sequence} comes after {}", self.last_proposed);
            self.last_proposed = sequence;
        }
        Some(held)
    }

    /// Up to [`FORWARD_BYTES_MAX`] of commands that were forwarded equally often, for one message.
    fn take_batch(&mut self) -> Option<(Vec<Blob>, u8)> {
        let hops = self.held.front()?.meta.hops;
        let (mut commands, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.held.front().filter(|held| held.meta.hops == hops) {
            bytes += next.command.len();
            if bytes > FORWARD_BYTES_MAX && !commands.is_empty() {
                break;
            }
            commands.extend(self.take().map(|held| held.command));
        }
        Some((commands, hops))
    }

    /// No more may be held.
    fn is_full(&self) -> bool {
        self.held.len() >= self.held_max || self.held_bytes >= WAITING_BYTES_MAX
    }

    fn lease_id(&mut self) -> LeaseId {
        // As in etcd: 15 bits of the member's ID, then 48 that the member chooses; never 0, never negative.
        let member = i64::try_from(self.member.0 & 0x7fff).expect("15 bits");
        let own = i64::try_from(self.rng.next_u64() >> 16).expect("48 bits");
        LeaseId((member << 48 | own).max(1))
    }
}

/// The least TTL, in whole seconds: a lease must outlive an election. (etcd: ceil of 1.5 election timeouts)
#[must_use]
pub fn ttl_min(election_timeout: Duration) -> Ttl {
    let milliseconds = election_timeout.as_millis() * 3 / 2;
    Ttl(i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX))
}

impl Replica {
    /// Proposes a client's command, or refuses it.
    pub(super) fn propose(&mut self, id: RequestId, author: Author, mut command: Command, out: &mut Vec<Output>) {
        if let Command::LeaseGrant(lease) = &mut command {
            if lease.ttl > LEASE_TTL_MAX {
                return self.respond(id, Err(Error::LeaseTtlTooLarge), out);
            }
            *lease = self.complete_lease(*lease);
        }
        if let Err(error) = self.level.check(&command) {
            return self.respond(id, Err(error), out);
        }
        let lag = self.raft.status().commit.0 - self.applied.0;
        let is_full = self.proposals.is_full() || self.proposals.waiting_bytes >= WAITING_BYTES_MAX;
        if lag > self.config.apply_lag_max || is_full {
            return self.respond(id, Err(Error::TooManyRequests), out);
        }
        let (sequence, bytes) = self.proposals.encode(author, command);
        if let Err(error) = self.level.check_encoded(&bytes) {
            return self.respond(id, Err(error), out);
        }
        self.proposals.waiting_bytes += bytes.len() as u64;
        self.proposals.waiting.insert(sequence, (id, bytes.clone()));
        self.proposals.sequences.insert(id, sequence);
        // Without a leader it is enough to wait: all of `waiting` is proposed to the next one.
        if self.status.leader.is_some() {
            self.proposals.hold(bytes, Meta::own(sequence));
        }
    }

    fn complete_lease(&mut self, lease: Lease) -> Lease {
        let id = if lease.id == LeaseId(0) { self.proposals.lease_id() } else { lease.id };
        Lease { id, ttl: lease.ttl.max(self.proposals.ttl_min) }
    }

    /// Proposes something that this leader itself wants: after all that is held, and only to its own log, so it is
    /// never forwarded. False if it was refused: then it will never take effect.
    pub(super) fn propose_here(&mut self, command: Command, out: &mut Vec<Output>) -> bool {
        assert!(self.leads(), "only a leader proposes for itself");
        if self.level.check(&command).is_err() {
            return false;
        }
        let (sequence, bytes) = self.proposals.encode(Author::Member, command);
        self.proposals.hold(bytes, Meta::own(sequence));
        self.propose_held(out);
        // If it was refused, it is held again, as the last; unless this member lost leadership at the same time.
        if self.proposals.held.back().is_some_and(|held| held.meta.sequence == Some(sequence)) {
            self.proposals.held_bytes -= self.proposals.held.pop_back().map_or(0, |held| held.command.len() as u64);
        }
        !self.proposals.is_refused
    }

    /// [`PeerMessage::Forward`]
    pub(super) fn on_forward(&mut self, from: NodeId, commands: Vec<Blob>, hops: u8) {
        let is_for_another = !self.leads();
        let has_no_way = self.status.leader.is_none_or(|leader| leader == from) || hops >= HOPS_MAX;
        let held_bytes = self.proposals.held_bytes;
        let is_full = if is_for_another { self.proposals.is_full() } else { held_bytes >= WAITING_BYTES_MAX };
        if is_full || is_for_another && has_no_way {
            reach!(ForwardDropped);
            return; // Nothing happens. The member that proposed them does not learn that: its requests time out.
        }
        reach!(ForwardedAgain if is_for_another);
        for command in commands {
            self.proposals.hold(command, Meta { sequence: None, hops: hops + u8::from(is_for_another) });
        }
    }

    /// Passes held proposals to the leader, if there is one that takes them.
    ///
    /// While a batch is not committed, a leader collects the next one. Each costs a sync and several messages, whatever
    /// its size: so 64 clients have a quarter more puts done than if each batch went out as soon as the log is written.
    pub(super) fn flush_proposals(&mut self, out: &mut Vec<Output>) {
        if self.proposals.held.is_empty() {
            return;
        }
        match self.proposals.blocked_until {
            Some(until) if self.now < until => return,
            _ => self.proposals.blocked_until = None,
        }
        if self.leads() {
            let raft = self.raft.status();
            let is_small = self.proposals.held.len() < BATCH_COMMANDS && self.proposals.held_bytes < BATCH_BYTES;
            if raft.commit < raft.last && is_small {
                let until = *self.proposals.collecting_until.get_or_insert(self.now + BATCH_TIME);
                reach!(BatchTimeOver if self.now >= until);
                if self.now < until {
                    return;
                }
            }
            self.propose_held(out);
        } else if let Some(to) = self.remote_leader() {
            while let Some((commands, hops)) = self.proposals.take_batch() {
                out.push(Output::Send { to, message: PeerMessage::Forward { commands, hops } });
            }
        }
    }

    /// Proposes all that is held to consensus here, which refuses it unless it leads.
    fn propose_held(&mut self, out: &mut Vec<Output>) {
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
