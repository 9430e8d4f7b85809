//! What the Raft of a model etcd does while it leads: replication, commits, reads and leadership transfer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::{Kind, Message};

use super::raft::{ELECTION_TICKS, Raft, Report, Role};
use super::request::MEMBERSHIP;

/// The most entries in an append. The limit stands for etcd's limit of 1 MiB.
const APPEND_ENTRIES: usize = 24;
/// The number of ticks after which a snapshot transfer counts as failed.
const SNAPSHOT_TICKS: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct Leader {
    peers: BTreeMap<u64, Progress>,
    /// The member that is to take over. Proposals are dropped meanwhile.
    transferee: Option<u64>,
    /// The last entry that may be a change of members. Another change is dropped until that entry is applied.
    pending_change: u64,
    reads: VecDeque<Read>,
    /// The number of the last read. Heartbeats carry it as their context, as in etcd 3.7.
    last_read: u64,
}

#[derive(Debug)]
struct Progress {
    matched: u64,
    next: u64,
    mode: Mode,
    /// Whether the member has answered since the last check of the quorum.
    is_active: bool,
    /// The number of the last read that the member has confirmed.
    read: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Probe { is_waiting: bool },
    Replicate,
    Snapshot { ticks: u64 },
}

#[derive(Debug)]
struct Read {
    number: u64,
    arrived: u64,
    reply: Message,
}

impl Raft {
    fn state(&mut self) -> &mut Leader {
        match &mut self.role {
            Role::Leader(leader) => leader,
            role => unreachable!("a member in role {role:?} acts as the leader"),
        }
    }

    fn peer_ids(&mut self) -> Vec<u64> {
        self.state().peers.keys().copied().collect()
    }

    pub(super) fn become_leader(&mut self) {
        (self.leader, self.elapsed) = (self.id, 0);
        self.role = Role::Leader(Box::new(Leader { pending_change: self.log.last(), ..Leader::default() }));
        self.reports.push(Report::Elected);
        self.configure(self.voters.clone(), self.learners.clone());
        self.create(RawEntry::default());
    }

    /// Adopts the configuration of the applied state.
    pub(super) fn configure(&mut self, voters: BTreeSet<u64>, learners: BTreeSet<u64>) {
        (self.voters, self.learners) = (voters, learners);
        let Role::Leader(leader) = &mut self.role else { return };
        let others: BTreeSet<u64> = self.voters.union(&self.learners).copied().filter(|id| *id != self.id).collect();
        leader.peers.retain(|id, _| others.contains(id));
        leader.transferee.take_if(|id| !self.voters.contains(id));
        let (next, mode) = (self.log.last() + 1, Mode::Probe { is_waiting: false });
        for id in others {
            leader.peers.entry(id).or_insert(Progress { matched: 0, next, mode, is_active: true, read: 0 });
        }
        self.advance_commit();
    }

    pub(super) fn tick_leader(&mut self) {
        if self.elapsed >= ELECTION_TICKS {
            self.elapsed = 0;
            let leader = self.state();
            leader.transferee = None;
            let was_active = |(id, peer): (&u64, &mut Progress)| std::mem::take(&mut peer.is_active).then_some(*id);
            let active: BTreeSet<u64> = leader.peers.iter_mut().filter_map(was_active).collect();
            if !self.is_quorum(|id| id == self.id || active.contains(&id)) {
                return self.become_follower(self.term, 0);
            }
        }
        for peer in self.state().peers.values_mut() {
            peer.mode = match peer.mode {
                Mode::Snapshot { ticks: SNAPSHOT_TICKS } => Mode::Probe { is_waiting: false },
                Mode::Snapshot { ticks } => Mode::Snapshot { ticks: ticks + 1 },
                mode => mode,
            };
        }
        self.send_heartbeats();
    }

    pub(super) fn step_leader(&mut self, message: Message) {
        let (from, commit) = (message.from, self.commit);
        match message.kind() {
            Kind::Propose if self.state().transferee.is_none() => {
                message.entries.into_iter().for_each(|entry| self.create(entry));
            }
            // etcd holds an earlier read until it has committed in its term. The model drops it.
            Kind::ReadIndex if self.log.term(commit) == Some(self.term) => {
                let reply =
                    Message { index: commit, entries: message.entries, ..self.message(Kind::ReadIndexReply, from) };
                let (arrived, leader) = (self.now, self.state());
                leader.last_read += 1;
                leader.reads.push_back(Read { number: leader.last_read, arrived, reply });
                self.send_heartbeats();
            }
            _ if !self.state().peers.contains_key(&from) => {}
            Kind::AppendReply => self.append_answered(&message),
            Kind::HeartbeatReply => self.heartbeat_answered(&message),
            Kind::TransferLeader if self.voters.contains(&from) && self.state().transferee != Some(from) => {
                (self.elapsed, self.state().transferee) = (0, Some(from));
                self.hand_over_if_ready(from);
            }
            _ => {}
        }
    }

    /// Appends a proposed entry, and sends it before it is on this member's disk.
    fn create(&mut self, mut entry: RawEntry) {
        let (index, applied) = (self.log.last() + 1, self.applied);
        if entry.kind == MEMBERSHIP {
            match &mut self.state().pending_change {
                pending if *pending > applied => entry = RawEntry::default(),
                pending => *pending = index,
            }
        }
        let entry = RawEntry { term: self.term, index, ..entry };
        self.reports.push(Report::Created(entry.clone()));
        self.merge(entry);
        self.peer_ids().into_iter().for_each(|to| self.send_append(to));
    }

    fn send_heartbeats(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let context = leader.reads.back().map(|read| Bytes::copy_from_slice(&read.number.to_le_bytes()));
        for (to, peer) in &leader.peers {
            let (commit, context) = (self.commit.min(peer.matched), context.clone().unwrap_or_default());
            let heartbeat = Message { commit, context, ..self.message(Kind::Heartbeat, *to) };
            self.messages.push(heartbeat);
        }
    }

    /// Sends the next entries, an empty append with the commit index, or a snapshot, which the process completes.
    fn send_append(&mut self, to: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        let peer = leader.peers.get_mut(&to).expect("the caller names a peer");
        if matches!(peer.mode, Mode::Probe { is_waiting: true } | Mode::Snapshot { .. }) {
            return;
        }
        let index = peer.next - 1;
        let Some(log_term) = self.log.term(index) else {
            if peer.is_active {
                peer.mode = Mode::Snapshot { ticks: 0 };
                self.messages.push(Message::new(Kind::Snapshot, self.id, to, self.term));
            }
            return;
        };
        let entries: Vec<RawEntry> = self.log.tail(peer.next).take(APPEND_ENTRIES).cloned().collect();
        match peer.mode {
            Mode::Replicate => peer.next += entries.len() as u64,
            _ => peer.mode = Mode::Probe { is_waiting: true },
        }
        let append = Message { index, log_term, entries, commit: self.commit, ..self.message(Kind::Append, to) };
        self.messages.push(append);
    }

    fn append_answered(&mut self, reply: &Message) {
        let (from, last) = (reply.from, self.log.last());
        if !reply.reject && reply.index > last {
            return self.reports.push(Report::Panic(format!("{from:?} acknowledges {} of {last}", reply.index)));
        }
        let hint = match reply.log_term {
            0 => reply.reject_hint,
            term => self.log.find_by_term(reply.reject_hint, term),
        };
        let peer = self.state().peers.get_mut(&from).expect("the caller has checked");
        peer.is_active = true;
        if reply.reject {
            peer.next = match peer.mode {
                Mode::Replicate if reply.index > peer.matched => peer.matched + 1,
                Mode::Probe { .. } if reply.index + 1 == peer.next => reply.index.min(hint + 1).max(peer.matched + 1),
                _ => return,
            };
            peer.mode = Mode::Probe { is_waiting: false };
            self.send_append(from);
        } else if reply.index > peer.matched
            || (reply.index == peer.matched && reply.index > 0 && peer.mode != Mode::Replicate)
        {
            peer.next = if peer.mode == Mode::Replicate { peer.next.max(reply.index + 1) } else { reply.index + 1 };
            (peer.matched, peer.mode) = (reply.index, Mode::Replicate);
            if peer.next <= last {
                self.send_append(from);
            }
            self.advance_commit();
            self.hand_over_if_ready(from);
        }
    }

    fn heartbeat_answered(&mut self, reply: &Message) {
        let last = self.log.last();
        let peer = self.state().peers.get_mut(&reply.from).expect("the caller has checked");
        peer.is_active = true;
        peer.read = peer.read.max(reply.context[..].try_into().map_or(0, u64::from_le_bytes));
        if let Mode::Probe { is_waiting } = &mut peer.mode {
            *is_waiting = false;
        }
        if peer.matched < last || peer.mode != Mode::Replicate {
            self.send_append(reply.from);
        }
        while let Role::Leader(leader) = &self.role
            && let Some(read) = leader.reads.front()
            && self.is_quorum(|id| leader.peers.get(&id).is_none_or(|peer| peer.read >= read.number))
        {
            let read = self.state().reads.pop_front().expect("it was just seen");
            self.reports.push(Report::ReadConfirmed(read.arrived));
            self.messages.push(read.reply);
        }
    }

    /// Commits the entries that a quorum has on disk, if this member leads and the last one is of its term.
    pub(super) fn advance_commit(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let matched = |id| leader.peers.get(&id).map_or(self.durable, |peer| peer.matched);
        let is_stored = |index: &u64| self.is_quorum(|id| matched(id) >= *index);
        let stored = self.voters.iter().map(|id| matched(*id)).filter(is_stored).max();
        if let Some(index) = stored.filter(|index| *index > self.commit && self.log.term(*index) == Some(self.term)) {
            self.commit = index;
            self.peer_ids().into_iter().for_each(|to| self.send_append(to));
        }
    }

    fn hand_over_if_ready(&mut self, to: u64) {
        let (last, leader) = (self.log.last(), self.state());
        if leader.transferee == Some(to) && leader.peers[&to].matched == last {
            self.messages.push(self.message(Kind::TimeoutNow, to));
        }
    }
}
