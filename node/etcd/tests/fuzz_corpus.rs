//! Runs the `etcd_peer` fuzz target on every committed input, and on small mutations of each input.
//!
//! `UPDATE=1 cargo test` rewrites the generated inputs (`made-*`), and keeps the other inputs.

#[allow(unreachable_pub)] // It is a module of the fuzzer's program.
#[path = "../../../fuzz/src/etcd_peer.rs"]
mod fuzz;
#[path = "../../../core/tests/support/corpus.rs"]
mod support;

use quorate_core::auth::{Allows, AuthCommand, AuthRevision, Author, Permission};
use quorate_core::command::{Command, Origin};
use quorate_core::request::{
    Alarm, AlarmKind, Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, Lease, Member, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::{BootId, LeaseId, NodeId, Revision, Ttl};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::{Kind, Message, Version, frames, proposal};

/// Returns a command of each kind that a member can propose to etcd.
fn commands() -> Vec<Command> {
    let (lease, all) = (LeaseId(7), || KeyRange::From("a".into()));
    let put = |key: &'static str, lease| PutRequest { lease, prev_kv: true, ..PutRequest::new(key, "v") };
    let compare = vec![Compare { range: all(), result: CompareResult::Unknown, target: CompareTarget::Unknown }];
    let (range, empty) = (RequestOp::Range(RangeRequest::new(all())), RequestOp::Txn(TxnRequest::default()));
    let success = vec![range, empty, RequestOp::Put(put("c", None))];
    let (root, role, hash) = (|| "root".to_owned(), || "r".to_owned(), || Some("$2a$hash".to_owned()));
    let permission = Some(Permission { allows: Allows::Write, key: "a".into(), range_end: "b".into() });
    let auth = [
        AuthCommand::UserAdd { name: root(), password: hash(), no_password: false },
        AuthCommand::UserGrantRole { name: root(), role: root() },
        AuthCommand::Enable,
        AuthCommand::OpenSession { name: root(), revision: AuthRevision(3), secret: "abc".into() },
        AuthCommand::UserAdd { name: "u".into(), password: None, no_password: true },
        AuthCommand::RoleAdd(role()),
        AuthCommand::RoleGrantPermission { role: role(), permission },
        AuthCommand::RoleGrantPermission { role: role(), permission: None },
        AuthCommand::UserGrantRole { name: "u".into(), role: role() },
        AuthCommand::UserRevokeRole { name: "u".into(), role: role() },
        AuthCommand::RoleRevokePermission { role: role(), key: "a".into(), range_end: "b".into() },
        AuthCommand::RoleDelete(role()),
        AuthCommand::UserDelete("u".into()),
        AuthCommand::UserChangePassword { name: root(), password: hash() },
        AuthCommand::Disable,
    ];
    let (peer_urls, client_urls) = (Vec::new(), vec!["http://c".to_owned()]);
    let others = [
        Command::LeaseGrant(Lease { id: lease, ttl: Ttl(60) }),
        Command::Put(put("a", Some(lease))),
        Command::Put(put("b", None)),
        Command::Txn(TxnRequest { compare, success, failure: Vec::new() }),
        Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key("b".into()), prev_kv: true }),
        Command::LeaseRevoke(lease),
        Command::Compact { revision: Revision(3) },
        Command::ClearAlarm(Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) }),
        Command::Publish(Member { id: NodeId(1), name: "n".into(), peer_urls, client_urls, is_learner: false }),
    ];
    others.into_iter().chain(auth.map(Command::Auth)).collect()
}

/// Returns a stream with an append for each command, after the byte that selects `version`.
fn made(version: Version) -> Vec<u8> {
    let mut input = vec![u8::try_from(version.minor - 5).unwrap()];
    for (command, index) in commands().into_iter().zip(1..) {
        let origin = Origin { member: NodeId(1), boot_id: BootId(9), sequence: index };
        let author = Author::User { name: "root".into(), revision: AuthRevision(3) };
        let data = proposal::encode_command(origin, &command, &author, version).unwrap();
        let entries = vec![RawEntry { kind: 0, term: 1, index, data }];
        input.extend(frames::encode(&Message { entries, ..Message::new(Kind::Append, 2, 1, 1) }));
    }
    input.extend(frames::KEEP_ALIVE);
    input
}

#[test]
fn etcd_peer_bodies_of_the_corpus_are_read_without_a_panic() {
    let mut rng = Rng::new(0);
    for input in support::corpus("etcd_peer", [Version::new(3, 5, 37), Version::new(3, 7, 5)].map(made).into()) {
        fuzz::etcd_peer(&input);
        for _ in 0..200 {
            let mut bytes = input.clone();
            for _ in 0..=rng.below(3) {
                let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap();
                bytes[at] = u8::try_from(rng.below(256)).unwrap();
            }
            fuzz::etcd_peer(&bytes);
        }
    }
}
