//! A cluster of replicas with real stores. The test controls the network and the disks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::{Configuration, Entry, FEATURE_LEVEL, HardState, Identity, Recovered, RecoveryState};
use quorate_core::error::Error;
use quorate_core::raft::{self, Role};
use quorate_core::replica::{Config, Input, Output, PeerMessage, Replica, Request, Response, SnapshotId, io};
use quorate_core::request::{KeyRange, PutRequest, RangeRequest};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::{Members, Store};
use quorate_core::{Blob, ClusterId, Generation, Incarnation, Instant, LogIndex, NodeId, RequestId, Term, WriteId};

pub(crate) const MILLI: Duration = Duration::from_millis(1);

/// One member: its replica, its applied state, and what its disk has not finished.
pub(crate) struct Member {
    pub(crate) replica: Replica,
    /// What every incarnation of it runs with.
    pub(crate) config: Config,
    pub(crate) store: Store,
    pub(crate) rows: MemRows,
    /// Writes under way; persisted at once unless `slow_disk`.
    pub(crate) writes: VecDeque<WriteId>,
    pub(crate) slow_disk: bool,
    /// Reads of a snapshot's rows never finish.
    pub(crate) hung_reads: bool,
    /// The entries that wait for the applier while it is stalled.
    pub(crate) stalled_applier: Option<Vec<Entry>>,
    pub(crate) responses: BTreeMap<RequestId, Result<Response, Error>>,
    /// Snapshots of its state that are being sent.
    snapshots: BTreeMap<SnapshotId, Snapshot>,
    /// The rows of a snapshot that is being received.
    received_rows: Vec<RowWrite>,
    /// Snapshots it has installed.
    pub(crate) restored: u32,
    /// When it found that its own state had diverged.
    pub(crate) diverged: Option<Instant>,
    /// When it learned that it is excluded.
    pub(crate) excluded: Option<Instant>,
    /// It has lost its state, and applies nothing.
    pub(crate) is_state_lost: bool,
}

/// The applied state at some index.
struct Snapshot {
    index: LogIndex,
    term: Term,
    /// The rows not yet read.
    rows: VecDeque<(Blob, Blob)>,
}

pub(crate) struct Cluster {
    pub(crate) now: Instant,
    pub(crate) members: BTreeMap<NodeId, Member>,
    initial_members: BTreeSet<NodeId>,
    /// Messages on their way: sender, receiver, message.
    pub(crate) messages: VecDeque<(NodeId, NodeId, PeerMessage)>,
    /// Members whose messages are lost, in both directions.
    pub(crate) cut_off: BTreeSet<NodeId>,
    /// Members whose state hashes are lost on their way.
    pub(crate) hashes_lost: BTreeSet<NodeId>,
    /// How long the chunks of snapshots are on their way.
    pub(crate) snapshot_delay: Duration,
    /// Those that are, with the time they arrive.
    delayed: VecDeque<(Instant, NodeId, NodeId, PeerMessage)>,
    /// Members that know that they were removed.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The test makes states diverge.
    pub(crate) may_differ: bool,
    next: RequestId,
    /// Steps taken at the present instant, to notice one that never ends.
    steps: u32,
}

pub(crate) fn config(member: u64) -> Config {
    Config {
        raft: raft::Config {
            heartbeat: 100 * MILLI,
            election_timeout: 1000 * MILLI,
            seed: member,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            inflight_bytes_max: 1 << 20,
            catchup_entries: 1000,
            catchup_bytes: 1 << 20,
            feature_level_max: FEATURE_LEVEL,
        },
        boot_id: Incarnation(1000 + member),
        request_timeout: 7000 * MILLI,
        read_retry: 500 * MILLI,
        apply_lag_max: 5000,
        held_max: 10_000,
        lease_checkpoint: Duration::from_secs(300),
        auto_compaction: None,
        publish: None,
        initial_members: vec![],
    }
}

/// An empty log of an incarnation of `member`.
pub(crate) fn recovered(
    member: NodeId,
    incarnation: Incarnation,
    voters: BTreeMap<NodeId, Incarnation>,
    recovery_state: RecoveryState,
) -> Recovered {
    Recovered {
        identity: Identity { cluster: ClusterId(1), member, incarnation, recovery_state },
        hard_state: HardState::default(),
        start_index: LogIndex(0),
        start_term: Term(0),
        config: Configuration { voters, ..Configuration::default() },
        entries: Vec::new(),
        generation: Generation(0),
    }
}

impl Member {
    /// One with an empty log, which knows these members. Its incarnation is its ID.
    pub(crate) fn new(
        id: NodeId,
        config: Config,
        members: Arc<Members>,
        voters: &BTreeMap<NodeId, Incarnation>,
        recovery_state: RecoveryState,
    ) -> Self {
        let recovered = recovered(id, Incarnation(id.0), voters.clone(), recovery_state);
        let replica = Replica::new(config.clone(), recovered, LogIndex(0), &[], members, Instant(0));
        let rows = MemRows::default();
        let store = Store::load(id, &rows).expect("no rows are an empty store");
        let (writes, responses) = (VecDeque::new(), BTreeMap::new());
        Self {
            replica,
            config,
            store,
            rows,
            writes,
            slow_disk: false,
            hung_reads: false,
            stalled_applier: None,
            responses,
            snapshots: BTreeMap::new(),
            received_rows: Vec::new(),
            restored: 0,
            diverged: None,
            excluded: None,
            is_state_lost: false,
        }
    }
}

/// Bytes of rows in a chunk of a snapshot.
const CHUNK_BYTES: usize = 16 << 10;

impl Member {
    /// The next chunk of a snapshot.
    fn read_snapshot(&mut self, id: SnapshotId, to: NodeId) -> Input {
        let snapshot = self.snapshots.entry(id).or_insert_with(|| {
            let (index, term) = self.store.applied();
            let rows = self.rows.iter().map(|(key, value)| (key, value.clone())).collect();
            Snapshot { index, term, rows }
        });
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some((key, value)) = snapshot.rows.pop_front()
        {
            bytes += key.len() + value.len();
            rows.push((key, value));
        }
        let last = snapshot.rows.is_empty();
        Input::SnapshotRead { snapshot: id, to, index: snapshot.index, term: snapshot.term, rows, last }
    }

    /// Its state is that of the snapshot it has received.
    fn restore(&mut self, at: NodeId, index: LogIndex) -> Input {
        self.rows = MemRows::default();
        self.rows.write(&std::mem::take(&mut self.received_rows));
        self.store = Store::load(at, &self.rows).expect("rows of a store");
        assert_eq!(self.store.applied().0, index, "what the snapshot holds");
        self.restored += 1;
        self.is_state_lost = false;
        let (store, view) = (&self.store, self.store.view());
        let (hash, members) = (store.hash(), store.members());
        let (leases, revision, alarms) = (store.leases(), view.revision(), view.alarms().collect());
        Input::Restored { index, leases, hash, revision, alarms, members, level: view.feature_level() }
    }
}

impl Cluster {
    /// `count` members that know each other's disks.
    pub(crate) fn with(count: u64, config: impl Fn(u64) -> Config, members: &Arc<Members>) -> Self {
        let voters: BTreeMap<NodeId, Incarnation> = (1..=count).map(|id| (NodeId(id), Incarnation(id))).collect();
        let member = |id: &NodeId| Member::new(*id, config(id.0), Arc::clone(members), &voters, RecoveryState::Normal);
        Self {
            now: Instant(0),
            members: voters.keys().map(|id| (*id, member(id))).collect(),
            initial_members: voters.keys().copied().collect(),
            messages: VecDeque::new(),
            cut_off: BTreeSet::new(),
            hashes_lost: BTreeSet::new(),
            snapshot_delay: Duration::ZERO,
            delayed: VecDeque::new(),
            removed: BTreeSet::new(),
            may_differ: false,
            next: RequestId(0),
            steps: 0,
        }
    }

    /// Lets its members elect a leader.
    pub(crate) fn elected(mut self) -> Self {
        self.run(5000 * MILLI);
        self
    }

    /// The member comes back as one whose disk was lost.
    pub(crate) fn rebuild(&mut self, at: NodeId, incarnation: Incarnation) {
        let voters = self.members.keys().map(|id| (*id, Incarnation(0))).collect();
        let recovered = recovered(at, incarnation, voters, RecoveryState::Recovering);
        let member = self.members.get_mut(&at).expect("a member");
        let config = Config { boot_id: Incarnation(incarnation.0 + 5000), ..member.config.clone() };
        member.replica = Replica::new(config, recovered, LogIndex(0), &[], Arc::default(), self.now);
        member.rows = MemRows::default();
        member.store = Store::load(at, &member.rows).expect("no rows are an empty store");
        (member.diverged, member.excluded, member.is_state_lost) = (None, None, false);
        member.writes.clear();
    }

    pub(crate) fn step(&mut self, at: NodeId, input: impl Into<io::Input>) {
        self.steps += 1;
        assert!(self.steps < 100_000, "member {at} takes steps without end at {:?}", self.now);
        let mut outputs = Vec::new();
        self.members.get_mut(&at).expect("a member").replica.handle(self.now, input.into(), &mut outputs);
        for output in outputs {
            if let io::Output::SendExtension { to, message } = output {
                if !self.cut_off.contains(&at) && !self.cut_off.contains(&to) {
                    self.step(to, io::Input::ReceiveExtension { from: at, message });
                }
                continue;
            }
            let member = self.members.get_mut(&at).expect("a member");
            match output.into() {
                Output::Send { to, message: message @ PeerMessage::Snapshot(_) } if !self.snapshot_delay.is_zero() => {
                    self.delayed.push_back((self.now + self.snapshot_delay, at, to, message));
                }
                Output::Send { to, message } => self.messages.push_back((at, to, message)),
                Output::Persist { write, .. } => {
                    member.writes.push_back(write);
                    self.write(at);
                }
                Output::Apply { .. } | Output::ReadSnapshot { .. } if member.is_state_lost => {}
                Output::Apply { entries } => match &mut member.stalled_applier {
                    Some(waiting) => waiting.extend(entries),
                    None => self.apply(at, &entries),
                },
                Output::Respond { id, result } => {
                    assert!(member.responses.insert(id, result).is_none(), "request {id} was answered twice");
                }
                Output::Changed(_) | Output::Members(_) | Output::MemberRemoved(_) => {}
                Output::Removed => _ = self.removed.insert(at),
                Output::Diverged { .. } | Output::Excluded if !self.may_differ => panic!("member {at} differs"),
                Output::OtherCluster { .. } => panic!("member {at} takes the others for another cluster"),
                Output::Diverged { .. } => member.diverged = Some(self.now),
                Output::Repaired => member.diverged = None,
                Output::Excluded => member.excluded = Some(self.now),
                Output::ReadSnapshot { .. } if member.hung_reads => {}
                Output::ReadSnapshot { snapshot, to } => {
                    let input = member.read_snapshot(snapshot, to);
                    self.step(at, input);
                }
                Output::DropSnapshot { snapshot } => _ = member.snapshots.remove(&snapshot),
                Output::WriteSnapshot { snapshot, sequence, rows, .. } => {
                    if sequence == 0 {
                        member.received_rows.clear();
                    }
                    member
                        .received_rows
                        .extend(rows.into_iter().map(|(key, value)| RowWrite { key, value: Some(value) }));
                    self.step(at, Input::SnapshotWritten { snapshot, sequence, generation: Generation(1) });
                }
                Output::AbandonSnapshot { .. } => member.received_rows.clear(),
                Output::Restore { index, .. } => {
                    let input = member.restore(at, index);
                    self.step(at, input);
                }
            }
        }
    }

    pub(crate) fn apply(&mut self, at: NodeId, entries: &[Entry]) {
        let member = self.members.get_mut(&at).expect("a member");
        let batch = member.store.apply(entries, &member.rows);
        member.rows.write(&batch.writes);
        let durable = batch.applied.index;
        self.step(at, Input::Applied { applied: batch.applied, durable });
    }

    /// Finishes the writes of a member whose disk is not slow.
    pub(crate) fn write(&mut self, at: NodeId) {
        let member = self.members.get_mut(&at).expect("a member");
        if member.slow_disk {
            return;
        }
        let last = member.writes.back().copied();
        member.writes.clear();
        if let Some(write) = last {
            self.step(at, Input::Persisted { write });
        }
    }

    /// Delivers all messages. Those from or to a member that is cut off are lost, and those to a member that was added
    /// and has not started.
    pub(crate) fn deliver(&mut self) {
        self.deliver_unless(|_, _| false);
    }

    /// The same without what `is_lost`.
    pub(crate) fn deliver_unless(&mut self, mut is_lost: impl FnMut((NodeId, NodeId), &PeerMessage) -> bool) {
        while let Some((from, to, message)) = self.messages.pop_front() {
            let is_cut_off = self.cut_off.contains(&from) || self.cut_off.contains(&to);
            let is_hash_lost = matches!(message, PeerMessage::Hashes { .. }) && self.hashes_lost.contains(&from);
            let is_lost = is_hash_lost || is_lost((from, to), &message);
            if !is_cut_off && !is_lost && (self.initial_members.contains(&to) || self.members.contains_key(&to)) {
                self.step(to, Input::Receive { from, message });
            }
        }
    }

    /// Lets time pass, waking members when they ask for it.
    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            self.deliver();
            let (&at, deadline) =
                self.members.iter().map(|(id, it)| (id, it.replica.deadline())).min_by_key(|it| it.1).expect("members");
            if let Some((due, ..)) = self.delayed.front().filter(|(due, ..)| *due <= deadline.min(end)) {
                (self.now, self.steps) = (*due, 0);
                self.messages.extend(self.delayed.pop_front().map(|(_, from, to, message)| (from, to, message)));
                continue;
            }
            if deadline > end {
                break;
            }
            if deadline > self.now {
                (self.now, self.steps) = (deadline, 0);
            }
            self.step(at, Input::Wake);
        }
        (self.now, self.steps) = (end, 0);
    }

    pub(crate) fn leader(&self) -> NodeId {
        let leads = |(id, member): (&NodeId, &Member)| {
            (member.replica.status().role == Role::Leader && !self.cut_off.contains(id)).then_some(*id)
        };
        self.members.iter().find_map(leads).expect("there is a leader")
    }

    pub(crate) fn follower(&self) -> NodeId {
        let leader = self.leader();
        *self.members.keys().find(|id| **id != leader && !self.cut_off.contains(id)).expect("there is a follower")
    }

    pub(crate) fn ask(&mut self, at: NodeId, request: Request) -> RequestId {
        self.ask_all(at, vec![request])[0]
    }

    /// Asks all of it in one step.
    pub(crate) fn ask_all(&mut self, at: NodeId, requests: Vec<Request>) -> Vec<RequestId> {
        let named: Vec<(RequestId, Request)> = requests
            .into_iter()
            .map(|request| {
                self.next = self.next.next();
                (self.next, request)
            })
            .collect();
        let ids = named.iter().map(|(id, _)| *id).collect();
        self.step(at, Input::Requests(named));
        ids
    }

    /// What `at` has applied.
    pub(crate) fn value(&self, at: NodeId, key: &'static str) -> Option<Blob> {
        let member = &self.members[&at];
        let request = RangeRequest::new(KeyRange::Key(key.into()));
        let range = member.store.view().range(&member.rows, &request).expect("the newest revision");
        range.kvs.first().map(|kv| kv.value.clone())
    }

    pub(crate) fn answer(&self, at: NodeId, id: RequestId) -> Option<&Result<Response, Error>> {
        self.members[&at].responses.get(&id)
    }
}

pub(crate) fn put(key: &'static str, value: &'static str) -> Request {
    Request::Command(Command::Put(PutRequest {
        key: key.into(),
        value: value.into(),
        lease: None,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }))
}
