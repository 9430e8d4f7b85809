//! Replicas with stores in memory. Messages and disks take no time unless a trial holds them back, and each replica wakes
//! exactly at its deadline.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::{Configuration, FEATURE_LEVEL, HardState, Identity, Payload, Recovered, RecoveryState};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{Config, PeerMessage, Replica};
use quorate_core::request::{Member, PutRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::Store;
use quorate_core::{
    Blob, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, RequestId, Revision, Term, raft, v2,
};

use super::SECOND;
use crate::plan::addresses::{CLUSTER, peer_url};

/// Selects outputs of a replica.
pub(crate) type Filter = fn(&Output) -> bool;
pub(crate) const NOTHING: Filter = |_| false;
pub(crate) const SYNCS: Filter = |it| matches!(it, Output::Persist { .. });
pub(crate) const APPLIES: Filter = |it| matches!(it, Output::Apply { .. });
pub(crate) const APPENDS: Filter = |it| matches!(body(it), Some(raft::Body::Append { .. }));
pub(crate) const HEARTBEATS: Filter = |it| matches!(body(it), Some(raft::Body::Heartbeat { .. }));
pub(crate) const TRANSFERS: Filter = |it| body(it) == Some(&raft::Body::TimeoutNow);
pub(crate) const FORWARDS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Forward { .. }, .. });
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

pub(crate) struct Node {
    pub(crate) replica: Replica,
    pub(crate) store: Store,
    rows: MemRows,
    /// The rows of the snapshot that is being received.
    incoming: MemRows,
    /// The bits that are flipped in each state hash, until a snapshot replaces the state.
    pub(crate) hash_error: u64,
    /// The outputs that are collected in `held` instead of being executed.
    pub(crate) holds: Filter,
    pub(crate) held: Vec<Output>,
    /// The outputs that are never executed.
    pub(crate) loses: Filter,
    pub(crate) is_isolated: bool,
    /// All outputs so far.
    pub(crate) journal: Vec<(Instant, Output)>,
}

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) nodes: Vec<Node>,
    pub(crate) now: Instant,
    requests: u64,
    answers: BTreeMap<RequestId, Result<Response, Error>>,
}

pub(crate) fn id(member: usize) -> NodeId {
    NodeId(member as u64 + 1)
}

pub(crate) fn record(member: usize) -> Member {
    let (name, peer_urls) = (format!("m{member}"), vec![peer_url(member, 2380)]);
    Member { id: id(member), name, peer_urls, client_urls: Vec::new(), is_learner: false }
}

pub(crate) fn put(bytes: usize) -> Command {
    let (key, value) = ("k".into(), vec![0; bytes].into());
    Command::Put(PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false })
}

pub(crate) fn v2_command() -> Operation {
    v2::Command::Replay { index: 1, effect: v2::Replayed::Nothing }.into()
}

pub(crate) fn proposal(provenance: Provenance, operation: impl Into<Operation>) -> Blob {
    codec::encode(&Proposal::new(provenance, operation, Author::Member))
}

/// Returns the Raft message that `output` sends, if any.
pub(crate) fn body(output: &Output) -> Option<&raft::Body> {
    if let Output::Send { message: PeerMessage::Raft(message), .. } = output { Some(&message.body) } else { None }
}

/// Returns settings with five heartbeats per election timeout.
pub(crate) fn config(election_timeout: Duration, rng: &mut Rng) -> Config {
    Config {
        raft: raft::Config {
            heartbeat: election_timeout / 5,
            election_timeout,
            seed: rng.next_u64(),
            append_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            inflight_bytes_max: 1 << 20,
            catchup_entries: 1_000,
            catchup_bytes: 1 << 20,
            feature_level_max: FEATURE_LEVEL,
        },
        boot_id: Incarnation(rng.next_u64()),
        request_timeout: REQUEST_TIMEOUT,
        read_retry: SECOND / 5,
        apply_lag_max: 5_000,
        held_max: 5_000,
        lease_checkpoint: 300 * SECOND,
        auto_compaction: None,
        publish: None,
        initial_members: Vec::new(),
    }
}

/// Returns the empty log of a member that names the voters by these incarnations.
pub(crate) fn empty_log(member: usize, names: &[Incarnation], recovery_state: RecoveryState) -> Recovered {
    Recovered {
        identity: Identity { cluster: CLUSTER, member: id(member), incarnation: names[member], recovery_state },
        hard_state: HardState::default(),
        start_index: LogIndex(0),
        start_term: Term(0),
        config: Configuration { voters: (0..).map(id).zip(names.iter().copied()).collect(), ..Default::default() },
        entries: Vec::new(),
        generation: Generation(0),
    }
}

impl Node {
    pub(crate) fn new(replica: Replica) -> Self {
        let (rows, incoming, held, journal) = (MemRows::default(), MemRows::default(), Vec::new(), Vec::new());
        let store = Store::load(replica.raft().identity().member, &rows).expect("no rows are an empty store");
        Self {
            replica,
            store,
            rows,
            incoming,
            hash_error: 0,
            holds: NOTHING,
            held,
            loses: NOTHING,
            is_isolated: false,
            journal,
        }
    }
}

impl Group {
    /// Runs a new cluster for six election timeouts, and makes member 0 its leader. `adjust` changes a member's settings.
    pub(crate) fn elect(size: usize, election: Duration, rng: &mut Rng, adjust: impl Fn(usize, &mut Config)) -> Self {
        let names: Vec<_> = (0..size).map(|_| Incarnation(rng.next_u64() >> 1)).collect();
        let mut group = Self::default();
        for member in 0..size {
            let mut config = Config { initial_members: (0..size).map(record).collect(), ..config(election, rng) };
            adjust(member, &mut config);
            let log = empty_log(member, &names, RecoveryState::Normal);
            let replica = Replica::new(config, log, LogIndex(0), &[], Arc::default(), group.now);
            group.add(replica.with_state(Revision(1), Vec::new(), FeatureLevel(0)));
        }
        group.run(5 * election);
        (1..size).for_each(|member| group.transfer(member, 0));
        group.run(election);
        assert!(group.leads(0), "a healthy cluster does not transfer its leadership");
        group
    }

    pub(crate) fn add(&mut self, replica: Replica) {
        self.nodes.push(Node::new(replica));
    }

    pub(crate) fn status(&self, member: usize) -> &raft::Status {
        self.nodes[member].replica.raft().status()
    }

    pub(crate) fn leads(&self, member: usize) -> bool {
        self.status(member).role == raft::Role::Leader
    }

    /// Handles an input and everything that follows from it at once.
    pub(crate) fn step(&mut self, member: usize, input: Input) {
        let now = self.now;
        self.call(member, |replica, out| replica.handle(now, input, out));
    }

    /// Calls a method of a replica, and handles everything that follows from its outputs at once.
    pub(crate) fn call<T>(&mut self, mut member: usize, method: impl FnOnce(&mut Replica, &mut Vec<Output>) -> T) -> T {
        let (mut inputs, mut outputs) = (VecDeque::new(), Vec::new());
        let result = method(&mut self.nodes[member].replica, &mut outputs);
        for _ in 0..10_000 {
            for output in outputs.drain(..) {
                let node = &mut self.nodes[member];
                node.journal.push((self.now, output.clone()));
                if (node.holds)(&output) {
                    node.held.push(output);
                } else if !(node.loses)(&output) {
                    inputs.extend(self.execute(member, output));
                }
            }
            let Some((next, input)) = inputs.pop_front() else { return result };
            member = next;
            self.nodes[member].replica.handle(self.now, input, &mut outputs);
        }
        panic!("the members exchange messages without end");
    }

    /// Returns the receiver of a message, unless either side is isolated.
    fn route(&self, from: usize, to: NodeId) -> Option<usize> {
        (0..self.nodes.len()).find(|it| id(*it) == to && !self.nodes[*it].is_isolated && !self.nodes[from].is_isolated)
    }

    /// Returns the input that results from an output, and its receiver.
    fn execute(&mut self, member: usize, output: Output) -> Option<(usize, Input)> {
        let Node { replica, store, rows, incoming, hash_error, .. } = &mut self.nodes[member];
        let input = match output {
            Output::Send { to, message } => {
                return Some((self.route(member, to)?, Input::Receive { from: id(member), message }));
            }
            Output::SendExtension { to, message } => {
                return Some((self.route(member, to)?, Input::ReceiveExtension { from: id(member), message }));
            }
            Output::Respond { id, result } => {
                assert!(self.answers.insert(id, result).is_none(), "request {id} is answered twice");
                return None;
            }
            Output::Persist { write, .. } => Input::Persisted { write },
            Output::Apply { entries } if !replica.is_state_lost() => {
                let mut batch = store.execute(&entries, rows);
                batch.applied.hashes.iter_mut().for_each(|(_, hash)| *hash ^= *hash_error);
                rows.write(&batch.writes);
                Input::Applied { durable: batch.applied.index, applied: batch.applied }
            }
            Output::ReadSnapshot { snapshot, to } => {
                let ((index, term), rows) = (store.applied(), rows.iter().map(|(key, it)| (key, it.clone())).collect());
                Input::SnapshotRead { snapshot, to, index, term, rows, last: true }
            }
            Output::WriteSnapshot { snapshot, sequence, rows, .. } => {
                if sequence == 0 {
                    *incoming = MemRows::default();
                }
                incoming.write(&Vec::from_iter(rows.into_iter().map(|(key, it)| RowWrite { key, value: Some(it) })));
                Input::SnapshotWritten { snapshot, sequence, generation: Generation(1) }
            }
            Output::Restore { index, .. } => {
                (*rows, *hash_error) = (std::mem::take(incoming), 0);
                *store = Store::load(id(member), &*rows).expect("a complete snapshot loads");
                let (view, leases, members, level) =
                    (store.view(), store.leases(), store.members(), store.feature_level());
                let (hash, revision, alarms) = (view.state_hash(), view.revision(), view.alarms().collect());
                Input::Restored { index, leases, hash, revision, alarms, members, level }
            }
            _ => return None,
        };
        Some((member, input))
    }

    /// Executes the outputs that a member has held so far.
    pub(crate) fn release(&mut self, member: usize) {
        for output in std::mem::take(&mut self.nodes[member].held) {
            self.execute(member, output).into_iter().for_each(|(to, input)| self.step(to, input));
        }
    }

    /// Executes a member's held outputs, and holds no further ones.
    pub(crate) fn resume(&mut self, member: usize) {
        while !self.nodes[member].held.is_empty() {
            self.release(member);
        }
        self.nodes[member].holds = NOTHING;
    }

    /// Lets time pass, including the deadlines at the end of `span`.
    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        for _ in 0..100_000 {
            let next = self.nodes.iter().map(|node| node.replica.deadline()).zip(0..).min().filter(|it| it.0 <= end);
            self.now = next.map_or(end, |(deadline, _)| deadline.max(self.now));
            let Some((_, member)) = next else { return };
            self.step(member, Input::Wake);
        }
        panic!("a member asks to be woken without end");
    }

    /// Returns the delays after `start` at which a member has emitted the selected outputs.
    pub(crate) fn times(&self, member: usize, start: Instant, filter: Filter) -> Vec<Duration> {
        let journal = self.nodes[member].journal.iter();
        journal.filter(|(at, output)| *at >= start && filter(output)).map(|(at, _)| at.since(start)).collect()
    }

    /// Returns how many of the selected outputs a member has emitted.
    pub(crate) fn count(&self, member: usize, filter: Filter) -> usize {
        self.nodes[member].journal.iter().filter(|(_, output)| filter(output)).count()
    }

    /// Returns the v3 commands that a member has handed to its applier.
    pub(crate) fn commands(&self, member: usize) -> impl Iterator<Item = Command> {
        let entries = self.nodes[member].journal.iter().flat_map(|(_, output)| match output {
            Output::Apply { entries } => entries.as_slice(),
            _ => &[],
        });
        entries.filter_map(|entry| {
            let Payload::Command(bytes) = &entry.payload else { return None };
            let Operation::V3(command) = codec::decode::<Proposal>(bytes.0.clone()).ok()?.operation else {
                return None;
            };
            Some(command)
        })
    }

    pub(crate) fn receive(&mut self, member: usize, from: usize, message: PeerMessage) {
        self.step(member, Input::Receive { from: id(from), message });
    }

    pub(crate) fn transfer(&mut self, from: usize, to: usize) {
        self.request(from, Request::Transfer(id(to)));
    }

    /// Submits a command, and returns its error if it is refused at once.
    pub(crate) fn submit(&mut self, member: usize, command: Command) -> Option<Error> {
        let request = self.request(member, Request::Command(command.into()));
        self.answer(request)?.err()
    }

    pub(crate) fn request(&mut self, member: usize, request: Request) -> RequestId {
        self.requests += 1;
        self.step(member, Input::Requests(vec![(RequestId(self.requests), request)]));
        RequestId(self.requests)
    }

    /// Returns the answer to a request, or `None` while it waits.
    pub(crate) fn answer(&self, request: RequestId) -> Option<Result<Response, Error>> {
        self.answers.get(&request).cloned()
    }
}
