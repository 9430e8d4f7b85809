//! The data directory of a Quorate member: how it is created for a migration, and how a member starts from it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::entry::{FEATURE_LEVEL, HardState, Identity, Recovered, RecoveryState};
use quorate_core::rng::Rng;
use quorate_core::store::{Members, Store};
use quorate_core::{Generation, Incarnation, Instant, LogIndex, NodeId, Term, raft, replica, watch};
use quorate_etcd::archive::{Position, Reader, Run, Writer};
use quorate_etcd::etcd_dir::{self, DatabaseInfo, Replay, SnapshotContents, Unsupported, WrittenLog, incarnation};
use quorate_member::backend::{Backends as _, Filling as _};
use quorate_member::boot::{self, BootError, BootOptions, StartOptions, Started};
use quorate_member::{applier, wal};

use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::env::member::SimStorage;
use crate::migration::etcd;
use crate::migration::plan::{ELECTION_TIMEOUT, HEARTBEAT, Plan, TTL_MIN, record};
use crate::plan::addresses::CLUSTER;

const WAL: wal::Options = wal::Options { segment_bytes: 16 << 10 };
/// The number of applied entries after which the state is flushed.
const FLUSH_ENTRIES: u64 = 40;
/// The size of the archive of etcd's entries. It makes a transfer span several files.
const ARCHIVE_BYTES: u64 = 256 << 10;

#[derive(Clone)]
pub(crate) struct Disk {
    log: SimDisk,
    backends: SimBackends,
    /// The cluster has excluded the incarnation on this disk.
    pub(crate) is_excluded: bool,
    /// The member starts with `--force-new-cluster`.
    pub(crate) is_forced: bool,
    archive: SimDisk,
    /// For the oracles: the term and the index of the last entry that the member has received only as part of a state.
    pub(crate) originals_after: Rc<Cell<(u64, u64)>>,
}

impl Disk {
    /// Returns an empty directory. A member that starts on it joins a cluster that has switched.
    pub(crate) fn empty(rng: Rng) -> Self {
        Self {
            log: SimDisk::new(),
            backends: SimBackends::new(rng, FLUSH_ENTRIES),
            is_excluded: false,
            is_forced: false,
            archive: SimDisk::new(),
            originals_after: Rc::default(),
        }
    }

    /// Returns the directory of a member that joins an etcd cluster of `members` without any data.
    pub(crate) fn joining_etcd(id: NodeId, members: &Members, rng: Rng) -> Self {
        let own = incarnation(CLUSTER, id);
        Self::empty(rng).with_log(&Recovered {
            identity: Identity {
                cluster: CLUSTER,
                member: id,
                incarnation: own,
                recovery_state: RecoveryState::Normal,
            },
            hard_state: HardState::default(),
            start_index: LogIndex(0),
            start_term: Term(0),
            config: members.configuration_in_etcd(CLUSTER, incarnation),
            entries: Vec::new(),
            generation: Generation::first(own),
        })
    }

    /// Converts the directory of an etcd. The log is converted by the server's own code, and the rows are copied.
    pub(crate) fn convert(id: NodeId, etcd: &etcd::Disk, plan: &Plan, rng: Rng) -> Result<Self, Unsupported> {
        let store = Store::load(id, &etcd.rows).expect("the store has written these rows");
        let ((applied, applied_term), view) = (store.applied(), store.view());
        let version = format!("{}.{}.0", plan.version.major, plan.version.minor);
        let members = Members::clone(&store.members());
        let database = DatabaseInfo { applied, term: Some(applied_term), storage_version: version.clone(), members };
        let (term, vote, commit) = etcd.hard_state;
        let log = WrittenLog {
            cluster: CLUSTER,
            member: id,
            hard_state: HardState {
                term: Term(term),
                vote: (vote != 0).then_some(NodeId(vote)),
                commit: LogIndex(commit),
            },
            snapshot: (LogIndex(etcd.log.start.0), Term(etcd.log.start.1)),
            last: LogIndex(etcd.log.last()),
            applied_term: Some(applied_term),
            entries: etcd.log.tail(applied.0 + 1).cloned().collect(),
            torn_at: None,
        };
        let (learners_max, auth, alarms) = (plan.learners_max, view.auth().state(), view.alarms().collect());
        let replay = Replay { learners_max, ttl_min: TTL_MIN, auth, alarms, ..Replay::default() };
        let snapshot = SnapshotContents { members: None, version };
        let log = etcd_dir::convert_with(&database, log, snapshot, replay, &|password, _| password.into())?.log;

        let mut disk = Self::empty(rng);
        let mut filling = disk.backends.fill(log.generation).expect("the backend does not fail");
        etcd.rows.iter().for_each(|(key, value)| filling.row(&key, value).expect("the backend does not fail"));
        filling.finish().expect("the backend does not fail");
        // The server reads these entries from etcd's own files, which the model does not have.
        let (index, term) = etcd.log.start;
        let inherited = Run::new(Position::new(term, index), etcd.log.entries.iter().cloned().collect());
        disk.open_archive().0.append(&[inherited]).expect("the disk does not fail");
        disk.originals_after.set((term, index));
        Ok(disk.with_log(&log))
    }

    pub(super) fn open_archive(&self) -> (Writer<SimDisk>, Reader<SimDisk>) {
        let writer = Writer::open(self.archive.clone(), ARCHIVE_BYTES).expect("the disk does not fail");
        (writer, Reader::new(self.archive.clone(), None))
    }

    fn with_log(self, log: &Recovered) -> Self {
        boot::create_log_of(self.log.clone(), WAL, log).expect("the disk is empty and does not fail");
        self
    }

    /// Loses what a crash of the process loses, and with `power_cut` also some of the writes that are not synced.
    pub(crate) fn crash(&self, power_cut: Option<&mut Rng>) {
        if let Some(rng) = power_cut {
            self.log.power_cut(rng);
            self.archive.power_cut(&mut rng.split(0));
        }
        self.backends.crash();
    }

    /// Starts member `id`. `members` is the answer of a peer, which matters only if the member has no usable log.
    pub(super) fn boot(
        &self,
        (id, members): (NodeId, &Members),
        plan: &Plan,
        now: Instant,
        rng: &mut Rng,
    ) -> Result<Started<SimDisk, SimBackends>, BootError> {
        let voters: Vec<NodeId> = members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
        let (incarnation, active_configs) = (Incarnation(rng.next_u64()), Some(vec![voters.clone()]));
        let options = StartOptions {
            boot: BootOptions { cluster: CLUSTER, member: id, voters, incarnation, joins: true, active_configs },
            is_excluded: self.is_excluded,
            begins_with_majority: false,
            forces_new_cluster: self.is_forced,
            wal: WAL,
            applier: applier_config(id, rng),
            replica: replica_config(id, plan, rng),
            now,
        };
        boot::start(&mut SimStorage { disk: &self.log, backends: &self.backends }, options, &mut |_| {})
    }
}

fn applier_config(member: NodeId, rng: &mut Rng) -> applier::Config {
    applier::Config {
        member,
        watch: watch::Config {
            progress_interval: Duration::from_secs(600),
            stream_bytes_max: 1 << 20,
            ring_bytes_max: 4 << 10,
            history_bytes_max: 4 << 10,
            seed: rng.next_u64(),
        },
        flush_entries: FLUSH_ENTRIES,
        session_ttl: Duration::from_secs(300),
        sessions_since: LogIndex(0),
        slices: applier::Slices::default(),
        feature_level_max: FEATURE_LEVEL,
    }
}

fn replica_config(id: NodeId, plan: &Plan, rng: &mut Rng) -> replica::Config {
    replica::Config {
        raft: raft::Config {
            heartbeat: HEARTBEAT,
            election_timeout: ELECTION_TIMEOUT,
            seed: rng.next_u64(),
            append_bytes_max: 4 << 10,
            inflight_messages_max: 64,
            inflight_bytes_max: 1 << 20,
            catchup_entries: plan.quorate_kept_entries,
            catchup_bytes: 1 << 20,
            feature_level_max: FEATURE_LEVEL,
        },
        boot_id: Incarnation(rng.next_u64()),
        request_timeout: Duration::from_secs(5) + 2 * ELECTION_TIMEOUT,
        read_retry: Duration::from_millis(500),
        apply_lag_max: 5000,
        held_max: 1000,
        lease_checkpoint: Duration::from_secs(300),
        auto_compaction: None,
        publish: Some(record(id)),
        initial_members: Vec::new(),
    }
}
