//! The Raft instance of member 0, whose peers the test plays, and the messages that the tests send.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use quorate_core::entry::{Configuration, Entry, FEATURE_LEVEL, HardState, Payload, Recovered, RecoveryState};
use quorate_core::raft::{Body, Config, Input, Message, Output, Raft, Role};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Incarnation, Instant, LogIndex, NodeId, Term};

use crate::components::in_memory::fixtures::{config, recovered};
use crate::components::in_memory::raft::COMMITS;
use crate::components::in_memory::{Cluster, Member};

pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// The number of heartbeats per election timeout.
pub(super) const BEATS: u32 = 5;
/// The size with which each command of these tests counts against Raft's limits.
pub(super) const ENTRY_BYTES: u64 = 64;
const COMMAND: &str = "a command of thirty-two letters.";
/// The highest term or index that a member accepts.
pub(super) const PLAUSIBLE_MAX: u64 = u64::MAX / 4;
/// The digest of a backup whose placeholder every [`disk`] fits.
pub(super) const BACKUP: u64 = 256;

pub(super) fn between(rng: &mut Rng, low: u64, high: u64) -> u64 {
    low + rng.below(high - low + 1)
}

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
    Entry { term: Term(term), index: LogIndex(index), payload: Payload::Command(COMMAND.into()) }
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

pub(super) fn accepted(index: u64) -> Body {
    Body::Accepted { matched: LogIndex(index) }
}

pub(super) fn refused(prev: u64, (index, term): (u64, u64)) -> Body {
    Body::Refused { prev_index: LogIndex(prev), hint_index: LogIndex(index), hint_term: Term(term) }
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

    /// Returns the leader of term 2. All voters have answered its first heartbeat, and have its first entry, at index 3.
    pub(super) fn lead(settings: Config, config: Configuration) -> Self {
        let (others, mut solo) = (1..config.voters.len(), Self::start(settings, log(config, 2, 2)));
        solo.wake();
        let pre_vote = Body::PreVoteReply { campaign: Term(2), granted: true };
        for body in [pre_vote, Body::VoteReply { to: disk(0), granted: true }, answer(1, 3, 3)] {
            others.clone().for_each(|from| solo.hear(from, body.clone()));
        }
        assert_eq!((solo.role(), solo.last()), (Role::Leader, 3), "the result of a unanimous election");
        solo.out.clear();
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

    /// Lets a follower that has all entries answer the latest heartbeat.
    pub(super) fn confirm(&mut self, from: usize) {
        self.hear(from, answer(self.round(), self.last(), self.last()));
    }

    /// Lets this many heartbeats pass, which only one follower answers.
    pub(super) fn beat(&mut self, count: u32, follower: usize) {
        for _ in 0..count {
            self.wake();
            self.confirm(follower);
        }
    }

    pub(super) fn propose(&mut self, count: u64) {
        self.step(Input::Propose { commands: (0..count).map(|_| Blob::from(COMMAND)).collect() });
    }

    /// Applies all committed entries, and returns the index up to which the log is then compacted.
    pub(super) fn apply(&mut self) -> u64 {
        let index = self.status().commit;
        self.step(Input::Applied { index, durable: index });
        self.log_start().0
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

    /// Returns the number of a leader's latest heartbeat round.
    pub(super) fn round(&self) -> u64 {
        self.next_heartbeat_round() - 1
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
