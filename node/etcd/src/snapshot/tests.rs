//! Tests that a state survives export and import, and that invalid files are rejected.

use std::cell::Cell;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::{authpb, mvccpb};
use quorate_core::auth::{Allows, AuthCommand, Author, Permission};
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::Proposal;
use quorate_core::quota::{self, Rule, Scope};
use quorate_core::request::{Alarm, AlarmKind, DeleteRangeRequest, KeyRange, Lease, PutRequest, RangeRequest};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::{Import, Imported, Members, Store, import};
use quorate_core::{Blob, BootId, Incarnation, LeaseId, LogIndex, NodeId, Revision, Term, Ttl};
use sha2::{Digest as _, Sha256};

use super::*;
use crate::bolt::{Source, Writer};

pub(super) struct Member {
    pub(super) store: Store,
    rows: MemRows,
}

impl Member {
    pub(super) fn new() -> Self {
        let rows = MemRows::default();
        Self { store: Store::load(NodeId(1), &rows).unwrap(), rows }
    }

    pub(super) fn apply(&mut self, command: Command) {
        let index = self.store.applied().0.next();
        let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 };
        let payload = Payload::Command(codec::encode(&Proposal::new(origin.into(), command, Author::Nobody)));
        let batch = self.store.execute(&[Entry { term: Term(1), index, payload }], &self.rows);
        assert!(batch.applied.results[0].1.is_ok(), "{:?}", batch.applied.results);
        self.rows.write(&batch.writes);
    }

    pub(super) fn put(&mut self, key: &str, value: &[u8], lease: Option<i64>) {
        let (key, value) = (Blob::copy(key.as_bytes()), Blob::copy(value));
        let lease = lease.map(LeaseId);
        let flags = (false, false, false);
        let (prev_kv, ignore_value, ignore_lease) = flags;
        self.apply(Command::Put(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }));
    }

    pub(super) fn delete(&mut self, key: &str) {
        let range = KeyRange::Key(Blob::copy(key.as_bytes()));
        self.apply(Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
    }

    fn file(&self) -> (Vec<u8>, Vec<u8>) {
        self.file_of(&[])
    }

    pub(super) fn file_of(&self, incarnations: &[Incarnation]) -> (Vec<u8>, Vec<u8>) {
        let voters = vec![NodeId(7), NodeId(9)];
        let position = RaftPosition { applied: self.store.applied().0, term: Term(3), voters };
        let mut export = Export::with_incarnations(self.store.view(), &self.rows, &position, incarnations);
        let mut pieces: Vec<Vec<u8>> = std::iter::from_fn(|| export.next_piece()).collect();
        let checksum = pieces.pop().unwrap();
        let file = pieces.concat();
        assert_eq!(file.len() as u64, export.bytes());
        (file, checksum)
    }
}

pub(super) fn restored(file: &Bytes) -> Result<(Imported, Member), SnapshotError> {
    let file = EtcdFile::open(file.clone())?;
    let mut rows = MemRows::default();
    let done = import(
        &file,
        &file.import(LogIndex(1), Term(1))?,
        None,
        &quorate_core::v2::State::default(),
        &mut |key, value| {
            rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
            Ok(())
        },
    )?;
    let store = Store::load(NodeId(1), &rows).unwrap();
    store.check_deep(&rows);
    Ok((done, Member { store, rows }))
}

fn sample() -> Member {
    let mut member = Member::new();
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(0x70), ttl: Ttl(60) }));
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(-3), ttl: Ttl(600) }));
    member.apply(Command::LeaseCheckpoint(vec![(LeaseId(-3), Some(Ttl(44)))]));
    for n in 0..400 {
        member.put(&format!("k{:03}", n % 100), &vec![b'v'; n * 7 % 300], (n % 5 == 0).then_some(-3));
    }
    member.put("large", &vec![1; 100_000], Some(0x70));
    member.delete("k007");
    member.apply(Command::Compact { revision: Revision(200) });
    for (kind, id) in [
        (AlarmKind::NoSpace, 7),
        (AlarmKind::NoSpace, 0),
        (AlarmKind::Corrupt, 9),
        (AlarmKind::Excluded(Incarnation(1)), 9),
    ] {
        member.apply(Command::RaiseAlarm(Alarm { kind, member: NodeId(id) }));
    }
    let user = |name: &str, no_password: bool| {
        let password = (!no_password).then(|| "$2a$10$hash".to_owned());
        AuthCommand::UserAdd { name: name.to_owned(), password, no_password }
    };
    let permission = Permission { allows: Allows::ReadWrite, key: "a".into(), range_end: "b".into() };
    let (role, name) = ("r".to_owned(), "u".to_owned());
    for command in [
        user("root", false),
        user("u", true),
        AuthCommand::RoleAdd(role.clone()),
        AuthCommand::RoleGrantPermission { role: role.clone(), permission: Some(permission) },
        AuthCommand::UserGrantRole { name, role },
    ] {
        member.apply(Command::Auth(command));
    }
    member
}

#[test]
fn a_backup_is_the_same_with_any_budget() {
    use quorate_core::parallel::Sequential;
    use quorate_member::budget::{Budget, Client, Lane, Limits};

    let mut large = Member::new();
    (0..15).for_each(|n| large.put("large", &vec![n; 100_000], None));
    for member in [Member::new(), large] {
        let expected = <[Vec<u8>; 2]>::from(member.file()).concat();
        let voters = vec![NodeId(7), NodeId(9)];
        let position = RaftPosition { applied: member.store.applied().0, term: Term(3), voters };
        for (bytes, is_full) in [(1 << 16, false), (1 << 30, false), (1 << 30, true)] {
            let (budget, client) = (Budget::new(Limits::new(bytes)), Client::new(1));
            let _other = is_full.then(|| budget.try_charge(&Client::new(2), Lane::LargeReplies, bytes).unwrap());
            let charged = || budget.usage(Lane::LargeReplies).bytes;
            let (before, mut peak, mut file) = (charged(), 0, Vec::new());
            let mut export = Export::new(member.store.view(), &member.rows, &position);
            while let Some(piece) = export.next_piece_within(&budget, &client, &Sequential) {
                file.extend(piece);
                peak = peak.max(charged() - before);
            }
            assert!(file == expected);
            // A window of a single piece is released before the piece is returned.
            assert_eq!(peak > 0, !is_full && bytes > 1 << 20 && file.len() > 1 << 20);
            assert_eq!(charged(), before);
        }
    }
}

/// The history is long enough for several jobs of a hash, parts of a window and chunks of an import.
#[test]
#[ignore = "slow: writes a long history"]
fn a_long_history_has_the_same_hash_in_the_store_in_its_backup_and_after_a_restore() {
    use quorate_member::budget::{Budget, Client, Limits};

    let mut member = Member::new();
    for n in 0..150_000_usize {
        let key = format!("k{}", n * 7919 % 40_009);
        member.put(&key, &vec![n.to_le_bytes()[0]; n % 50], None);
        if n % 11 == 0 {
            member.delete(&key);
        }
    }
    member.put(&"k".repeat(70_000), b"long", None);
    member.apply(Command::Compact { revision: Revision(50_000) });
    let position = RaftPosition { applied: member.store.applied().0, term: Term(3), voters: vec![NodeId(7)] };
    let (budget, client) = (Budget::new(Limits::new(32 << 20)), Client::new(1));
    let mut export = Export::new(member.store.view(), &member.rows, &position);
    let pieces = std::iter::from_fn(|| export.next_piece_within(&budget, &client, &quorate_core::parallel::Sequential));
    let mut file = Bytes::from(pieces.collect::<Vec<_>>().concat());
    let checksum = file.split_off(file.len() - CHECKSUM_BYTES);
    assert_eq!(checksum, Sha256::digest(&file).to_vec());
    let (_, again) = restored(&file).unwrap();
    for revision in [None, Some(Revision(50_000)), Some(Revision(120_000))] {
        let expected = EtcdFile::open(file.clone()).unwrap().hash_kv(revision).unwrap();
        for it in [&member, &again] {
            assert_eq!(it.store.view().hash_kv(&it.rows, revision), Ok(expected));
        }
    }
}

#[test]
fn long_keys_values_and_names_survive_their_file() {
    let mut member = Member::new();
    member.put(&"k".repeat(3 << 20), b"small", None);
    member.put("k", &vec![7; 3 << 20], None);
    for letter in ["a", "b", "c", "d", "e"] {
        let role = letter.repeat(65_534);
        member.apply(Command::Auth(AuthCommand::RoleAdd(role.clone())));
        let permission =
            Some(Permission { allows: Allows::Read, key: vec![1; 3 << 20].into(), range_end: Blob::EMPTY });
        member.apply(Command::Auth(AuthCommand::RoleGrantPermission { role, permission }));
    }
    let (_, again) = restored(&member.file().0.into()).unwrap();
    let [before, after] =
        [member, again].map(|it| (it.store.view().hash_kv(&it.rows, None), it.store.view().auth().state()));
    assert!(before == after);
}

/// Returns a database of etcd with the given role `r`, the user `u` with this password hash, and alarms of unknown kinds.
fn database(permissions: &[(i32, &'static str)], hash: &'static str) -> EtcdFile<Bytes> {
    let permission = |&(perm_type, end): &(i32, &'static str)| authpb::Permission {
        perm_type,
        key: "a".into(),
        range_end: end.into(),
    };
    let role = authpb::Role { name: "r".into(), key_permission: permissions.iter().map(permission).collect() };
    let user = authpb::User { name: "u".into(), password: hash.into(), ..Default::default() };
    let write = |mut writer: Writer| {
        writer.bucket(names::ALARM);
        [&[8, 1], &[16, 9]].into_iter().for_each(|alarm| writer.put(alarm, &[]));
        writer.bucket(names::AUTH_ROLES);
        writer.put(b"r", &role.encode_to_vec());
        writer.bucket(names::AUTH_USERS);
        writer.put(b"u", &user.encode_to_vec());
        writer.bucket(names::KEY);
        (writer.finish(), writer.take())
    };
    let (plan, _) = write(Writer::planning());
    EtcdFile::open(write(Writer::new(plan)).1.into()).unwrap()
}

#[test]
fn permissions_that_etcd_lists_twice_are_merged() {
    let (_, member) = restored(database(&[(0, ""), (0, "b"), (1, "b"), (2, "c"), (0, "c")], "").source()).unwrap();
    let allowed: Vec<_> = member.store.view().auth().role("r").unwrap().iter().map(|it| it.allows).collect();
    assert_eq!(allowed, [Allows::Read, Allows::ReadWrite, Allows::ReadWrite]);
    assert_eq!(member.store.view().alarms().count(), 0);
}

/// Each member of etcd 3.4 has hashed the password with its own salt.
#[test]
fn members_with_different_hashes_of_a_password_agree_after_a_conversion() {
    let [first, second] = ["$2a$10$first", "$2a$10$second"].map(|hash| {
        let (file, mut rows) = (database(&[], hash), MemRows::default());
        let plan = file.import_member(LogIndex(1), Term(1)).unwrap();
        import(&file, &plan, Some(&Members::default()), &quorate_core::v2::State::default(), &mut |key, value| {
            rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
            Ok(())
        })
        .unwrap();
        let mut member = Member { store: Store::load(NodeId(1), &rows).unwrap(), rows };
        member.apply(Command::Auth(AuthCommand::UserGrantRole { name: "u".into(), role: "r".into() }));
        let (_, backup) = restored(&member.file().0.into()).unwrap();
        assert_eq!(backup.store.view().auth().user("u").unwrap().password.as_deref(), Some(hash));
        member.store.hash()
    });
    assert_eq!(first, second);
}

#[test]
fn a_state_survives_its_file() {
    let member = sample();
    let (file, checksum) = member.file();
    assert_eq!(file.len() % 4096, 0);
    assert!(has_checksum((file.len() + checksum.len()) as u64) && !has_checksum(file.len() as u64));
    assert_eq!(checksum, Sha256::digest(&file).to_vec());
    let (done, again) = restored(&file.clone().into()).unwrap();
    assert_eq!((done.revision, done.floor, done.keys, done.detached), (Revision(403), Revision(200), 100, 0));
    let all = |member: &Member| {
        (200..=403)
            .map(|revision| {
                let range = KeyRange::From(Blob::copy(&[0]));
                let request = RangeRequest { revision: Some(Revision(revision)), ..RangeRequest::new(range) };
                member.store.view().range(&member.rows, &request).unwrap()
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(all(&again), all(&member));
    assert_eq!(again.store.leases(), member.store.leases());
    assert_eq!(again.store.view().auth().state(), member.store.view().auth().state());
    let alarms: Vec<_> = again.store.view().alarms().map(|alarm| (alarm.kind, alarm.member.0)).collect();
    assert_eq!(alarms, [(AlarmKind::NoSpace, 0), (AlarmKind::NoSpace, 7), (AlarmKind::Corrupt, 9)]);
    // Members that have cleaned up differently write the same file, but for where their logs stand.
    let (mut cleaned, figures) = (sample(), status(Bytes::from(file)).unwrap());
    loop {
        let slice = cleaned.store.compact_slice(&cleaned.rows, 1000, None);
        cleaned.rows.write(&slice.writes);
        if slice.finished {
            break;
        }
    }
    let other = status(Bytes::from(cleaned.file().0)).unwrap();
    assert_eq!(other, figures);
    assert_eq!((figures.revision, figures.keys, figures.version.as_str()), (403, 100, ""));
}

#[test]
fn the_length_of_a_file_is_known_without_reading_a_row() {
    let member = sample();
    let position = RaftPosition { applied: member.store.applied().0, term: Term(3), voters: Vec::new() };
    let without_rows = Export::new(member.store.view(), MemRows::default(), &position);
    assert_eq!(without_rows.bytes(), member.file().0.len() as u64);
}

/// The sizes of the numbers matter most if keys and values are tiny.
#[test]
fn no_change_is_longer_than_its_bound() {
    let mut member = Member::new();
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(-3), ttl: Ttl(60) }));
    for n in 0..900 {
        let key = ["a", "b", &"c".repeat(127), &"d".repeat(128)][n % 4].to_owned();
        member.put(&key, &vec![1; [0, 1, 127, 128, 20_000][n % 5]], (n % 3 == 0).then_some(-3));
        if n % 200 == 199 {
            member.delete(&key);
        }
    }
    member.apply(Command::Compact { revision: Revision(202) });
    let (view, mut bounds) = (member.store.view(), std::collections::BTreeMap::new());
    view.change_sizes(|size| assert_eq!(bounds.insert(size.revision, export::value_bytes_max(size)), None));
    let mut next = Some((Revision(0), 0));
    while let Some(from) = next {
        let changes;
        (changes, next) = view.changes(&member.rows, from, true);
        for change in changes {
            let bound = bounds.remove(&change.kv.mod_revision).unwrap();
            let bytes = export::value(change).encoded_len();
            assert!((bytes..bytes + 5).contains(&bound), "a bound of {bound} for {bytes} bytes");
        }
    }
    assert!(bounds.is_empty(), "{bounds:?} were counted but not exported");
}

/// `etcdutl snapshot status` runs bbolt's own check of all pages. `QUORATE_ETCD` names the tool's directory.
#[test]
#[ignore = "needs etcdutl"]
fn etcdutl_accepts_free_pages_and_long_leaves() {
    let directory =
        std::env::var_os("QUORATE_ETCD").expect("this test needs etcdutl: set QUORATE_ETCD=$(ci/lib/etcd.sh)");
    let mut etcdutl = std::process::Command::new(std::path::Path::new(&directory).join("etcdutl"));
    let mut member = Member::new();
    for n in 0..6000 {
        member.put(&format!("k{}", n % 4000), &vec![b'v'; if n < 300 { 2100 } else { 30 }], None);
    }
    let (file, checksum) = member.file();
    assert!(file.chunks(4096).any(|page| page.iter().all(|byte| *byte == 0)), "the file has a free page");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup.db");
    std::fs::write(&path, [&file[..], &checksum].concat()).unwrap();
    let output = etcdutl.env_clear().args(["snapshot", "status", "-w", "json"]).arg(path).output().unwrap();
    let expected = format!("{{\"hash\":{},\"revision\":6001,", status(Bytes::from(file)).unwrap().hash);
    assert!(output.status.success() && output.stdout.starts_with(expected.as_bytes()), "{output:?}");
}

#[test]
fn an_empty_state_has_a_file_too() {
    let (done, _) = restored(&Member::new().file().0.into()).unwrap();
    assert_eq!((done.revision, done.floor, done.keys), (Revision(1), Revision(-1), 0));
}

/// A file with these changes, as another program may have written it.
fn foreign(keys: &[(Vec<u8>, Vec<u8>)], meta: &[(&[u8], Vec<u8>)]) -> Bytes {
    let lay = |mut writer: Writer, is_plan: bool| {
        for name in [names::KEY, names::META] {
            writer.bucket(name);
            let put = |writer: &mut Writer, key: &[u8], value: &[u8]| match is_plan {
                true => writer.plan(key, value.len()),
                false => writer.put(key, value),
            };
            match name == names::KEY {
                true => keys.iter().for_each(|(key, value)| put(&mut writer, key, value)),
                false => meta.iter().for_each(|(key, value)| put(&mut writer, key, value)),
            }
        }
        let plan = writer.finish();
        (plan, writer.take())
    };
    let (plan, _) = lay(Writer::planning(), true);
    lay(Writer::new(plan), false).1.into()
}

fn put(key: &'static str, main: i64, version: i64) -> (Vec<u8>, Vec<u8>) {
    let create_revision = main - version + 1;
    let kv = mvccpb::KeyValue { key: key.into(), create_revision, mod_revision: main, version, ..Default::default() };
    (revision_key(Revision(main), 0, false), kv.encode_to_vec())
}

#[test]
fn an_unfinished_compaction_and_a_bumped_revision_count() {
    let mark = (revision_key(Revision(1000), 0, false), Vec::new());
    let scheduled = (names::SCHEDULED_COMPACTION, revision_key(Revision(1000), 0, false));
    let finished = (names::FINISHED_COMPACTION, revision_key(Revision(2), 0, false));
    let keys = [put("a", 2, 1), put("a", 3, 2), put("b", 4, 1), mark];
    let (done, _) = restored(&foreign(&keys, &[finished.clone(), scheduled])).unwrap();
    assert_eq!((done.revision, done.floor, done.keys), (Revision(1000), Revision(1000), 2));
    let (done, _) = restored(&foreign(&keys[..3], &[finished])).unwrap();
    assert_eq!((done.revision, done.floor, done.keys), (Revision(4), Revision(2), 2));
}

/// A file that counts the bytes that are read.
struct Counting(Bytes, Cell<usize>);

impl Source for Counting {
    fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    fn read(&self, offset: u64, len: usize) -> std::io::Result<Bytes> {
        self.1.update(|bytes| bytes + len);
        self.0.read(offset, len)
    }
}

/// Imports `file` with this `bump`. Returns the new revision, and the number of bytes that were read.
fn bumped(file: &Bytes, bump: u64) -> Result<(Revision, usize), SnapshotError> {
    let file = EtcdFile::open(Counting(file.clone(), Cell::new(0)))?;
    let plan = Import { bump, ..file.import(LogIndex(1), Term(1))? };
    let done = import(&file, &plan, None, &quorate_core::v2::State::default(), &mut |_, _| Ok(()))?;
    Ok((done.revision, file.source().1.get()))
}

#[test]
fn a_bump_needs_no_pass_over_the_history() {
    let keys = Vec::from_iter((2..=5000).map(|main| put("a", main, main - 1)));
    let file = foreign(&keys, &[]);
    let (_, plain_bytes) = bumped(&file, 0).unwrap();
    let (revision, bytes) = bumped(&file, 7).unwrap();
    assert_eq!(revision, Revision(5007));
    assert!(bytes < plain_bytes + file.len() / 10, "{bytes} bytes instead of {plain_bytes}");
}

#[test]
fn a_bump_starts_at_the_last_change_or_at_a_later_compaction() {
    let compacted = |floor| [(names::FINISHED_COMPACTION, revision_key(Revision(floor), 0, false))];
    let deleted = mvccpb::KeyValue { key: "a".into(), ..Default::default() };
    let keys = [put("a", 2, 1), (revision_key(Revision(3), 0, true), deleted.encode_to_vec())];
    let files = [foreign(&[], &[]), foreign(&keys, &compacted(2)), foreign(&keys[..1], &compacted(9))];
    assert_eq!(files.map(|file| bumped(&file, 100).unwrap().0), [101, 103, 109].map(Revision));
}

#[test]
fn a_bump_does_not_hide_a_last_key_that_is_out_of_order() {
    let mut file = foreign(&[put("a", 2, 1), put("b", 3, 1), put("c", 4, 1)], &[]).to_vec();
    let [last, earlier] = [4, 2].map(|main| revision_key(Revision(main), 0, false));
    let at = file.windows(last.len()).position(|bytes| bytes == last).unwrap();
    file[at..][..last.len()].copy_from_slice(&earlier);
    let error = bumped(&file.into(), 1).unwrap_err().to_string();
    assert!(error.ends_with("the keys are not in ascending order"), "{error}");
}

#[test]
fn only_valid_quotas_are_restored() {
    let file = |rules: &[u8]| foreign(&[], &[(names::QUOTAS, [&[codec::VERSION], rules].concat())]);
    let (_, member) = restored(&file(b"\x01\x01a\x01\x09")).unwrap();
    let rule = Rule { scope: Scope { prefix: b"a".to_vec(), each: true }, limit_bytes: 9 };
    assert_eq!((member.store.view().quotas().all(), member.store.feature_level()), (&[rule][..], quota::LEVEL));
    let [cut_off, no_limit, unsorted]: [&[u8]; 3] =
        [b"\x01\x01a", b"\x01\x01a\x00\x00", b"\x02\x01b\x00\x09\x01a\x00\x09"];
    for rules in [cut_off, no_limit, unsorted] {
        assert!(restored(&file(rules)).err().unwrap().to_string().contains("not a valid list of quotas"));
    }
}

#[test]
fn the_error_names_what_is_wrong_with_a_file() {
    let error = |keys: &[(Vec<u8>, Vec<u8>)], meta: &[(&[u8], Vec<u8>)]| {
        restored(&foreign(keys, meta)).map(|_| ()).unwrap_err().to_string()
    };
    assert_eq!(error(&[(b"x".to_vec(), vec![])], &[]), "bucket \"key\", key x: not a revision");
    let (key, _) = put("a", 2, 1);
    let shown = key.escape_ascii().to_string();
    let (_, other) = put("a", 3, 1);
    let text = format!("bucket \"key\", key {shown}: it holds a change of revision 3");
    assert_eq!(error(&[(key.clone(), other)], &[]).replace('\\', ""), text.replace('\\', ""));
    assert!(error(&[(key, vec![0xff])], &[]).contains("failed to decode Protobuf message"));
    assert!(
        error(&[put("a", 2, 1), put("a", 4, 2)], &[])
            .starts_with("the history cannot be restored: revision 4.0 follows")
    );
    let floor = error(&[put("a", 2, 1)], &[(names::FINISHED_COMPACTION, vec![1])]);
    assert_eq!(floor, "bucket \"meta\", key finishedCompactRev: not a revision");
    let mut empty = Writer::planning();
    let plan = empty.finish();
    let mut empty = Writer::new(plan);
    empty.finish();
    let error = restored(&empty.take().into()).map(|_| ()).unwrap_err().to_string();
    assert_eq!(error, "not an etcd snapshot: it has no bucket \"key\"");
}
