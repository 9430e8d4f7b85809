//! A small cluster that a trial controls step by step. It runs the same processes as the main run, but its disks take no
//! time, and each frame takes one tick.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, Instant, NodeId};
use quorate_member::boot::{BootError, BootOptions, BumpOptions};
use quorate_member::peer::flags::ClusterState;
use quorate_member::rpc::Rpc;
use quorate_member::service::Method;
use quorate_member::status::Status;
use quorate_member::url::Url;
use quorate_member::wal;

use super::recording::TrialRecorder;
use super::{Outcome, below};
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::command_line::Written;
use crate::env::member::{Actions, BrokenRule, CallId, CallProgress, Flags, Process, Start};
use crate::host::inquiry::{Peers, UNDRAWN};
use crate::plan::addresses::{initial_member_id, machine_of_url, peer_url};
use crate::plan::draw::one_of;
use crate::plan::swarm::policies::Policies;
use crate::plan::swarm::{Knobs, Setup};

const TICK: Nanos = 10 * MILLI;
/// The maximum number of turns of one process in a tick.
const TURNS_MAX: usize = 6;
/// The time within which a cluster must do anything that it can do at all.
pub(super) const TIMEOUT: Nanos = 60 * SECOND;

/// The reading of the clock for revisions when a trial begins, and the time of one of its ticks.
pub(super) const REVISION_CLOCK_START: u64 = 20_000_000_000_000;
const REVISION_TICK: Nanos = MILLI / 100;

type Answers = BTreeMap<u64, Result<Bytes, Status>>;

/// A member's disks.
pub(super) struct Disks {
    pub(super) log: SimDisk,
    pub(super) state: SimBackends,
}

impl Disks {
    pub(super) fn copy(&self) -> Self {
        Self { log: self.log.copy(), state: self.state.copy() }
    }
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) disks: Disks,
    pub(super) process: Option<Process>,
    /// The member has learned that the cluster has excluded its incarnation.
    pub(super) is_excluded: bool,
    /// If this is set, frames to the member are collected here, with their senders, instead of arriving.
    pub(super) held: Option<Vec<(NodeId, Bytes)>>,
    pub(super) stall: Stall,
}

/// When a member's applier takes no turns.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stall {
    Never,
    Always,
    /// Once it is about to load a snapshot.
    BeforeRestore,
}

pub(in crate::modes) struct TrialCluster {
    pub(super) nodes: Vec<Node>,
    /// The first nodes are the initial members. The others join.
    pub(super) initial_members: usize,
    pub(super) now: Nanos,
    pub(super) knobs: Knobs,
    /// The keys and values that the cluster has acknowledged.
    pub(super) acknowledged: BTreeMap<Bytes, Bytes>,
    /// The steps so far, for the message of a violation.
    pub(super) steps: Vec<String>,
    /// Members start with `--force-new-cluster`.
    pub(super) forces_new_cluster: bool,
    /// The facts for a bump with which members start. The cluster supplies the clock.
    pub(super) bump: BumpOptions,
    /// The highest feature level of the build that members start with.
    pub(super) level: FeatureLevel,
    /// The settings with which members start.
    pub(super) policies: Policies,
    /// Only the replay for a report has one.
    pub(super) recording: Option<TrialRecorder>,
    rng: Rng,
    /// The number of calls so far.
    calls: u64,
    /// The answers that nobody has taken yet, by the number of their call.
    answers: Answers,
}

impl TrialCluster {
    /// Creates a cluster without nodes.
    pub(super) fn new(setup: &Setup, rng: &mut Rng) -> Self {
        let knobs = Knobs {
            heartbeat: 200 * MILLI,
            election: SECOND,
            read_retry: 500 * MILLI,
            segment_bytes: one_of(rng, &[512, 2_048]),
            catchup_entries: one_of(rng, &[3, 3, 1_000]),
            flush_batches: one_of(rng, &[1, 1, 20]),
            held_max: 1_000,
            ..setup.knobs
        };
        Self {
            nodes: Vec::new(),
            initial_members: 0,
            now: 0,
            knobs,
            acknowledged: BTreeMap::new(),
            steps: Vec::new(),
            forces_new_cluster: false,
            bump: BumpOptions::default(),
            level: FEATURE_LEVEL,
            policies: Policies { quota_bytes: None, auto_compaction: None, ..setup.policies },
            recording: None,
            rng: Rng::new(rng.next_u64()),
            calls: 0,
            answers: Answers::new(),
        }
    }

    fn record(&mut self) {
        if let Some(recording) = &mut self.recording {
            recording.sample(self.now, &self.nodes, &self.steps);
        }
    }

    /// Replaces all nodes by this many initial members with empty disks.
    pub(super) fn provision(&mut self, members: usize) {
        self.steps.push(format!("{members} initial members"));
        (self.nodes, self.initial_members) = (Vec::new(), members);
        (0..members).for_each(|member| self.add_node(initial_member_id(member)));
    }

    pub(super) fn add_node(&mut self, id: NodeId) {
        let state = SimBackends::new(Rng::new(self.rng.next_u64()), self.knobs.flush_batches);
        let disks = Disks { log: SimDisk::untracked(), state };
        self.nodes.push(Node { id, disks, process: None, is_excluded: false, held: None, stall: Stall::Never });
    }

    /// Starts a new cluster, and waits until it serves.
    pub(super) fn bootstrap(&mut self, members: usize) -> Outcome {
        self.provision(members);
        (0..members).try_for_each(|member| self.start(member, None))?;
        self.await_serving()
    }

    /// Adds a member to the member list, and returns its ID.
    pub(super) fn add_member(&mut self, is_learner: bool) -> Outcome<NodeId> {
        self.steps.push(format!("a {} is added", if is_learner { "learner" } else { "voter" }));
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(self.nodes.len(), 2380)], is_learner };
        Ok(NodeId(self.call(self.leader()?, Rpc::MemberAdd, &request)??.member.ok_or("no member was added")?.id))
    }

    /// Adds a voter, and waits until it serves.
    pub(super) fn grow(&mut self) -> Outcome {
        let (member, id) = (self.nodes.len(), self.add_member(false)?);
        self.add_node(id);
        self.start(member, self.ask_members(member, false))?;
        self.await_serving()
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> + Clone {
        self.nodes.iter().filter_map(|node| node.process.as_ref())
    }

    pub(super) fn process(&mut self, member: usize) -> &mut Process {
        self.nodes[member].process.as_mut().expect("the trial has started this member")
    }

    pub(super) fn leader(&self) -> Outcome<usize> {
        let leads = |node: &Node| node.process.as_ref().is_some_and(|it| it.status().leader == Some(node.id));
        Ok(self.nodes.iter().position(leads).ok_or("there is no leader")?)
    }

    pub(super) fn serves(&self, member: usize) -> bool {
        self.nodes[member].process.as_ref().is_some_and(|process| process.gate().is_healthy())
    }

    /// Returns the options that a starting member gets from the running ones, all of which are in its flags. With `decides`, it
    /// asks whether it may give up its data. Otherwise it asks who it is.
    pub(super) fn ask_members(&self, member: usize, decides: bool) -> Option<BootOptions> {
        let written = Written::founding(member, (0..self.nodes.len()).map(|node| peer_url(node, 2380)));
        let line = Written { state: ClusterState::Existing, ..written }.parse(self.initial_members, false).ok()?;
        let at = |url: &Url| self.nodes.get(machine_of_url(&url.to_string())?)?.process.as_ref();
        if decides {
            return Some(Peers(&at).confirm_rebuild(line.flags(), self.nodes[member].id)?.0);
        }
        let answers = Peers(&at).survey(line.flags());
        Some(line.flags().identify(&answers, <[Url]>::eq).ok()?.joined().boot_options(UNDRAWN))
    }

    /// Whether the member needs an answer from the others before it can try to start.
    pub(super) fn must_join(&self, member: usize) -> Outcome<bool> {
        Ok(member >= self.initial_members && !wal::exists(&mut self.nodes[member].disks.log.clone())?)
    }

    /// Starts a member with the `answer` of the others, or else with its flags.
    pub(super) fn start(&mut self, member: usize, answer: Option<BootOptions>) -> Result<(), BootError> {
        self.record();
        let joins = member >= self.initial_members;
        let voters = (0..self.initial_members).filter(|_| !joins).map(initial_member_id).collect();
        let (joins, voters, active_configs) =
            answer.map_or((joins, voters, None), |boot| (boot.joins, boot.voters, boot.active_configs));
        let node = &mut self.nodes[member];
        let start = Start {
            machine: member,
            member: node.id,
            voters,
            joins,
            active_configs,
            initial_members: self.initial_members,
            churn: None,
            is_excluded: std::mem::take(&mut node.is_excluded),
            begins_with_majority: false,
            level: self.level,
            knobs: &self.knobs,
            policies: &self.policies,
            now: Instant(self.now),
        };
        let Disks { log, state } = &node.disks;
        let bump = BumpOptions { clock: REVISION_CLOCK_START + self.now / REVISION_TICK, ..self.bump };
        let mut process = Process::start_with(
            &start,
            Flags { forces_new_cluster: self.forces_new_cluster, bump, ..Flags::default() },
            (log, state),
            &mut self.rng,
            None,
            BrokenRule::attach,
        )?;
        process.set_wall_clock(self.now / SECOND);
        process.allow_risky_changes();
        for other in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
            other.accept_stream(&process);
            process.accept_stream(other);
        }
        self.nodes[member].process = Some(process);
        self.record();
        Ok(())
    }

    /// Lets the member's process exit cleanly, if it runs.
    pub(super) fn stop(&mut self, member: usize) -> Outcome {
        let node = &mut self.nodes[member];
        if let Some(mut process) = node.process.take() {
            process.close(&node.disks.state)?;
        }
        node.disks.state.crash();
        self.record();
        Ok(())
    }

    /// Stops all members, after a heartbeat has told them the commit index.
    pub(super) fn stop_all(&mut self) -> Outcome {
        self.run_for(2 * self.knobs.heartbeat)?;
        (0..self.nodes.len()).try_for_each(|member| self.stop(member))
    }

    pub(super) fn run_for(&mut self, span: Nanos) -> Outcome {
        self.run_until(span, |_| false).map(drop)
    }

    /// Runs until `is_done` holds, and returns false if that takes longer than `timeout`.
    pub(super) fn run_until(&mut self, timeout: Nanos, is_done: impl Fn(&Self) -> bool) -> Outcome<bool> {
        let deadline = self.now + timeout;
        while !is_done(self) && self.now < deadline {
            self.now += TICK;
            (0..self.nodes.len()).try_for_each(|member| self.run_turns(member))?;
        }
        Ok(is_done(self))
    }

    /// Waits until all running members serve.
    pub(super) fn await_serving(&mut self) -> Outcome {
        let all_serve = self.run_until(TIMEOUT, |cluster| cluster.processes().all(|it| it.gate().is_healthy()))?;
        require!(all_serve, "not all members serve:{}", self.describe_members());
        Ok(())
    }

    /// Returns an indented line for each running member. Each line begins with a line break.
    fn describe_members(&self) -> String {
        let mut text = String::new();
        for (member, node) in self.nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            let status = process.replica().raft().status();
            text += &format!(
                "\n  {}: {:?}, {:?}, {:?} in term {}, last index {}, commit index {}",
                Name(member),
                process.gate().phase(),
                status.recovery_state,
                status.role,
                status.term,
                status.last,
                status.commit
            );
        }
        text
    }

    fn run_turns(&mut self, member: usize) -> Outcome {
        let (now, node) = (Instant(self.now), &mut self.nodes[member]);
        let stall = node.stall;
        let applies = |it: &Process| match stall {
            Stall::Always => false,
            Stall::BeforeRestore if it.is_to_restore() => false,
            _ => it.can_apply() || it.applier_deadline() <= now,
        };
        let has_work = |it: &Process| it.has_input() || it.deadline() <= now || applies(it);
        let Some(process) = node.process.as_mut().filter(|it| has_work(it)) else { return Ok(()) };
        let (from, mut actions) = (node.id, Actions::default());
        for _ in 0..TURNS_MAX {
            process.turn(now, &mut actions);
            if process.can_write() {
                process.write()?;
                process.synced(false)?;
            }
            if applies(process) {
                process.apply(now, usize::MAX, &mut actions)?;
            }
            actions.history.drain(..).for_each(|read| process.history_read(read.run()));
            finish_calls(process, now, &mut actions, &mut self.answers);
            if !has_work(process) {
                break;
            }
        }
        let verdict = process.broken_rule.check(member);
        node.is_excluded |= actions.is_excluded;
        self.record();
        if let Some(recording) = &mut self.recording {
            recording.note_frames(member, &self.nodes, &actions.frames);
        }
        verdict.map_err(|violation| violation.class.error(violation.text))?;
        require!(actions.diverged.is_none(), "the state of {member} has diverged", member = Name(member));
        for frame in actions.frames {
            let Some(node) = self.nodes.iter_mut().find(|node| node.id == frame.to) else { continue };
            if let Some(held) = &mut node.held {
                held.push((from, frame.bytes));
            } else if let Some(receiver) = node.process.as_mut().filter(|receiver| !receiver.refuses(from)) {
                receiver.receive(from, frame.bytes);
            }
        }
        Ok(())
    }

    /// Sends a request to a member, and returns the number of the call.
    pub(super) fn begin_call(&mut self, member: usize, rpc: Rpc, request: &impl Method) -> u64 {
        self.calls += 1;
        let (now, id, mut actions) = (Instant(self.now), CallId { client: 0, call: self.calls }, Actions::default());
        let bytes = Bytes::from(request.encode_to_vec());
        self.record();
        if let Some(recording) = &mut self.recording {
            recording.note_call(member, id, rpc, &bytes);
        }
        let process = self.nodes[member].process.as_mut().expect("the trial has started this member");
        process.begin_call(now, id, rpc, None, bytes, &mut actions);
        finish_calls(process, now, &mut actions, &mut self.answers);
        id.call
    }

    /// Waits for the answer to a call. Returns `None` if there is none in time.
    pub(super) fn await_answer<R: prost::Message + Default>(
        &mut self,
        call: u64,
    ) -> Outcome<Option<Result<R, Status>>> {
        self.run_until(TIMEOUT, |cluster| cluster.answers.contains_key(&call))?;
        self.record();
        if let Some(recording) = &mut self.recording {
            recording.note_answer(CallId { client: 0, call }, self.answers.get(&call));
        }
        Ok(self.answers.remove(&call).map(|answer| answer.map(crate::plan::wire::message)))
    }

    /// Sends a request to a member, and waits for the answer.
    pub(super) fn call<M: Method>(
        &mut self,
        member: usize,
        rpc: Rpc,
        request: &M,
    ) -> Outcome<Result<M::Reply, Status>> {
        let call = self.begin_call(member, rpc, request);
        Ok(self
            .await_answer(call)?
            .ok_or_else(|| format!("{member} does not answer a {rpc:?}", member = Name(member)))?)
    }

    /// Puts a new value of 8 bytes under one of a few keys of 2 bytes.
    pub(super) fn put(&mut self, member: usize) -> Outcome<Result<(), Status>> {
        let key = Bytes::from(format!("k{}", below(&mut self.rng, 6)));
        let value = Bytes::copy_from_slice(&self.rng.next_u64().to_le_bytes());
        let request = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
        Ok(self.call(member, Rpc::Put, &request)?.map(|_| drop(self.acknowledged.insert(key, value))))
    }

    /// Sends this many puts to the leader, which must acknowledge them.
    pub(super) fn write(&mut self, puts: u64) -> Outcome {
        (0..puts).try_for_each(|_| Ok(self.put(self.leader()?)??))
    }

    /// Checks that each member that serves has exactly the acknowledged data.
    pub(super) fn check_data(&mut self) -> Outcome {
        let request =
            pb::RangeRequest { key: "k".into(), range_end: "l".into(), serializable: true, ..Default::default() };
        for member in 0..self.nodes.len() {
            if self.serves(member) {
                let pairs = self.call(member, Rpc::Range, &request)??.kvs;
                let found: BTreeMap<_, _> = pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
                require!(
                    found == self.acknowledged,
                    "{member} serves {found:?}, not {:?}",
                    self.acknowledged,
                    member = Name(member)
                );
            }
        }
        Ok(())
    }
}

/// Continues the calls in progress, and adds the results of those that have ended to `answers`.
fn finish_calls(process: &mut Process, now: Instant, actions: &mut Actions, answers: &mut Answers) {
    for resumed in actions.resumed_calls.drain(..) {
        let id = resumed.call();
        if let CallProgress::Answered(answer) = process.finish(now, resumed) {
            answers.insert(id.call, answer);
        }
    }
    answers.extend(actions.answers.drain(..).map(|(id, answer)| (id.call, answer)));
}
