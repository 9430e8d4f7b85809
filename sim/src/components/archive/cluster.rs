//! The members of a long archiving test. Each applies every entry at the same moment, but has its own wall clock.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::archive::{LEVEL, Policy};
use quorate_core::auth::{Author, Sessions};
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::raft::Role;
use quorate_core::request::{self, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::Store;
use quorate_core::store::io::Applied;
use quorate_core::{Blob, BootId, ClusterId, FeatureLevel, Instant, LogIndex, NodeId};
use quorate_member::applier::Published;
use quorate_member::applier::io::Recorder as _;
use quorate_member::archive::{Action, Archiver, Backlog, Config, Job, Reply, Report, Request, Ticket, WallTime};

use crate::components::standalone::{ID, Standalone, put};
use crate::devices::bucket::{Bucket, Condition, Fate, Objects};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::archive::Clocks;

pub(super) const CLUSTER: ClusterId = ClusterId(1);
pub(super) const MEMBERS: usize = 3;
pub(super) const KEYS: i64 = 8;
/// A restarted member replays up to this many entries.
pub(super) const REPLAYED_MAX: usize = 20;
/// The date at which the test begins, in Unix milliseconds.
const BEGINNING: u64 = 1_800_000_000_000;

/// Returns the date that a clock shows at `now`, if it is `ahead` by this many seconds.
pub(super) fn date(now: Nanos, ahead: i64) -> WallTime {
    WallTime((BEGINNING + now / MILLI).saturating_add_signed(1_000 * ahead))
}

fn id(member: usize) -> NodeId {
    NodeId(1 + member as u64)
}

pub(super) struct Cluster {
    pub(super) config: Config,
    pub(super) now: Nanos,
    pub(super) leader: usize,
    pub(super) bucket: Bucket,
    /// A member whose requests reach these objects instead, as if the shared storage were not mounted.
    pub(super) stray: Option<(usize, Objects)>,
    pub(super) costs: Costs,
    /// Since when the storage's present condition has refused the present leader's puts into each directory. `None` stands for
    /// its listings and deletions.
    pub(super) refused_since: BTreeMap<Option<String>, Nanos>,
    /// The flags of each member's next start.
    pub(super) flags: [Policy; MEMBERS],
    /// The keys for which each encrypted object was sent.
    pub(super) keys: BTreeMap<String, Vec<String>>,
    /// The old data that each new base keeps on the disk.
    pub(super) kept_bytes: u64,
    /// A follower that applies nothing, and the entries that it has missed.
    hung: Option<(usize, Vec<(Entry, Applied)>)>,
    pub(super) server: Standalone,
    sessions: Arc<Mutex<Sessions>>,
    members: Vec<Member>,
    /// The rows that a restarted member loads, and the entries that it replays.
    durable: (MemRows, Vec<(Entry, Applied)>),
    requests: BTreeMap<(Nanos, u64), (usize, Request, Fate)>,
    rng: Rng,
}

/// The archivers' costs since the oracle has last taken them.
#[derive(Debug, Default)]
pub(super) struct Costs {
    pub(super) writes: usize,
    pub(super) requests: usize,
    pub(super) head_versions: usize,
    /// The most names that one archiver has held, including those in a reply.
    pub(super) names_max: usize,
}

#[derive(Clone)]
struct Snapshot {
    rows: MemRows,
    kept_bytes: u64,
}

impl Rows for Snapshot {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.rows.scan(from, to, visit);
    }

    fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }
}

struct Member {
    archiver: Archiver<Snapshot>,
    backlog: Backlog,
    clocks: Clocks,
    ahead: i64,
    boot: BootId,
    /// Whether it knows its successor. Otherwise a former leader finishes its uploads.
    knows_leader: bool,
}

impl Cluster {
    /// Creates a cluster that may or may not have the feature level for a policy.
    pub(super) fn new(config: Config, rng: Rng) -> Self {
        let mut cluster = Self::starting(config, rng);
        let level = FeatureLevel(LEVEL.0 - u32::from(cluster.rng.chance(1, 3)));
        cluster.raise_level(level);
        cluster
    }

    /// Creates a cluster at feature level 0, as if one member had yet to start.
    pub(super) fn starting(config: Config, rng: Rng) -> Self {
        let (now, leader, bucket, costs, refused_since, members, durable, requests) = Default::default();
        let (server, sessions) = (Standalone::new(), Arc::new(Mutex::new(Sessions::new(Duration::ZERO, LogIndex(0)))));
        let mut cluster = Self {
            config,
            now,
            leader,
            bucket,
            stray: None,
            costs,
            refused_since,
            flags: std::array::from_fn(|_| Policy { recipients: Vec::new(), retention: config.retention }),
            keys: BTreeMap::new(),
            kept_bytes: 0,
            hung: None,
            server,
            sessions,
            members,
            durable,
            requests,
            rng,
        };
        cluster.members = (0..MEMBERS).map(|member| cluster.start(member, 0)).collect();
        cluster.elect(0);
        let record = |member| request::Member {
            id: id(member),
            name: format!("m{member}"),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: false,
        };
        cluster.propose(Command::Members(MemberChange::Bootstrap((0..MEMBERS).map(record).collect())));
        cluster
    }

    pub(super) fn raise_level(&mut self, level: FeatureLevel) {
        self.propose(Command::RaiseFeatureLevel(level));
    }

    /// Lets a hung follower catch up, and makes `member` hang instead.
    pub(super) fn hang(&mut self, member: Option<usize>) {
        let Some((hung, missed)) = std::mem::replace(&mut self.hung, member.map(|it| (it, Vec::new()))) else { return };
        let Member { clocks, backlog, ahead, .. } = &self.members[hung];
        clocks.show(date(self.now, *ahead), self.now);
        missed.iter().for_each(|(entry, applied)| backlog.record(std::slice::from_ref(entry), applied));
    }

    pub(super) fn report(&self) -> &Report {
        self.members[self.leader].archiver.report().expect("the leader archives")
    }

    fn start(&mut self, member: usize, ahead: i64) -> Member {
        let clocks = Clocks::default();
        clocks.show(date(self.now, ahead), self.now);
        let backlog = clocks.backlog(16 * self.config.object_bytes);
        backlog.restart(&Store::load(ID, &self.durable.0).expect("the store has written these rows"));
        self.durable.1.iter().for_each(|(entry, applied)| backlog.record(std::slice::from_ref(entry), applied));
        let (mut config, flags) = (self.config, self.flags[member].clone());
        config.retention = flags.retention;
        let archiver =
            Archiver::new(id(member), vec![CLUSTER], config, flags.recipients, backlog.clone(), self.rng.next_u64());
        Member { archiver, backlog, clocks, ahead, boot: BootId(self.rng.next_u64()), knows_leader: true }
    }

    pub(super) fn restart(&mut self, member: usize) {
        self.members[member] = self.start(member, self.members[member].ahead);
        if member != self.leader {
            self.run_turn(member, None);
        }
    }

    /// Stops the leader without a transfer, so that its archiver keeps seeing the status of a leader.
    pub(super) fn stop_leader(&mut self) {
        self.members[self.leader].archiver.stop();
    }

    /// Lets time pass without a turn of any archiver. The requests in flight are delayed too.
    pub(super) fn pause(&mut self, span: Nanos) {
        self.now += span;
        let requests = std::mem::take(&mut self.requests).into_iter();
        self.requests = requests.map(|((at, number), request)| ((at + span, number), request)).collect();
    }

    /// Orders `job`, and waits for its outcome. Returns `None` if there is none within a minute.
    pub(super) fn order(&mut self, job: Job) -> Option<Result<(), String>> {
        let order = self.members[self.leader].archiver.order(Instant(self.now), job).expect("the leader archives");
        (0..60).find_map(|_| {
            self.run_until(self.now + SECOND);
            self.members[self.leader].archiver.outcome(Instant(self.now), order)
        })
    }

    /// Gives the leader an order, and returns the reason if it refuses to begin.
    pub(super) fn refusal_of(&mut self, job: Job) -> Option<String> {
        self.members[self.leader].archiver.order(Instant(self.now), job).err()
    }

    pub(super) fn set_clock(&mut self, member: usize, ahead: i64) {
        self.members[member].ahead = ahead;
    }

    pub(super) fn elect(&mut self, member: usize) {
        self.members[self.leader].knows_leader = self.rng.chance(1, 2);
        self.leader = member;
        self.refused_since.clear();
        self.server.status.raft.term = self.server.status.raft.term.next();
        self.apply(Payload::Empty);
    }

    /// Puts the number of the next revision into one of the keys. Now and then it also compacts the history.
    pub(super) fn write(&mut self) {
        self.write_through(self.leader);
    }

    /// Like [`Self::write`], for a client of the member `proposer`.
    pub(super) fn write_through(&mut self, proposer: usize) {
        let revision = self.server.store.view().revision().next();
        self.costs.writes += 1;
        // A former leader may have a few entries left to apply, but gets the later ones from its successor.
        self.members.iter_mut().for_each(|member| member.knows_leader |= revision.0 % 10 == 0);
        self.propose_through(proposer, Command::Put(put((revision.0 % KEYS).to_string(), revision.to_string())));
        if revision.0 % 50 == 0 {
            self.propose(Command::Compact { revision });
            let Standalone { store, rows, .. } = &mut self.server;
            let slice = store.compact_slice(rows, 1_000, None);
            rows.write(&slice.writes);
        }
    }

    pub(super) fn propose(&mut self, command: impl Into<Operation>) {
        self.propose_through(self.leader, command);
    }

    fn propose_through(&mut self, proposer: usize, command: impl Into<Operation>) {
        let (member, boot_id) = (id(proposer), self.members[proposer].boot);
        let origin = Origin { member, boot_id, sequence: self.server.store.applied().0.next().0 };
        self.apply(Payload::Command(codec::encode(&Proposal::new(
            Provenance::Quorate(origin),
            command,
            Author::Member,
        ))));
    }

    fn apply(&mut self, payload: Payload) {
        let Standalone { store, rows, status, .. } = &mut self.server;
        if self.durable.1.len() == REPLAYED_MAX {
            self.durable = (rows.clone(), Vec::new());
        }
        let entry = Entry { term: status.raft.term, index: store.applied().0.next(), payload };
        let batch = store.execute(std::slice::from_ref(&entry), rows);
        rows.write(&batch.writes);
        for (number, member) in self.members.iter().enumerate() {
            if let Some((_, missed)) = self.hung.as_mut().filter(|(hung, _)| *hung == number) {
                missed.push((entry.clone(), batch.applied.clone()));
                continue;
            }
            member.clocks.show(date(self.now, member.ahead), self.now);
            member.backlog.record(std::slice::from_ref(&entry), &batch.applied);
        }
        self.durable.1.push((entry, batch.applied));
        self.tick();
    }

    /// Lets time pass. An archiver without work gets few turns, because a year has 300 million ticks.
    pub(super) fn run_until(&mut self, end: Nanos) {
        while self.now < end {
            let has_work = !self.report().is_current || self.bucket.condition == Condition::Hung;
            let tick = end.min(self.now + SECOND * if has_work { 2 } else { 120 });
            let Some(next) = self.requests.first_entry().filter(|next| next.key().0 <= tick) else {
                self.now = tick;
                self.tick();
                continue;
            };
            let ((at, _), (member, Request { ticket, action, .. }, fate)) = next.remove_entry();
            self.now = at;
            self.costs.head_versions +=
                usize::from(fate.changes_objects(&action) && action.name().starts_with("heads/"));
            self.swap_storage(member);
            let reply = self.bucket.carry_out(action, fate);
            self.swap_storage(member);
            self.run_turn(member, reply.map(|reply| (ticket, reply)));
        }
    }

    fn swap_storage(&mut self, member: usize) {
        if let Some((_, objects)) = self.stray.as_mut().filter(|(stray, _)| *stray == member) {
            std::mem::swap(objects, &mut self.bucket.objects);
        }
    }

    /// Lets `seconds` pass with turns for the followers too, and returns the members whose lookups then fail.
    pub(super) fn run_followers(&mut self, seconds: u64) -> Vec<usize> {
        self.members.iter_mut().for_each(|member| member.knows_leader = true);
        for _ in 0..seconds {
            (0..MEMBERS).for_each(|member| self.run_turn(member, None));
            self.run_until(self.now + SECOND);
        }
        (0..MEMBERS).filter(|it| self.members[*it].archiver.failed_lookup(Instant(self.now)).is_some()).collect()
    }

    fn tick(&mut self) {
        let view = self.server.store.view();
        let awaits_flags = view.feature_level() >= LEVEL && !view.archive().is_established;
        for member in 0..MEMBERS {
            if awaits_flags || member == self.leader || self.members[member].archiver.report().is_some() {
                self.run_turn(member, None);
            }
        }
    }

    fn run_turn(&mut self, number: usize, reply: Option<(Ticket, Reply)>) {
        let (Standalone { store, rows, status, .. }, member) = (&mut self.server, &mut self.members[number]);
        let (leads, sessions) = (number == self.leader, Arc::clone(&self.sessions));
        status.raft.role = if leads { Role::Leader } else { Role::Follower };
        status.raft.leader = (leads || member.knows_leader).then_some(ID);
        let state = Published {
            view: store.view(),
            rows: Snapshot { rows: rows.clone(), kept_bytes: self.kept_bytes },
            applied: store.applied().0,
            hash: store.hash(),
            sessions,
        };
        let listed = if let Some((_, Reply::Names(names))) = &reply { names.len() } else { 0 };
        member.clocks.show(date(self.now, member.ahead), self.now);
        for request in member.archiver.run_turn(Instant(self.now), status, &state, Vec::from_iter(reply)) {
            self.costs.requests += 1;
            if let Action::Put(name, _) = &request.action
                && !member.archiver.policy().recipients.is_empty()
            {
                self.keys.insert(name.clone(), member.archiver.policy().recipients.clone());
            }
            let Some((delay, fate)) = self.bucket.accept(&request.action, &mut self.rng) else { continue };
            let directory = match &request.action {
                Action::Put(name, _) => name.rsplit_once('/').map(|(directory, _)| directory.to_owned()),
                _ => None,
            };
            if leads && fate == Fate::Fails && !matches!(request.action, Action::Get(_)) {
                self.refused_since.entry(directory).or_insert(self.now);
            } else if leads && directory.is_some() && fate.changes_objects(&request.action) {
                self.refused_since.remove(&directory);
            }
            self.requests.insert((self.now + delay, self.rng.next_u64()), (number, request, fate));
        }
        self.costs.names_max = self.costs.names_max.max(listed + member.archiver.measure());
        if let Some(command) = member.archiver.take_proposal() {
            self.propose(command);
        }
    }
}
