//! Replicas with stores in memory. Messages and disks take no time unless a trial holds them back, and each replica wakes
//! exactly at its deadline.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::{Configuration, FEATURE_LEVEL, HardState, Identity, Recovered, RecoveryState};
use quorate_core::error::Error;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{Config, PeerMessage, Replica};
use quorate_core::request::{Member, PutRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::{FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, RequestId, Revision, Term, raft};

use super::SECOND;
use crate::plan::addresses::{CLUSTER, peer_url};

/// Selects outputs of a replica.
pub(super) type Filter = fn(&Output) -> bool;
pub(super) const NOTHING: Filter = |_| false;
pub(super) const SYNCS: Filter = |it| matches!(it, Output::Persist { .. });
pub(super) const APPLIES: Filter = |it| matches!(it, Output::Apply { .. });
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) store: Store,
    rows: MemRows,
    /// The outputs that are collected in `held` instead of being executed.
    pub(super) holds: Filter,
    pub(super) held: Vec<Output>,
    /// The outputs that are never executed.
    pub(super) loses: Filter,
    pub(super) is_isolated: bool,
    /// All outputs so far.
    pub(super) journal: Vec<(Instant, Output)>,
}

#[derive(Default)]
pub(super) struct Group {
    pub(super) nodes: Vec<Node>,
    pub(super) now: Instant,
    requests: u64,
}

pub(super) fn id(member: usize) -> NodeId {
    NodeId(member as u64 + 1)
}

pub(super) fn record(member: usize) -> Member {
    let (name, peer_urls) = (format!("m{member}"), vec![peer_url(member, 2380)]);
    Member { id: id(member), name, peer_urls, client_urls: Vec::new(), is_learner: false }
}

pub(super) fn put(bytes: usize) -> Command {
    let (key, value) = ("k".into(), vec![0; bytes].into());
    Command::Put(PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false })
}

/// Returns the Raft message that `output` sends, if any.
pub(super) fn body(output: &Output) -> Option<&raft::Body> {
    if let Output::Send { message: PeerMessage::Raft(message), .. } = output { Some(&message.body) } else { None }
}

/// Returns settings with five heartbeats per election timeout.
pub(super) fn config(election_timeout: Duration, rng: &mut Rng) -> Config {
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
pub(super) fn empty_log(member: usize, names: &[Incarnation], recovery_state: RecoveryState) -> Recovered {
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

impl Group {
    /// Runs a new cluster for six election timeouts, and makes member 0 its leader. `adjust` changes a member's settings.
    pub(super) fn elect(size: usize, election: Duration, rng: &mut Rng, adjust: impl Fn(usize, &mut Config)) -> Self {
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

    pub(super) fn add(&mut self, replica: Replica) {
        let (rows, held, journal) = (MemRows::default(), Vec::new(), Vec::new());
        let store = Store::load(id(self.nodes.len()), &rows).expect("no rows are an empty store");
        self.nodes.push(Node {
            replica,
            store,
            rows,
            holds: NOTHING,
            held,
            loses: NOTHING,
            is_isolated: false,
            journal,
        });
    }

    pub(super) fn status(&self, member: usize) -> &raft::Status {
        self.nodes[member].replica.raft().status()
    }

    pub(super) fn leads(&self, member: usize) -> bool {
        self.status(member).role == raft::Role::Leader
    }

    /// Handles an input and everything that follows from it at once.
    pub(super) fn step(&mut self, member: usize, input: Input) {
        let (mut inputs, mut outputs) = (VecDeque::from([(member, input)]), Vec::new());
        for _ in 0..10_000 {
            let Some((member, input)) = inputs.pop_front() else { return };
            self.nodes[member].replica.handle(self.now, input, &mut outputs);
            for output in outputs.drain(..) {
                let node = &mut self.nodes[member];
                node.journal.push((self.now, output.clone()));
                if (node.holds)(&output) {
                    node.held.push(output);
                } else if !(node.loses)(&output) {
                    inputs.extend(self.execute(member, output));
                }
            }
        }
        panic!("the members exchange messages without end");
    }

    /// Returns the input that results from an output, and its receiver. No trial needs a snapshot to be loaded.
    fn execute(&mut self, member: usize, output: Output) -> Option<(usize, Input)> {
        let Node { store, rows, is_isolated, .. } = &mut self.nodes[member];
        let input = match output {
            Output::Send { to, message } if !*is_isolated => {
                let to = (0..self.nodes.len()).find(|it| id(*it) == to && !self.nodes[*it].is_isolated)?;
                return Some((to, Input::Receive { from: id(member), message }));
            }
            Output::Persist { write, .. } => Input::Persisted { write },
            Output::Apply { entries } => {
                let batch = store.execute(&entries, rows);
                rows.write(&batch.writes);
                Input::Applied { durable: batch.applied.index, applied: batch.applied }
            }
            Output::ReadSnapshot { snapshot, to } => {
                let ((index, term), rows) = (store.applied(), rows.iter().map(|(key, it)| (key, it.clone())).collect());
                Input::SnapshotRead { snapshot, to, index, term, rows, last: true }
            }
            Output::WriteSnapshot { snapshot, sequence, .. } => {
                Input::SnapshotWritten { snapshot, sequence, generation: Generation(1) }
            }
            _ => return None,
        };
        Some((member, input))
    }

    /// Executes the outputs that a member has held so far.
    pub(super) fn release(&mut self, member: usize) {
        for output in std::mem::take(&mut self.nodes[member].held) {
            self.execute(member, output).into_iter().for_each(|(to, input)| self.step(to, input));
        }
    }

    /// Executes a member's held outputs, and holds no further ones.
    pub(super) fn resume(&mut self, member: usize) {
        while !self.nodes[member].held.is_empty() {
            self.release(member);
        }
        self.nodes[member].holds = NOTHING;
    }

    /// Lets time pass, including the deadlines at the end of `span`.
    pub(super) fn run(&mut self, span: Duration) {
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
    pub(super) fn times(&self, member: usize, start: Instant, filter: Filter) -> Vec<Duration> {
        let journal = self.nodes[member].journal.iter();
        journal.filter(|(at, output)| *at >= start && filter(output)).map(|(at, _)| at.since(start)).collect()
    }

    pub(super) fn receive(&mut self, member: usize, from: usize, message: PeerMessage) {
        self.step(member, Input::Receive { from: id(from), message });
    }

    pub(super) fn transfer(&mut self, from: usize, to: usize) {
        self.ask(from, Request::Transfer(id(to)));
    }

    /// Submits a command, and returns its error if it is refused at once.
    pub(super) fn submit(&mut self, member: usize, command: Command) -> Option<Error> {
        self.ask(member, Request::Command(command.into()))
    }

    fn ask(&mut self, member: usize, request: Request) -> Option<Error> {
        self.requests += 1;
        let earlier = self.nodes[member].journal.len();
        self.step(member, Input::Requests(vec![(RequestId(self.requests), request)]));
        self.nodes[member].journal[earlier..].iter().find_map(|(_, output)| match output {
            Output::Respond { id, result } if id.0 == self.requests => result.clone().err(),
            _ => None,
        })
    }
}
