//! Replies that are built under an allowance.

use quorate_core::command::Outcome;
use quorate_core::request::{DeleteRangeResult, KeyValue, Lease};
use quorate_core::store::{Allowance, PAIR_BYTES, Shortfall};
use quorate_core::{Revision, Ttl};

use super::*;
use crate::service::call::Attempt;

impl TestMember {
    /// Drives a call up to its reply. `answer` is the answer from consensus, if the call asks for one.
    fn answered<M: Method>(&self, request: M, answer: &Response) -> MethodCall<M> {
        let mut call = MethodCall::new(request, true);
        if self.step(&mut call, Event::Received) != Ok(Step::Reply) {
            assert_eq!(self.step(&mut call, Event::Answered(Ok(answer.clone()))), Ok(Step::Reply));
        }
        call
    }

    fn attempt<C: Call>(&self, call: C, allowance: &mut Allowance) -> Result<Attempt<C::Reply, C>, Status> {
        self.with_state(|state| call.try_reply(state, &|| Ok(Author::Nobody), allowance))
    }

    /// Checks that the reply does not fit in 0 bytes, and that it is built in the bytes that the first attempt reports.
    fn check_measured<M: Method<Reply: PartialEq + std::fmt::Debug> + Clone>(&self, request: M, answer: &Response) {
        let expected = self.reply(self.answered(request.clone(), answer)).unwrap();
        let first = self.attempt(self.answered(request, answer), &mut Allowance::new(0));
        let Ok(Attempt::Short(Shortfall::Bytes(needed), call)) = first else { panic!("{} fits", M::PATH) };
        let allowance = &mut Allowance::new(needed);
        let Ok(Attempt::Built(reply)) = self.attempt(call, allowance) else { panic!("{} is still short", M::PATH) };
        assert_eq!((reply, allowance.used()), (expected, needed));
    }
}

#[test]
fn every_reply_that_grows_with_the_state_is_measured_first() {
    let mut member = TestMember::new();
    member.secure();
    member.reader();
    member.apply(Command::Auth(AuthCommand::Disable));
    member.apply(Command::LeaseGrant(Lease { id: LeaseId(1), ttl: Ttl(9) }));
    member.apply(Command::Put(PutRequest { lease: Some(LeaseId(1)), ..PutRequest::new("leased", "v") }));
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(all(false))) };

    let readable = &Response::Readable;
    member.check_measured(all(false), readable);
    member.check_measured(pb::TxnRequest { success: vec![read; 3], ..Default::default() }, readable);
    member.check_measured(pb::LeaseLeasesRequest {}, readable);
    member.check_measured(pb::AuthUserListRequest {}, readable);
    member.check_measured(pb::AuthRoleListRequest {}, readable);
    member.check_measured(pb::AuthUserGetRequest { name: "reader".into() }, readable);
    member.check_measured(pb::AuthRoleGetRequest { role: "r".into() }, readable);
    let left = &Response::TimeToLive(Some((Ttl(9), Ttl(5))));
    member.check_measured(pb::LeaseTimeToLiveRequest { id: 1, keys: true }, left);
}

#[test]
fn a_small_get_is_built_inline_but_a_hash_is_not() {
    let member = TestMember::new();
    let get = member.answered(pb::RangeRequest { key: "k07".into(), ..Default::default() }, &Response::Readable);
    assert!(matches!(member.attempt(get, &mut Allowance::inline(1000)), Ok(Attempt::Built(it)) if it.count == 1));
    let hash = member.attempt(member.answered(pb::HashRequest {}, &Response::Readable), &mut Allowance::inline(1000));
    assert!(matches!(hash, Ok(Attempt::Short(Shortfall::WouldBlock, _))));
}

#[test]
fn the_reply_of_a_write_never_waits_for_memory() {
    let member = TestMember::new();
    let delete = pb::DeleteRangeRequest { key: "k".into(), prev_kv: true, ..Default::default() };
    let (key, value, revision) = ("k".into(), "v".into(), Revision(2));
    let kv = KeyValue { key, create_revision: revision, mod_revision: revision, version: 1, value, lease: None };
    let deleted = Outcome::DeleteRange(DeleteRangeResult { revision, deleted: 1, prev_kvs: vec![kv] });
    let allowance = &mut Allowance::inline(0);
    let built =
        member.attempt(member.answered(delete.clone(), &Response::Outcome(OperationResult::V3(deleted))), allowance);
    assert!(matches!(built, Ok(Attempt::Built(_))));
    assert_eq!(allowance.used(), PAIR_BYTES + 2);

    let dropped = &Response::Outcome(OperationResult::TooLarge);
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let write = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put.clone())) };
    let txn = pb::TxnRequest { success: vec![write], ..Default::default() };
    let applied = Some(write_reply_too_large());
    assert_eq!(member.reply(member.answered(delete, dropped)).err(), applied);
    assert_eq!(member.reply(member.answered(put, dropped)).err(), applied);
    assert_eq!(member.reply(member.answered(txn, dropped)).err(), applied);
}

#[test]
fn a_range_stream_shrinks_its_chunks_to_the_ceiling() {
    let member = TestMember::new();
    let pair = PAIR_BYTES + 4;
    let next = |stream: &mut RangeStream, bytes, ceiling| {
        let allowance = &mut Allowance::new(bytes).up_to(ceiling);
        member.with_state(|state| stream.try_next(&Author::Nobody, state, allowance)).unwrap()
    };
    assert_eq!(next(&mut range_stream(&member), 0, u64::MAX), Err(Shortfall::Bytes(10 * pair)));
    assert_eq!(next(&mut range_stream(&member), 0, pair - 1), Err(Shortfall::Bytes(pair)), "not even one pair fits");
    for limit in [0, -1] {
        let (_, mut stream) = RangeStream::begin(pb::RangeRequest { limit, ..all(true) }, &member.settings).unwrap();
        let chunks = std::iter::from_fn(|| next(&mut stream, 3 * pair, 3 * pair).unwrap()?.range_response);
        let chunks: Vec<pb::RangeResponse> = chunks.collect();
        assert!(chunks.iter().all(|chunk| chunk.kvs.len() <= 3));
        assert_eq!(chunks.last().unwrap().count, 30);
        let kvs: Vec<_> = chunks.into_iter().flat_map(|chunk| chunk.kvs).collect();
        assert_eq!(kvs, member.reply(member.answered(all(true), &Response::Readable)).unwrap().kvs);
    }
}
