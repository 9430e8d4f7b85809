//! Tests that a command keeps its effect and its reply on its way through etcd's log.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_core::BootId;
use quorate_core::auth::{AuthCommand, AuthRevision, Author, Permission};
use quorate_core::command::Origin;
use quorate_core::request::{
    AlarmKind, Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, Lease, Member, PutRequest,
    RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};
use quorate_core::{Blob, FeatureLevel, Revision};

use super::following::{BOOT_ID, VERSIONS, applied, rules};
use super::*;
use crate::etcd_dir::replicated::Replicated;
use crate::peer::Version;
use crate::peer::proposal::{encode_command, is_supported};

fn any_key() -> impl Strategy<Value = Blob> {
    select(&["a", "b", "c"][..]).prop_map(Blob::from)
}

fn any_keys() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        any_key().prop_map(KeyRange::Key),
        any_key().prop_map(KeyRange::From),
        (any_key(), any_key()).prop_map(|(start, end)| KeyRange::Bounded { start, end }),
    ]
}

fn any_put() -> impl Strategy<Value = PutRequest> {
    (any_key(), any_key(), option::weighted(0.3, 1..3_i64), any::<bool>(), 0..8).prop_map(
        |(key, value, lease, prev_kv, ignored)| {
            let (ignore_value, ignore_lease) = (ignored == 0, ignored == 1);
            let value = if ignore_value { Blob::EMPTY } else { value };
            let lease = lease.filter(|_| !ignore_lease).map(LeaseId);
            PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
        },
    )
}

fn any_delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (any_keys(), any::<bool>()).prop_map(|(range, prev_kv)| DeleteRangeRequest { range, prev_kv })
}

fn any_range() -> impl Strategy<Value = RangeRequest> {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let order = select(&[SortOrder::None, SortOrder::Ascend, SortOrder::Descend][..]);
    let sort = (order, select(&[Key, Version, Create, Mod, Value][..]));
    let revision = option::weighted(0.2, select(&[-5, 1, 3, 99][..]));
    (any_keys(), 0..3_u64, revision, sort, any::<[bool; 3]>(), [0..4_i64, 0..4, 0..4, 0..4]).prop_map(
        |(range, limit, revision, (sort_order, sort_target), [serializable, keys_only, count_only], bounds)| {
            let [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] = bounds.map(Revision);
            RangeRequest {
                range,
                limit,
                revision: revision.map(Revision),
                sort_order,
                sort_target,
                serializable,
                keys_only,
                count_only,
                min_mod_revision,
                max_mod_revision,
                min_create_revision,
                max_create_revision,
            }
        },
    )
}

fn any_compare() -> impl Strategy<Value = Compare> {
    use CompareResult::{Equal, Greater, Less, NotEqual, Unknown};
    let target = prop_oneof![
        (0..3_i64).prop_map(CompareTarget::Version),
        (0..3_i64).prop_map(|it| CompareTarget::Create(Revision(it))),
        (0..3_i64).prop_map(|it| CompareTarget::Mod(Revision(it))),
        (0..3_i64).prop_map(CompareTarget::Lease),
        any_key().prop_map(CompareTarget::Value),
        Just(CompareTarget::Unknown),
    ];
    let result = select(&[Equal, Greater, Less, NotEqual, Unknown][..]);
    (any_keys(), result, target).prop_map(|(range, result, target)| Compare { range, result, target })
}

fn txn_of(op: BoxedStrategy<RequestOp>) -> impl Strategy<Value = TxnRequest> {
    (vec(any_compare(), 0..2), vec(op.clone(), 0..3), vec(op, 0..3))
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
}

fn any_txn() -> impl Strategy<Value = TxnRequest> {
    let leaf = prop_oneof![
        any_range().prop_map(RequestOp::Range),
        any_put().prop_map(RequestOp::Put),
        any_delete().prop_map(RequestOp::DeleteRange),
        Just(RequestOp::Txn(TxnRequest::default())),
    ]
    .boxed();
    txn_of(prop_oneof![3 => leaf.clone(), 1 => txn_of(leaf).prop_map(RequestOp::Txn)].boxed())
}

fn any_auth() -> impl Strategy<Value = AuthCommand> {
    let names = (select(&["root", "u", "v", ""][..]), select(&["root", "r", "s"][..]));
    let allows = select(&[Allows::Read, Allows::Write, Allows::ReadWrite, Allows::Unknown(9)][..]);
    // Each key has only one range end. The store does not know etcd's order of the ranges that share a key.
    let keys = select(&[("a", "c"), ("b", ""), ("c", "\0"), ("d", "a")][..]);
    (names, allows, keys, 5..9_u64).prop_flat_map(|((name, role), allows, (key, end), revision)| {
        let (name, role, password) = (|| name.to_owned(), || role.to_owned(), || Some("new hash".to_owned()));
        let permission = Permission { allows, key: key.into(), range_end: end.into() };
        select(vec![
            AuthCommand::Enable,
            AuthCommand::Disable,
            AuthCommand::UserAdd { name: name(), password: password(), no_password: false },
            AuthCommand::UserAdd { name: name(), password: None, no_password: true },
            AuthCommand::UserDelete(name()),
            AuthCommand::UserChangePassword { name: name(), password: password() },
            AuthCommand::UserGrantRole { name: name(), role: role() },
            AuthCommand::UserRevokeRole { name: name(), role: role() },
            AuthCommand::RoleAdd(role()),
            AuthCommand::RoleDelete(role()),
            AuthCommand::RoleGrantPermission { role: role(), permission: Some(permission) },
            AuthCommand::RoleGrantPermission { role: role(), permission: None },
            AuthCommand::RoleRevokePermission { role: role(), key: key.into(), range_end: end.into() },
            AuthCommand::OpenSession { name: name(), revision: AuthRevision(revision), secret: "abc".into() },
        ])
    })
}

/// A command that can be proposed to etcd 3.7, except for those of the auth service.
fn any_write() -> impl Strategy<Value = Command> {
    let alarm = select(&[AlarmKind::NoSpace, AlarmKind::Corrupt][..]);
    prop_oneof![
        3 => any_put().prop_map(Command::Put),
        1 => any_delete().prop_map(Command::DeleteRange),
        5 => any_txn().prop_map(Command::Txn),
        1 => (-1..5_i64).prop_map(|it| Command::Compact { revision: Revision(it) }),
        2 => (1..3_i64, 2..9_i64).prop_map(|(id, ttl)| Command::LeaseGrant(Lease { id: LeaseId(id), ttl: Ttl(ttl) })),
        1 => (1..3_i64).prop_map(|id| Command::LeaseRevoke(LeaseId(id))),
        1 => alarm.prop_map(|kind| Command::ClearAlarm(Alarm { kind, member: NodeId(1) })),
        1 => Just(publish(1)),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![2 => any_write(), 1 => any_auth().prop_map(Command::Auth)]
}

fn any_author() -> impl Strategy<Value = Author> {
    let known = (select(&["root", "u"][..]), select(&[6, 99, 99][..]));
    prop_oneof![1 => Just(Author::Nobody), 6 => known.prop_map(|(name, revision)| user(name, revision))]
}

fn user(name: &str, revision: u64) -> Author {
    Author::User { name: name.into(), revision: AuthRevision(revision) }
}

fn publish(id: u64) -> Command {
    let client_urls = vec!["http://c".to_owned()];
    Command::Publish(Member { id: NodeId(id), name: "n".into(), peer_urls: vec![], client_urls, is_learner: false })
}

fn proposal_of(entry: &Entry) -> Proposal {
    let Payload::Command(bytes) = &entry.payload else { panic!("{entry:?}") };
    codec::decode(bytes.0.clone()).unwrap()
}

proptest! {
    #[test]
    fn a_proposal_is_translated_back_to_its_command(
        version in select(&VERSIONS[..]),
        author in any_author(),
        command in any_command(),
    ) {
        prop_assume!(is_supported(&command, version));
        let mut log = Log::of(version);
        let sequence = log.next_origin().sequence;
        log.propose(author.clone(), command.clone(), version);
        // etcd authorizes the other commands only before it proposes them.
        let author = match command {
            Command::Auth(AuthCommand::OpenSession { .. }) => Author::Member,
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::LeaseRevoke(_) | Command::Auth(_) => author,
            _ => Author::Member,
        };
        let expected = Proposal::new(Provenance::ViaEtcd { boot_id: BOOT_ID, sequence }, command, author);
        prop_assert_eq!(proposal_of(&translate(&log.entries[2], &rules(version)).unwrap()), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_proposal_gets_the_same_reply_as_from_a_quorate_leader(
        version in select(&VERSIONS[..]),
        commands in vec(any_write(), 1..30),
    ) {
        let mut log = Log::of(version);
        let mut native = log.translated(version);
        for command in commands.into_iter().filter(|command| is_supported(command, version)) {
            let index = LogIndex(native.len() as u64 + 1);
            native.push(entry(Term(1), index, &Proposal::new(log.next_origin().into(), command.clone(), user("u", 1))));
            log.propose(user("u", 1), command, version);
        }
        let [native, followed] = [native, log.translated(version)].map(|entries| {
            let batch = applied(&entries).2;
            let results = batch.applied.results.into_iter().map(|(by, result)| (Origin::from(by).sequence, result));
            (results.collect::<Vec<_>>(), batch.events, batch.applied.leases)
        });
        prop_assert_eq!(native.0.len() + 2, log.entries.len());
        prop_assert_eq!(native, followed);
    }

    #[test]
    fn a_conversion_and_a_follower_agree(
        version in select(&VERSIONS[..]),
        requests in vec((any_author(), any_command(), any::<bool>()), 1..30),
    ) {
        let mut log = Log::of(version);
        log.enable_auth_with_hashes().author = ("root", 6);
        log.grant(2, "a", "c");
        for (author, command, is_from_etcd) in requests {
            if is_from_etcd {
                let data = encode_command(log.next_origin(), &command, &author, VERSIONS[2]).unwrap();
                let mut request = Replicated::decode(data).unwrap();
                request.header.as_mut().unwrap().proposal = None;
                log.push(0, request.encode_to_vec());
            } else if is_supported(&command, version) {
                log.propose(author, command, version);
            }
        }
        let [converted, followed] = [log.convert(0).unwrap().log.entries, log.translated(version)].map(|entries| {
            let (_, rows, batch) = applied(&entries);
            let rows: Vec<_> = rows.iter().map(|(key, value)| (key, value.clone())).collect();
            (rows, batch.applied.results, batch.sessions)
        });
        prop_assert_eq!(converted, followed);
    }
}

fn reading(revision: Option<i64>) -> TxnRequest {
    let range = RangeRequest { revision: revision.map(Revision), ..RangeRequest::new(KeyRange::Key("k".into())) };
    TxnRequest { failure: vec![RequestOp::Range(range)], ..TxnRequest::default() }
}

fn within(txn: TxnRequest) -> TxnRequest {
    TxnRequest { success: vec![RequestOp::Txn(txn)], ..TxnRequest::default() }
}

#[test]
fn a_top_level_range_may_name_a_revision_only_since_3_7() {
    let supported = |txn: TxnRequest| VERSIONS.map(|version| is_supported(&Command::Txn(txn.clone()), version));
    assert_eq!(supported(reading(Some(1))), [false, false, true]);
    assert_eq!([supported(reading(None)), supported(within(reading(Some(1))))], [[true; 3]; 2]);
}

#[test]
fn an_etcd_that_drops_top_level_ranges_still_finds_them_in_a_nested_txn() {
    let (origin, command) = (Log::new("3.6.0").next_origin(), Command::Txn(reading(None)));
    let sent = |version| {
        let request = Replicated::decode(encode_command(origin, &command, &user("u", 1), version).unwrap()).unwrap();
        pb::TxnRequest::decode(request.txn.unwrap()).unwrap()
    };
    let plain = sent(VERSIONS[2]);
    assert!(plain.success.is_empty());
    assert_eq!(
        sent(VERSIONS[1]),
        pb::TxnRequest { failure: plain.failure.clone(), ..txn(vec![Op::RequestTxn(plain)]) }
    );
}

#[test]
fn commands_that_could_harm_etcd_are_not_encoded() {
    let alarm = Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) };
    let delete = |range| Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false });
    let login =
        |secret: &str| AuthCommand::OpenSession { name: "u".into(), revision: AuthRevision(1), secret: secret.into() };
    let unsupported = [
        Command::RaiseAlarm(alarm),
        Command::ClearAlarm(Alarm::excluding(NodeId(1), Incarnation(1))),
        Command::Members(MemberChange::Remove { id: NodeId(2), strict: true }),
        Command::Downgrade(None),
        Command::RaiseFeatureLevel(FeatureLevel(1)),
        Command::LeaseExpire(vec![LeaseId(1)]),
        Command::LeaseCheckpoint(Vec::new()),
        delete(KeyRange::Key(Blob::EMPTY)),
        delete(KeyRange::Bounded { start: "a".into(), end: "\0".into() }),
        Command::Txn((0..128).fold(TxnRequest::default(), |txn, _| within(txn))),
        Command::Auth(AuthCommand::RoleAdd("r".repeat(32_769))),
        Command::Auth(AuthCommand::UserAdd { name: "u".repeat(32_769), password: None, no_password: true }),
        Command::Auth(AuthCommand::UserChangePassword { name: "u".into(), password: None }),
        Command::Auth(login("")),
        Command::Auth(login("a.b")),
    ];
    let log = Log::new("3.7.0");
    let encoded = |command, version| encode_command(log.next_origin(), &command, &Author::Member, version);
    for command in unsupported {
        assert!(!is_supported(&command, VERSIONS[2]), "{command:?}");
        assert_eq!(encoded(command, VERSIONS[2]), None);
    }
    assert_eq!(encoded(publish(2), VERSIONS[2]), None);
    assert_eq!(encoded(Command::LeaseGrant(Lease { id: LeaseId(0), ttl: Ttl(5) }), VERSIONS[2]), None);
    assert_eq!(encoded(publish(1), Version::new(3, 8, 0)), None);
    let no_permission = Command::Auth(AuthCommand::RoleGrantPermission { role: "r".into(), permission: None });
    assert_eq!(encoded(no_permission, Version::OLDEST), None);
}

#[test]
fn the_id_of_a_request_begins_with_its_member_and_is_never_zero() {
    let id = |member, boot_id, sequence| {
        let origin = Origin { member: NodeId(member), boot_id: BootId(boot_id), sequence };
        let data = encode_command(origin, &Command::LeaseRevoke(LeaseId(1)), &Author::Nobody, VERSIONS[0]);
        Replicated::decode(data.unwrap()).unwrap().header.unwrap().id
    };
    assert_eq!(id(0x1234_abcd, 0xffff_0000_0000_0010, 2), 0xabcd_0000_0000_0012);
    assert_eq!(id(0x1_0000, u64::MAX, 1), 1);
}
