//! Creates the data directories of a migration, and starts the processes of guests on them.

use std::ops::ControlFlow;

use quorate_core::entry::{Configuration, FEATURE_LEVEL, HardState, Identity, Recovered, RecoveryState};
use quorate_core::rows::Rows;
use quorate_core::store::{Members, Store};
use quorate_core::{Blob, Generation, LogIndex, NodeId, Term};
use quorate_etcd::archive::{Position, Run};
use quorate_etcd::etcd_dir::{self, DatabaseInfo, Replay, SnapshotContents, Unsupported, WrittenLog, incarnation};
use quorate_member::backend::{Backends as _, Filling as _};
use quorate_member::boot::{self, BootError};
use quorate_member::wal;

use super::etcd;
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::env::Env;
use crate::env::member::{BrokenRule, Flags, Process, Start, following};
use crate::plan::addresses::CLUSTER;
use crate::plan::migration::{Plan, TTL_MIN, place};
use crate::plan::swarm::Stream;

/// Returns all rows in the order of their keys.
pub(super) fn all_rows(rows: &(dyn Rows + Sync)) -> Vec<(Blob, Blob)> {
    let mut all = Vec::new();
    rows.scan(&[], &[u8::MAX; 2], &mut |key, value| {
        all.push((Blob::copy(key), value));
        ControlFlow::Continue(())
    });
    all
}

/// Creates the directory of a member that joins an etcd cluster of `members` without any data.
pub(super) fn join_etcd(env: &Env, id: NodeId, members: &Members) {
    let log = empty_log(id, (LogIndex(0), Term(0)), members.configuration_in_etcd(CLUSTER, incarnation));
    write_log(env, &env.machines[place(id)].disk, &log);
}

/// Converts the directory of an etcd. The log is converted by the server's own code, and the rows are copied.
pub(super) fn convert(env: &Env, id: NodeId, etcd: &etcd::Disk, plan: &Plan) -> Result<(), Unsupported> {
    let store = Store::load(id, &&*etcd.rows).expect("the store has written these rows");
    let ((applied, applied_term), view) = (store.applied(), store.view());
    let version = format!("{}.{}.0", plan.version.major, plan.version.minor);
    let members = Members::clone(&store.members());
    let database = DatabaseInfo { applied, term: Some(applied_term), storage_version: version.clone(), members };
    let (term, vote, commit) = etcd.hard_state;
    let log = WrittenLog {
        cluster: CLUSTER,
        member: id,
        hard_state: HardState { term: Term(term), vote: (vote != 0).then_some(NodeId(vote)), commit: LogIndex(commit) },
        snapshot: (LogIndex(etcd.log.start.0), Term(etcd.log.start.1)),
        last: LogIndex(etcd.log.last()),
        applied_term: Some(applied_term),
        entries: etcd.log.tail(applied.0 + 1).cloned().collect(),
        torn_at: None,
    };
    let (learners_max, auth, alarms) = (plan.learners_max, view.auth().state(), view.alarms().collect());
    let replay = Replay { learners_max, ttl_min: TTL_MIN, auth, alarms, ..Replay::default() };
    let snapshot = (SnapshotContents { members: None, version }, etcd_dir::V2Store::default());
    let log = etcd_dir::convert(&database, log, snapshot, replay, &|password, _| password.into())?.0.log;

    let machine = &env.machines[place(id)];
    write_rows(machine.backends.clone(), log.generation, &*etcd.rows);
    // The server reads these entries from etcd's own files, which the model does not have.
    let (index, term) = etcd.log.start;
    let inherited = Run::new(Position::new(term, index), etcd.log.entries.iter().cloned().collect());
    let options = machine.following.as_ref().expect("the caller has set them");
    options.open_archive().append(&[inherited]).expect("this disk does not fail");
    write_log(env, &machine.disk, &log);
    Ok(())
}

/// Starts the frontend of a model etcd on a copy of `rows`. Its disks are private, so no fault reaches them.
pub(super) fn start_frontend(env: &Env, id: NodeId, rows: &(dyn Rows + Sync)) -> Process {
    let applied = Store::load(id, &rows).expect("the store has written these rows").applied();
    let config = Configuration { voters: [(id, incarnation(CLUSTER, id))].into(), ..Configuration::default() };
    let log = empty_log(id, applied, config);
    let backends = SimBackends::new(env.setup.stream(Stream::Backend, place(id)), env.setup.knobs.flush_batches);
    let disk = SimDisk::new();
    write_rows(backends.clone(), log.generation, rows);
    write_log(env, &disk, &log);
    start_guest(env, id, (&disk, &backends), None).expect("the disks were just written")
}

/// Starts a process on disks that have a log.
pub(super) fn start_guest(
    env: &Env,
    id: NodeId,
    (disk, backends): (&SimDisk, &SimBackends),
    options: Option<&following::Options>,
) -> Result<Process, BootError> {
    let (setup, now) = (&env.setup, env.events.now());
    let start = Start {
        machine: place(id),
        member: id,
        voters: Vec::new(),
        joins: true,
        active_configs: None,
        initial_members: setup.members,
        churn: setup.churn,
        is_excluded: false,
        begins_with_majority: false,
        level: FEATURE_LEVEL,
        knobs: &setup.knobs,
        policies: &setup.policies,
        now: env.machines[place(id)].clock.read(now),
    };
    let rng = &mut setup.stream(Stream::Process, place(id)).split(now);
    Process::start_with(
        &start,
        Flags { forces_new_cluster: options.is_some_and(|it| it.is_forced), ..Flags::default() },
        (disk, backends),
        rng,
        options,
        BrokenRule::attach,
    )
}

/// Returns a log that has no entries after `index`.
fn empty_log(member: NodeId, (index, term): (LogIndex, Term), config: Configuration) -> Recovered {
    let incarnation = incarnation(CLUSTER, member);
    Recovered {
        identity: Identity { cluster: CLUSTER, member, incarnation, recovery_state: RecoveryState::Normal },
        hard_state: HardState { term, vote: None, commit: index },
        start_index: index,
        start_term: term,
        config,
        entries: Vec::new(),
        generation: Generation::first(incarnation),
    }
}

/// Writes `log` to an empty disk. Faults of the disk end first, because an interrupted conversion is not simulated.
fn write_log(env: &Env, disk: &SimDisk, log: &Recovered) {
    let options = wal::Options { segment_bytes: u32::try_from(env.setup.knobs.segment_bytes).expect("small segments") };
    disk.heal();
    boot::create_log_of(disk.clone(), options, log).expect("the disk is empty and does not fail");
}

/// Writes `rows` to an empty disk. Faults of the disk end first, because an interrupted conversion is not simulated.
fn write_rows(mut backends: SimBackends, generation: Generation, rows: &(dyn Rows + Sync)) {
    backends.heal();
    let mut filling = backends.fill(generation).expect("the backend does not fail");
    all_rows(rows).iter().for_each(|(key, value)| filling.row(key, value).expect("the backend does not fail"));
    filling.finish().expect("the backend does not fail");
}
