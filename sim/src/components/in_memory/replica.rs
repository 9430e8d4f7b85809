//! Members that run a replica and a store, through the interface that the server uses.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::entry::{FEATURE_LEVEL, Recovered, RecoveryState};
use quorate_core::error::Error;
use quorate_core::parallel::Sequential;
use quorate_core::raft::eviction::{EvictedPrefix, StoredLog};
use quorate_core::raft::{Body, Raft};
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{Config, PeerMessage, Replica, RevisionAges, SnapshotId};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::Store;
use quorate_core::{Blob, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, RequestId, Term};

use super::fixtures::recovered;
use super::{Effect, Event, Machine};

pub(crate) type Cluster = super::Cluster<Process>;

/// Selects outputs of a replica.
pub(crate) type Filter = fn(&Output) -> bool;
pub(crate) const NOTHING: Filter = |_| false;
pub(crate) const APPLIES: Filter = |it| matches!(it, Output::Apply { .. });
pub(crate) const RESTORES: Filter = |it| matches!(it, Output::Restore { .. });
pub(crate) const READS: Filter = |it| matches!(it, Output::ReadLog(_));
pub(crate) const APPENDS: Filter = |it| matches!(body(it), Some(Body::Append { .. }));
pub(crate) const HEARTBEATS: Filter = |it| matches!(body(it), Some(Body::Heartbeat { .. }));
pub(crate) const TRANSFERS: Filter = |it| body(it) == Some(&Body::TimeoutNow);
pub(crate) const FORWARDS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Forward { .. }, .. });
pub(crate) const HASHES: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Hashes { .. }, .. });
pub(crate) const CHUNKS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Snapshot(_), .. });

/// The applier reads a snapshot in pieces of about this many bytes.
const READ_BYTES: usize = 16 << 10;

/// Returns the Raft message that `output` sends, if any.
pub(crate) fn body(output: &Output) -> Option<&Body> {
    if let Output::Send { message: PeerMessage::Raft(message), .. } = output { Some(&message.body) } else { None }
}

/// A replica with its applied state.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) replica: Replica,
    /// The settings of the member's next start.
    pub(crate) config: Config,
    /// The memory limit of the log after the member's next start.
    pub(crate) log_memory_bytes: u64,
    pub(crate) store: Store,
    pub(crate) rows: MemRows,
    /// The bits that are flipped in each state hash, until the state is replaced.
    pub(crate) hash_error: u64,
    /// Unless this is set, a divergence or an exclusion fails the test.
    pub(crate) may_differ: bool,
    /// All requests so far, each with its answer unless it still waits.
    requests: BTreeMap<RequestId, Option<Result<Response, Error>>>,
    /// The ages that the member has saved last.
    ages: Option<RevisionAges>,
    outgoing: BTreeMap<SnapshotId, Snapshot>,
    /// The rows of the snapshot that is being received.
    pub(crate) incoming: MemRows,
}

/// The applied state at some index.
#[derive(Clone)]
struct Snapshot {
    applied: (LogIndex, Term),
    unread: VecDeque<(Blob, Blob)>,
}

/// Loads a store that also supports the level of a future build, if `config` has one.
fn load(member: NodeId, config: &Config, rows: &MemRows) -> Store {
    let level = FEATURE_LEVEL.max(config.raft.feature_level_max);
    Store::load_as(member, level, rows, &Sequential).expect("the rows are those of a store")
}

fn boot(config: &Config, log: &Recovered, log_memory_bytes: u64, store: &Store, now: Instant) -> Replica {
    let (applied, view) = (store.applied().0.max(log.start_index), store.view());
    let log = StoredLog { prefix: EvictedPrefix::new(log, log_memory_bytes), recovered: log.clone() };
    let replica = Replica::new(config.clone(), log, applied, &store.leases(), store.members(), now);
    let replica = replica.with_footprint(view.footprint());
    replica.with_state(view.revision(), view.alarms().collect(), view.feature_level(), view.restore_summary())
}

impl Process {
    /// Starts a member from its durable log and the rows of its state.
    pub(crate) fn start(config: Config, log: &Recovered, rows: MemRows, now: Instant) -> Self {
        let store = load(log.identity.member, &config, &rows);
        let (replica, (requests, outgoing, incoming)) = (boot(&config, log, u64::MAX, &store, now), Default::default());
        Self {
            replica,
            config,
            log_memory_bytes: u64::MAX,
            store,
            rows,
            hash_error: 0,
            may_differ: false,
            requests,
            ages: None,
            outgoing,
            incoming,
        }
    }

    fn id(&self) -> NodeId {
        self.replica.raft().identity().member
    }

    fn replace_state(&mut self, rows: MemRows) {
        self.store = load(self.id(), &self.config, &rows);
        (self.rows, self.hash_error) = (rows, 0);
    }

    fn read_snapshot(&mut self, id: SnapshotId, to: NodeId) -> Input {
        let snapshot = self.outgoing.entry(id).or_insert_with(|| Snapshot {
            applied: self.store.applied(),
            unread: self.rows.iter().map(|(key, value)| (key, value.clone())).collect(),
        });
        let (mut rows, mut bytes, (index, term)) = (Vec::new(), 0, snapshot.applied);
        while bytes < READ_BYTES
            && let Some((key, value)) = snapshot.unread.pop_front()
        {
            bytes += key.len() + value.len();
            rows.push((key, value));
        }
        Input::SnapshotRead { snapshot: id, to, index, term, rows, last: snapshot.unread.is_empty() }
    }

    fn restore(&mut self, index: LogIndex) -> Input {
        let rows = std::mem::take(&mut self.incoming);
        self.replace_state(rows);
        assert_eq!(self.store.applied().0, index, "the index of a restored snapshot");
        let (view, leases, members) = (self.store.view(), self.store.leases(), self.store.members());
        let (hash, revision, alarms) = (view.state_hash(), view.revision(), view.alarms().collect());
        let (alarmed_bytes, level) = (self.store.alarmed_bytes(), view.feature_level());
        Input::Restored {
            index,
            leases,
            hash,
            revision,
            alarms,
            alarmed_bytes,
            footprint: view.footprint(),
            members,
            level,
            restores: view.restore_summary(),
        }
    }
}

impl Machine for Process {
    type Input = Input;
    type Output = Output;
    type Message = PeerMessage;

    fn handle(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.replica.handle(now, input, out);
    }

    fn deadline(&self) -> Instant {
        self.replica.deadline()
    }

    fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    fn input(event: Event<PeerMessage>) -> Input {
        match event {
            Event::Wake => Input::Wake,
            Event::Receive(from, message) => Input::Receive { from, message },
            Event::Persisted(write) => Input::Persisted { write },
        }
    }

    fn execute(&mut self, output: Output, log: &Recovered) -> Effect<Self> {
        match output {
            Output::Send { to, message } => return Effect::Send(to, message),
            Output::Persist { write, records } => return Effect::Persist(write, records),
            Output::ReadLog(read) => {
                let entries = log.entries.iter().filter(|it| (read.first..=read.last).contains(&it.index));
                return Effect::Report(Input::LogRead { read, entries: entries.cloned().collect() });
            }
            Output::Apply { .. } | Output::ReadSnapshot { .. } if self.replica.is_state_lost() => {}
            Output::Apply { entries } => {
                let mut batch = self.store.execute(&entries, &self.rows);
                batch.applied.hashes.iter_mut().for_each(|(_, hash)| *hash ^= self.hash_error);
                self.rows.write(&batch.writes);
                if batch.applied.is_restored {
                    self.store.reload(&self.rows, &Sequential).expect("the stage was checked");
                }
                return Effect::Report(Input::Applied { durable: batch.applied.index, applied: batch.applied });
            }
            Output::ReadSnapshot { snapshot, to } => return Effect::Report(self.read_snapshot(snapshot, to)),
            Output::DropSnapshot { snapshot } => _ = self.outgoing.remove(&snapshot),
            Output::WriteSnapshot { snapshot, sequence, rows, .. } => {
                if sequence == 0 {
                    self.incoming = MemRows::default();
                }
                let writes = rows.into_iter().map(|(key, value)| RowWrite { key, value: Some(value) });
                self.incoming.write(&Vec::from_iter(writes));
                return Effect::Report(Input::SnapshotWritten { snapshot, sequence, generation: Generation(1) });
            }
            Output::PlanCompaction { kept_bytes, newest } => {
                let revision = self.store.plan_compaction(&self.rows, kept_bytes, newest);
                return revision.map_or(Effect::Nothing, |revision| Effect::Report(Input::CompactionPlanned(revision)));
            }
            Output::SaveAges(ages) => self.ages = Some(ages),
            Output::AbandonSnapshot { .. } => self.incoming = MemRows::default(),
            Output::Restore { index, .. } => return Effect::Report(self.restore(index)),
            Output::Respond { id, result } => {
                assert_eq!(self.requests.insert(id, Some(result)), Some(None), "request {id} does not wait");
            }
            Output::Diverged { .. } | Output::Excluded => assert!(self.may_differ, "{:?} differs", self.id()),
            Output::Changed(_) | Output::Members(_) | Output::MemberRemoved(_) => {}
            Output::Removed | Output::Repaired | Output::Transfer(_) | Output::Discarding(_) => {}
            other => panic!("{:?} has an unexpected output: {other:?}", self.id()),
        }
        Effect::Nothing
    }
}

impl Cluster {
    /// Starts the voters 1 to `count`, which know each other. Each one's incarnation equals its ID.
    pub(crate) fn with(count: u64, mut config: impl FnMut(u64) -> Config) -> Self {
        let voters: BTreeMap<_, _> = (1..=count).map(|id| (NodeId(id), Incarnation(id))).collect();
        let mut cluster = Self::default();
        for (&id, &incarnation) in &voters {
            cluster.start_replica(config(id.0), recovered(id, incarnation, voters.clone(), RecoveryState::Normal));
        }
        cluster
    }

    /// Starts a member with an empty store.
    pub(crate) fn start_replica(&mut self, config: Config, log: Recovered) {
        self.add(Process::start(config, &log, MemRows::default(), self.now), log);
    }

    /// Lets the test damage the states of the running members.
    pub(crate) fn allow_divergence(&mut self) {
        self.members.values_mut().for_each(|member| member.may_differ = true);
    }

    /// Restarts a member from its durable log and its state. Its faults stay.
    pub(crate) fn restart(&mut self, at: NodeId) {
        self.reboot(at, |replica| replica);
    }

    /// Restarts a member with a build that supports `level`.
    pub(crate) fn upgrade(&mut self, at: NodeId, level: FeatureLevel) {
        let member = &mut self[at];
        member.config.raft.feature_level_max = level;
        member.store = load(at, &member.config, &member.rows);
        self.restart(at);
    }

    /// Restarts a member that has kept only its log.
    pub(crate) fn lose_state(&mut self, at: NodeId) {
        self[at].replace_state(MemRows::default());
        self.reboot(at, Replica::without_state);
    }

    /// Restarts a member on an empty disk, with an empty journal.
    pub(crate) fn rebuild(&mut self, at: NodeId, incarnation: Incarnation) {
        let voters = self.members.keys().map(|id| (*id, Incarnation(0))).collect();
        let member = &mut self[at];
        member.log = recovered(at, incarnation, voters, RecoveryState::Recovering);
        member.replace_state(MemRows::default());
        member.journal.clear();
        self.restart(at);
    }

    fn reboot(&mut self, at: NodeId, adjust: fn(Replica) -> Replica) {
        let (now, member) = (self.now, &mut self[at]);
        member.writes.clear();
        member.held.clear();
        member.config.boot_id.0 += 1000;
        let replica = boot(&member.config, &member.log, member.log_memory_bytes, &member.store, now);
        member.replica = adjust(replica.with_ages(member.ages.clone()));
    }

    pub(crate) fn ask(&mut self, at: NodeId, request: Request) -> RequestId {
        self.ask_all(at, vec![request])[0]
    }

    /// Passes all requests to a member in one step. Their IDs are unique in the cluster.
    pub(crate) fn ask_all(&mut self, at: NodeId, requests: Vec<Request>) -> Vec<RequestId> {
        let asked: usize = self.members.values().map(|member| member.requests.len()).sum();
        let ids: Vec<_> = (asked as u64 + 1..).map(RequestId).take(requests.len()).collect();
        self[at].requests.extend(ids.iter().map(|id| (*id, None)));
        self.step(at, Input::Requests(ids.iter().copied().zip(requests).collect()));
        ids
    }

    /// Returns the answer to a request, or `None` while the request waits.
    pub(crate) fn answer(&self, id: RequestId) -> Option<&Result<Response, Error>> {
        self.members.values().find_map(|member| member.requests.get(&id)?.as_ref())
    }
}
