//! A model of an etcd member: the process around its Raft, its disk and its applied state.
//!
//! The model follows etcd wherever a migration could depend on it. A leader sends entries before its own sync. Proposals
//! are not deduplicated, and followers pass them on. The leader renews leases without asking a quorum. A member exits
//! when a peer answers 410. Where a real etcd would panic, the model reports a violation.

mod apply;
mod clients;
mod disk;
mod frontend;
mod leader;
mod log;
mod raft;
pub(crate) mod request;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use prost::Message as _;
use quorate_core::rng::Rng;
use quorate_core::store::Members;
use quorate_core::{Instant, LeaseId, NodeId, Term};
use quorate_etcd::peer::{Kind, Message};

use self::clients::Waiting;
pub(crate) use self::disk::Disk;
use self::disk::Write;
use self::raft::{ELECTION_TICKS, Raft, Report, Role};
use super::counts::Count;
use super::directory::start_frontend;
use super::guest::{Context, Guest, Input};
use crate::env::Env;
use crate::env::member::{Actions, Process};
use crate::env::migration::{Database, Packet};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Verdict};
use crate::plan::migration::{HEARTBEAT, Program, place};

/// The longest time that a stopping leader waits for its chosen successor. (etcd: ReqTimeout)
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(7);
/// The number of ticks between two commits of the database.
const COMMIT_TICKS: u64 = 7;

/// A running model etcd.
pub(crate) struct Etcd {
    raft: Raft,
    /// The request handlers, the watches and the store.
    frontend: Process,
    /// The outputs of the frontend that have not been sent yet.
    actions: Actions,
    disk: Disk,
    /// The write that is being synced, and the replies that wait for it.
    syncing: Option<(Write, Vec<Message>)>,
    /// The replies that wait for the next write.
    held: Vec<Message>,
    /// The term and the vote in the last write.
    written: (u64, u64),
    /// A received snapshot that no write contains yet.
    snapshot: Option<((u64, u64), Database)>,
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
    pub(crate) fn start(env: &Env, id: NodeId, disk: Disk) -> Self {
        let (machine, frontend) = (&env.machines[place(id)], start_frontend(env, id, &*disk.rows));
        let (now, mut rng) = (machine.clock.read(env.events.now()), machine.rng.split(machine.epoch));
        let raft = Raft::new(id.0, disk.hard_state, disk.log.clone(), frontend.store().applied().0.0, rng.split(0));
        let mut etcd = Self {
            written: (raft.term, raft.vote),
            waiting: Waiting::new(id, &mut rng),
            raft,
            frontend,
            actions: Actions::default(),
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
    pub(crate) fn crash(mut self, env: &mut Env) -> Disk {
        self.break_connections(env);
        if let Some((write, _)) = self.syncing.filter(|_| self.rng.chance(1, 2)) {
            self.disk.store(write);
        }
        self.disk
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.members().get(self.id()).is_some_and(|own| !own.name.is_empty())
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.raft.leader)).filter(|id| id.0 != 0)
    }

    pub(crate) fn log_position(&self) -> (u64, u64) {
        self.raft.log.position()
    }

    pub(crate) fn frontend(&self) -> &Process {
        &self.frontend
    }

    fn database(&self) -> Database {
        Rc::new(self.frontend.published().rows.clone())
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
        self.frontend.store().members()
    }

    fn configure(&mut self) {
        let members = self.members();
        let ids = |is_learner| members.iter().filter(|it| it.is_learner == is_learner).map(|it| it.id.0).collect();
        self.raft.configure(ids(false), ids(true));
    }

    fn receive(&mut self, from: NodeId, packet: Packet, cx: &mut Context<'_>) {
        match packet {
            Packet::Gone => cx.exits = true,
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
                    self.break_connections(cx.env);
                    (self.frontend, self.actions) = (start_frontend(cx.env, cx.id, &*rows), Actions::default());
                    self.configure();
                }
            }
            Packet::Ask { question, process } => self.asked(from, question, process, cx),
            Packet::Answer { question, answer, .. } => self.leader_answered(question, answer, cx),
            Packet::Dial => {}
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
            self.disk.rows = self.database();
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
                    cx.checks.counts.add(Count::AbortedSwitches, u64::from(cx.checks.log.is_led_by_quorate()));
                    cx.checks.log.elected(id, Program::Etcd, term, holds)?;
                }
                Report::Created(entry) => {
                    let previous = self.raft.log.term(entry.index - 1).expect("a new entry's predecessor is kept");
                    cx.checks.log.created(entry, previous)?;
                }
                Report::ReadConfirmed(arrived) => cx.checks.switch.check_etcd_read(id, arrived)?,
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
                let (index, term) = self.frontend.store().applied();
                (message.index, message.log_term) = (index.0, term.0);
                cx.send(to, Packet::Snapshot(Box::new(message), self.database()));
            }
            _ => return cx.send_message(&message),
        }
        Ok(())
    }

    /// Adds the role and the term to the timeline, if there is one.
    fn note_status(&self, cx: &mut Context<'_>) {
        let Some(timeline) = &mut cx.env.recorder.timeline else { return };
        let role = match self.raft.role {
            Role::Follower => "Follower",
            Role::PreCandidate(_) => "PreCandidate",
            Role::Candidate(_) => "Candidate",
            Role::Leader(_) => "Leader",
        };
        let (member, term, commit) = (place(cx.id), self.raft.term, self.raft.commit);
        timeline.record_status(
            cx.now,
            member,
            TimelineEvent::Status { member, role, recovery_state: "Normal", term, commit },
        );
    }
}

impl Guest for Etcd {
    fn turn(&mut self, inputs: &mut Vec<Input>, cx: &mut Context<'_>) -> Verdict {
        for input in inputs.drain(..) {
            self.raft.now = cx.now;
            match input {
                Input::Packet(from, Packet::Gone)
                    if cx.checks.switch.at.is_none() && !cx.checks.state.members.is_removed(cx.id) =>
                {
                    return Err(Oracle::Harm.violation(format!("{from:?} makes the etcd {:?} exit", cx.id)));
                }
                Input::Packet(from, packet) => self.receive(from, packet, cx),
                Input::Event(event) => self.serve(event, cx),
                Input::Write(author, command) => self.propose(command, &author),
                Input::V2Put => self.put_v2(),
                Input::Stop => self.stop(cx),
                Input::MoveLeader(to) => self.raft.step(Message::new(Kind::TransferLeader, to.0, self.raft.id, 0)),
            }
            self.flush(cx)?;
        }
        if cx.local >= self.next_tick {
            self.tick(cx);
        }
        self.run_frontend(cx);
        self.flush(cx)?;
        self.note_status(cx);
        if self.stopping.is_some_and(|(successor, until)| self.raft.leader == successor || cx.local >= until) {
            self.commit_database(cx.plan.etcd_kept_entries);
            cx.exits = true;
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
        self.run_frontend(cx);
        self.flush(cx)
    }
}
