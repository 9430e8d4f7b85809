//! The defences against a diverged state. Damaged rows and inconsistent backups must be refused, and different states must
//! have different state hashes.

use std::collections::BTreeMap;

use quorate_core::auth::{Allows, AuthCommand, AuthRevision, Author, Permission};
use quorate_core::command::Command;
use quorate_core::format::codec;
use quorate_core::operation::Operation;
use quorate_core::request::{
    Alarm, AlarmKind, Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, Lease, MemberChange,
    PutRequest, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::rows::{RowWrite, Rows as _};
use quorate_core::store::{self, Change, History, Import, ImportError, Store};
use quorate_core::{Blob, FeatureLevel, LeaseId, LogIndex, NodeId, Revision, Term, Ttl, v2};

use super::backup::{check_history, import, save};
use super::members::record;
use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};

// The first bytes of row keys. (`core/src/store/rows.rs`)
const TOTALS: u8 = 0x01;
const LEASE: u8 = 0x03;
const MEMBER: u8 = 0x04;
const ROLE: u8 = 0x08;
const REMOVED: u8 = 0x0c;
const V2: u8 = 0x0d;
const RECORD: u8 = 0x10;
const VALUE: u8 = 0x20;
/// The start of the rows that hold v2 values.
const V2_VALUE: [u8; 2] = [V2, 5];

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    member.prepare(Command::Members(MemberChange::Bootstrap((1..=4).map(record).collect())))?;
    member.prepare(Command::Members(MemberChange::Remove { id: NodeId(4), strict: false }))?;
    for (number, name) in [(1, "a"), (2, "b")] {
        member.prepare(Command::LeaseGrant(Lease { id: LeaseId(number), ttl: Ttl(60) }))?;
        for _ in 0..2 + rng.below(3) {
            member.prepare(Command::Put(PutRequest { lease: Some(LeaseId(number)), ..put(name, name.repeat(5)) }))?;
        }
        member.prepare(Command::Auth(AuthCommand::RoleAdd(name.into())))?;
        member.prepare(Command::Auth(AuthCommand::UserAdd { name: name.into(), password: None, no_password: true }))?;
        member.prepare(Command::Auth(AuthCommand::UserGrantRole { name: name.into(), role: name.into() }))?;
        succeeds("a v2 write", member.apply(Author::Member, v2_set(&format!("/d/{name}"), "value")))?;
    }
    check_damaged_rows(&member, rng)?;
    check_totals(&member)?;
    check_row_hashes(&member, rng)?;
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
fn check_damaged_rows(member: &Standalone, rng: &mut Rng) -> Outcome {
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
        require!(Store::load_offline(&rows).is_err(), "a store loads after the damage {damage:?}");
    }
    Ok(())
}

/// The stored row of totals: index, term, revision, floor, keys, hash and feature level, and then the bytes that were
/// written, superseded, taken by tombstones and freed.
type Totals = (u64, u64, i64, i64, u64, u64, u32, [u64; 4]);

/// Changes the totals so that they contradict each other or the records.
fn check_totals(member: &Standalone) -> Outcome {
    let edits: [Edit<Totals>; 8] = [
        ("no applied entry", |(index, ..)| *index = 0),
        ("a revision before the last record", |(_, _, revision, ..)| *revision -= 1),
        ("a revision after the last record", |(_, _, revision, ..)| *revision += 1),
        ("a compaction in the future", |(_, _, revision, floor, ..)| *floor = *revision + 1),
        ("one key too many", |(_, _, _, _, keys, ..)| *keys += 1),
        ("more superseded than written bytes", |(.., [written, superseded, ..])| *superseded = *written + 1),
        ("only tombstones", |(.., [written, _, tombstones, _])| *tombstones = *written),
        ("more freed than superseded bytes", |(.., [_, superseded, _, freed])| *freed = *superseded + 1),
    ];
    let row = member.rows.get(&[TOTALS]).ok_or("the totals are not stored")?;
    let intact: Totals = succeeds("decoding the totals", codec::decode_copying(&row))?;
    for (name, edit) in edits {
        let (mut totals, mut damaged) = (intact, member.rows.clone());
        edit(&mut totals);
        damaged.write(&[RowWrite { key: Blob::copy(&[TOTALS]), value: Some(codec::encode(&totals)) }]);
        require!(Store::load_offline(&damaged).is_err(), "a store loads although its totals have {name}");
    }
    Ok(())
}

/// The `Hash` call must notice a flipped bit in the key or the value of a row.
fn check_row_hashes(member: &Standalone, rng: &mut Rng) -> Outcome {
    let (view, bit) = (member.store.view(), 1_u8 << rng.below(8));
    let (key, value) = member.rows.iter().find(|(key, _)| key[0] == VALUE).ok_or("no value is stored")?;
    let flipped = |bytes: &[u8]| Blob::from([&bytes[..4], &[bytes[4] ^ bit], &bytes[5..]].concat());
    for (part, new_key, new_value) in [("key", flipped(&key), value.clone()), ("value", key.clone(), flipped(value))] {
        let mut damaged = member.rows.clone();
        damaged.write(&[RowWrite { key: key.clone(), value: None }]);
        damaged.write(&[RowWrite { key: new_key, value: Some(new_value) }]);
        require!(view.hash_rows(&damaged) != view.hash_rows(&member.rows), "the hash ignores a bit of a row's {part}");
    }
    Ok(())
}

/// The contents of a backup.
#[derive(Clone)]
struct Backup {
    changes: Vec<Change>,
    plan: Import,
}

impl Backup {
    /// Adds a change at revision 1, which no store makes, and compacts at `floor`.
    fn prepend(&mut self, deleted: bool, floor: i64) {
        let mut change = Change { deleted, ..self.changes[0].clone() };
        (change.kv.key, change.kv.create_revision, change.kv.mod_revision) = ("z".into(), Revision(1), Revision(1));
        self.changes.insert(0, change);
        self.plan.floor = Revision(floor);
    }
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

/// The name of a change, and the function that makes it.
type Edit<T = Backup> = (&'static str, fn(&mut T));

/// The edits that make a backup inconsistent. Its first two changes create and update one key.
const DEFECTS: [Edit; 18] = [
    ("a put at revision 1", |it| it.prepend(false, 2)),
    ("a retained delete at revision 1", |it| it.prepend(true, 1)),
    ("a repeated compacted change", |it| {
        it.changes.insert(0, it.changes[0].clone());
        it.plan.floor = Revision(1_000);
    }),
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
const VARIANTS: [Edit; 17] = [
    ("no edit", |_| ()),
    ("another value", |it| it.changes[0].kv.value = "other".into()),
    ("the shortest TTL", |it| it.plan.leases[0].lease.ttl = Ttl(0)),
    ("the longest TTL", |it| it.plan.leases[0].lease.ttl = Ttl(9_000_000_000)),
    ("keys without their lease", |it| it.plan.leases.truncate(1)),
    ("an alarm", |it| it.plan.alarms.push(Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) })),
    ("another auth revision", |it| it.plan.auth.revision.0 += 1),
    ("no users", |it| it.plan.auth.users.clear()),
    ("another role", |it| it.plan.auth.roles.extend([("c".into(), Vec::new())])),
    ("the longest name", |it| it.plan.auth.roles.extend([("r".repeat(65_534), Vec::new())])),
    ("a repeated alarm", |it| it.plan.alarms.extend([Alarm { kind: AlarmKind::NoSpace, member: NodeId(2) }; 2])),
    ("a compacted delete at revision 1", |it| it.prepend(true, 2)),
    ("a compaction", |it| it.plan.floor = Revision(1_000)),
    ("a compacted gap", |it| {
        it.changes.last_mut().expect("it has changes").kv.mod_revision.0 += 1;
        it.plan.floor = Revision(1_000);
    }),
    ("a revoked lease in a compacted put", |it| {
        (it.changes[0].kv.lease, it.plan.floor) = (Some(LeaseId(9)), Revision(3))
    }),
    ("a small bump", |it| it.plan.bump = 1),
    ("a large bump", |it| it.plan.bump = 1 << 40),
];

fn check_imports(member: &mut Standalone, rng: &mut Rng) -> Outcome {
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
        require!(restore(&edit)?.is_err(), "a backup with {name} is restored");
    }
    let mut hashes = BTreeMap::new();
    for (name, edit) in VARIANTS {
        let (mut store, rows) = succeeds(name, restore(&edit)?)?;
        same!("the compaction after {name}", store.compact_slice(&rows, 1, None).writes, Vec::<RowWrite>::new());
        same!("the leased keys after {name}", store.view().lease(LeaseId(1)).map(|it| it.1), Some(vec!["a".into()]));
        let twin = hashes.insert(store.hash(), name);
        same!("a backup with the same hash as the one with {name}", twin, None);
    }
    for kind in [TOTALS, RECORD, VALUE] {
        let full = ImportError("the disk is full".into());
        let mut once = Some(full.clone());
        let mut write = |key: &[u8], _: &[u8]| once.take_if(|_| key[0] == kind).map_or(Ok(()), Err);
        same!(
            "a restore with one failed write",
            store::import(&backup, &backup.plan, None, &v2::State::default(), &mut write),
            Err(full)
        );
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
    same!("the merged permissions", member.store.view().auth().role("a"), Some(vec![permission(Allows::ReadWrite)]));
    same!("the bump mark", member.store.view().bump_mark(&member.rows), Some(mark));
    if rng.chance(1, 2) {
        succeeds("a put", member.apply(Author::Member, Command::Put(put("c", ""))))?;
    }
    save(&member.store.view(), &member.rows, rng).map(drop)
}

/// Applies pairs of similar operations to copies of one state. Members would not notice such a divergence unless the
/// hashes differ.
fn check_state_hashes(member: &mut Standalone) -> Outcome {
    let (rows, mut hashes) = (member.rows.clone(), BTreeMap::new());
    for (number, name) in [(1_u8, "a"), (2, "b")] {
        let (lease, id, ttl) = (LeaseId(number.into()), NodeId(number.into()), Ttl(number.into()));
        let alarm = |member| Alarm { kind: AlarmKind::NoSpace, member };
        let compare = |target| {
            let compare = vec![Compare { range: KeyRange::Key(name.into()), result: CompareResult::Equal, target }];
            Command::Txn(TxnRequest { compare, ..TxnRequest::default() })
        };
        let commands = [
            compare(CompareTarget::Value(Blob::EMPTY)),
            compare(CompareTarget::Lease(1)),
            Command::Auth(AuthCommand::RoleAdd(name.repeat(2))),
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
            same!("operations with the same state hash as {operations:?}", twin, None);
        }
    }
    Ok(())
}
