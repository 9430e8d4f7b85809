//! Compares `Observe` with a model. It must report every leader of an election and every proclaimed value, however fast
//! they change.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::v3electionpb::LeaderRequest;
use quorate_api::v3electionpb::election_client::ElectionClient;
use quorate_core::rng::Rng;

use crate::calls::op;
use crate::process::started_alone;

/// A txn that puts one candidate's key and perhaps deletes another's.
fn change(put: Option<u64>, delete: Option<u64>) -> pb::TxnRequest {
    let key = |number| format!("e/{number}").into();
    let put = put.map(|number| Request::RequestPut(pb::PutRequest { key: key(number), ..Default::default() }));
    let delete = delete.map(|number| pb::DeleteRangeRequest { key: key(number), ..Default::default() });
    let ops = put.into_iter().chain(delete.map(Request::RequestDeleteRange));
    pb::TxnRequest { success: ops.map(op).collect(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_change_of_the_leader_is_observed_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(folder.path(), &[]);
    let mut kv = node.kv().await;
    let first = kv.txn(change(Some(0), None)).await.unwrap().into_inner().header.unwrap().revision;
    let mut elections = ElectionClient::new(node.channel().await);
    let mut observed = elections.observe(LeaderRequest { name: "e".into() }).await.unwrap().into_inner();
    assert_eq!(observed.message().await.unwrap().unwrap().kv.unwrap().mod_revision, first);

    // All changes are sent at once, so many are applied in one batch. Their replies give their order.
    let mut rng = Rng::new(1);
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..400 {
        let put = rng.chance(2, 3).then(|| rng.below(3));
        let delete = rng.chance(2, 3).then(|| rng.below(3)).filter(|delete| Some(*delete) != put);
        let mut kv = kv.clone();
        calls.spawn(async move {
            let reply = kv.txn(change(put, delete)).await.unwrap().into_inner();
            let deleted = reply.responses.iter().any(
                |done| matches!(&done.response, Some(pb::response_op::Response::ResponseDeleteRange(it)) if it.deleted > 0),
            );
            (put.is_some() || deleted).then_some((reply.header.unwrap().revision, (put, delete)))
        });
    }
    let changes: BTreeMap<_, _> = calls.join_all().await.into_iter().flatten().collect();

    // The candidates in the order of their creation, each with the revision of its last put.
    let mut candidates = vec![(0, first)];
    for (revision, (put, delete)) in changes {
        let before = candidates.first().copied();
        if let Some(put) = put {
            match candidates.iter_mut().find(|(number, _)| *number == put) {
                Some(candidate) => candidate.1 = revision,
                None => candidates.push((put, revision)),
            }
        }
        candidates.retain(|(number, _)| Some(*number) != delete);
        if let Some((number, modified)) = candidates.first().copied().filter(|leader| Some(*leader) != before) {
            let reply = tokio::time::timeout(Duration::from_secs(30), observed.message()).await.unwrap();
            let reply = reply.unwrap().unwrap();
            let (kv, header) = (reply.kv.unwrap(), reply.header.unwrap());
            assert_eq!((kv.key, kv.mod_revision, header.revision), (format!("e/{number}").into(), modified, revision));
        }
    }
}
