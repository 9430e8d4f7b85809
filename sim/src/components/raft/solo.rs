//! The Raft instance of member 0, whose peers the test plays, and the messages that the tests send.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use quorate_core::entry::{Configuration, Entry, FEATURE_LEVEL, HardState, Payload, Recovered, RecoveryState};
use quorate_core::raft::{Body, Config, Input, Message, Output, Raft, Role};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, Instant, LogIndex, NodeId, Term};

use crate::components::in_memory::fixtures::{config, recovered};
use crate::components::in_memory::raft::COMMITS;
use crate::components::in_memory::{Cluster, Member};

pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// The number of heartbeats per election timeout.
pub(super) const BEATS: u32 = 5;
/// The digest of a backup whose placeholder every [`disk`] fits.
pub(super) const BACKUP: u64 = 256;

pub(super) fn settings(rng: &mut Rng) -> Config {
    Config { heartbeat: TIMEOUT / BEATS, election_timeout: TIMEOUT, ..config(rng.next_u64() >> 1).raft }
}

pub(super) fn id(member: usize) -> NodeId {
    NodeId(member as u64 + 1)
}

/// Returns the usual incarnation of a member.
pub(super) fn disk(member: usize) -> Incarnation {
    Incarnation(id(member).0 << 40 | BACKUP)
}

pub(super) fn named(members: impl IntoIterator<Item = usize>) -> BTreeMap<NodeId, Incarnation> {
    members.into_iter().map(|it| (id(it), disk(it))).collect()
}

pub(super) fn voters(members: impl IntoIterator<Item = usize>) -> Configuration {
    Configuration { voters: named(members), ..Configuration::default() }
}

pub(super) fn entry(index: u64, term: u64) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), payload: Payload::Command("a command".into()) }
}

/// Returns a log of term 1 that is committed and compacted up to `start`.
pub(super) fn log(config: Configuration, start: u64, last: u64) -> Recovered {
    Recovered {
        hard_state: HardState { term: Term(1), vote: None, commit: LogIndex(start) },
        start_index: LogIndex(start),
        start_term: Term(start.min(1)),
        config,
        entries: (start + 1..=last).map(|index| entry(index, 1)).collect(),
        ..recovered(id(0), disk(0), BTreeMap::new(), RecoveryState::Normal)
    }
}

pub(super) fn append((index, term): (u64, u64), entries: Vec<Entry>, commit: u64) -> Body {
    Body::Append { prev_index: LogIndex(index), prev_term: Term(term), entries, commit: LogIndex(commit) }
}

pub(super) fn heartbeat(commit: u64) -> Body {
    Body::Heartbeat { round: 1, commit: LogIndex(commit) }
}

pub(super) fn answer(round: u64, received: u64, matched: u64) -> Body {
    Body::HeartbeatReply { round, received: LogIndex(received), matched: LogIndex(matched), level: FEATURE_LEVEL }
}

pub(super) fn message(from: usize, term: u64, body: Body) -> Message {
    Message { term: Term(term), incarnation: disk(from), is_normal: true, body }
}

/// A cluster in which only member 0 runs. It dereferences to that member.
#[derive(Clone)]
pub(super) struct Solo {
    cluster: Cluster<Raft>,
    pub(super) now: Instant,
    /// The outputs that the test has not taken yet.
    pub(super) out: Vec<Output>,
}

impl Solo {
    pub(super) fn start(settings: Config, log: Recovered) -> Self {
        let (mut solo, applied) =
            (Self { cluster: Cluster::default(), now: Instant(0), out: Vec::new() }, log.start_index);
        solo.cluster.start_raft(settings, log, applied);
        solo.loses = COMMITS;
        solo.step(Input::Wake);
        solo
    }

    /// Performs an action at the time `now`, and moves the resulting outputs to `out`.
    fn act(&mut self, action: impl FnOnce(&mut Cluster<Raft>)) {
        self.cluster.now = self.now;
        action(&mut self.cluster);
        self.cluster.messages.clear();
        self.out.extend(self.cluster[id(0)].journal.drain(..).map(|(_, output)| output));
    }

    pub(super) fn step(&mut self, input: Input) {
        self.act(|cluster| cluster.step(id(0), input));
    }

    /// Finishes the oldest pending write, if there is one.
    pub(super) fn sync(&mut self) {
        self.act(|cluster| cluster.sync(id(0), 1));
    }

    /// Lets the time pass until the next deadline, which on a leader is the next heartbeat.
    pub(super) fn wake(&mut self) {
        self.now = self.deadline();
        self.step(Input::Wake);
    }

    pub(super) fn receive(&mut self, from: usize, message: Message) {
        self.step(Input::Receive { from: id(from), message });
    }

    /// Delivers a message of the current term.
    pub(super) fn hear(&mut self, from: usize, body: Body) {
        self.receive(from, message(from, self.status().term.0, body));
    }

    /// Takes all outputs, and returns the messages to one member.
    pub(super) fn sent(&mut self, member: usize) -> Vec<Body> {
        let body = |output| match output {
            Output::Send { to, message } if to == id(member) => Some(message.body),
            _ => None,
        };
        self.out.drain(..).filter_map(body).collect()
    }

    /// Takes all outputs, and returns whether they include this one.
    pub(super) fn has_emitted(&mut self, output: &Output) -> bool {
        self.out.drain(..).any(|it| it == *output)
    }

    pub(super) fn role(&self) -> Role {
        self.status().role
    }

    pub(super) fn last(&self) -> u64 {
        self.status().last.0
    }
}

impl Deref for Solo {
    type Target = Member<Raft>;

    fn deref(&self) -> &Member<Raft> {
        &self.cluster[id(0)]
    }
}

impl DerefMut for Solo {
    fn deref_mut(&mut self) -> &mut Member<Raft> {
        &mut self.cluster[id(0)]
    }
}
