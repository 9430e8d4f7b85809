//! Entries of etcd's log, which the store applies by etcd's rules.

use quorate_core::auth::{Allows, AuthCommand, AuthRevision, Author, Permission, SessionChange};
use quorate_core::command::Command;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::request::{Lease, Member, MemberChange, PutRequest};
use quorate_core::rng::Rng;
use quorate_core::store::io::Batch;
use quorate_core::{LeaseId, LogIndex, NodeId, Ttl, v2};

use super::members::record;
use crate::components::Outcome;
use crate::components::standalone::{Standalone, hash_of, put};
use crate::plan::draw::one_of;

const FOLLOWED: Provenance = Provenance::Followed(LogIndex(1));
const CONVERTED: Provenance = Provenance::Converted(LogIndex(1));

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    check_members(&mut member, rng)?;
    follow(&mut member, Command::Auth(AuthCommand::RoleAdd("role".into())));
    for (name, no_password) in [("root", false), ("a", false), ("certified", true)] {
        follow(
            &mut member,
            Command::Auth(AuthCommand::UserAdd { name: name.into(), password: Some(hash_of("")), no_password }),
        );
    }
    for change in [AuthCommand::UserGrantRole { name: "root".into(), role: "root".into() }, AuthCommand::Enable] {
        follow(&mut member, Command::Auth(change));
    }
    (1..=10).try_for_each(|lease| check_author(&mut member, LeaseId(lease), rng))?;
    let mut expected = member.store.view().auth().state();
    expected.revision.0 += 1;
    expected.users.entry("a".into()).or_default().password = None;
    let batch =
        follow(&mut member, Command::Auth(AuthCommand::UserChangePassword { name: "a".into(), password: None }));
    member.load(&member.rows.clone())?;
    let closed = vec![SessionChange::AllOfUserClosed("a".into())];
    same!("the removal of a password", (member.store.view().auth().state(), batch.sessions), (expected, closed));
    Ok(())
}

fn follow(member: &mut Standalone, operation: impl Into<Operation>) -> Batch {
    member.execute(&[Proposal::new(FOLLOWED, operation, Author::Member)])
}

/// etcd also keeps its members in the v2 store, so their changes advance the v2 index once there is v2 data.
fn check_members(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    member.prepare(Command::Members(MemberChange::Bootstrap((1..=4).map(record).collect())))?;
    let mut members = (*member.store.members()).clone();
    for step in 0..12 {
        if step == 2 {
            let effect = v2::Replayed::Auth(v2::AuthRecord::Role("role".into(), Some(Default::default())));
            follow(member, v2::Command::Replay { index: 10, effect });
        }
        let id = NodeId(2 + rng.below(4));
        let (command, records) = match rng.below(5) {
            0 => (Command::Members(MemberChange::Remove { id, strict: false }), 2),
            1 => (Command::Members(MemberChange::Update { id, peer_urls: record(10 + step).peer_urls }), 1),
            2 => (Command::Put(put("k", "")), 0),
            _ => (Command::Publish(Member { id, ..record(10 + step) }), 1),
        };
        let records = if step >= 2 && members.get(id).is_some() { records } else { 0 };
        let index = member.store.view().v2().index() + records;
        members.apply(&command);
        let writes_v2 = follow(member, command.clone()).writes.iter().any(|row| v2::is_row(&row.key));
        let view = member.store.view();
        same!("{command:?}", (view.v2().index(), writes_v2, &**view.members()), (index, records > 0, &members));
    }
    Ok(())
}

/// Lets a user, whose token may be outdated, log in, revoke a lease and grant a permission.
fn check_author(member: &mut Standalone, id: LeaseId, rng: &mut Rng) -> Outcome {
    let (name, provenance) = (one_of(rng, &["root", "root", "a", "certified"]), one_of(rng, &[FOLLOWED, CONVERTED]));
    let (current, has_keys, is_valid) = (member.store.view().auth().revision(), rng.chance(3, 4), rng.chance(1, 2));
    let revision = AuthRevision(one_of(rng, &[0, current.0 - 1, current.0]));
    follow(member, Command::LeaseGrant(Lease { id, ttl: Ttl(60) }));
    follow(member, Command::Put(PutRequest { lease: has_keys.then_some(id), ..put("k", "") }));
    let permission =
        Permission { allows: Allows::Read, key: "b".into(), range_end: if is_valid { "c" } else { "b" }.into() };
    let commands = [
        Command::Auth(AuthCommand::OpenSession { name: name.into(), revision, secret: "secret".into() }),
        Command::LeaseRevoke(id),
        Command::Auth(AuthCommand::RoleGrantPermission { role: "role".into(), permission: Some(permission) }),
    ];
    let (author, previous) = (Author::User { name: name.into(), revision }, member.store.applied().0);
    let batch = member.execute(&commands.map(|command| Proposal::new(provenance, command, author.clone())));
    let session =
        SessionChange::Opened { index: previous.next(), secret: format!("secret.{previous}"), user: name.into() };
    let logs_in = name != "certified" && [0, current.0].contains(&revision.0);
    let revokes = !has_keys || name == "root" && (provenance == FOLLOWED || revision == current);
    let view = member.store.view();
    let found = (batch.sessions, view.lease(id).is_none(), view.auth().revision() > current);
    let expected = (Vec::from_iter(logs_in.then_some(session)), revokes, name == "root" && is_valid);
    same!("the login, revocation and grant of {author:?} in {provenance:?}", found, expected);
    Ok(())
}
