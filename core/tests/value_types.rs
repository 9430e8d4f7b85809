//! Conversions, encodings and texts that a simulator campaign does not use.

use std::collections::BTreeSet;

use quorate_core::auth::{Allows, local_hash};
use quorate_core::format::codec;
use quorate_core::raft::{Body, Message};
use quorate_core::reach::{self, Mark};
use quorate_core::request::{ResponseOp, TxnResult};
use quorate_core::{Blob, FeatureLevel, Incarnation, LogIndex, Revision, Term};

#[test]
fn a_blob_gives_its_bytes_and_prints_them_escaped() {
    let blob = Blob::copy(b"key\n\xff");
    assert_eq!(blob.as_ref(), b"key\n\xff");
    assert_eq!(format!("{blob:?}"), r#"b"key\n\xff""#);
}

#[test]
fn nested_txn_results_are_decoded_up_to_the_nesting_limit() {
    let nested = |depth| {
        let innermost = TxnResult { revision: Revision(1), succeeded: false, responses: vec![] };
        (1..depth).fold(innermost, |inner, _| TxnResult {
            revision: Revision(2),
            succeeded: true,
            responses: vec![ResponseOp::Txn(inner)],
        })
    };
    let decode = |result: &TxnResult| codec::decode::<TxnResult>(codec::encode(result).0).ok();
    let deepest = nested(quorate_core::blob::NESTING_MAX);
    assert_eq!(decode(&deepest), Some(deepest));
    assert_eq!(decode(&nested(quorate_core::blob::NESTING_MAX + 1)), None);
}

#[test]
fn the_union_of_two_permissions_allows_what_either_allows() {
    assert_eq!(Allows::Read.union(Allows::Write), Allows::ReadWrite);
    assert_eq!(Allows::Read.union(Allows::Unknown(9)), Allows::Read);
    assert_eq!(Allows::Unknown(9).union(Allows::Write), Allows::Write);
    assert_eq!(Allows::Unknown(9).union(Allows::Unknown(8)), Allows::Unknown(9));
}

#[test]
fn marking_a_password_hash_is_reversible_and_leaves_other_versions_alone() {
    assert_eq!(local_hash::mark("$2a$10$salt"), "$2x$10$salt");
    assert_eq!(local_hash::unmark("$2x$10$salt"), "$2a$10$salt");
    assert_eq!(local_hash::mark("$2b$10$salt"), "$2b$10$salt");
}

#[test]
fn messages_that_no_scenario_shows_are_printed_with_their_fields() {
    let text = |body| Message { term: Term(2), incarnation: Incarnation(1), is_normal: true, body }.to_string();
    assert_eq!(text(Body::Stale), "Stale term=2 i1");
    assert_eq!(text(Body::Damaged { round: 3 }), "Damaged term=2 round=3 i1");
    let reply = Body::HeartbeatReply { round: 3, received: LogIndex(5), matched: LogIndex(4), level: FeatureLevel(1) };
    assert_eq!(text(reply), "HeartbeatReply term=2 round=3 received=5 matched=4 level=1 i1");
}

#[test]
fn marks_have_distinct_names_and_a_description() {
    let mut names = BTreeSet::new();
    for mark in Mark::ALL {
        assert!(names.insert(mark.name()) && !mark.text().is_empty(), "{}", mark.name());
    }
}

#[test]
fn a_build_without_the_feature_counts_no_marks() {
    assert!(reach::COUNTED || Mark::ALL.iter().all(|mark| mark.count() == 0));
}
