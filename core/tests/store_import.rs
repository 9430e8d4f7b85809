//! An exported store returns the same responses after it is imported, and an inconsistent history is rejected.

use proptest::prelude::*;
use quorate_core::auth::{Allows, AuthRevision, Author, Permission};
use quorate_core::command::{Command, Origin};
use quorate_core::operation::Provenance;
use quorate_core::request::{AlarmKind, KeyRange, KeyValue, Lease, RangeRequest};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::{
    AuthState, Change, History, Import, ImportError, Imported, LeaseRecord, Store, User, import,
};
use quorate_core::{Blob, BootId, LeaseId, LogIndex, NodeId, Revision, Term, Ttl};

use crate::entries::{apply_next, entry, own};
use crate::store_model::any::{Step, any_steps};

struct Changes(Vec<Change>);

impl History for Changes {
    type Error = ImportError;

    fn changes(&self, visit: &mut dyn FnMut(Change) -> Result<(), ImportError>) -> Result<(), ImportError> {
        self.0.iter().cloned().try_for_each(visit)
    }

    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, ImportError> {
        let found = self.0.iter().find(|change| (change.kv.mod_revision, change.sub) == (revision, sub));
        Ok(found.unwrap().kv.value.clone())
    }
}

fn exported(store: &Store, rows: &MemRows) -> Changes {
    let (view, mut all, mut from) = (store.view(), Vec::new(), Some((Revision(0), 0)));
    while let Some(at) = from {
        let (piece, next) = view.changes(rows, at, true);
        assert_eq!(view.changes_in_parallel(rows, at, &quorate_core::parallel::Sequential), (piece.clone(), next));
        let bare = view.changes(rows, at, false);
        assert!(bare.0.iter().all(|change| change.kv.value.is_empty()));
        assert!(bare.0.iter().map(|change| change.value_bytes).eq(piece.iter().map(|change| change.value_bytes)));
        all.extend(piece);
        from = next;
    }
    Changes(all)
}

fn plan(leases: Vec<LeaseRecord>, floor: i64) -> Import {
    let (alarms, auth) = (Vec::new(), AuthState::default());
    Import { leases, alarms, auth, floor: Revision(floor), bump: 0, index: LogIndex(1), term: Term(1) }
}

/// Imports `history`, and checks that the rows ascend and load as a store.
fn imported(history: &Changes, plan: &Import) -> Result<(Imported, Store, MemRows), ImportError> {
    let (mut rows, mut last) = (MemRows::default(), Vec::new());
    let done = import(history, plan, None, &quorate_core::v2::State::default(), &mut |key, value| {
        assert!(*last < *key, "{key:?} after {last:?}");
        last = key.to_vec();
        rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
        Ok(())
    })?;
    let store = Store::load(NodeId(1), &rows).unwrap();
    store.check_deep(&rows);
    assert_eq!((store.hash(), store.view().revision()), (done.hash, done.revision));
    Ok((done, store, rows))
}

fn ran(steps: &[Step]) -> (Store, MemRows) {
    let mut rows = MemRows::default();
    let mut store = Store::load(NodeId(1), &rows).unwrap();
    run(&mut store, &mut rows, steps, own);
    (store, rows)
}

fn run(store: &mut Store, rows: &mut MemRows, steps: &[Step], origin: impl Fn(LogIndex) -> Provenance) {
    for step in steps {
        match step {
            Step::Apply { command, .. } => {
                apply_next(store, rows, &origin, command.clone(), Author::Nobody);
            }
            Step::Clean { keys, pin } => {
                let slice = store.compact_slice(rows, *keys, pin.map(Revision));
                rows.write(&slice.writes);
            }
            _ => {}
        }
    }
}

fn range(revision: Option<Revision>) -> RangeRequest {
    RangeRequest { revision, ..RangeRequest::new(KeyRange::From(Blob::copy(&[0]))) }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(debug_assertions) { 64 } else { 500 }))]

    #[test]
    fn an_imported_store_answers_as_the_exported_one(steps in any_steps()) {
        let (store, rows) = ran(&steps);
        let view = store.view();
        let history = exported(&store, &rows);
        let (alarms, auth) = (view.alarms().collect(), view.auth().state());
        let plan = Import { alarms, auth, ..plan(view.all_leases(), view.compacted().0) };
        let (done, other, other_rows) = imported(&history, &plan).unwrap();
        prop_assert_eq!(done.detached, 0);
        let others = other.view();
        prop_assert_eq!((others.revision(), others.compacted()), (view.revision(), view.compacted()));
        prop_assert_eq!(others.all_leases(), view.all_leases());
        prop_assert!(others.alarms().eq(view.alarms()));
        prop_assert_eq!(others.logical_bytes(), view.logical_bytes());
        for lease in view.lease_ids() {
            prop_assert_eq!(others.lease(lease), view.lease(lease));
        }
        for revision in view.compacted().0.max(1)..=view.revision().0 {
            let at = range(Some(Revision(revision)));
            prop_assert_eq!(others.range(&other_rows, &at), view.range(&rows, &at));
        }
        let floor = view.compacted();
        let events = |store: &Store, rows: &MemRows| store.view().history(rows, floor, view.revision(), 1 << 30, false);
        prop_assert_eq!(events(&other, &other_rows), events(&store, &rows));

        // Exported and imported again, it has the same rows, whatever compaction had left of the original.
        let again = exported(&other, &other_rows);
        prop_assert_eq!(&again.0, &history.0);
        let (once_more, _, rows_again) = imported(&again, &plan).unwrap();
        prop_assert_eq!(once_more, done);
        prop_assert!(rows_again.iter().eq(other_rows.iter()));

        // The logical size is right: after a compaction at the newest revision, only the current keys count.
        let (mut store, mut rows) = (other, other_rows);
        if view.revision() > view.compacted() && !view.is_alarmed(AlarmKind::Corrupt) {
            let command = Command::Compact { revision: view.revision() };
            let batch = store.execute(&[entry(LogIndex(2), own(LogIndex(1)), command, Author::Nobody)], &rows);
            prop_assert!(batch.applied.results[0].1.is_ok());
            rows.write(&batch.writes);
            loop {
                let slice = store.compact_slice(&rows, 3, None);
                rows.write(&slice.writes);
                if slice.finished {
                    break;
                }
            }
            store.check_deep(&rows);
            let cost = |change: &Change| 64 + change.kv.key.len() as u64 + u64::from(change.value_bytes);
            let kept: u64 = exported(&store, &rows).0.iter().filter(|change| !change.deleted).map(cost).sum();
            let leases = 64 * store.view().all_leases().len() as u64;
            prop_assert_eq!(store.view().logical_bytes(), kept + leases);
        }
    }

    /// Whether etcd had applied an entry, or a member applies it after it has converted etcd's data, makes no
    /// difference: the states are the same, and so is their hash from then on.
    #[test]
    #[ignore = "slow: runs many random cases"]
    fn members_may_convert_different_parts_of_a_log_as_applied(before in any_steps(), after in any_steps()) {
        let mut rows = MemRows::default();
        let mut store = Store::load(NodeId(1), &rows).unwrap();
        run(&mut store, &mut rows, &before, Provenance::Converted);
        let (view, (index, term)) = (store.view(), store.applied());
        prop_assume!(index > LogIndex(0));
        let (alarms, auth) = (view.alarms().collect(), view.auth().state());
        let plan = Import { alarms, auth, index, term, ..plan(view.all_leases(), view.compacted().0) };
        let mut other_rows = MemRows::default();
        let done = import(&exported(&store, &rows), &plan, Some(&store.members()), &quorate_core::v2::State::default(), &mut |key, value| {
            other_rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
            Ok::<_, ImportError>(())
        });
        prop_assert_eq!(done.unwrap().hash, store.hash());
        let mut other = Store::load(NodeId(1), &other_rows).unwrap();

        run(&mut store, &mut rows, &after, Provenance::Converted);
        run(&mut other, &mut other_rows, &after, Provenance::Converted);
        let ours = [Step::Apply { member: 1, command: Command::LeaseGrant(Lease { id: LeaseId(99), ttl: Ttl(9) }) }];
        let origin = |index: LogIndex| {
            Provenance::Quorate(Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 })
        };
        run(&mut store, &mut rows, &ours, origin);
        run(&mut other, &mut other_rows, &ours, origin);
        prop_assert_ne!(store.hash(), 0);
        prop_assert_eq!(store.hash(), other.hash());
        prop_assert_eq!(store.members(), other.members());
        prop_assert_eq!(store.view().logical_bytes(), other.view().logical_bytes());
        prop_assert_eq!(exported(&store, &rows).0, exported(&other, &other_rows).0);
    }

    #[test]
    #[ignore = "slow: runs many random cases"]
    fn a_bump_keeps_the_newest_state_alone(steps in any_steps(), bump in 1_u64..1_000_000_000_000) {
        let (store, rows) = ran(&steps);
        let view = store.view();
        let plan = Import { bump, ..plan(view.all_leases(), view.compacted().0) };
        let (done, other, other_rows) = imported(&exported(&store, &rows), &plan).unwrap();
        prop_assert_eq!(done.revision.0, view.revision().0 + i64::try_from(bump).unwrap());
        prop_assert_eq!(done.floor, done.revision);
        let kvs = |store: &Store, rows: &MemRows| store.view().range(rows, &range(None)).unwrap().kvs;
        prop_assert_eq!(kvs(&other, &other_rows), kvs(&store, &rows));
        // A watch may begin exactly at the floor, although no change was made there.
        let events = |from| other.view().history(&other_rows, from, done.revision, 1 << 30, false);
        prop_assert_eq!(events(done.floor), Ok((Vec::new(), done.revision)));
        prop_assert!(events(Revision(done.floor.0 - 1)).is_err());
        // The result can be exported and imported again.
        let plan = self::plan(view.all_leases(), done.floor.0);
        prop_assert_eq!(imported(&exported(&other, &other_rows), &plan).unwrap().0.revision, done.revision);
    }
}

fn put(key: &str, main: i64, create: i64, version: i64, lease: Option<i64>) -> Change {
    let kv = KeyValue {
        key: Blob::copy(key.as_bytes()),
        create_revision: Revision(create),
        mod_revision: Revision(main),
        version,
        value: "v".into(),
        lease: lease.map(LeaseId),
    };
    Change { kv, sub: 0, deleted: false, value_bytes: 1 }
}

#[test]
fn an_inconsistent_history_is_refused() {
    let refused = |changes: &[Change], floor| {
        imported(&Changes(changes.to_vec()), &plan(Vec::new(), floor)).map(|_| ()).unwrap_err().to_string()
    };
    let (first, second) = (put("a", 2, 2, 1, None), put("a", 3, 2, 2, None));
    assert_eq!(refused(&[second.clone(), first.clone()], -1), "revision 3.0 follows 1.4294967295");
    assert_eq!(refused(&[first.clone(), first.clone()], 9), "revision 2.0 is out of order");
    assert!(
        refused(&[first.clone(), put("a", 3, 2, 7, None)], -1)
            .contains("is inconsistent with the key's previous state")
    );
    let endless = put("a", 3, 2, i64::MAX, None);
    assert!(
        refused(&[endless.clone(), put("a", 10, 2, 1, None)], 9)
            .contains("is inconsistent with the key's previous state")
    );
    assert!(refused(&[first.clone(), endless], 9).contains("is inconsistent with the key's previous state"));
    assert_eq!(refused(&[first.clone(), put("", 3, 3, 1, None)], -1), "an empty key at revision 3.0");
    let lied = Change { value_bytes: 5, ..first.clone() };
    assert_eq!(refused(&[lied], -1), "the value of b\"a\" at revision 2.0 has 1 bytes");
    let lease = LeaseRecord { lease: Lease { id: LeaseId(0), ttl: Ttl(5) }, remaining: None };
    let error = imported(&Changes(vec![first]), &plan(vec![lease], -1)).map(|_| ()).unwrap_err();
    assert_eq!(error.to_string(), "a lease 0 of 5 s");
}

/// Stores differ in which changes of the floor's own revision compaction keeps: etcd removes tombstones there, and a
/// bumped revision never had changes. A watch from the floor gets the changes that are there, and all later ones.
#[test]
fn a_watch_from_the_floor_works_without_changes_there() {
    let second = Change { sub: 1, ..put("b", 5, 5, 1, None) };
    for (kept, at_floor) in [(vec![], 0), (vec![second], 1)] {
        let history = [vec![put("a", 2, 2, 1, None)], kept, vec![put("a", 6, 2, 2, None), put("a", 7, 2, 3, None)]];
        let (_, store, rows) = imported(&Changes(history.concat()), &plan(Vec::new(), 5)).unwrap();
        let events = |from: i64, bytes| {
            let (events, through) = store.view().history(&rows, Revision(from), Revision(7), bytes, false).unwrap();
            (events.iter().map(|revision| revision.revision.0).collect::<Vec<_>>(), through.0)
        };
        let all = [5, 6, 7][1 - at_floor..].to_vec();
        assert_eq!(events(5, 1 << 30), (all.clone(), 7));
        assert_eq!(events(5, 0), (all[..1].to_vec(), all[0]), "one revision at a time");
        assert_eq!(events(6, 1 << 30), (vec![6, 7], 7));
    }
}

#[test]
fn users_and_roles_are_imported_or_refused() {
    let user = User { password: Some("h".into()), no_password: false, roles: ["r".into(), "root".into()].into() };
    let grant = Permission { allows: Allows::Write, key: "a".into(), range_end: "b".into() };
    let auth = AuthState {
        enabled: true,
        revision: AuthRevision(9),
        users: [("root".into(), user)].into(),
        roles: [("r".into(), vec![grant])].into(),
    };
    let plan = Import { auth: auth.clone(), ..plan(Vec::new(), -1) };
    let (done, store, _) = imported(&Changes(Vec::new()), &plan).unwrap();
    assert_eq!(store.view().auth().state(), auth);
    let other = Import { auth: AuthState { enabled: false, ..auth.clone() }, ..plan.clone() };
    assert_ne!(imported(&Changes(Vec::new()), &other).unwrap().0.hash, done.hash, "the hash covers it");
    let key = Blob::from(vec![b'k'; 1 << 20]);
    let grant = |n: u8| Permission { allows: Allows::Read, key: key.clone(), range_end: vec![n].into() };
    let large = |count| AuthState { roles: [("r".into(), (0..count).map(grant).collect())].into(), ..auth.clone() };
    let (_, store, _) = imported(&Changes(Vec::new()), &Import { auth: large(5), ..plan.clone() }).unwrap();
    assert!(store.view().auth().state() == large(5), "a role may be larger than a grant can make it");
    let error = imported(&Changes(Vec::new()), &Import { auth: large(128), ..plan.clone() }).map(|_| ()).unwrap_err();
    assert_eq!(error.to_string(), "role \"r\" has 134226048 bytes, more than 134217728");
    let lost = Import { auth: AuthState { roles: [].into(), ..auth }, ..plan };
    let error = imported(&Changes(Vec::new()), &lost).map(|_| ()).unwrap_err();
    assert_eq!(error.to_string(), "user \"root\" has role \"r\", which does not exist");
}

#[test]
fn a_key_whose_lease_does_not_exist_is_imported_without_it() {
    let history = Changes(vec![put("a", 2, 2, 1, Some(7)), put("a", 3, 2, 2, Some(7)), put("b", 4, 4, 1, Some(8))]);
    let lease = LeaseRecord { lease: Lease { id: LeaseId(8), ttl: Ttl(5) }, remaining: Some(Ttl(3)) };
    let (done, store, rows) = imported(&history, &plan(vec![lease], -1)).unwrap();
    assert_eq!((done.detached, done.keys), (1, 2));
    let leases = |revision| -> Vec<_> {
        let kvs = store.view().range(&rows, &range(Some(Revision(revision)))).unwrap().kvs;
        kvs.into_iter().map(|kv| kv.lease.map(|lease| lease.0)).collect()
    };
    assert_eq!(leases(2), [Some(7)], "history stays as it was");
    assert_eq!(leases(4), [None, Some(8)]);
}

#[test]
fn a_long_history_is_exported_in_pieces() {
    let history = Changes((2..1502).map(|main| put(&format!("k{main}"), main, main, 1, None)).collect());
    let (_, store, rows) = imported(&history, &plan(Vec::new(), -1)).unwrap();
    let view = store.view();
    assert_eq!(view.keys(), 1500);
    let (piece, next) = view.changes(&rows, (Revision(0), 0), true);
    assert_eq!((piece.len(), next), (1000, Some((Revision(1002), 0))));
    assert_eq!(view.changes(&rows, (view.revision().next(), 0), true), (Vec::new(), None));
    assert_eq!(exported(&store, &rows).0, history.0);
}

#[test]
fn roles_with_an_overlong_name_or_without_an_auth_revision_are_refused() {
    let import = |name: String, revision| {
        let roles = [(name, Vec::new())].into();
        let auth = AuthState { revision: AuthRevision(revision), roles, ..AuthState::default() };
        imported(&Changes(Vec::new()), &Import { auth, ..plan(Vec::new(), -1) }).map(drop)
    };
    assert!(import("r".into(), 1).is_ok());
    assert!(import("r".into(), 0).is_err());
    assert!(import("r".repeat(quorate_core::rows::ROW_KEY_BYTES_MAX), 1).is_err());
}

#[test]
fn removed_members_stay_removed_after_an_import() {
    let members = quorate_core::store::Members::new([], [NodeId(7)]);
    let mut rows = MemRows::default();
    let done = import(
        &Changes(Vec::new()),
        &plan(Vec::new(), -1),
        Some(&members),
        &quorate_core::v2::State::default(),
        &mut |key, value| {
            rows.write(&[RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) }]);
            Ok::<_, ImportError>(())
        },
    );
    done.unwrap();
    assert!(Store::load(NodeId(1), &rows).unwrap().members().is_removed(NodeId(7)));
}
