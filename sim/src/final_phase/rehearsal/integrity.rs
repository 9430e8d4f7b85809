//! The defences against a wrong state. Damaged rows and inconsistent backups must be refused, and different states must
//! have different state hashes.

use std::collections::BTreeMap;

use quorate_core::auth::{Allows, AuthCommand, AuthRevision, Author, Permission};
use quorate_core::command::Command;
use quorate_core::operation::Operation;
use quorate_core::request::{Alarm, AlarmKind, DeleteRangeRequest, KeyRange, Lease, MemberChange, PutRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::RowWrite;
use quorate_core::store::{Change, History, Import, ImportError, Store};
use quorate_core::{Blob, FeatureLevel, LeaseId, LogIndex, NodeId, Revision, Term, Ttl, v2};

use super::backup::{check_history, import, save};
use super::members::record;
use super::standalone::{Standalone, put};
use super::{Checked, require, same, succeeds};

// The first bytes of row keys. (`core/src/store/rows.rs`)
const TOTALS: u8 = 0x01;
const LEASE: u8 = 0x03;
const MEMBER: u8 = 0x04;
const ROLE: u8 = 0x08;
const REMOVED: u8 = 0x0c;
const V2: u8 = 0x0d;
const RECORD: u8 = 0x10;
/// The start of the rows that hold v2 values.
const V2_VALUE: [u8; 2] = [V2, 5];

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    member.prepare(Command::Members(MemberChange::Bootstrap((1..=4).map(record).collect())))?;
    member.prepare(Command::Members(MemberChange::Remove { id: NodeId(4), strict: false }))?;
    for (number, name) in [(1, "a"), (2, "b")] {
        member.prepare(Command::LeaseGrant(Lease { id: LeaseId(number), ttl: Ttl(60) }))?;
        for _ in 0..2 + rng.below(3) {
            member.prepare(Command::Put(PutRequest { lease: Some(LeaseId(number)), ..put(name, "value") }))?;
        }
        member.prepare(Command::Auth(AuthCommand::RoleAdd(name.into())))?;
        member.prepare(Command::Auth(AuthCommand::UserAdd { name: name.into(), password: None, no_password: true }))?;
        member.prepare(Command::Auth(AuthCommand::UserGrantRole { name: name.into(), role: name.into() }))?;
        succeeds("a v2 write", member.apply(Author::Member, v2_set(&format!("/d/{name}"), "value")))?;
    }
    check_damaged_rows(&member, rng)?;
    let rows = member.rows.clone();
    check_imports(&mut member, rng)?;
    member.load(&rows)?;
    check_state_hashes(&mut member)
}

fn v2_set(path: &str, value: &str) -> v2::Command {
    let path = v2::Path::parse(path).expect("it is short");
    v2::Command::Write(v2::Write { path, value: value.into(), ..Default::default() })
}

/// Deletes, moves or truncates each row that a start reads. Other rows refer to every row that is deleted or moved.
fn check_damaged_rows(member: &Standalone, rng: &mut Rng) -> Checked {
    for (key, value) in member.rows.iter().filter(|(key, _)| key[0] <= RECORD) {
        let (mut moved, deleted) = (key.to_vec(), RowWrite { key: key.clone(), value: None });
        *moved.last_mut().expect("a row has a key") ^= 0x10;
        let damage = match (rng.below(3), key[0]) {
            (0, TOTALS | LEASE | ROLE | V2 | RECORD) => vec![deleted],
            (1, LEASE | MEMBER | REMOVED | V2 | RECORD) => {
                vec![deleted, RowWrite { key: moved.into(), value: Some(value.clone()) }]
            }
            _ if key.starts_with(&V2_VALUE) => vec![RowWrite { key, value: Some(vec![0xff; value.len()].into()) }],
            _ => vec![RowWrite { key, value: Some(Blob::copy(&value[..value.len() / 2])) }],
        };
        let mut rows = member.rows.clone();
        rows.write(&damage);
        require(Store::load_offline(&rows).is_err(), format_args!("a store loads after the damage {damage:?}"))?;
    }
    Ok(())
}

/// The contents of a backup.
#[derive(Clone)]
struct Backup {
    changes: Vec<Change>,
    plan: Import,
}

impl History for Backup {
    type Error = ImportError;

    fn changes(&self, visit: &mut dyn FnMut(Change) -> Result<(), ImportError>) -> Result<(), ImportError> {
        self.changes.iter().cloned().try_for_each(visit)
    }

    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, ImportError> {
        let change = self.changes.iter().find(|it| (it.kv.mod_revision, it.sub) == (revision, sub));
        Ok(change.expect("the import asks only for changes that it has seen").kv.value.clone())
    }
}

type Edit = (&'static str, fn(&mut Backup));

/// The edits that make a backup inconsistent. Its first two changes create and update one key.
const DEFECTS: [Edit; 15] = [
    ("a gap", |it| it.changes.last_mut().expect("it has changes").kv.mod_revision.0 += 1),
    ("compacted changes out of order", |it| {
        it.changes.swap(0, 1);
        it.plan.floor = Revision(1_000);
    }),
    ("a skipped version", |it| it.changes[1].kv.version += 1),
    ("a changed create revision", |it| it.changes[1].kv.create_revision.0 += 1),
    ("keys that begin with version 2", |it| it.changes.iter_mut().for_each(|change| change.kv.version += 1)),
    ("keys that are older than their creation", |it| {
        it.changes.iter_mut().for_each(|change| change.kv.create_revision.0 += 100);
        it.plan.floor = Revision(1_000);
    }),
    ("a wrong value size", |it| it.changes[0].value_bytes += 1),
    ("an empty key", |it| it.changes.last_mut().expect("it has changes").kv.key = Blob::EMPTY),
    ("lease 0", |it| it.plan.leases[0].lease.id = LeaseId(0)),
    ("a negative TTL", |it| it.plan.leases[0].lease.ttl = Ttl(-1)),
    ("an oversized TTL", |it| it.plan.leases[0].lease.ttl = Ttl(9_000_000_001)),
    ("missing roles", |it| it.plan.auth.roles.clear()),
    ("an oversized name", |it| it.plan.auth.roles.extend([("r".repeat(65_535), Vec::new())])),
    ("auth revision 0", |it| it.plan.auth.revision = AuthRevision(0)),
    ("a bump that overflows", |it| it.plan.bump = i64::MAX.unsigned_abs()),
];

/// The edits that give another valid backup.
const VARIANTS: [Edit; 11] = [
    ("no edit", |_| ()),
    ("another value", |it| it.changes[0].kv.value = "other".into()),
    ("the shortest TTL", |it| it.plan.leases[0].lease.ttl = Ttl(0)),
    ("the longest TTL", |it| it.plan.leases[0].lease.ttl = Ttl(9_000_000_000)),
    ("keys without their lease", |it| it.plan.leases.truncate(1)),
    ("an alarm", |it| it.plan.alarms.push(Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) })),
    ("another auth revision", |it| it.plan.auth.revision.0 += 1),
    ("no users", |it| it.plan.auth.users.clear()),
    ("another role", |it| it.plan.auth.roles.extend([("c".into(), Vec::new())])),
    ("a small bump", |it| it.plan.bump = 1),
    ("a large bump", |it| it.plan.bump = 1 << 40),
];

fn check_imports(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let view = member.store.view();
    let (leases, auth, floor) = (view.all_leases(), view.auth().state(), view.compacted());
    let plan = Import { leases, alarms: Vec::new(), auth, floor, bump: 0, index: LogIndex(1), term: Term(1) };
    let backup = Backup { changes: check_history(&view, &member.rows, &member.model)?, plan };
    let restore = |edit: &dyn Fn(&mut Backup)| {
        let mut backup = backup.clone();
        edit(&mut backup);
        import(&backup, &backup.plan, None, &v2::State::default())
    };
    for (name, edit) in DEFECTS {
        require(restore(&edit)?.is_err(), format_args!("a backup with {name} is restored"))?;
    }
    let mut hashes = BTreeMap::new();
    for (name, edit) in VARIANTS {
        let twin = hashes.insert(succeeds(name, restore(&edit)?)?.0.hash(), name);
        same(format_args!("a backup with the same hash as the one with {name}"), twin, None)?;
    }
    // A backup from etcd may have the empty change that marks a bumped revision, and two permissions for one range.
    let mark = Revision(view.revision().0 + 1 + rng.below(100).cast_signed());
    let permission = |allows| Permission { allows, key: "a".into(), range_end: Blob::EMPTY };
    let from_etcd = restore(&|it| {
        let mut change = Change { value_bytes: 0, ..it.changes[0].clone() };
        (change.kv.key, change.kv.value, change.kv.mod_revision) = (Blob::EMPTY, Blob::EMPTY, mark);
        it.changes.push(change);
        it.plan.floor = mark;
        it.plan.auth.roles.insert("a".into(), vec![permission(Allows::Read), permission(Allows::Write)]);
    });
    (member.store, member.rows) = succeeds("restoring a backup from etcd", from_etcd?)?;
    same("the merged permissions", member.store.view().auth().role("a"), Some(vec![permission(Allows::ReadWrite)]))?;
    same("the bump mark", member.store.view().bump_mark(&member.rows), Some(mark))?;
    if rng.chance(1, 2) {
        succeeds("a put", member.apply(Author::Member, Command::Put(put("c", ""))))?;
    }
    save(&member.store.view(), &member.rows, rng).map(drop)
}

/// Applies pairs of similar operations to copies of one state. Members would not notice such a divergence unless the
/// hashes differ.
fn check_state_hashes(member: &mut Standalone) -> Checked {
    let (rows, mut hashes) = (member.rows.clone(), BTreeMap::new());
    for (number, name) in [(1_u8, "a"), (2, "b")] {
        let (lease, id, ttl) = (LeaseId(number.into()), NodeId(number.into()), Ttl(number.into()));
        let alarm = |member| Alarm { kind: AlarmKind::NoSpace, member };
        let commands = [
            Command::Put(put("c", name)),
            Command::Put(put(name.repeat(2), "")),
            Command::Put(PutRequest { lease: Some(lease), ..put("c", "") }),
            Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key(name.into()), prev_kv: false }),
            Command::Compact { revision: Revision(number.into()) },
            Command::LeaseGrant(Lease { id: LeaseId(3), ttl }),
            Command::LeaseRevoke(lease),
            Command::LeaseCheckpoint(vec![(LeaseId(1), Some(ttl))]),
            Command::RaiseFeatureLevel(FeatureLevel(number.into())),
            Command::RaiseAlarm(alarm(id)),
            Command::Downgrade(Some(name.into())),
            Command::Auth(AuthCommand::UserAdd { name: "c".into(), password: Some(name.into()), no_password: false }),
            Command::Auth(AuthCommand::UserDelete(name.into())),
            Command::Members(MemberChange::Update { id, peer_urls: vec![name.into()] }),
            Command::Members(MemberChange::Remove { id, strict: false }),
        ];
        let mut sequences: Vec<Vec<Operation>> = commands.into_iter().map(|command| vec![command.into()]).collect();
        sequences.push(vec![v2_set("/c", name).into()]);
        let raised = [NodeId(1), NodeId(2)].map(|id| Command::RaiseAlarm(alarm(id)));
        sequences.push(raised.into_iter().chain([Command::ClearAlarm(alarm(id))]).map(Into::into).collect());
        for operations in sequences {
            member.load(&rows)?;
            for operation in &operations {
                succeeds("a valid operation", member.apply(Author::Member, operation.clone()))?;
            }
            let twin = hashes.insert(member.store.hash(), operations.clone());
            same(format_args!("operations with the same state hash as {operations:?}"), twin, None)?;
        }
    }
    Ok(())
}
