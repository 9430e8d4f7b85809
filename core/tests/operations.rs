//! Tests the bytes of operations, and how the store and the replica treat them.

use proptest::prelude::*;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin, Outcome};
use quorate_core::entry::{Entry, RecoveryState};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, OperationResult, Proposal, Provenance};
use quorate_core::replica::{Replica, io};
use quorate_core::request::PutRequest;
use quorate_core::rows::MemRows;
use quorate_core::store::{ReplyLimits, StateHash, Store};
use quorate_core::{
    Blob, BootId, Incarnation, Instant, LeaseId, LogIndex, NodeId, RequestId, Revision, Term, archive, bump, overrides,
    quota, restore, v2,
};

use crate::entries::entry;
use crate::support::{config, recovered};

const OWN: Provenance = Provenance::Quorate(Origin { member: NodeId(1), boot_id: BootId(2), sequence: 3 });
const TICK: v2::Command = v2::Command::Tick(v2::Tick { after: 0, elapsed: 5, index: 6, wall_clock: 7 });

fn put(key: &'static str, value: Blob) -> Command {
    Command::Put(PutRequest::new(key, value))
}

fn create_role(name: &str) -> v2::Command {
    v2::Command::Auth(v2::AuthChange::CreateRole(name.into(), v2::Permissions::default()))
}

fn first_entry(provenance: Provenance, operation: impl Into<Operation>) -> [Entry; 1] {
    [entry(LogIndex(1), provenance, operation, Author::Nobody)]
}

fn store() -> Store {
    Store::load(NodeId(1), &MemRows::default()).unwrap()
}

#[test]
fn proposals_keep_their_bytes() {
    let revoke = || Operation::V3(Command::LeaseRevoke(LeaseId(1)));
    let flags = archive::Policy { recipients: vec!["k".into()], retention: Some(std::time::Duration::from_secs(9)) };
    let scope = quota::Scope { prefix: b"p".to_vec(), each: true };
    let size = restore::Size { bytes: 5, index_bytes: 6 };
    let chunk = restore::Chunk { keys: Vec::new(), items: vec![restore::Item::V2Row("k".into(), "v".into())] };
    let commit = restore::Command::Commit { id: 4, chunks: 5, revision: Revision(6), replaces_users: true };
    for (provenance, operation, expected) in [
        (
            OWN,
            quota::Command::Set(quota::Rule { scope: scope.clone(), limit_bytes: 9 }).into(),
            "01 010203 10 00 0170 01 09 00",
        ),
        (OWN, quota::Command::Remove(scope).into(), "01 010203 10 01 0170 01 00"),
        (OWN, archive::Command::Declare(NodeId(4), flags).into(), "01 010203 0f 00 04 01016b 010900 00"),
        (OWN, archive::Command::SetTimeline(Term(5), Some(6)).into(), "01 010203 0f 01 05 0106 00"),
        (OWN, archive::Command::EndEncryption.into(), "01 010203 0f 02 00"),
        (OWN, archive::Command::StartEncryption(NodeId(4)).into(), "01 010203 0f 03 04 00"),
        (OWN, restore::Command::Begin { id: 4, size }.into(), "01 010203 11 00 04 0506 00"),
        (
            OWN,
            restore::Command::Stage { id: 4, sequence: 5, chunk }.into(),
            "01 010203 11 01 04 05 00 01 05 016b 0176 00",
        ),
        (OWN, commit.into(), "01 010203 11 02 04 05 0c 01 00"),
        (OWN, restore::Command::End { id: 4, reason: restore::Failure::Expired }.into(), "01 010203 11 03 04 01 00"),
        (OWN, restore::Command::Accept { id: 4, member: NodeId(5) }.into(), "01 010203 11 04 04 05 00"),
        (OWN, restore::Command::Approve { id: 4 }.into(), "01 010203 11 05 04 00"),
        (OWN, restore::Command::Await.into(), "01 010203 11 06 00"),
        (OWN, restore::Command::Pause { id: 4 }.into(), "01 010203 11 07 04 00"),
        (OWN, restore::Command::Check { id: 4, size }.into(), "01 010203 11 08 04 0506 00"),
        (OWN, restore::Command::Watched { id: 4 }.into(), "01 010203 11 09 04 00"),
        (OWN, bump::Command { bump: bump::Bump::By(4), only_at: None }.into(), "01 010203 12 0004 00 00"),
        (
            OWN,
            bump::Command { bump: bump::Bump::ToClock(4), only_at: Some(Revision(3)) }.into(),
            "01 010203 12 0104 0106 00",
        ),
        (
            OWN,
            overrides::Command {
                quota: overrides::Change::Set(overrides::Quota::Bytes(4.try_into().unwrap())),
                retention: overrides::Change::Unset,
            }
            .into(),
            "01 010203 13 010104 02 00",
        ),
        (OWN, revoke(), "01 010203 0502 00"),
        (OWN, TICK.into(), "01 010203 00 00 06 01010005060e 00 000000 00"),
        (Provenance::Converted(LogIndex(9)), revoke(), "01 000009 0502 00"),
        (Provenance::Followed(LogIndex(9)), revoke(), "01 00fdffffffffffffffff09 0502 00"),
        (Provenance::ViaEtcd { boot_id: BootId(2), sequence: 3 }, revoke(), "01 000203 0502 00"),
    ] {
        let proposal = Proposal::new(provenance, operation, Author::Nobody);
        let bytes = codec::encode(&proposal);
        assert_eq!(String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))), expected.replace(' ', ""));
        assert!((0..bytes.len()).all(|end| codec::decode_copying::<Proposal>(&bytes[..end]).is_err()));
        assert_eq!(codec::decode(bytes.0), Ok(proposal));
    }
    assert!(codec::decode_copying::<Operation>(&[codec::VERSION, 250]).is_err(), "no operation has this tag");
}

proptest! {
    #[test]
    fn a_v2_proposal_has_the_bytes_of_a_put_of_the_empty_key(length in prop_oneof![230..260_usize, 65_520..65_540_usize]) {
        let command = create_role(&"r".repeat(length));
        let stored = (Origin::from(OWN), put("", codec::encode(&command)), Author::Nobody);
        prop_assert_eq!(codec::encode(&Proposal::new(OWN, command, Author::Nobody)), codec::encode(&stored));
    }
}

#[test]
fn a_put_is_neither_copied_nor_enlarged_as_an_operation() {
    assert_eq!((size_of::<Operation>(), size_of::<OperationResult>()), (size_of::<Command>(), size_of::<Outcome>()));
    let bytes = codec::encode(&Operation::V3(put("k", "value".into())));
    let Ok(Operation::V3(Command::Put(decoded))) = codec::decode(bytes.0.clone()) else { panic!("it is a put") };
    assert!(bytes.as_ptr_range().contains(&decoded.value.as_ptr()));
}

#[test]
fn the_state_hash_starts_with_the_first_entry_of_a_quorate_leader() {
    for (provenance, has_started) in [(Provenance::Followed(LogIndex(1)), false), (OWN, true)] {
        let mut rows = MemRows::default();
        let batch = store().execute(&first_entry(provenance, put("k", Blob::EMPTY)), &rows);
        assert_eq!(batch.applied.hash != StateHash::NotStarted, has_started);
        rows.write(&batch.writes);
        let loaded = Store::load(NodeId(1), &rows).unwrap();
        assert_eq!((loaded.view().state_hash(), loaded.hash() != 0), (batch.applied.hash, has_started));
    }
}

#[test]
fn a_v2_reply_can_be_too_large() {
    let mut store = store();
    store.limit_replies(ReplyLimits { each: 0, batch: 0, ..ReplyLimits::NONE });
    let batch = store.execute(&first_entry(OWN, create_role("r")), &MemRows::default());
    assert_eq!(batch.applied.results, [(OWN, Ok(OperationResult::TooLarge))]);
}

fn replica(state: RecoveryState) -> Replica {
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect();
    let log = recovered(NodeId(1), Incarnation(1), voters, state);
    Replica::new(config(1), log, LogIndex(0), &[], Default::default(), Instant(0))
}

#[test]
fn a_v3_put_of_the_empty_key_never_becomes_a_v2_command() {
    let (id, mut out) = (RequestId(1), Vec::new());
    let request = io::Request::Command(put("", codec::encode(&TICK)).into());
    replica(RecoveryState::Normal).handle(Instant(0), io::Input::Requests(vec![(id, request)]), &mut out);
    assert!(out.contains(&io::Output::Respond { id, result: Err(Error::EmptyKey) }), "{out:?}");

    let batch = store().execute(&first_entry(OWN, put("", "no command".into())), &MemRows::default());
    assert_eq!(batch.applied.results, [(OWN, Err(Error::EmptyKey))]);
}

#[test]
fn an_etcd_ends_a_bootstrap_as_an_unknown_peer_does() {
    let [etcd, peer, nobody] = [io::Input::EtcdFound, io::Input::PeerConnected { from: NodeId(9) }, io::Input::Wake]
        .map(|input| {
            let mut out = Vec::new();
            replica(RecoveryState::Bootstrapping).handle(Instant(0), input, &mut out);
            out
        });
    assert_eq!(etcd, peer);
    assert_ne!(etcd, nobody);
}
