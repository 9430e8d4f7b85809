//! Connects the adapter of a Quorate member to the network, and passes the member's outputs to the migration's checks.

use prost::Message as _;
use quorate_core::entry::Record;
use quorate_core::raft::Role;
use quorate_core::replica::{self, SnapshotChunk, SnapshotId};
use quorate_core::rows::Rows;
use quorate_core::store::Store;
use quorate_core::{Blob, BootId, Instant, LogIndex, NodeId, Term};
use quorate_etcd::adapter;
use quorate_etcd::adapter::io::{Input, Output};
use quorate_etcd::etcd_dir::incarnation;
use quorate_etcd::peer::{self, Answer, Message, Question};

use super::counts::Count;
use super::directory::all_rows;
use super::oracles::{Checks, MARKER};
use super::scene::{Scene, send};
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::member::{Actions, Committed, Process};
use crate::env::migration::Packet;
use crate::oracles::{Oracle, Verdict};
use crate::plan::addresses::{CLUSTER, initial_member_id};
use crate::plan::migration::{HASH_TIME, Plan, place};

/// Once it has a result, a member may make etcd hash for one part in this many of the time.
const HASH_SHARE: u32 = 1000;

/// The facts that the checks keep about the current process of a Quorate member.
#[derive(Default)]
pub(super) struct Observed {
    /// The time at which the process last asked an etcd for a hash.
    hash_asked: Option<Instant>,
    /// The etcd that has not yet answered the request for a hash.
    pub(super) hashing_etcd: Option<NodeId>,
    /// The true time at which the adapter last reported a stalemate.
    pub(super) stalemate_reported: Option<Nanos>,
    /// The true time of the last message that a restored etcd could have sent as well.
    pub(super) new_log_heard: Option<Nanos>,
}

/// Handles a packet as the server's peer port does. Returns the port's own reply, if there is one.
pub(super) fn receive(
    process: &mut Process,
    from: NodeId,
    packet: Packet,
    plan: &Plan,
    checks: &Checks,
) -> Option<Packet> {
    let follows_etcd = process.adapter_status().is_some();
    let input = match packet {
        Packet::Ask { question, process } => {
            let answer =
                (question == Question::Version).then_some(Answer::Version(peer::Program::Quorate { follows_etcd }));
            return Some(Packet::Answer { question, process, answer });
        }
        Packet::Answer { question, answer, .. } => Input::Answer { from, question, answer },
        Packet::Gone => return None,
        _ if !follows_etcd => {
            return (!plan.loses_410 && adapter::is_left_behind(from, process.replica().status()))
                .then_some(Packet::Gone);
        }
        Packet::Dial => return None,
        Packet::Etcd(bytes) => Input::Message(Message::decode(bytes).expect("the sender has encoded it")),
        Packet::Snapshot(message, _) if checks.log.is_untranslatable_through(message.index) => {
            Input::Unsupported("the snapshot has keys of API version 2".into())
        }
        Packet::Snapshot(message, rows) => Input::Snapshot(chunk(&message, &*rows)),
    };
    process.following.as_mut()?.inputs.push(input);
    None
}

/// Converts etcd's snapshot to a single chunk. The server does this while it reads the bbolt file.
fn chunk(message: &Message, rows: &(dyn Rows + Sync)) -> SnapshotChunk {
    let member = NodeId(message.from);
    let members = Store::load(member, &rows).expect("the store has written these rows").members();
    SnapshotChunk {
        snapshot: SnapshotId { member, boot_id: BootId(message.term), number: message.index },
        term: Term(message.term),
        sequence: 0,
        index: LogIndex(message.index),
        index_term: Term(message.log_term),
        config: members.configuration_in_etcd(CLUSTER, incarnation),
        rows: all_rows(rows),
        last: true,
    }
}

impl Scene<'_> {
    pub(super) fn deliver_to_quorate(&mut self, from: NodeId, member: usize, packet: Packet) {
        let (now, id, observed) = (self.now(), initial_member_id(member), &mut self.sites[member].observed);
        let Some(process) = &mut self.env.machines[member].process else { return };
        match &packet {
            Packet::Gone if self.checks.state.members.is_removed(id) => return self.env.retire(now, member, id),
            Packet::Answer { question: Question::HashKv(_), .. } => {
                _ = observed.hashing_etcd.take_if(|etcd| *etcd == from)
            }
            _ => {}
        }
        let reply = receive(process, from, packet, self.plan, self.checks);
        if let Some(Input::Message(message)) = process.following.as_ref().and_then(|it| it.inputs.last()) {
            let is_unacknowledged = message.kind() == peer::Kind::Heartbeat && message.commit == 0;
            if message.log_term == 1 || (is_unacknowledged && message.term <= process.log_position().0) {
                observed.new_log_heard = Some(now);
            }
        }
        reply.into_iter().for_each(|reply| send(self.env, id, from, reply));
        self.env.schedule_turns(now, member);
    }

    /// Checks the outputs of a Quorate member before the host performs them, and performs those of its adapter.
    pub(crate) fn observe_member(&mut self, member: usize, actions: &mut Actions) -> Verdict {
        let (now, id, site) = (self.now(), initial_member_id(member), &mut self.sites[member]);
        let Some(process) = &mut self.env.machines[member].process else { return Ok(()) };
        // An excluded member that crashes before it has discarded its log starts with the wrong state again.
        let is_discarded = || process.replica().raft().identity().incarnation != incarnation(CLUSTER, id);
        self.checks.state.differing.take_if(|differing| *differing == id && is_discarded());
        self.checks.state.fenced.take_if(|fenced| *fenced == id && is_discarded());
        let Some(following) = &mut process.following else { return Ok(()) };
        let (outputs, records) = (std::mem::take(&mut following.outputs), std::mem::take(&mut following.records));
        self.operator.puts.collect_answers(now, id, following, &mut self.oracles.history.recorded);
        if self.checks.state.differing == Some(id) {
            process.mistranslate(&Blob::from(MARKER));
        }
        let is_equal =
            |it: &Output| matches!(it, Output::Changed(status) if matches!(status.verdict, adapter::Verdict::Equal(_)));
        let is_repaired =
            outputs.iter().any(is_equal) || records.iter().any(|it| matches!(it, Record::Snapshot { .. }));
        self.checks.state.fenced.take_if(|fenced| *fenced == id && is_repaired);
        check_actions(self.checks, now, id, process, actions)?;
        self.checks.log.check_records(&records, process.replica().raft())?;
        for record in records {
            if let Record::Snapshot { index, term, .. } = record {
                site.originals_after = (term.0, index.0);
            }
        }
        if process.stalemate().is_some() {
            site.observed.stalemate_reported = Some(now);
        }
        if self.checks.switch.at.is_none()
            && let Some(role @ (Role::Candidate | Role::Leader)) = actions.changed.last().map(|it| it.role)
        {
            self.disrupt_switch(id, role);
        }
        outputs.into_iter().try_for_each(|output| self.perform_adapter_output(id, output))
    }

    fn perform_adapter_output(&mut self, id: NodeId, output: Output) -> Verdict {
        match output {
            Output::Send(message) => {
                self.checks.check_message(id, &message)?;
                send(self.env, id, NodeId(message.to), Packet::Etcd(message.encode_to_vec().into()));
            }
            Output::Ask { to, question } => {
                if matches!(question, Question::HashKv(_)) {
                    self.check_hash_request(id, to)?;
                }
                let process = self.env.machines[place(id)].epoch;
                send(self.env, id, to, Packet::Ask { question, process });
            }
            Output::Changed(status) => {
                self.env.trace.event(self.now(), Kind::Member, place(id), 0, &[], || format!("{status:?}"));
                self.checks.check_status(id, &status)?;
                if let Some(options) = &mut self.env.machines[place(id)].following {
                    options.difference = status.verdict.difference().map(str::to_owned);
                }
            }
            // An etcd sends its snapshot again if it hears nothing, and stalemates are read from the adapter.
            Output::SnapshotAck { .. } | Output::Stalemate(_) => {}
            Output::Hash | Output::Archive(_) | Output::Find(_) => unreachable!("the process performs {output:?}"),
        }
        Ok(())
    }

    /// Checks that requests for the hash of a large store are rare. (Invariant 10)
    fn check_hash_request(&mut self, id: NodeId, etcd: NodeId) -> Verdict {
        let has_result = self.member(id).following().is_some_and(|status| status.verdict != adapter::Verdict::Unknown);
        let (local, observed) =
            (self.env.machines[place(id)].clock.read(self.now()), &mut self.sites[place(id)].observed);
        observed.hashing_etcd = Some(etcd);
        self.checks.counts.add(Count::SlowHashes, u64::from(self.plan.is_large));
        let is_early = observed.hash_asked.replace(local).is_some_and(|at| local < at + HASH_SHARE * HASH_TIME);
        if self.plan.is_large && has_result && is_early {
            return Err(Oracle::Harm.suspicion(format!("{id:?} keeps stalling etcd with hashes")));
        }
        Ok(())
    }
}

fn check_actions(checks: &mut Checks, now: Nanos, id: NodeId, process: &Process, actions: &mut Actions) -> Verdict {
    for status in &actions.changed {
        checks.check_role(id, status, process.replica(), process.adapter_status())?;
    }
    actions.frames.iter().try_for_each(|frame| checks.log.check_frame(id, frame.to, &frame.bytes))?;
    for committed in &mut actions.committed {
        let Committed::Entries(_, entries) = committed else { continue };
        entries.iter_mut().try_for_each(|entry| checks.quorate_commits(now, id, entry))?;
    }
    if !actions.applied.is_empty() {
        checks.state.check_changes(id, &actions.changes)?;
        checks.state.check(id, process.published())?;
        let has_restored = actions.applied.iter().any(|it| matches!(it, replica::io::Input::Restored { .. }));
        checks
            .counts
            .add(Count::Snapshots, u64::from(has_restored && !process.published().view.state_hash().has_started()));
    }
    checks.check_member(id, process.adapter_status(), process.gate())
}
