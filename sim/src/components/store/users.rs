//! Changes and reads v3 users and roles, including `root`, and compares every result with the reference monitor.

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{Allows, AuthCommand, Author, Permission, SessionChange};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::request::{DeleteRangeRequest, KeyRange, Lease, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::store::Need;
use quorate_core::{LeaseId, Ttl};
use quorate_jepsen::auth::{Access, Monitor};
use quorate_member::status::Status;

use crate::components::standalone::{Standalone, hash_of, put};
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;
use crate::plan::swarm::pick;

const NAMES: [(u64, &str); 4] = [(4, "root"), (6, "a"), (2, "b"), (1, "")];
const KEYS: [&str; 7] = ["", "\0", "a", "a\0", "b", "c", "d"];

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let mut monitor = Monitor::default();
    for _ in 0..150 {
        let user = Some(pick(rng, &NAMES)).filter(|name| monitor.users.contains_key(*name));
        let revision = monitor.revision();
        member.author = user.map_or(Author::Nobody, |name| Author::User { name: name.into(), revision });
        check_query(&mut member, &monitor, user, rng)?;
        let author = if rng.chance(1, 5) { member.author.clone() } else { Author::Member };
        let change = draw_change(&monitor, rng);
        let command = Command::Auth(change.clone());
        let was_enabled = monitor.enabled;
        let expected = monitor.check(&author, &command, &|_| Vec::new()).and_then(|()| monitor.change(&change));
        let mut batch = member.execute(&member.proposals(&author, [command]));
        let session = match change.clone() {
            _ if expected.is_err() => None,
            AuthCommand::Disable if was_enabled => Some(SessionChange::AllClosed),
            AuthCommand::UserDelete(name) | AuthCommand::UserChangePassword { name, .. } => {
                Some(SessionChange::AllOfUserClosed(name))
            }
            AuthCommand::OpenSession { name, secret, .. } => {
                Some(SessionChange::Opened { index: batch.applied.index, secret, user: name })
            }
            _ => None,
        };
        let found = (batch.applied.results.remove(0).1.map(drop), batch.sessions);
        same!("{change:?} by {author:?}", found, (expected, Vec::from_iter(session)));
    }
    let before = member.store.view().auth().state();
    member.load(&member.rows.clone())?;
    same!("the users after a restart", member.store.view().auth().state(), before);
    member.restore(rng)
}

/// Gives a user two roles whose permissions overlap, touch and contain each other, and tries each kind of access.
pub(super) fn exercise_permissions(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let (mut monitor, id) = (Monitor::default(), LeaseId(1));
    member.prepare(Command::LeaseGrant(Lease { id, ttl: Ttl(60) }))?;
    let leased = [(); 2].map(|()| draw_range(rng).start().clone());
    leased.iter().try_for_each(|key| member.prepare(Command::Put(PutRequest { lease: Some(id), ..put(key, "") })))?;
    let mut changes = Vec::from(["root", "a"].map(|name| AuthCommand::UserAdd {
        name: name.into(),
        password: None,
        no_password: true,
    }));
    for (name, role) in [("root", "root"), ("a", "a"), ("a", "b")] {
        changes.extend([
            AuthCommand::RoleAdd(role.into()),
            AuthCommand::UserGrantRole { name: name.into(), role: role.into() },
        ]);
    }
    changes.push(AuthCommand::Enable);
    for _ in 0..20 {
        let allows = one_of(rng, &[Allows::Read, Allows::Write, Allows::ReadWrite]);
        let permission =
            Permission { allows, key: one_of(rng, &KEYS[1..]).into(), range_end: one_of(rng, &KEYS).into() };
        changes.push(AuthCommand::RoleGrantPermission {
            role: one_of(rng, &["a", "a", "b"]).into(),
            permission: Some(permission),
        });
        for change in changes.drain(..).filter(|change| monitor.change(change).is_ok()) {
            succeeds("a valid change", member.apply(Author::Member, Command::Auth(change)))?;
        }
        let (view, author) = (member.store.view(), Author::User { name: "a".into(), revision: monitor.revision() });
        same!(
            "listing leases",
            view.authorize_call(&author, &Need::ReadLeases),
            monitor.authorize(Some("a"), Access::ReadKeys(&leased))
        );
        for _ in 0..6 {
            let (range, prev_kv, lease) = (draw_range(rng), rng.chance(1, 2), rng.chance(1, 2).then_some(id));
            let op = match rng.below(3) {
                0 => RequestOp::Range(RangeRequest::new(range)),
                1 => RequestOp::Put(PutRequest { prev_kv, lease, ..put(range.start(), "") }),
                _ => RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv }),
            };
            let txn = Command::Txn(TxnRequest { failure: vec![op], ..TxnRequest::default() });
            let expected = monitor.check(&author, &txn, &|_| leased.to_vec());
            let roles = &monitor.roles;
            same!("{txn:?} with {roles:?}", view.authorize(&author, &Need::Command(&txn)), expected);
        }
    }
    Ok(())
}

fn draw_range(rng: &mut Rng) -> KeyRange {
    match (one_of(rng, &KEYS[1..]).into(), one_of(rng, &KEYS)) {
        (key, "") => KeyRange::Key(key),
        (start, "\0") => KeyRange::From(start),
        (start, end) => KeyRange::Bounded { start, end: end.into() },
    }
}

fn draw_change(monitor: &Monitor, rng: &mut Rng) -> AuthCommand {
    let name = pick(rng, &NAMES).to_owned();
    let role = if rng.chance(3, 4) { name.clone() } else { pick(rng, &NAMES).into() };
    let (key, range_end) = (one_of(rng, &KEYS).into(), one_of(rng, &KEYS).into());
    let password = rng.chance(7, 8).then(|| hash_of("password"));
    match rng.below(32) {
        0..4 => AuthCommand::Enable,
        4 => AuthCommand::Disable,
        5..9 => AuthCommand::UserAdd { name, password, no_password: rng.chance(1, 4) },
        9 => AuthCommand::UserDelete(name),
        10 => AuthCommand::UserChangePassword { name, password },
        11..17 => AuthCommand::UserGrantRole { name, role },
        17 => AuthCommand::UserRevokeRole { name, role },
        18..21 => AuthCommand::RoleAdd(role),
        21 => AuthCommand::RoleDelete(role),
        22 => AuthCommand::RoleRevokePermission { role, key, range_end },
        23 => {
            let mut revision = monitor.revision();
            revision.0 -= rng.below(2);
            AuthCommand::OpenSession { name, revision, secret: "secret".into() }
        }
        _ => {
            let allows = one_of(rng, &[Allows::Read, Allows::Write, Allows::ReadWrite, Allows::Unknown(7)]);
            let permission = rng.chance(15, 16).then_some(Permission { allows, key, range_end });
            AuthCommand::RoleGrantPermission { role, permission }
        }
    }
}

fn check_query(member: &mut Standalone, monitor: &Monitor, user: Option<&str>, rng: &mut Rng) -> Outcome {
    let (name, may) = (pick(rng, &NAMES), |access| monitor.authorize(user, access));
    let (what, found, expected): (_, _, Result<Vec<String>, Error>) = match rng.below(8) {
        0 => {
            let found = member.call(pb::AuthUserListRequest {}).map(|reply| reply.users);
            ("UserList", found, may(Access::Root).map(|()| monitor.users.keys().cloned().collect()))
        }
        1 => {
            let found = member.call(pb::AuthRoleListRequest {}).map(|reply| reply.roles);
            ("RoleList", found, may(Access::Root).map(|()| monitor.roles.keys().cloned().collect()))
        }
        2 => {
            let found = member.call(pb::AuthUserGetRequest { name: name.into() }).map(|reply| reply.roles);
            let roles = monitor.users.get(name).map(|(roles, _)| roles.iter().cloned().collect());
            ("UserGet", found, may(Access::User(name)).and(roles.ok_or(Error::UserNotFound)))
        }
        3 => return check_role(member, name, may(Access::Role(name)).map(|()| monitor)),
        4 => {
            let found = member.call(pb::AuthStatusRequest {}).map(|reply| (reply.enabled, reply.auth_revision));
            same!("AuthStatus", found, Ok((monitor.enabled, monitor.revision().0)));
            return Ok(());
        }
        _ => {
            let range = draw_range(rng);
            let found = member.store.view().authorize(&member.author, &Need::Read(&range));
            same!("reading {range:?} as {user:?}", found, monitor.authorize(user, Access::Read(&range)));
            return Ok(());
        }
    };
    same!("{what} of {name:?} as {user:?}", found, expected.map_err(Status::from));
    Ok(())
}

/// Checks RoleGet. `monitor` is the refusal if the caller may not read the role.
fn check_role(member: &mut Standalone, name: &str, monitor: Result<&Monitor, Error>) -> Outcome {
    let on_wire = |Permission { allows, key, range_end }: &Permission| {
        let number = match allows {
            Allows::Read => 0,
            Allows::Write => 1,
            Allows::ReadWrite => 2,
            Allows::Unknown(number) => *number,
        };
        (key.0.clone(), range_end.0.clone(), number)
    };
    let expected = monitor.and_then(|monitor| monitor.roles.get(name).ok_or(Error::RoleNotFound)).map(|granted| {
        let mut permissions: Vec<_> = granted.iter().map(on_wire).collect();
        permissions.sort();
        if name == "root" { vec![("".into(), "\0".into(), 2)] } else { permissions }
    });
    let reply = member.call(pb::AuthRoleGetRequest { role: name.into() });
    let found =
        reply.map(|reply| Vec::from_iter(reply.perm.into_iter().map(|it| (it.key, it.range_end, it.perm_type))));
    same!("RoleGet of {name:?}", found, expected.map_err(Status::from));
    Ok(())
}
