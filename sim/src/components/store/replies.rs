//! Compares the replies to requests on keys with the model, including the memory that is charged for them.

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::command::Command;
use quorate_core::request::{
    DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, ResponseOp, SortTarget, TxnRequest,
    TxnResult,
};
use quorate_core::rng::Rng;
use quorate_core::store::{Allowance, PAIR_BYTES, ReplyLimits, Shortfall};
use quorate_jepsen::history::{Op, Response};
use quorate_jepsen::model::Change;
use quorate_member::proxy::namespace::Namespace;
use quorate_member::service::kv::RangeStream;
use quorate_member::service::{Method, write_reply_too_large};
use quorate_member::status::Status;

use super::backup::{expected_change, readable_revision};
use crate::components::standalone::{Built, Standalone, put};
use crate::components::{Outcome, succeeds};
use crate::oracles::validation;
use crate::plan::draw::one_of;
use crate::plan::wire;

/// A thread that must not block handles at most this many pairs for one reply.
const INLINE_PAIRS: usize = 128;

/// Sends `op` through `namespace`, and executes it on the model.
pub(in crate::components) fn check_op(member: &mut Standalone, namespace: &Namespace, op: &Op) -> Outcome {
    let (found, command) = match op {
        Op::Range(_) => (
            send(
                member,
                op,
                |it| namespace.enter_range_request(it),
                |it: &mut pb::RangeResponse| namespace.leave_kvs(&mut it.kvs),
            ),
            None,
        ),
        Op::Put(put) => {
            let leave = |reply: &mut pb::PutResponse| namespace.leave_kvs(&mut reply.prev_kv);
            (send(member, op, |it| namespace.enter_put(it), leave), Some(Command::Put(put.clone())))
        }
        Op::DeleteRange(delete) => {
            let leave = |reply: &mut pb::DeleteRangeResponse| namespace.leave_kvs(&mut reply.prev_kvs);
            (send(member, op, |it| namespace.enter_delete(it), leave), Some(Command::DeleteRange(delete.clone())))
        }
        Op::Txn(txn) => {
            let leave = |reply: &mut pb::TxnResponse| namespace.leave_txn(reply);
            (send(member, op, |it| namespace.enter_txn(it), leave), Some(Command::Txn(txn.clone())))
        }
        other => unreachable!("{other:?} is not about keys"),
    };
    if validation::check(op, None).is_err() {
        return validation::check(op, found.err().as_ref().and_then(wire::error).as_ref()).map_err(|it| it.text.into());
    }
    let mut expected = match (op, command) {
        (Op::Range(range), _) => member.model.range(range).map(Response::Range),
        (_, command) => {
            let outcome = member.model.apply(&command.expect("it is not a range"));
            outcome.map(|outcome| Response::of(outcome).expect("a client has sent it"))
        }
    };
    if let Ok(Response::Txn(txn)) = &mut expected {
        clear_nested_revisions(txn);
    }
    same!("{op:?}", found, expected.map_err(Status::from));
    Ok(())
}

/// Performs the call for `op`. `enter` changes the request, and `leave` the reply.
fn send<M: Method>(
    member: &mut Standalone,
    op: &Op,
    enter: impl Fn(&mut M),
    leave: impl Fn(&mut M::Reply),
) -> Result<Response, Status> {
    let mut request = wire::message(wire::encode(op).1);
    enter(&mut request);
    let mut reply = member.call(request)?;
    let mut response = wire::decode(op, reply.encode_to_vec().into());
    assert_memory(op, &response, member);
    let before = reply.encoded_len();
    leave(&mut reply);
    if reply.encoded_len() != before {
        response = wire::decode(op, reply.encode_to_vec().into());
    }
    Ok(response)
}

/// Asserts that a reply was charged for its contents, and was built on the right kind of thread.
fn assert_memory(op: &Op, response: &Response, member: &Standalone) {
    let built @ Built { allowed, used, is_inline } = member.built;
    let (pairs, bytes) = match response {
        Response::Range(range) => size(&range.kvs),
        Response::Put(put) => size(put.prev_kv.as_slice()),
        Response::DeleteRange(delete) => size(&delete.prev_kvs),
        Response::Txn(txn) => txn_size(txn),
        other => unreachable!("{other:?} is not about keys"),
    };
    // A txn, and a reply without pairs, may also be charged for its header.
    let header = if bytes == 0 || matches!(op, Op::Txn(_)) { PAIR_BYTES } else { 0 };
    assert!((bytes..=bytes + header).contains(&used), "{op:?} needs {bytes} bytes, but is {built:?}");
    assert!(!is_inline || pairs <= INLINE_PAIRS, "{op:?} returns {pairs} pairs inline");
    if let Op::Range(range) = op {
        assert!(used <= allowed, "{op:?} exceeds its allowance: {built:?}");
        let is_point_read = matches!(range.range, KeyRange::Key(_)) && range.revision.is_none();
        let is_cheap = is_point_read && range.sort_target == SortTarget::Key && bytes <= member.first_allowance;
        assert!(is_inline || !is_cheap, "{op:?} is not answered inline");
    }
}

/// Returns the number of pairs, and the memory that they take in a reply.
fn size(pairs: &[KeyValue]) -> (usize, u64) {
    (pairs.len(), pairs.iter().map(|kv| PAIR_BYTES + (kv.key.len() + kv.value.len()) as u64).sum())
}

fn txn_size(txn: &TxnResult) -> (usize, u64) {
    let sizes = txn.responses.iter().map(|response| match response {
        ResponseOp::Range(range) => size(&range.kvs),
        ResponseOp::Put(put) => size(put.prev_kv.as_slice()),
        ResponseOp::DeleteRange(delete) => size(&delete.prev_kvs),
        ResponseOp::Txn(txn) => txn_size(txn),
    });
    sizes.fold((0, 0), |sum, (pairs, bytes)| (sum.0 + pairs, sum.1 + PAIR_BYTES + bytes))
}

/// Clears the revisions of nested txns, because they are not sent to clients.
fn clear_nested_revisions(txn: &mut TxnResult) {
    for response in &mut txn.responses {
        if let ResponseOp::Txn(nested) = response {
            nested.revision = Revision(0);
            clear_nested_revisions(nested);
        }
    }
}

/// Streams a range while another client writes. The chunks must add up to the range as of the first chunk, and stay
/// within the memory limit.
pub(super) fn check_stream(member: &mut Standalone, rng: &mut Rng, range: &RangeRequest) -> Outcome {
    let (op, expected) = (Op::Range(range.clone()), succeeds("the model's range", member.model.range(range))?);
    let target = one_of(rng, &[300, 3_000, 1 << 20]);
    let ceiling = one_of(rng, &[300, 1_500, 20_000, u64::MAX, u64::MAX, u64::MAX]);
    let mut settings = member.settings.clone();
    settings.limits.request_bytes_max = target;
    let mut request: pb::RangeRequest = wire::message(wire::encode(&op).1);
    // A negative limit is no limit either.
    request.limit -= i64::from(request.limit == 0 && rng.chance(1, 3));
    let (_, mut stream) = succeeds("RangeStream", RangeStream::begin(request, &settings))?;
    let (mut joined, mut rest) = (Vec::new(), &expected.kvs[..]);
    loop {
        let mut next = |bytes| {
            let allowance = &mut Allowance::new(bytes).up_to(ceiling);
            let chunk = member.with_state(|state| stream.try_next(&member.author, state, allowance));
            succeeds("a chunk", chunk).map(|chunk| (chunk, allowance.used()))
        };
        let (chunk, used) = match next(0)? {
            (Err(Shortfall::Bytes(needed)), _) => next(needed)?,
            built => built,
        };
        let chunk = succeeds("a chunk with the memory that it asks for", chunk)?;
        let chunk = chunk.and_then(|it| it.range_response).ok_or("a stream ends without a header")?;
        let (pairs, bytes) = size(rest.split_off(..chunk.kvs.len()).ok_or("a stream has too many keys")?);
        same!("the memory of a chunk", used, bytes);
        require!(bytes <= ceiling || pairs == 1, "a chunk has {bytes} bytes, more than {ceiling}");
        let is_first = joined.is_empty();
        joined.extend(chunk.encode_to_vec());
        if chunk.header.is_some() {
            same!("the message after the last chunk", next(0)?.0, Ok(None));
            same!("streaming {op:?}", wire::decode(&op, joined.into()), Response::Range(expected));
            return Ok(());
        }
        require!(pairs > 0 && !rest.is_empty() && !chunk.more && chunk.count == 0, "a chunk lacks keys or has totals");
        if is_first {
            member.prepare(Command::Put(put(&rest[0].key, "changed during the stream")))?;
        }
    }
}

/// Reads past events as a watcher that is behind does. The read must end with the revision that exceeds its size limit.
pub(super) fn check_events(member: &Standalone, rng: &mut Rng) -> Outcome {
    /// The memory that a pair of an event takes in addition to its key and value.
    const EVENT_BYTES: usize = 64;
    let view = member.store.view();
    let (mut last, bytes_max, counts_previous) = (readable_revision(&view, rng), rng.below(2_000), rng.chance(1, 2));
    let read = view.history(&member.rows, last.next(), Revision(i64::MAX), bytes_max, counts_previous);
    let (revisions, through) = succeeds("reading past events", read)?;
    let (mut expected, mut bytes) = (Vec::new(), 0);
    while bytes as u64 <= bytes_max && last < member.model.revision() {
        last = last.next();
        for change in member.model.kv().changes(last) {
            let previous = match change {
                Change::Put { prev, .. } => prev.clone(),
                Change::Delete { prev, .. } => Some(prev.clone()),
            };
            let kv = expected_change(0, change).kv;
            let pairs = previous.iter().filter(|_| counts_previous).chain([&kv]);
            bytes += pairs.map(|kv| EVENT_BYTES + kv.key.len() + kv.value.len()).sum::<usize>();
            expected.push((kv, previous));
        }
    }
    let events = revisions.iter().flat_map(|revision| &revision.events);
    let found = events.map(|event| (event.kv.clone(), view.previous(&member.rows, event)));
    same!("the past events", (through, found.collect::<Vec<_>>()), (last, expected));
    Ok(())
}

/// Sends a write whose reply may exceed the limit for replies. The write must take effect in either case.
pub(super) fn check_reply_limit(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    member.prepare(Command::Put(put("z", [0; 1_000])))?;
    let (limit, none) = (one_of(rng, &[1_000, 2_000]), ReplyLimits { each: 0, batch: 0, pair: 0, reserve: 0 });
    let [each, batch, pair, reserve] = [limit; 4];
    let limits = [ReplyLimits { each, ..none }, ReplyLimits { batch, ..none }, ReplyLimits { pair, reserve, ..none }];
    member.store.limit_replies(one_of(rng, &limits));
    let replace = PutRequest { prev_kv: true, ..put("z", "") };
    let delete = DeleteRangeRequest { range: KeyRange::Key("z".into()), prev_kv: true };
    let txn = TxnRequest { success: vec![RequestOp::Put(replace.clone())], ..TxnRequest::default() };
    let (found, command) = match rng.below(3) {
        0 => (send::<pb::PutRequest>(member, &Op::Put(replace.clone()), |_| (), |_| ()), Command::Put(replace)),
        1 => (send::<pb::TxnRequest>(member, &Op::Txn(txn.clone()), |_| (), |_| ()), Command::Txn(txn)),
        _ => {
            let op = Op::DeleteRange(delete.clone());
            (send::<pb::DeleteRangeRequest>(member, &op, |_| (), |_| ()), Command::DeleteRange(delete))
        }
    };
    member.store.limit_replies(ReplyLimits::NONE);
    let reply = Response::of(succeeds("the model's write", member.model.apply(&command))?);
    let expected = reply.filter(|_| limit > 1_000).ok_or_else(write_reply_too_large);
    same!("{command:?} with a limit of {limit} bytes", found, expected);
    Ok(())
}
