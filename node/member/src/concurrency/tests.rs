use quorate_api::mvccpb::KeyValue;
use quorate_api::v3electionpb::CampaignRequest;
use quorate_api::v3lockpb::LockRequest;

use super::*;

/// Returns the put in the transaction that `step` makes.
fn put_of<R: std::fmt::Debug>(step: Result<Step<R>, Status>) -> pb::PutRequest {
    let Ok(Step::Call(Request::Txn(mut txn))) = step else { panic!("{step:?} is no transaction") };
    let Some(pb::request_op::Request::RequestPut(put)) = txn.success.remove(0).request else { panic!("no put") };
    put
}

#[test]
fn a_lease_in_a_key_is_printed_as_go_does() {
    let cases = [(1, "1"), (0x7a_0b, "7a0b"), (-7, "-7"), (-255, "-ff"), (i64::MIN, "-8000000000000000")];
    for (lease, text) in cases {
        let mut lock = Lock::from(LockRequest { name: "n".into(), lease });
        assert_eq!(put_of(lock.advance(Ok(Event::Ready))).key, format!("n/{text}"));
    }
}

#[test]
fn a_lock_without_a_lease_gets_one() {
    let mut lock = Lock::from(LockRequest { name: "n".into(), lease: 0 });
    let grant = Request::Grant(pb::LeaseGrantRequest { ttl: 60, id: 0 });
    assert_eq!(lock.advance(Ok(Event::Ready)), Ok(Step::Call(grant)));
    let put = put_of(lock.advance(Ok(Event::Granted(pb::LeaseGrantResponse { id: 10, ..Default::default() }))));
    assert_eq!((&put.key[..], put.lease), (&b"n/a"[..], 10));
}

#[test]
fn a_second_campaign_replaces_the_value_and_keeps_the_place() {
    let mut campaign = Campaign::from(CampaignRequest { name: "n".into(), lease: 1, value: "new".into() });
    campaign.advance(Ok(Event::Ready)).unwrap();
    let kvs = vec![KeyValue { key: "n/1".into(), value: "old".into(), create_revision: 5, ..Default::default() }];
    let response = Some(pb::response_op::Response::ResponseRange(pb::RangeResponse { kvs, ..Default::default() }));
    let found = pb::TxnResponse { responses: vec![pb::ResponseOp { response }; 2], ..Default::default() };
    assert_eq!(put_of(campaign.advance(Ok(Event::Txn(found)))).value, "new");
    let step = campaign.advance(Ok(Event::Txn(pb::TxnResponse { succeeded: true, ..Default::default() })));
    let Ok(Step::Reply(reply)) = step else { panic!("{step:?} is no reply") };
    assert_eq!(reply.leader.unwrap().rev, 5);
}

#[test]
fn errors_of_locks_and_elections_have_etcds_texts_without_codes() {
    let refused = without_code(Error::LeaseNotFound.into());
    assert_eq!(refused, Status::new(Code::Unknown, "etcdserver: requested lease not found"));
    assert_eq!(without_code(Error::TimeoutWaitApplied.into()).code, Code::Unavailable);
    assert_eq!(without_code(Status::new(Code::Unknown, "election: no leader")).message, "election: no leader");
}
