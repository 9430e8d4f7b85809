//! A model of an etcd member: the process around its Raft, its disk and its applied state.
//!
//! The model follows etcd wherever a migration could depend on it. A leader sends entries before its own sync. Proposals
//! are not deduplicated, and followers pass them on. The leader renews leases without asking a quorum. A member exits
//! when a peer answers 410. Where a real etcd would panic, the model reports a violation.

mod clients;
mod disk;
mod leader;
mod log;
mod raft;
pub(crate) mod request;
mod state;

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use quorate_core::command::Command;
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::{Members, View};
use quorate_core::{Instant, LeaseId, NodeId, Term};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::{Kind, Message};

use self::clients::Waiting;
pub(crate) use self::disk::Disk;
use self::disk::Write;
use self::raft::{ELECTION_TICKS, Raft, Report};
use self::request::Content;
use self::state::State;
use super::counts::Count;
use super::plan::{HEARTBEAT, Program};
use super::process::{Action, Context, Input, Packet, Process};
use crate::oracles::{Oracle, Verdict};

/// The longest time that a stopping leader waits for its chosen successor. (etcd: ReqTimeout)
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(7);
/// The number of ticks between two commits of the database.
const COMMIT_TICKS: u64 = 7;

/// A running model etcd.
pub(crate) struct Etcd {
    raft: Raft,
    state: State,
    disk: Disk,
    /// The write that is being synced, and the replies that wait for it.
    syncing: Option<(Write, Vec<Message>)>,
    /// The replies that wait for the next write.
    held: Vec<Message>,
    /// The term and the vote in the last write.
    written: (u64, u64),
    /// A received snapshot that no write contains yet.
    snapshot: Option<((u64, u64), MemRows)>,
    next_tick: Instant,
    ticks: u64,
    waiting: Waiting,
    /// The time at which each lease expires. It is set once this leader has applied an entry of the given term.
    expiries: Option<(u64, BTreeMap<LeaseId, Instant>)>,
    /// The chosen successor and the time limit, while this leader is stopping.
    stopping: Option<(u64, Instant)>,
    rng: Rng,
}

impl Etcd {
    pub(crate) fn start(id: NodeId, disk: Disk, now: Instant, mut rng: Rng) -> Self {
        let state = State::load(id, disk.rows.clone());
        let raft = Raft::new(id.0, disk.hard_state, disk.log.clone(), state.store.applied().0.0, rng.split(0));
        let mut etcd = Self {
            written: (raft.term, raft.vote),
            waiting: Waiting::new(id, &mut rng),
            raft,
            state,
            disk,
            syncing: None,
            held: Vec::new(),
            snapshot: None,
            next_tick: now,
            ticks: 0,
            expiries: None,
            stopping: None,
            rng,
        };
        etcd.configure();
        etcd
    }

    /// Returns the directory after the process has ended. A write that was being synced may have reached it.
    pub(crate) fn into_disk(mut self, is_synced: bool) -> Disk {
        if let Some((write, _)) = self.syncing.filter(|_| is_synced) {
            self.disk.store(write);
        }
        self.disk
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.term
    }

    /// Returns whether this member campaigns when it has no leader, and then asks `other` for its vote.
    pub(crate) fn asks_for_vote(&self, other: NodeId) -> bool {
        self.raft.voters.contains(&self.raft.id) && self.raft.voters.contains(&other.0)
    }

    fn id(&self) -> NodeId {
        NodeId(self.raft.id)
    }

    fn members(&self) -> std::sync::Arc<Members> {
        self.state.store.members()
    }

    fn configure(&mut self) {
        let members = self.members();
        let ids = |is_learner| members.iter().filter(|it| it.is_learner == is_learner).map(|it| it.id.0).collect();
        self.raft.configure(ids(false), ids(true));
    }

    fn receive(&mut self, from: NodeId, packet: Packet, cx: &mut Context<'_>) {
        match packet {
            Packet::Gone => cx.out.push(Action::Exit),
            _ if self.members().is_removed(from) => cx.send(from, Packet::Gone),
            Packet::Etcd(bytes) => {
                let message = Message::decode(bytes).expect("the sender has encoded it");
                match message.kind() {
                    Kind::ReadIndexReply if message.term >= self.raft.term => self.waiting.read_confirmed(&message),
                    _ => self.raft.step(message),
                }
            }
            Packet::Snapshot(message, rows) => {
                self.raft.step(*message);
                if self.raft.log.start.0 > self.raft.applied {
                    self.raft.applied = self.raft.log.start.0;
                    self.snapshot = Some((self.raft.log.start, rows.clone()));
                    self.state = State::load(self.id(), rows);
                    self.configure();
                }
            }
            Packet::Ask { question, process } => self.asked(from, question, process, cx),
            Packet::Answer { question, answer, .. } => clients::renewal_answered(question, answer, cx),
            Packet::Frame(_) | Packet::Dial => {}
        }
    }

    /// Starts a graceful stop. A leader first hands over to any other voter, because it cannot tell Quorate from etcd.
    fn stop(&mut self, cx: &mut Context<'_>) {
        let others: Vec<u64> = self.raft.voters.iter().copied().filter(|id| *id != self.raft.id).collect();
        if !self.raft.leads() || others.is_empty() {
            self.stopping = Some((self.raft.leader, cx.local));
        } else if self.stopping.is_none() {
            let successor = others[self.rng.below(others.len() as u64) as usize];
            self.stopping = Some((successor, cx.local + HANDOVER_TIMEOUT));
            self.raft.step(Message::new(Kind::TransferLeader, successor, self.raft.id, 0));
        }
    }

    fn tick(&mut self, cx: &mut Context<'_>) {
        (self.next_tick, self.ticks) = (cx.local + HEARTBEAT, self.ticks + 1);
        self.raft.tick();
        self.expire_leases(cx.local);
        if self.ticks.is_multiple_of(COMMIT_TICKS) {
            self.commit_database(cx.plan.etcd_kept_entries);
        }
        if self.ticks % ELECTION_TICKS == 1 {
            self.publish();
            let members = self.members();
            members.iter().filter(|it| it.id != self.id()).for_each(|it| cx.send(it.id, Packet::Dial));
        }
    }

    /// Makes the applied state durable, and keeps only `kept` entries before it in the log.
    fn commit_database(&mut self, kept: u64) {
        if self.raft.applied <= self.raft.durable {
            self.disk.rows = self.state.rows.clone();
            let through = self.raft.applied.saturating_sub(kept);
            self.disk.log.compact(through);
            self.raft.log.compact(through);
        }
    }

    fn has_unwritten(&self) -> bool {
        let raft = &self.raft;
        raft.unwritten <= raft.log.last() || self.written != (raft.term, raft.vote) || self.snapshot.is_some()
    }

    /// Passes Raft's reports to the oracles, and sends its messages. Votes and acknowledgements wait for the disk.
    fn flush(&mut self, cx: &mut Context<'_>) -> Verdict {
        let (id, term) = (self.id(), Term(self.raft.term));
        for report in std::mem::take(&mut self.raft.reports) {
            match report {
                Report::Elected => {
                    let log = &self.raft.log;
                    let holds = |index, term| index <= log.start.0 || log.term(index) == Some(term);
                    cx.oracles.counts.add(Count::AbortedSwitches, u64::from(cx.oracles.log.is_led_by_quorate()));
                    cx.oracles.log.elected(id, Program::Etcd, term, holds)?;
                }
                Report::Created(entry) => {
                    let previous = self.raft.log.term(entry.index - 1).expect("a new entry's predecessor is kept");
                    cx.oracles.log.created(entry, previous)?;
                }
                Report::ReadConfirmed(arrived) => cx.oracles.switch.check_etcd_read(id, arrived)?,
                Report::Panic(text) => return Err(Oracle::Harm.violation(format!("etcd {id} panics: {text}"))),
            }
        }
        for message in std::mem::take(&mut self.raft.messages) {
            let is_promise = matches!(message.kind(), Kind::AppendReply | Kind::Vote | Kind::VoteReply);
            match (is_promise, self.has_unwritten(), &mut self.syncing) {
                (true, true, _) => self.held.push(message),
                (true, false, Some((_, held))) => held.push(message),
                _ => self.send(message, cx)?,
            }
        }
        Ok(())
    }

    fn send(&mut self, mut message: Message, cx: &mut Context<'_>) -> Verdict {
        let to = NodeId(message.to);
        match message.kind() {
            Kind::ReadIndexReply if to == self.id() => self.waiting.read_confirmed(&message),
            // The model puts the snapshot's position in the message itself.
            Kind::Snapshot => {
                let (index, term) = self.state.store.applied();
                (message.index, message.log_term) = (index.0, term.0);
                cx.send(to, Packet::Snapshot(Box::new(message), self.state.rows.clone()));
            }
            _ => return cx.send_message(&message),
        }
        Ok(())
    }

    fn apply_entry(&mut self, entry: &RawEntry, cx: &mut Context<'_>) -> Verdict {
        let id = self.id();
        let (request, command) = match request::decode(entry).expect("the oracles have checked the new entry") {
            Content::Command(_, Command::Members(change), _)
                if !state::is_valid(&self.members(), &change, cx.plan.learners_max) =>
            {
                cx.oracles.counts.add(Count::RefusedChanges, u64::from(self.raft.leads()));
                (0, None)
            }
            Content::Command(request, command, author) => (request, Some((command, author))),
            Content::Empty | Content::V2Put | Content::Alarm => (0, None),
        };
        let mut batch = self.state.apply(entry, command);
        self.raft.applied = entry.index;
        cx.oracles.etcd_applied(cx.now, id, &batch, (&self.state.store.view(), &self.state.rows))?;
        if let Some((_, result)) = batch.applied.results.pop() {
            self.waiting.applied(request, result, cx);
        }
        self.track_leases(&batch.applied, cx.local);
        if let Some(members) = batch.applied.members {
            match members.is_removed(id) {
                true => cx.out.push(Action::Exit),
                false => self.configure(),
            }
        }
        Ok(())
    }
}

impl Process for Etcd {
    fn turn(&mut self, inputs: &mut Vec<Input>, cx: &mut Context<'_>) -> Verdict {
        for input in inputs.drain(..) {
            self.raft.now = cx.now;
            match input {
                Input::Packet(from, Packet::Gone)
                    if cx.oracles.switch.at.is_none() && !cx.oracles.state.members.is_removed(cx.id) =>
                {
                    return Err(Oracle::Harm.violation(format!("member {from} makes etcd {} exit", cx.id)));
                }
                Input::Packet(from, packet) => self.receive(from, packet, cx),
                Input::Call(call) => self.serve(call, cx),
                Input::Stop => self.stop(cx),
                Input::MoveLeader(to) => self.raft.step(Message::new(Kind::TransferLeader, to.0, self.raft.id, 0)),
            }
            self.flush(cx)?;
        }
        if cx.local >= self.next_tick {
            self.tick(cx);
        }
        self.flush(cx)?;
        self.finish_reads(cx);
        if self.stopping.is_some_and(|(successor, until)| self.raft.leader == successor || cx.local >= until) {
            self.commit_database(cx.plan.etcd_kept_entries);
            cx.out.push(Action::Exit);
        }
        Ok(())
    }

    fn deadline(&self) -> Instant {
        self.next_tick
    }

    fn begin_sync(&mut self) -> bool {
        if !self.has_unwritten() {
            return false;
        }
        let raft = &mut self.raft;
        let entries = raft.log.tail(raft.unwritten).cloned().collect();
        let write = Write { hard_state: (raft.term, raft.vote, raft.commit), snapshot: self.snapshot.take(), entries };
        (raft.unwritten, self.written) = (raft.log.last() + 1, (raft.term, raft.vote));
        self.syncing = Some((write, std::mem::take(&mut self.held)));
        true
    }

    fn finish_sync(&mut self, cx: &mut Context<'_>) -> Verdict {
        let (write, held) = self.syncing.take().expect("a sync has begun");
        self.disk.store(write);
        if self.snapshot.is_none() {
            self.raft.durable = self.disk.log.last().min(self.raft.unwritten - 1);
        }
        self.raft.advance_commit();
        held.into_iter().try_for_each(|message| self.send(message, cx))?;
        self.flush(cx)
    }

    fn can_apply(&self) -> bool {
        self.raft.applied < self.raft.commit.min(self.raft.durable)
    }

    fn apply(&mut self, cx: &mut Context<'_>) -> Verdict {
        while self.can_apply() && !self.members().is_removed(self.id()) {
            let entry = self.raft.log.get(self.raft.applied + 1).expect("unapplied entries are kept").clone();
            self.apply_entry(&entry, cx)?;
        }
        self.flush(cx)?;
        self.finish_reads(cx);
        Ok(())
    }

    fn is_serving(&self) -> bool {
        self.members().get(self.id()).is_some_and(|own| !own.name.is_empty())
    }

    fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.raft.leader)).filter(|id| id.0 != 0)
    }

    fn log_position(&self) -> (u64, u64) {
        self.raft.log.position()
    }

    fn state(&self) -> (View, &dyn Rows) {
        (self.state.store.view(), &self.state.rows)
    }
}
