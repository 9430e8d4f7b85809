//! A member whose index has outgrown its memory is short of room, and [steps aside](super::space) as for a full disk.
//! Three things differ:
//!
//! - The member returns through a snapshot, once the leader's index would fit. The log would first make it build all the
//!   history that the leader has compacted since.
//! - It refuses a snapshot whose index would not fit, because it could not start with that state.
//! - If the voters with enough memory cannot form a quorum, the leader raises the NOSPACE alarm. A voter that is only
//!   unreachable does not count as short, because the alarm would outlast its absence.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

pub use super::index_size::{IndexMessage, IndexUsage};
use super::io::Output;
use super::{ExtensionMessage, Replica};
use crate::command::Command;
use crate::request::{Alarm, AlarmKind};
use crate::{Instant, NodeId};

/// The size of a smaller index is not announced with a snapshot. It fits on any member, and earlier releases log a
/// warning for the message.
const ANNOUNCED_BYTES_MIN: u64 = 4 << 20;

/// This member's knowledge of its own index and of the others.
#[derive(Clone, Debug, Default)]
pub(super) struct Memory {
    index: Option<IndexUsage>,
    is_exceeded: bool,
    /// Whether the member needs a snapshot that is too large.
    pub(super) refuses_snapshot: bool,
    /// Whether the leader's index is about as large as this member's limit.
    is_leader_near: bool,
    /// Whether the member takes a snapshot although it has stepped aside.
    pub(super) wants_snapshot: bool,
    /// The latest message of each other member, and its expiry.
    heard: BTreeMap<NodeId, (IndexMessage, Instant)>,
    next_report: Instant,
    next_alarm: Instant,
}

impl Memory {
    pub(super) fn measured(&mut self, index: IndexUsage) {
        self.index = Some(index);
        self.is_exceeded = index.bytes > index.limit_bytes - if self.is_exceeded { self.slack() } else { 0 };
    }

    /// Returns the amount by which the index may pass its limit, and by which it must fall below it to end a shortage.
    fn slack(&self) -> u64 {
        self.index.map_or(0, |index| index.limit_bytes / 16)
    }

    pub(super) fn is_short(&self) -> bool {
        self.is_exceeded || self.refuses_snapshot
    }

    /// Returns whether the member must not wait for its clients before it stops taking entries.
    pub(super) fn is_urgent(&self) -> bool {
        self.refuses_snapshot || self.index.is_some_and(|it| it.bytes.saturating_sub(it.limit_bytes) > self.slack())
    }

    /// Returns whether a short member can help a cluster without room, given the logical sizes of its own store and
    /// of the leader's. An index grows by at most about as much as its store.
    pub(super) fn can_follow(&self, own_bytes: u64, leader_bytes: u64) -> bool {
        // A leader with the same state sends no snapshot.
        let needs_snapshot = self.refuses_snapshot || self.wants_snapshot && own_bytes != leader_bytes;
        !needs_snapshot && (self.is_leader_near || leader_bytes.saturating_sub(own_bytes) <= self.slack())
    }

    /// Returns whether `member` has recently sent `message`.
    pub(super) fn has_heard(&self, member: NodeId, message: IndexMessage) -> bool {
        self.heard.get(&member).is_some_and(|(heard, _)| *heard == message)
    }
}

impl Replica {
    /// Handles [`ExtensionMessage::Index`].
    pub(super) fn on_index_message(&mut self, from: NodeId, message: IndexMessage, out: &mut Vec<Output>) {
        let expiry = self.now + self.space_ttl();
        self.space.memory.heard.insert(from, (message, expiry));
        let Some(matched) = self.raft.match_index(from).filter(|_| !matches!(message, IndexMessage::Size(_))) else {
            return;
        };
        self.send_index_size(from, 0, out);
        if message == IndexMessage::WantSnapshot && self.raft.is_paused(from) && matched < self.applied {
            self.send_snapshot(from, out);
        }
    }

    /// Tells the receiver of a snapshot how much memory it will need.
    pub(super) fn announce_index(&self, to: NodeId, out: &mut Vec<Output>) {
        self.send_index_size(to, ANNOUNCED_BYTES_MIN, out);
    }

    fn send_index_size(&self, to: NodeId, bytes_min: u64, out: &mut Vec<Output>) {
        if let Some(index) = self.space.memory.index.filter(|index| index.bytes >= bytes_min) {
            out.push(Output::SendExtension { to, message: ExtensionMessage::Index(IndexMessage::Size(index.bytes)) });
        }
    }

    /// Acts on the latest measurement and messages.
    pub(super) fn run_memory(&mut self, out: &mut Vec<Output>) {
        let (memory, now) = (&mut self.space.memory, self.now);
        let is_involved = memory.is_short() || memory.wants_snapshot || !memory.heard.is_empty();
        let Some(index) = memory.index.filter(|_| is_involved) else { return };
        memory.heard.retain(|_, (_, expiry)| now < *expiry);
        if self.leads() { self.lead_memory(index, out) } else { self.follow_memory(index, out) }
    }

    /// Raises the NOSPACE alarm if the index is too large for every possible quorum.
    fn lead_memory(&mut self, index: IndexUsage, out: &mut Vec<Output>) {
        (self.space.memory.refuses_snapshot, self.space.memory.wants_snapshot) = (false, false);
        let (space, voters) = (&self.space, &self.status.config.voters);
        let is_short = |id: &&NodeId| match **id == self.member {
            true => space.memory.is_exceeded,
            false => space.has_reported(**id) && space.memory.has_heard(**id, IndexMessage::TooLarge),
        };
        let mut short = voters.keys().filter(is_short);
        let lacks_quorum = 2 * short.clone().count() >= voters.len();
        let Some(&member) = short.next().filter(|_| lacks_quorum) else { return };
        // An operator may clear the alarm right after a compaction, before the measurements show its effect.
        let is_pending = self.is_alarmed(AlarmKind::NoSpace) || index.is_compacting;
        let is_due = !is_pending && self.now >= space.memory.next_alarm;
        if is_pending || is_due {
            self.space.memory.next_alarm = self.now + self.space_ttl();
        }
        if is_due {
            self.propose_here(Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member }), out);
        }
    }

    /// Compares the leader's index with this member's limit, and reports a shortage.
    fn follow_memory(&mut self, index: IndexUsage, out: &mut Vec<Output>) {
        let Some(to) = self.remote_leader().filter(|_| !self.follows_etcd()) else { return };
        let may_ask = self.space.is_dropping && !self.space.lacks_disk() && !index.is_compacting;
        let (is_receiving, memory) = (self.receiver.is_some(), &mut self.space.memory);
        let (fits, overflows) = match memory.heard.get(&to) {
            Some((IndexMessage::Size(bytes), _)) => (
                *bytes <= index.limit_bytes - memory.slack(),
                bytes.saturating_sub(index.limit_bytes) > 2 * memory.slack(),
            ),
            _ => (false, false),
        };
        memory.is_leader_near = memory.heard.contains_key(&to) && !fits && !overflows;
        memory.refuses_snapshot = overflows && (is_receiving || memory.refuses_snapshot);
        let continues = memory.wants_snapshot && is_receiving && !overflows;
        memory.wants_snapshot = memory.is_exceeded && may_ask && (fits || continues);
        if memory.is_short() && self.now >= memory.next_report {
            memory.next_report = self.now + self.config.raft.election_timeout / 2;
            let report = match (memory.wants_snapshot, index.is_compacting) {
                (true, _) => IndexMessage::WantSnapshot,
                (false, true) => IndexMessage::Shrinking,
                (false, false) => IndexMessage::TooLarge,
            };
            out.push(Output::SendExtension { to, message: ExtensionMessage::Index(report) });
        }
    }
}
