//! Runs the scenarios in `testdata/raft/*.txt`. Each step is a command, `----`, and the expected output. `UPDATE=1`
//! rewrites the expected output.
//!
//! Each line has one command. Nothing happens without a command, and each member has its own clock.
//! - `members N [empty] [setting=number]...`: creates N voters, all in state Normal or all with empty disks. The `k`th
//!   incarnation of member `m` is named `imk`.
//! - `campaign M`, `tick M`: advances M's clock to its deadline.
//! - `wait M [MS]`: advances M's clock, but not to its deadline. Without MS, the clock stops just before the deadline,
//!   so M grants votes again unless it has heard from a leader in the meantime.
//! - `pass M n`: runs `tick M` and `stabilize` n times, without showing messages and writes.
//! - `target M v1,2 l3 r4`: gives M a target membership of voters, learners and removed members.
//! - `join M`: starts M without a log, in state Recovering.
//! - `propose M text...`, `read M number`, `transfer M [to]`, `applied M index [durable]`: passes that input to M.
//! - `persisted M [write]`: makes M's writes durable, either all of them or up to the given write.
//! - `deliver FROM TO [n]`: delivers all messages in flight on that link, or the first n. `drop FROM TO` drops them.
//! - `keep FROM TO NAME`: holds the messages on that link back. `release NAME` delivers them.
//! - `crash M`: discards M's writes that are not durable.
//! - `start M [applied]`: starts M, optionally with an earlier applied state than before.
//! - `wipe M`: replaces M's disk with an empty disk.
//! - `copy M`: copies M's disk. `rollback M` replaces the disk with that copy.
//! - `rollbacks M`: shows the last rollback that M detected.
//! - `install M index term`: delivers a snapshot to M. `sent M TO [index]` reports that sending a snapshot to TO has
//!   ended.
//! - `stabilize [M...]`: delivers and persists everything among these members until they are idle, without showing
//!   messages and writes. etcd's raft has the same command.
//! - `status M`: shows M's status.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;

use quorate_core::entry::{HardState, Record, Recovered, RecoveryState};
use quorate_core::raft::{Config, Input, Message, Output, Raft, TargetMembership};
use quorate_core::{Blob, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, Term, WriteId};

use crate::components::in_memory::Cluster;
use crate::components::in_memory::raft::COMMITS;
use crate::{scenario, support};

#[test]
fn raft_scenarios_happen_as_written() {
    scenario::happen_as_written("raft", run);
}

/// The scenario with what really happened in place of what was written.
fn run(text: &str) -> String {
    let mut world = World::default();
    scenario::in_steps(text, |commands| {
        for command in commands {
            eprintln!("  {command}");
            world.run(command);
        }
        std::mem::take(&mut world.log)
    })
}

/// The parts of a member that survive a crash.
struct Machine {
    now: Instant,
    /// How many incarnations its disk has had.
    incarnations: u64,
    log: Recovered,
    emitted: LogIndex,
}

#[derive(Default)]
struct World {
    /// The running members.
    cluster: Cluster<Raft>,
    machines: BTreeMap<NodeId, Machine>,
    config: Option<Config>,
    links: BTreeMap<(NodeId, NodeId), VecDeque<Message>>,
    kept: BTreeMap<String, (NodeId, NodeId, VecDeque<Message>)>,
    copies: BTreeMap<NodeId, (Recovered, LogIndex)>,
    log: String,
    is_quiet: bool,
}

impl World {
    fn run(&mut self, command: &str) {
        let words: Vec<&str> = command.split(' ').collect();
        let number = |n: usize| words.get(n).and_then(|word| word.parse::<u64>().ok());
        let member = NodeId(number(1).unwrap_or(0));
        let other = || NodeId(number(2).expect(command));
        match words[0] {
            "members" => self.create(&words[1..]),
            "campaign" | "tick" => self.wake(member),
            "wait" => {
                let m = self.machines.get_mut(&member).unwrap();
                let deadline = self.cluster[member].deadline();
                m.now = number(2).map_or(Instant(deadline.0 - 1), |ms| m.now + Duration::from_millis(ms));
                assert!(m.now < deadline, "{command}: beyond the deadline");
            }
            "pass" => {
                for _ in 0..number(2).unwrap() {
                    self.is_quiet = true;
                    self.wake(member);
                    self.stabilize(&[]);
                }
            }
            "propose" => {
                let commands = words[2..].iter().map(|word| Blob::copy(word.as_bytes())).collect();
                self.step(member, Input::Propose { commands });
            }
            "read" => self.step(member, Input::ReadIndex { read: number(2).unwrap() }),
            "target" => {
                let mut target = TargetMembership::default();
                for word in &words[2..] {
                    let ids = word[1..].split(',').map(|id| NodeId(id.parse().unwrap())).collect();
                    match &word[..1] {
                        "v" => target.voters = ids,
                        "l" => target.learners = ids,
                        _ => target.removed = ids,
                    }
                }
                self.step(member, Input::SetMembership(target));
            }
            "join" => {
                let initial: Vec<NodeId> = self.machines.keys().copied().collect();
                let log = recovered(member, 1, &initial, RecoveryState::Recovering);
                let now = self.machines.values().map(|m| m.now).max().unwrap();
                self.machines.insert(member, Machine { now, incarnations: 1, log, emitted: LogIndex(0) });
                self.start(member);
            }
            "transfer" => self.step(member, Input::Transfer { to: number(2).map(NodeId) }),
            "applied" => {
                let index = LogIndex(number(2).unwrap());
                let durable = number(3).map_or(index, LogIndex);
                self.step(member, Input::Applied { index, durable });
            }
            "persisted" => self.persisted(member, number(2).map(WriteId)),
            "deliver" => self.deliver(member, other(), number(3)),
            "drop" => self.links.entry((member, other())).or_default().clear(),
            "keep" => {
                let messages = std::mem::take(self.links.entry((member, other())).or_default());
                for message in &messages {
                    writeln!(self.log, "{} keeps {message}", words[3]).unwrap();
                }
                self.kept.insert(words[3].into(), (member, other(), messages));
            }
            "release" => {
                let (from, to, messages) = self.kept.remove(words[1]).unwrap();
                for message in messages {
                    self.step(to, Input::Receive { from, message });
                }
            }
            "crash" => _ = self.cluster.members.remove(&member),
            "start" => {
                let m = self.machines.get_mut(&member).unwrap();
                m.emitted = number(2).map_or(m.emitted, LogIndex);
                self.start(member);
            }
            "wipe" => {
                let initial = self.machines[&member].log.config.voters.keys().copied().collect::<Vec<_>>();
                let m = self.machines.get_mut(&member).unwrap();
                m.incarnations += 1;
                self.cluster.members.remove(&member);
                m.log = recovered(member, m.incarnations, &initial, RecoveryState::Bootstrapping);
                m.emitted = LogIndex(0);
            }
            "copy" => {
                let m = &self.machines[&member];
                self.copies.insert(member, (m.log.clone(), m.emitted));
            }
            "rollback" => {
                let m = self.machines.get_mut(&member).unwrap();
                (m.log, m.emitted) = self.copies[&member].clone();
            }
            "rollbacks" => {
                let rollback = self.cluster[member].last_rollback();
                let text =
                    rollback.map(|it| format!("{} went back from {} to {}", it.member, it.acknowledged, it.found));
                writeln!(self.log, "{member} has detected that {}", text.unwrap_or("nobody went back".into())).unwrap();
            }
            "install" => {
                let (index, term) = (LogIndex(other().0), Term(number(3).unwrap()));
                let config = self.cluster.members.values().find_map(|it| it.config_at(index)).unwrap();
                self.step(member, Input::Install { index, term, config, generation: Generation(2) });
            }
            "sent" => self.step(member, Input::SnapshotSent { to: other(), index: number(3).map(LogIndex) }),
            "stabilize" => self.stabilize(&(1..words.len()).map(|n| NodeId(number(n).unwrap())).collect::<Vec<_>>()),
            "status" => {
                let s = self.cluster.status(member);
                let (role, recovery_state) = (s.role, s.recovery_state);
                let indexes = format!("commit={} last={}", s.commit, s.last);
                writeln!(self.log, "{member} is {role:?} {recovery_state:?} term={} {indexes} {}", s.term, s.config)
                    .unwrap();
            }
            _ => panic!("unknown command: {command}"),
        }
    }

    fn create(&mut self, words: &[&str]) {
        let count: u64 = words[0].parse().unwrap();
        let setting = |name: &str| {
            let value = words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            value.map(|value| value.parse::<u64>().unwrap())
        };
        self.config = Some(Config {
            append_bytes_max: setting("append_bytes").unwrap_or(1 << 20),
            inflight_messages_max: setting("inflight").unwrap_or(256),
            catchup_entries: setting("catchup").unwrap_or(1000),
            feature_level_max: FeatureLevel(0),
            ..support::config(1).raft
        });
        let recovery_state =
            if words.contains(&"empty") { RecoveryState::Bootstrapping } else { RecoveryState::Normal };
        let ids: Vec<NodeId> = (1..=count).map(NodeId).collect();
        for &id in &ids {
            let log = recovered(id, 1, &ids, recovery_state);
            self.machines.insert(id, Machine { now: Instant(0), incarnations: 1, log, emitted: LogIndex(0) });
            self.start(id);
        }
    }

    fn start(&mut self, id: NodeId) {
        let m = self.machines.get_mut(&id).unwrap();
        let config = Config { seed: id.0, ..self.config.clone().unwrap() };
        let applied = m.emitted.min(LogIndex(m.log.start_index.0 + m.log.entries.len() as u64));
        m.emitted = applied;
        self.cluster.now = m.now;
        self.cluster.start_raft(config, m.log.clone(), applied);
        self.cluster[id].slow_disk = true;
        self.cluster[id].loses = COMMITS;
        if m.log.identity.recovery_state == RecoveryState::Bootstrapping {
            self.step(id, Input::Wake);
        }
    }

    fn wake(&mut self, id: NodeId) {
        let (m, raft) = (self.machines.get_mut(&id).unwrap(), &mut self.cluster[id]);
        if raft.deadline() == m.now {
            raft.step(m.now, Input::Wake, &mut Vec::new()); // A start's first step.
        }
        m.now = raft.deadline();
        self.step(id, Input::Wake);
    }

    fn step(&mut self, id: NodeId, input: Input) {
        self.act(id, |cluster| cluster.step(id, input));
    }

    /// Performs an action at the time of a member's own clock, and shows its outputs, unless the member is down.
    fn act(&mut self, id: NodeId, action: impl FnOnce(&mut Cluster<Raft>)) {
        if !self.cluster.members.contains_key(&id) {
            return;
        }
        let m = self.machines.get_mut(&id).unwrap();
        self.cluster.now = m.now;
        action(&mut self.cluster);
        m.log.clone_from(&self.cluster[id].log);
        for (from, to, message) in self.cluster.messages.drain(..) {
            self.links.entry((from, to)).or_default().push_back(message);
        }
        for (_, output) in std::mem::take(&mut self.cluster[id].journal) {
            self.show_output(id, output);
        }
    }

    fn show_output(&mut self, id: NodeId, output: Output) {
        let m = self.machines.get_mut(&id).unwrap();
        let line = match output {
            Output::Send { to, message } => (!self.is_quiet).then(|| format!("-> {to} {message}")),
            Output::Persist { write, records } => {
                let shown: Vec<String> = records.iter().map(show).collect();
                (!self.is_quiet).then(|| format!("persist w{write} {}", shown.join("; ")))
            }
            Output::Commit { entries } => {
                m.emitted = entries.last().unwrap().index;
                let shown: Vec<String> = entries.iter().map(ToString::to_string).collect();
                Some(format!("commit {}", shown.join(", ")))
            }
            Output::Restore { index, generation } => {
                m.emitted = index;
                Some(format!("restore {index} from generation {generation}"))
            }
            Output::DiscardSnapshot { generation } => Some(format!("does not need generation {generation}")),
            Output::ReadReady { read, index } => Some(format!("read {read} ready at {index}")),
            Output::ReadLost { read } => Some(format!("read {read} lost")),
            Output::Rejected { commands } => Some(format!("rejects {} commands", commands.len())),
            Output::NeedsSnapshot { to } => Some(format!("needs a snapshot for {to}")),
            Output::StartOver => Some("has to start over".into()),
            Output::OtherCluster { leader } => Some(format!("is of another cluster than {leader}")),
            Output::Changed(status) => {
                let leader = status.leader.map_or("none".into(), |id| id.to_string());
                let (role, recovery_state, config) = (status.role, status.recovery_state, status.config);
                Some(format!("now {role:?} {recovery_state:?} term={} leader={leader} {config}", status.term))
            }
        };
        if let Some(line) = line {
            writeln!(self.log, "{id} {line}").unwrap();
        }
    }

    fn persisted(&mut self, id: NodeId, write: Option<WriteId>) {
        let pending = self.cluster[id].writes.iter();
        match pending.filter(|(pending, _)| write.is_none_or(|last| *pending <= last)).count() {
            0 => writeln!(self.log, "{id} has nothing to persist").unwrap(),
            count => self.act(id, |cluster| cluster.sync(id, count)),
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, count: Option<u64>) {
        let link = self.links.entry((from, to)).or_default();
        let count = count.map_or(link.len(), |count| count as usize);
        if count == 0 || count > link.len() {
            return writeln!(self.log, "nothing to deliver from {from} to {to}").unwrap();
        }
        let messages: Vec<Message> = link.drain(..count).collect();
        for message in messages {
            self.step(to, Input::Receive { from, message });
        }
    }

    fn stabilize(&mut self, only: &[NodeId]) {
        self.is_quiet = true;
        let is_in = |id: NodeId| only.is_empty() || only.contains(&id);
        loop {
            let link = self.links.iter().find(|((a, b), link)| is_in(*a) && is_in(*b) && !link.is_empty());
            if let Some((from, to)) = link.map(|(link, _)| *link) {
                self.deliver(from, to, None);
                continue;
            }
            let pending = self.cluster.members.iter().find(|(id, m)| is_in(**id) && !m.writes.is_empty());
            let Some(id) = pending.map(|(id, _)| *id) else { break };
            self.persisted(id, None);
        }
        self.is_quiet = false;
    }
}

fn incarnation(id: NodeId, n: u64) -> Incarnation {
    Incarnation(id.0 * 10 + n)
}

/// An empty log. That of a Normal member names the incarnations of all members.
fn recovered(id: NodeId, n: u64, voters: &[NodeId], recovery_state: RecoveryState) -> Recovered {
    let is_normal = recovery_state == RecoveryState::Normal;
    let slot = |voter| match voter {
        voter if voter == id => incarnation(id, n),
        voter if is_normal => incarnation(voter, 1),
        _ => Incarnation(0),
    };
    let voters = voters.iter().map(|voter| (*voter, slot(*voter))).collect();
    support::recovered(id, incarnation(id, n), voters, recovery_state)
}

fn show(record: &Record) -> String {
    match record {
        Record::Identity(identity) => format!("{:?} i{}", identity.recovery_state, identity.incarnation),
        Record::HardState(HardState { term, vote, commit }) => {
            format!("term={term} vote={} commit={commit}", vote.map_or("none".into(), |vote| vote.to_string()))
        }
        Record::Entry(entry) => format!("entry {entry}"),
        Record::Compact { index, term, config } => format!("compact {index}@{term} {config}"),
        Record::Snapshot { index, term, config, .. } => format!("snapshot {index}@{term} {config}"),
    }
}
