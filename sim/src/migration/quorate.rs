//! A Quorate member during a migration: the server's own adapter, driver, log writer and applier, with queues between them.

mod applying;
mod disk;
mod forced;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use prost::Message as _;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::Record;
use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::raft::Role;
use quorate_core::replica::io::Response;
use quorate_core::replica::{self, Replica, SnapshotChunk, SnapshotId};
use quorate_core::request::{Alarm, AlarmKind, Lease, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::{Members, Store, View};
use quorate_core::{Incarnation, Instant, LeaseId, LogIndex, NodeId, RequestId, Term};
use quorate_etcd::adapter::{self, Adapter, Status};
use quorate_etcd::archive::{Lookup, Reader, Run, Writer};
use quorate_etcd::etcd_dir::incarnation;
use quorate_etcd::peer::{self, Answer, Message, Question};
use quorate_jepsen::history::{self, Op};
use quorate_member::applier::{self, Applier, Published};
use quorate_member::boot::{BootError, Started};
use quorate_member::driver::io::Event;
use quorate_member::driver::{self, Driver};
use quorate_member::lifecycle::{Phase, handover_timeout};
use quorate_member::log_writer::LogWriter;

pub(crate) use self::disk::Disk;
use super::call::{Call, Reply, Request, author};
use super::counts::Count;
use super::plan::{ELECTION_TIMEOUT, HASH_TIME, Plan};
use super::process::{Action, Context, Input, Packet, Process};
use crate::devices::backend::{SimBackends, SimSnapshot};
use crate::devices::disk::SimDisk;
use crate::oracles::{Oracle, Verdict};
use crate::plan::addresses::CLUSTER;
use crate::time::Nanos;

/// The size that a large store reports.
const LARGE_BYTES: u64 = 100 << 20;
/// Once it has a result, a member may make etcd hash for one part in this many of the time.
const HASH_SHARE: u32 = 1000;

/// A running Quorate member.
pub(crate) struct Quorate {
    driver: Driver,
    /// `None` if the member started after the switch.
    adapter: Option<Adapter>,
    events: Vec<Event>,
    log: LogWriter<SimDisk>,
    applier: Applier<SimBackends>,
    applier_inputs: VecDeque<applier::Input>,
    published: Arc<Published<SimSnapshot>>,
    /// The linearizable reads that wait for their read index.
    reads: BTreeMap<RequestId, RangeRequest>,
    /// The oracles' number for the open watch stream.
    watch: Option<usize>,
    /// Whether the adapter waits for the hash of the published state.
    is_hash_wanted: bool,
    /// The time at which this process last asked an etcd for a hash.
    hash_asked: Option<Instant>,
    /// The etcd that has not yet answered this process's request for a hash.
    pub(crate) hashing_etcd: Option<NodeId>,
    /// The true time at which the adapter last reported a stalemate.
    pub(crate) stalemate_reported: Option<Nanos>,
    /// The true time of the last message that a restored etcd could have sent as well.
    pub(crate) new_log_heard: Option<Nanos>,
    disk: Disk,
    archive: (Writer<SimDisk>, Reader<SimDisk>),
    /// The entries to archive before the next write to the log.
    runs: Vec<Run>,
    /// The lookups to answer in the next turn.
    lookups: Vec<Lookup>,
}

impl Quorate {
    pub(crate) fn start(
        disk: &Disk,
        member: (NodeId, &Members),
        plan: &Plan,
        now: Instant,
        mut rng: Rng,
    ) -> Result<Self, BootError> {
        let Started { wal, applier, mut replica, .. } = disk.boot(member, plan, now, &mut rng)?;
        let (published, learners_max) = (applier.published(), plan.learners_max);
        let config = adapter::Config { forbids_unplanned_switch: plan.forbids_unplanned_switch, learners_max };
        Ok(Self {
            adapter: Adapter::start(config, &mut replica, published.view.state_hash(), now),
            driver: Driver::new(replica),
            events: Vec::new(),
            log: LogWriter::new(wal),
            applier,
            applier_inputs: VecDeque::new(),
            published,
            reads: BTreeMap::new(),
            watch: None,
            is_hash_wanted: false,
            hash_asked: None,
            hashing_etcd: None,
            stalemate_reported: None,
            new_log_heard: None,
            disk: disk.clone(),
            archive: disk.open_archive(),
            runs: Vec::new(),
            lookups: Vec::new(),
        })
    }

    /// Returns the adapter's status, until the member refuses etcd's protocol.
    pub(crate) fn following(&self) -> Option<&Status> {
        self.adapter.as_ref().map(Adapter::status).filter(|status| !status.is_switched)
    }

    /// Returns whether the adapter reports that etcd may have been restored.
    pub(crate) fn suspects_restore(&self) -> bool {
        matches!(self.adapter.as_ref().and_then(Adapter::stalemate), Some(adapter::Stalemate::NewLog(_)))
    }

    fn flush_archive(&mut self) {
        self.archive.0.append(&std::mem::take(&mut self.runs)).expect("the disk does not fail");
    }

    /// Checks a request for the hash of a large store. (Invariant 10)
    fn check_hash_request(&mut self, cx: &mut Context<'_>) -> Verdict {
        cx.oracles.counts.add(Count::SlowHashes, 1);
        let has_result = self.following().is_some_and(|status| status.verdict != adapter::Verdict::Unknown);
        if self.hash_asked.replace(cx.local).is_some_and(|at| has_result && cx.local < at + HASH_SHARE * HASH_TIME) {
            return Err(Oracle::Harm.violation(format!("member {} keeps stalling etcd with hashes", cx.id)));
        }
        Ok(())
    }

    fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    /// Handles a packet as the server's peer port does. Returns the input for the adapter, if there is one.
    fn receive(&mut self, from: NodeId, packet: Packet, cx: &mut Context<'_>) -> Option<adapter::io::Input> {
        let follows_etcd = self.following().is_some();
        match packet {
            Packet::Frame(bytes) => self.events.push(Event::Frame(from, bytes)),
            Packet::Ask { question, process } => {
                let answer =
                    (question == Question::Version).then_some(Answer::Version(peer::Program::Quorate { follows_etcd }));
                cx.send(from, Packet::Answer { question, process, answer });
            }
            Packet::Answer { question, answer, .. } => {
                self.hashing_etcd.take_if(|etcd| *etcd == from && matches!(question, Question::HashKv(_)));
                return Some(adapter::io::Input::Answer { from, question, answer });
            }
            Packet::Gone if cx.oracles.state.members.is_removed(cx.id) => cx.out.push(Action::Exit),
            Packet::Gone => {}
            _ if !follows_etcd && (cx.plan.loses_410 || !adapter::is_left_behind(from, self.replica().status())) => {}
            _ if !follows_etcd => cx.send(from, Packet::Gone),
            Packet::Dial => {}
            Packet::Etcd(bytes) => {
                let message = Message::decode(bytes).expect("the sender has encoded it");
                let is_unacknowledged = message.kind() == peer::Kind::Heartbeat && message.commit == 0;
                if message.log_term == 1 || (is_unacknowledged && message.term <= self.log_position().0) {
                    self.new_log_heard = Some(cx.now);
                }
                return Some(adapter::io::Input::Message(message));
            }
            Packet::Snapshot(message, _) if cx.oracles.log.is_untranslatable_through(message.index) => {
                return Some(adapter::io::Input::Unsupported("the snapshot has keys of API version 2".into()));
            }
            Packet::Snapshot(message, rows) => return Some(adapter::io::Input::Snapshot(chunk(&message, &rows))),
        }
        None
    }

    fn serve(&mut self, Call { id, user, request }: Call, cx: &mut Context<'_>) {
        // A fenced member passes this check, so that the replica itself has to refuse.
        if !matches!(self.driver.gate().phase(), Phase::Serving | Phase::HandingOver) || self.disk.is_forced {
            return cx.reply(id, Err(Error::NotSupportedForLearner));
        }
        let write =
            |command: Command| replica::io::Request::CommandBy(author(&self.published.view, user), command.into());
        let request = match request {
            Request::Op(Op::Range(range)) => {
                self.reads.insert(RequestId(id), range);
                replica::io::Request::ReadIndex
            }
            Request::Op(Op::Put(put)) => write(Command::Put(put)),
            Request::Op(Op::DeleteRange(delete)) => write(Command::DeleteRange(delete)),
            Request::Op(Op::Txn(txn)) => write(Command::Txn(txn)),
            Request::Op(Op::Compact(revision)) => write(Command::Compact { revision }),
            Request::Op(Op::LeaseGrant { id, ttl }) => {
                write(Command::LeaseGrant(Lease { id: id.unwrap_or(LeaseId(0)), ttl }))
            }
            Request::Op(Op::LeaseRevoke(lease)) => write(Command::LeaseRevoke(lease)),
            Request::KeepAlive(lease) => replica::io::Request::KeepAlive(lease),
            Request::Auth(command) => write(Command::Auth(command)),
            Request::Members(change) => write(Command::Members(change)),
            Request::OwnAlarm if self.following().is_some() => {
                let alarm = Alarm { kind: AlarmKind::NoSpace, member: cx.id };
                replica::io::Request::CommandBy(Author::Member, Command::RaiseAlarm(alarm).into())
            }
            Request::OwnAlarm | Request::V2Put => return,
        };
        self.events.push(Event::Request(RequestId(id), request));
    }

    fn perform_adapter_output(&mut self, output: adapter::io::Output, cx: &mut Context<'_>) -> Verdict {
        match output {
            adapter::io::Output::Send(message) => cx.send_message(&message)?,
            adapter::io::Output::Ask { to, question } => {
                if matches!(question, Question::HashKv(_)) {
                    self.hashing_etcd = Some(to);
                    if cx.plan.is_large {
                        self.check_hash_request(cx)?;
                    }
                }
                cx.ask(to, question);
            }
            adapter::io::Output::Archive(run) => self.runs.push(run),
            adapter::io::Output::Find(lookup) => self.lookups.push(lookup),
            adapter::io::Output::Stalemate(_) => {} // Each turn reads the current one.
            adapter::io::Output::Hash => self.is_hash_wanted = true,
            adapter::io::Output::SnapshotAck { .. } => {} // The etcd sends its snapshot again if it hears nothing.
            adapter::io::Output::Changed(status) => {
                cx.oracles.check_status(cx.id, &status)?;
                cx.out.push(Action::Note(format!("{status:?}")));
            }
        }
        Ok(())
    }

    fn perform(&mut self, effects: driver::io::Effects, cx: &mut Context<'_>) -> Verdict {
        let id = cx.id;
        for status in &effects.status_changes {
            cx.out.push(Action::Note(format!(
                "is {:?} in term {}, led by {:?}",
                status.role, status.term, status.leader
            )));
            cx.oracles.check_role(id, status, self.replica(), self.following())?;
            if cx.oracles.switch.at.is_none() && matches!(status.role, Role::Candidate | Role::Leader) {
                cx.out.push(Action::NearSwitch);
            }
        }
        cx.oracles.log.check_records(&effects.records, self.replica().raft())?;
        for record in &effects.records {
            if let Record::Snapshot { index, term, .. } = record {
                self.disk.originals_after.set((term.0, index.0));
            }
        }
        if let Some(through) = effects.persist_through {
            self.log.add(effects.records, through);
        }
        for frame in effects.frames {
            cx.oracles.log.check_frame(id, frame.to, &frame.bytes)?;
            cx.send(frame.to, Packet::Frame(frame.bytes));
        }
        for input in effects.applier {
            self.queue_for_applier(input, cx)?;
        }
        for (call, result) in effects.responses {
            let result = self.reply(call, result);
            cx.reply(call.0, result);
        }
        if effects.diverged.is_some() || effects.other_cluster.is_some() || !effects.malformed.is_empty() {
            let text = format!("member {id} finds that its state, its cluster or a frame is wrong");
            return Err(Oracle::State.violation(text));
        }
        cx.out.extend(effects.is_excluded.then_some(Action::Excluded));
        cx.out.extend((effects.is_removed || self.driver.gate().phase() == Phase::Stopped).then_some(Action::Exit));
        Ok(())
    }

    fn reply(&mut self, call: RequestId, result: Result<Response, Error>) -> Result<Reply, Error> {
        let Published { view, rows, .. } = &*self.published;
        Ok(match (self.reads.remove(&call), result?) {
            (Some(range), _) => Reply::Op(history::Response::Range(view.range(rows, &range)?)),
            (None, Response::Outcome(OperationResult::V3(outcome))) => Reply::of(outcome),
            (None, Response::KeptAlive(ttl)) => Reply::KeptAlive(ttl),
            (None, _) => Reply::Done,
        })
    }
}

/// Converts etcd's snapshot to a single chunk. The server does this while it reads the bbolt file.
fn chunk(message: &Message, rows: &MemRows) -> SnapshotChunk {
    let member = NodeId(message.from);
    let members = Store::load(member, rows).expect("the store has written these rows").members();
    SnapshotChunk {
        snapshot: SnapshotId { member, boot_id: Incarnation(message.term), number: message.index },
        term: Term(message.term),
        sequence: 0,
        index: LogIndex(message.index),
        index_term: Term(message.log_term),
        config: members.configuration_in_etcd(CLUSTER, incarnation),
        rows: rows.iter().map(|(key, value)| (key, value.clone())).collect(),
        last: true,
    }
}

impl Process for Quorate {
    fn turn(&mut self, inputs: &mut Vec<Input>, cx: &mut Context<'_>) -> Verdict {
        let mut from_etcd = Vec::new();
        if std::mem::take(&mut self.is_hash_wanted) {
            let hash = self.published.view.hash_kv(&self.published.rows, None).expect("the current revision exists");
            from_etcd.push(adapter::io::Input::Hashed(hash));
        }
        for input in inputs.drain(..) {
            match input {
                Input::Packet(from, packet) => from_etcd.extend(self.receive(from, packet, cx)),
                Input::Call(call) => self.serve(call, cx),
                Input::Stop => self.driver.stop(handover_timeout(ELECTION_TIMEOUT)),
                Input::MoveLeader(_) => {}
            }
        }
        if !self.lookups.is_empty() {
            self.flush_archive();
        }
        let (mut effects, mut outputs) = (driver::io::Effects::default(), Vec::new());
        match &mut self.adapter {
            Some(adapter) => {
                let bytes = if cx.plan.is_large { LARGE_BYTES } else { self.published.view.logical_bytes() };
                from_etcd.insert(0, adapter::io::Input::HistoryBytes(bytes));
                for lookup in self.lookups.drain(..) {
                    let run = self.archive.1.find(lookup).expect("the disk does not fail");
                    from_etcd.push(adapter::io::Input::Found(lookup, run));
                }
                adapter.run_turn(
                    cx.local,
                    &mut self.driver,
                    (&mut self.events, &mut from_etcd),
                    (&mut effects, &mut outputs),
                );
                self.stalemate_reported = adapter.stalemate().map(|_| cx.now).or(self.stalemate_reported);
            }
            None => self.driver.run_turn(cx.local, &mut self.events, &mut effects),
        }
        if self.disk.is_forced {
            return self.perform_alone(effects, outputs, cx);
        }
        self.perform(effects, cx)?;
        outputs.into_iter().try_for_each(|output| self.perform_adapter_output(output, cx))?;
        cx.oracles.check_member(cx.id, self.following(), self.driver.gate())?;
        self.follow_gate(cx);
        Ok(())
    }

    fn deadline(&self) -> Instant {
        match self.events.is_empty() && !self.is_hash_wanted && self.lookups.is_empty() {
            true => self.driver.deadline().min(self.adapter.as_ref().map_or(Instant::FAR, Adapter::deadline)),
            false => Instant(0),
        }
    }

    fn begin_sync(&mut self) -> bool {
        if !self.log.can_append() {
            return false;
        }
        self.flush_archive();
        self.log.append().expect("the disk does not fail");
        true
    }

    fn finish_sync(&mut self, _: &mut Context<'_>) -> Verdict {
        let write = self.log.sync().expect("the disk does not fail");
        self.events.push(Event::Input(replica::io::Input::Persisted { write }));
        self.log.release().expect("the disk does not fail");
        Ok(())
    }

    fn can_apply(&self) -> bool {
        !self.applier_inputs.is_empty() || self.applier.has_work()
    }

    fn apply(&mut self, cx: &mut Context<'_>) -> Verdict {
        self.run_applier(cx)
    }

    fn is_serving(&self) -> bool {
        self.driver.gate().is_healthy()
    }

    fn leader(&self) -> Option<NodeId> {
        self.replica().status().leader
    }

    fn log_position(&self) -> (u64, u64) {
        let raft = self.replica().raft();
        let (last, term) =
            raft.last_possible_match(raft.status().last, raft.status().term).expect("the log has an end");
        (term.0, last.0)
    }

    fn state(&self) -> (View, &dyn Rows) {
        (self.published.view.clone(), &self.published.rows)
    }
}
