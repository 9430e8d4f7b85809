//! Tests the commands of an online restore, and the bump after other recoveries, in the store.

use std::assert_matches;

use quorate_core::auth::{AuthCommand, AuthRevision, Author, SessionChange};
use quorate_core::command::Command;
use quorate_core::entry::Entry;
use quorate_core::error::Error;
use quorate_core::operation::{Operation, OperationResult};
use quorate_core::parallel::Sequential;
use quorate_core::request::{
    Alarm, AlarmKind, DeleteRangeRequest, KeyRange, KeyValue, Lease, PutRequest, RangeRequest,
};
use quorate_core::restore::{self, Chunk, Failure, Item, Size, Status, WINDOW};
use quorate_core::rows::MemRows;
use quorate_core::store::io::Batch;
use quorate_core::store::{Backup, Change, History, Import, ImportError, LeaseChange, Store, batches};
use quorate_core::{Blob, LeaseId, LogIndex, NodeId, Revision, Term, Ttl, bump, quota, v2};

use crate::entries::{entry, own};

const ID: u64 = 77;
const SIZE: Size = Size { bytes: 1 << 20, index_bytes: 0 };

struct Member {
    store: Store,
    rows: MemRows,
    log: Vec<Entry>,
}

impl Member {
    fn new() -> Self {
        let rows = MemRows::default();
        Self { store: Store::load(NodeId(1), &rows).unwrap(), rows, log: Vec::new() }
    }

    fn with_keys(keys: &[&'static str]) -> Self {
        let mut member = Self::new();
        keys.iter().for_each(|key| drop(member.apply(Command::Put(PutRequest::new(*key, "old")))));
        member
    }

    fn execute(&mut self, entries: &[Entry]) -> Batch {
        let batch = self.store.execute(entries, &self.rows);
        self.rows.write(&Vec::from_iter(batch.tombstones.iter().flat_map(|it| it.writes())));
        self.rows.write(&batch.writes);
        if batch.applied.is_restored {
            self.store.reload(&self.rows, &Sequential).unwrap();
        }
        batch
    }

    fn apply(&mut self, operation: impl Into<Operation>) -> Batch {
        let index = self.store.applied().0.next();
        let entry = entry(index, own(index), operation, Author::Member);
        self.log.push(entry.clone());
        self.execute(&[entry])
    }

    fn result(&mut self, operation: impl Into<Operation>) -> Result<OperationResult, Error> {
        self.apply(operation).applied.results.remove(0).1
    }

    fn step(&mut self, command: restore::Command) -> Status {
        match self.result(command) {
            Ok(OperationResult::Restore(status)) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Stages `chunks`, and returns the status after the last one.
    fn stage(&mut self, id: u64, chunks: &[Chunk]) -> Status {
        assert_eq!(self.step(restore::Command::Begin { id, size: SIZE }), Status::Checking);
        let approved = self.step(restore::Command::Approve { id });
        (0..).zip(chunks).map(|(sequence, chunk)| self.step(stage(id, sequence, chunk))).last().unwrap_or(approved)
    }

    fn restore(&mut self, id: u64, chunks: &[Chunk]) -> Status {
        self.stage(id, chunks);
        self.step(commit(id, chunks.len() as u64))
    }

    fn all(&self) -> Vec<KeyValue> {
        self.store.view().range(&self.rows, &RangeRequest::new(KeyRange::From("\0".into()))).unwrap().kvs
    }

    /// Finishes the compaction, and checks the state against its rows. Returns the number of records and values.
    fn settle(&mut self) -> usize {
        loop {
            let slice = self.store.compact_slice(&self.rows, 1, None);
            self.rows.write(&slice.writes);
            if slice.finished {
                break;
            }
        }
        self.store.check_deep(&self.rows);
        self.rows.iter().filter(|(key, _)| key[0] >= 0x10).count()
    }

    fn restart(&mut self) {
        self.store = Store::load(NodeId(1), &self.rows).unwrap();
    }
}

impl History for Member {
    type Error = ImportError;

    fn changes(&self, visit: &mut dyn FnMut(Change) -> Result<(), ImportError>) -> Result<(), ImportError> {
        self.store.view().changes(&self.rows, (Revision(0), 0), true).0.into_iter().try_for_each(visit)
    }

    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, ImportError> {
        Ok(self.store.view().changes(&self.rows, (revision, sub), true).0.remove(0).kv.value)
    }

    fn quotas(&self) -> Result<quota::Rules, ImportError> {
        Ok(self.store.view().quotas().clone())
    }
}

fn backup(source: &Member, chunk_bytes: usize) -> (Backup, Vec<Chunk>) {
    let view = source.store.view();
    let (leases, auth, floor) = (view.all_leases(), view.auth().state(), view.compacted());
    let import = Import { leases, alarms: Vec::new(), auth, floor, bump: 0, index: LogIndex(1), term: Term(1) };
    let backup = Backup::new(source, &import, view.v2()).unwrap();
    let chunks = backup.chunks(source, chunk_bytes).collect::<Result<_, _>>().unwrap();
    (backup, chunks)
}

fn stage(id: u64, sequence: u64, chunk: &Chunk) -> restore::Command {
    restore::Command::Stage { id, sequence, chunk: chunk.clone() }
}

fn commit(id: u64, chunks: u64) -> restore::Command {
    restore::Command::Commit { id, chunks, revision: Revision(0), replaces_users: false }
}

fn kv(key: impl Into<Blob>) -> KeyValue {
    let (create_revision, mod_revision) = (Revision(2), Revision(2));
    KeyValue { key: key.into(), create_revision, mod_revision, version: 1, value: "new".into(), lease: None }
}

fn keys(keys: impl IntoIterator<Item = KeyValue>) -> Chunk {
    Chunk { keys: keys.into_iter().collect(), items: Vec::new() }
}

fn items(items: impl IntoIterator<Item = Item>) -> Chunk {
    Chunk { keys: Vec::new(), items: items.into_iter().collect() }
}

fn done(revision: i64, replaced_users: bool) -> Status {
    Status::Done { revision: Revision(revision), replaced_users }
}

fn grant(id: i64, ttl: i64) -> Command {
    Command::LeaseGrant(Lease { id: LeaseId(id), ttl: Ttl(ttl) })
}

fn delete(range: KeyRange) -> Command {
    Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false })
}

fn v2_role(name: &str) -> v2::Command {
    v2::Command::Auth(v2::AuthChange::CreateRole(name.into(), v2::Permissions::default()))
}

fn user(name: &str) -> Item {
    Item::User { name: name.into(), password: None, no_password: true, roles: ["root".into()].into() }
}

#[test]
fn a_backup_replaces_keys_leases_quotas_and_v2_data() {
    let mut source = Member::with_keys(&["a", "b", "gone", "a"]);
    source.apply(delete(KeyRange::Key("gone".into())));
    source.apply(grant(5, 50));
    source.apply(Command::Put(PutRequest { lease: Some(LeaseId(5)), ..PutRequest::new("leased", "x") }));
    // The row key of this value fits in the first bank, but not in a later one.
    source.apply(Command::Put(PutRequest::new(vec![b'x'; 65_518], "long")));
    let scope = quota::Scope { prefix: b"p".to_vec(), each: false };
    source.apply(quota::Command::Set(quota::Rule { scope, limit_bytes: 9 }));
    source.apply(v2_role("saved"));
    for chunk_bytes in [1, 200, 1 << 20] {
        let (backup, chunks) = backup(&source, chunk_bytes);
        assert_eq!((backup.keys(), backup.revision()), (4, Revision(8)));
        let mut target = Member::with_keys(&["a", "z"]);
        target.apply(grant(6, 60));
        target.apply(v2_role("later"));
        target.apply(Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) }));
        let (before, mut watch) =
            (target.all(), v2::Watch::new(target.store.view().v2(), v2::Path::default(), true, None));
        target.stage(ID, &chunks);
        target.restart();
        assert_eq!((target.all(), target.store.view().revision()), (before, Revision(3)));

        let batch = target.apply(commit(ID, chunks.len() as u64));
        let saved = Lease { id: LeaseId(5), ttl: Ttl(50) };
        assert_eq!(batch.applied.leases, [LeaseChange::Revoked(LeaseId(6)), LeaseChange::Granted(saved)]);
        assert_eq!((batch.applied.alarms, batch.events), (Some(Vec::new()), Vec::new()));
        let view = target.store.view();
        assert_eq!((view.revision(), view.compacted()), (Revision(9), Revision(9)));
        assert_eq!((target.all(), target.store.leases()), (source.all(), source.store.leases()));
        assert_eq!((view.quotas(), view.logical_bytes()), (source.store.view().quotas(), backup.size().bytes));
        assert_eq!(view.v2().auth().roles(), ["root", "saved"].into());
        assert_matches!(watch.as_mut().unwrap().poll(view.v2()), Err(v2::KeyError::HistoryCleared { .. }));
        assert_eq!(target.settle(), 2 * 4);
    }
}

#[test]
fn the_revision_passes_the_old_one_the_backups_and_the_requested_one() {
    let at = |revision| keys([KeyValue { mod_revision: Revision(revision), ..kv("k") }]);
    for (chunk, lowest, expected) in [(at(2), 0, 6), (at(40), 0, 41), (at(40), 900, 900)] {
        let mut member = Member::with_keys(&["a", "b", "c"]);
        member.stage(ID, &[chunk]);
        let commit = restore::Command::Commit { id: ID, chunks: 1, revision: Revision(lowest), replaces_users: false };
        assert_eq!(member.step(commit), done(expected, true));
    }
}

#[test]
fn a_restored_store_is_written_compacted_and_restored_again() {
    let mut member = Member::with_keys(&["a"]);
    member.store.limit_deletes(0);
    for (id, revision) in [(1, 4), (2, 8), (3, 12)] {
        assert_eq!(member.restore(id, &[keys([kv("a"), kv("b"), kv("c")])]), done(revision, true));
        member.apply(Command::Put(PutRequest::new("a", "newer")));
        member.apply(delete(KeyRange::From("b".into())));
        let view = member.store.view();
        let (events, _) = view.history(&member.rows, Revision(revision), view.revision(), u64::MAX, false).unwrap();
        assert_eq!(Vec::from_iter(events.iter().map(|it| it.events.len())), [1, 2]);
        assert_eq!(view.previous(&member.rows, &events[0].events[0]), Some(kv("a")));
        let hash = view.hash_kv(&member.rows, None);
        member.restart();
        member.store.limit_deletes(0);
        assert_eq!(member.store.view().hash_kv(&member.rows, None), hash);
    }
    member.apply(Command::Put(PutRequest::new("a", "newest")));
    member.apply(Command::Compact { revision: Revision(15) });
    assert_eq!(member.settle(), 2, "one record and one value are left");
}

#[test]
fn repeated_and_reordered_commands_restore_once() {
    let mut member = Member::with_keys(&["old"]);
    let chunks = [keys([kv("a")]), items([]), keys([kv("b"), kv("c")])];
    member.step(restore::Command::Begin { id: ID, size: SIZE });
    assert_eq!(
        [member.step(stage(ID, 0, &chunks[0])), member.step(commit(ID, 0))],
        [Status::Checking, Status::Checking]
    );
    member.step(restore::Command::Approve { id: ID });
    for (sequence, next) in [(2, 0), (2, 0), (0, 1), (0, 1), (1, 3), (2, 3)] {
        assert_eq!(member.step(stage(ID, sequence as u64, &chunks[sequence])), Status::Staging { next });
    }
    assert_eq!(member.step(commit(ID, 3)), done(4, true));
    member.apply(Command::Put(PutRequest::new("later", "v")));
    let end = restore::Command::End { id: ID, reason: Failure::Aborted };
    for command in [restore::Command::Begin { id: ID, size: SIZE }, stage(ID, 0, &chunks[0]), commit(ID, 3), end] {
        assert_eq!(member.step(command), done(4, true));
    }
    assert_eq!((member.all().len(), member.step(commit(ID + 1, 0))), (4, Status::Unknown));

    // Another member applies the same log in the largest possible batches.
    let mut other = Member::new();
    batches(&member.log).for_each(|entries| drop(other.execute(entries)));
    assert_eq!((other.store.hash(), other.all()), (member.store.hash(), member.all()));
}

#[test]
fn a_superseded_stage_is_swept_and_adds_nothing_to_its_successor() {
    let mut member = Member::with_keys(&["old"]);
    member.stage(1, &[keys([kv("first")])]);
    member.stage(2, &[keys([kv("second")])]);
    assert_eq!(member.step(commit(1, 1)), Status::Failed(Failure::Superseded));
    member.restart();
    assert_eq!(member.settle(), 4, "the old key and the staged one are left");
    member.step(commit(2, 1));
    assert_eq!((member.all(), member.settle()), (vec![kv("second")], 2));
}

#[test]
fn an_invalid_backup_changes_nothing() {
    let changed = |change: fn(&mut KeyValue)| {
        let mut kv = kv("k");
        change(&mut kv);
        vec![keys([kv])]
    };
    let unknown_role = Item::User { name: "u".into(), password: None, no_password: true, roles: ["r".into()].into() };
    let backups = [
        vec![keys([kv("b"), kv("a")])],
        vec![keys([kv("a")]), items([]), keys([kv("a")])],
        vec![keys([kv("")])],
        changed(|kv| kv.mod_revision = Revision(1)),
        changed(|kv| kv.mod_revision = Revision(i64::MAX)),
        changed(|kv| kv.create_revision = Revision(3)),
        changed(|kv| kv.version = 0),
        changed(|kv| kv.lease = Some(LeaseId(0))),
        changed(|kv| kv.lease = Some(LeaseId(9))),
        changed(|kv| kv.value = vec![0; 2 << 20].into()),
        vec![items([Item::Lease(Lease { id: LeaseId(1), ttl: Ttl(-1) })])],
        vec![items([unknown_role])],
        vec![items([user(&"u".repeat(70_000))])],
        vec![items([Item::Auth { is_enabled: false, revision: AuthRevision(u64::MAX) }])],
        vec![items([Item::V2Row("\x01".into(), "x".into())])],
    ];
    let mut member = Member::with_keys(&["old"]);
    let before = member.all();
    let check = |member: &mut Member, status: Status| {
        assert_matches!(status, Status::Failed(Failure::Invalid(_)));
        assert_eq!((member.all(), member.settle()), (before.clone(), 2));
    };
    for (id, chunks) in (100..).zip(backups) {
        let status = member.restore(id, &chunks);
        check(&mut member, status);
    }
    for (id, command) in [(1, commit(1, 2)), (2, commit(2, 0)), (3, stage(3, 1 + WINDOW, &items([])))] {
        member.stage(id, &[keys([kv("a")])]);
        let status = member.step(command);
        check(&mut member, status);
    }
}

#[test]
fn users_stay_while_authentication_is_enabled_unless_the_client_replaces_them() {
    let users = |name| [items([user("root"), user(name), Item::Auth { is_enabled: true, revision: AuthRevision(5) }])];
    let state = |member: &Member| {
        let auth = member.store.view().auth().state();
        (Vec::from_iter(auth.users.into_keys()).join(" "), auth.revision.0)
    };
    let mut member = Member::new();
    assert_eq!(member.restore(1, &users("ann")), done(3, true));
    assert_eq!(state(&member), ("ann root".into(), 6));
    assert_eq!(member.restore(2, &users("bob")), done(5, false));
    assert_eq!(state(&member), ("ann root".into(), 6));
    member.stage(3, &users("bob"));
    let batch =
        member.apply(restore::Command::Commit { id: 3, chunks: 1, revision: Revision(0), replaces_users: true });
    assert_eq!((state(&member), batch.sessions), (("bob root".into(), 7), vec![SessionChange::AllClosed]));
}

#[test]
fn only_an_unused_store_awaits_a_restore_and_it_takes_no_data() {
    let mut used = Member::with_keys(&["k"]);
    used.step(restore::Command::Await);
    assert!(!used.store.view().restore().is_awaited());

    let mut member = Member::new();
    member.step(restore::Command::Await);
    member.restart();
    let role = Command::Auth(AuthCommand::RoleAdd("r".into()));
    for operation in
        [Command::Put(PutRequest::new("k", "v")).into(), grant(1, 9).into(), role.into(), v2_role("r").into()]
    {
        let operation: Operation = operation;
        assert_eq!(member.result(operation), Err(Error::AwaitsRestore));
    }
    assert_eq!(member.restore(ID, &[]), done(3, true));
    member.step(restore::Command::Await);
    assert!(member.result(Command::Put(PutRequest::new("k", "v"))).is_ok());
}

#[test]
fn the_corrupt_alarm_blocks_a_commit_but_not_the_end_of_a_stage() {
    let mut member = Member::with_keys(&["old"]);
    member.stage(ID, &[]);
    member.apply(Command::RaiseAlarm(Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) }));
    assert_eq!(member.result(commit(ID, 0)), Err(Error::Corrupt));
    assert_eq!(
        member.step(restore::Command::End { id: ID, reason: Failure::Expired }),
        Status::Failed(Failure::Expired)
    );
}

#[test]
fn a_pause_refuses_changes_survives_a_restart_and_ends_with_its_restore() {
    let mut member = Member::with_keys(&["k"]);
    member.apply(Command::RaiseFeatureLevel(restore::PAUSE_LEVEL));
    assert_eq!(member.restore(1, &[]), Status::Failed(Failure::NotPaused));
    let put = || Command::Put(PutRequest::new("k", "new"));
    for (id, end) in [(2, restore::Command::End { id: 2, reason: Failure::Aborted }), (3, commit(3, 0))] {
        member.stage(id, &[]);
        assert_eq!(member.step(restore::Command::Pause { id }), Status::Paused);
        member.restart();
        assert_eq!(member.result(put()), Err(Error::PausedForRestore));
        assert_eq!(member.step(restore::Command::Check { id: 9, size: SIZE }), Status::Unknown);
        member.step(end);
        assert_matches!(member.result(put()), Ok(_));
    }
    assert_matches!(member.store.view().restore().status(3), Status::Done { .. });
}

#[test]
fn restored_leases_get_distinct_new_ids() {
    let id = 0x1234_5678_9abc_def0_u64;
    let leases = [1, 2, -1, i64::MAX, i64::MIN, (id >> 1).cast_signed()].map(LeaseId);
    let renamed = std::collections::BTreeSet::from(leases.map(|lease| restore::restored_lease(id, lease)));
    assert_eq!(renamed.len(), leases.len());
    assert!(leases.iter().all(|lease| ![LeaseId(0), *lease].contains(&restore::restored_lease(id, *lease))));
    assert_ne!(restore::restored_lease(id, LeaseId((id >> 1 | 1).cast_signed())), LeaseId(0));
}

#[test]
fn a_bump_acts_once_keeps_the_keys_and_compacts_their_history() {
    let mut member = Member::with_keys(&["a", "b", "a", "b"]);
    let (keys, bytes) = (member.all(), member.store.view().logical_bytes());
    let command = bump::Command { bump: bump::Bump::ToClock(900), only_at: Some(Revision(5)) };
    assert!(member.apply(command).is_bumped);
    assert!(!member.apply(command).is_bumped);
    member.restart();
    let view = member.store.view();
    assert_eq!((view.revision(), view.compacted()), (Revision(900), Revision(900)));
    assert_eq!((member.all(), view.logical_bytes()), (keys, bytes / 2));
    assert_eq!(view.auth().revision(), AuthRevision(1_000_001));
    assert!(view.v2().is_unused());
    assert_eq!(member.settle(), 4, "each key has one record and one value");

    member.apply(Command::Put(PutRequest::new("a", "new")));
    member.apply(Command::Compact { revision: Revision(901) });
    let mut other = Member::new();
    batches(&member.log).for_each(|entries| drop(other.execute(entries)));
    assert_eq!((other.store.hash(), other.settle()), (member.store.hash(), 4));
}
