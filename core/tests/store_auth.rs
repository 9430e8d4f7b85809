//! Large users and roles: their limits, their permissions, and how much a batch that changes them writes.

use quorate_core::NodeId;
use quorate_core::auth::{Allows, AuthCommand, Author, Permission};
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::{OperationResult, Provenance};
use quorate_core::request::{DeleteRangeRequest, KeyRange};
use quorate_core::rows::MemRows;
use quorate_core::store::io::Batch;
use quorate_core::store::{Need, Store, View};

use crate::entries::{apply_next, entry, own};

struct Member {
    store: Store,
    rows: MemRows,
}

impl Member {
    fn new() -> Self {
        let rows = MemRows::default();
        Self { store: Store::load(NodeId(1), &rows).unwrap(), rows }
    }

    fn batch(&mut self, commands: impl IntoIterator<Item = AuthCommand>) -> Batch {
        let mut index = self.store.applied().0;
        let entries = commands.into_iter().map(|command| {
            index = index.next();
            entry(index, own(index), Command::Auth(command), Author::Member)
        });
        let entries: Vec<_> = entries.collect();
        let batch = self.store.execute(&entries, &self.rows);
        self.rows.write(&batch.writes);
        batch
    }

    fn apply(&mut self, command: AuthCommand) -> Result<(), Error> {
        let batch = self.batch([command]);
        let (_, result) = batch.applied.results.into_iter().next().unwrap();
        result.map(|outcome| assert_eq!(outcome, OperationResult::V3(Outcome::Done)))
    }

    /// The stored users and roles are those in memory, and every row fits well into a message.
    fn check(&self) {
        let again = Store::load(NodeId(1), &self.rows).unwrap();
        assert_eq!(again.view().auth().state(), self.store.view().auth().state());
        assert!(self.rows.iter().all(|(_, row)| row.len() < 5 << 20));
    }
}

fn grant(key: Vec<u8>) -> AuthCommand {
    let permission = Some(Permission { allows: Allows::Read, key: key.into(), range_end: "".into() });
    AuthCommand::RoleGrantPermission { role: "r".into(), permission }
}

#[test]
fn a_role_refuses_permissions_beyond_its_size_limit() {
    let mut member = Member::new();
    member.apply(AuthCommand::RoleAdd("r".into())).unwrap();
    let large = |n: u8| vec![n; 1 << 20];
    let taken = (1..=100).filter(|n| member.apply(grant(large(*n))) == Ok(())).count();
    assert_eq!(taken, 3);
    assert_eq!(member.apply(grant(large(4))), Err(Error::RequestTooLarge));
    assert_eq!(member.apply(grant(large(1))), Ok(()), "granted again, it adds nothing");
    assert_eq!(member.apply(grant(b"small".to_vec())), Ok(()));
    member.check();
    let revoke = AuthCommand::RoleRevokePermission { role: "r".into(), key: large(1).into(), range_end: "".into() };
    assert_eq!(member.apply(revoke), Ok(()));
    assert_eq!(member.apply(grant(large(4))), Ok(()));
    member.check();
}

#[test]
#[ignore = "slow: writes a lot of data"]
fn a_user_refuses_roles_beyond_its_size_limit() {
    let mut member = Member::new();
    let name = |n: usize| format!("{n:060000}");
    member.apply(AuthCommand::UserAdd { name: "u".into(), password: Some("h".into()), no_password: false }).unwrap();
    member.batch((0..80).map(|n| AuthCommand::RoleAdd(name(n))));
    let give = |n| AuthCommand::UserGrantRole { name: "u".into(), role: name(n) };
    let taken = (0..80).filter(|n| member.apply(give(*n)) == Ok(())).count();
    assert_eq!(taken, (4 << 20) / 60_064);
    assert_eq!(member.apply(give(79)), Err(Error::RequestTooLarge));
    member.check();
    assert_eq!(member.apply(AuthCommand::RoleDelete(name(0))), Ok(()));
    assert_eq!(member.apply(give(79)), Ok(()));
    member.check();
}

/// Each of these changes rewrites the whole role.
#[test]
fn a_batch_writes_a_role_once_however_often_it_changes() {
    let mut member = Member::new();
    member.apply(AuthCommand::RoleAdd("r".into())).unwrap();
    member.apply(grant(vec![1; 3 << 20])).unwrap();
    let batch = member.batch((0..100_u8).map(|n| grant(vec![2, n])));
    let written: usize = batch.writes.iter().map(|write| write.value.as_ref().map_or(0, |value| value.len())).sum();
    assert!(written < 4 << 20, "{written} bytes");
    assert_eq!(member.store.view().auth().role("r").unwrap().len(), 101);
    member.check();
    // Made and removed in one batch.
    member.batch([AuthCommand::RoleDelete("r".into()), AuthCommand::RoleAdd("s".into())]);
    member.batch([AuthCommand::RoleAdd("r".into()), grant(vec![1]), AuthCommand::RoleDelete("s".into())]);
    member.check();
    assert!(member.store.view().auth().roles().eq(["r"]));
}

#[test]
fn a_name_that_does_not_fit_in_a_row_key_is_refused() {
    let name = "r".repeat(quorate_core::rows::ROW_KEY_BYTES_MAX);
    assert_eq!(Member::new().apply(AuthCommand::RoleAdd(name)), Err(Error::RequestTooLarge));
}

#[test]
fn entries_from_etcd_give_the_same_state_hash_although_each_member_salted_the_password() {
    let replay = |password_hash: &str| {
        let mut member = Member::new();
        let password = Some(quorate_core::auth::local_hash::mark(password_hash));
        let changes = [
            AuthCommand::UserAdd { name: "u".into(), password, no_password: false },
            AuthCommand::RoleAdd("r".into()),
            AuthCommand::UserGrantRole { name: "u".into(), role: "r".into() },
            grant(b"k".to_vec()),
            AuthCommand::UserChangePassword { name: "u".into(), password: None },
        ];
        let txn = quorate_core::request::TxnRequest { compare: vec![], success: vec![], failure: vec![] };
        for command in changes.map(Command::Auth).into_iter().chain([Command::Txn(txn)]) {
            apply_next(&mut member.store, &mut member.rows, Provenance::Converted, command, Author::Member);
        }
        member.check();
        let state = member.store.view().auth().state();
        assert_eq!((&state.users["u"].password, state.users["u"].roles.len(), state.roles["r"].len()), (&None, 1, 1));
        member.store.hash()
    };
    assert_eq!(replay("$2a$10$one"), replay("$2a$10$two"));
}

#[test]
fn users_with_many_roles_have_only_their_own_current_permissions() {
    // Only some of these users can be remembered.
    const USERS: usize = 40;
    let mut member = Member::new();
    let add_user = |name: String| AuthCommand::UserAdd { name, password: None, no_password: true };
    let permission =
        |key: String| Some(Permission { allows: Allows::Read, key: key.into_bytes().into(), range_end: "".into() });
    member.batch([add_user("root".into()), AuthCommand::UserGrantRole { name: "root".into(), role: "root".into() }]);
    for n in 0..USERS {
        member.batch([
            AuthCommand::RoleAdd(format!("r{n}")),
            AuthCommand::RoleGrantPermission { role: format!("r{n}"), permission: permission(format!("k{n}")) },
            add_user(format!("u{n}")),
        ]);
    }
    for user in 0..USERS {
        let grant = |role| AuthCommand::UserGrantRole { name: format!("u{user}"), role: format!("r{role}") };
        member.batch((0..USERS).filter(|role| *role != user).map(grant));
    }
    member.apply(AuthCommand::Enable).unwrap();
    let denied = |view: &View, user: usize| {
        let author = Author::User { name: format!("u{user}"), revision: view.auth().revision() };
        let may_read = |n: &usize| {
            view.authorize(&author, &Need::Read(&KeyRange::Key(format!("k{n}").into_bytes().into()))).is_ok()
        };
        Vec::from_iter((0..USERS).filter(|n| !may_read(n)))
    };
    (0..USERS).for_each(|user| assert_eq!(denied(&member.store.view(), user), [user]));
    let (view, delete) =
        (member.store.view(), DeleteRangeRequest { range: KeyRange::Key("k1".into()), prev_kv: false });
    let reader = Author::User { name: "u0".into(), revision: view.auth().revision() };
    for _ in 0..10 {
        assert_eq!(view.authorize(&reader, &Need::Delete(&delete)), Err(Error::PermissionDenied));
    }
    // While a view exists, a change would copy the users and roles instead of changing them in place.
    drop(view);

    member.apply(AuthCommand::UserRevokeRole { name: "u0".into(), role: "r1".into() }).unwrap();
    assert_eq!(denied(&member.store.view(), 0), [0, 1]);
    let earlier = member.store.view();
    let revoke = AuthCommand::RoleRevokePermission { role: "r2".into(), key: "k2".into(), range_end: "".into() };
    member.apply(revoke).unwrap();
    assert_eq!(denied(&member.store.view(), 0), [0, 1, 2]);
    assert_eq!(denied(&earlier, 0), [0, 1]);
    member.apply(AuthCommand::RoleDelete("r3".into())).unwrap();
    member.apply(AuthCommand::RoleGrantPermission { role: "r4".into(), permission: permission("k0".into()) }).unwrap();
    assert_eq!(denied(&member.store.view(), 0), [1, 2, 3]);
}
