//! The request handlers at their limits: the sizes of watch messages, long reads, and retries for outdated callers.

use std::collections::VecDeque;
use std::sync::Arc;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{AuthRevision, Author};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{KeyRange, Lease, PutRequest, RangeRequest, RequestOp, SortOrder, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::watch::{self, Delivered};
use quorate_core::{LeaseId, Revision, StreamId, Term, Ttl, WatchId};
use quorate_member::service::Method;
use quorate_member::service::call::{Call, MethodCall};
use quorate_member::service::io::{Event, Step};
use quorate_member::service::watch::{Encoder, Stream, WatchReply, keys, queue};

use crate::components::standalone::{Standalone, put};
use crate::components::store::replies::check_stream;
use crate::components::store::users::check_memory;
use crate::components::{Checked, require, same, succeeds};
use crate::plan::workload::caller::one_of;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    for _ in 0..12 {
        check_queue(rng)?;
        check_long_read(rng)?;
        check_retries(&member, rng)?;
    }
    check_fragments(&mut member, rng)?;
    check_flow_control(&mut member, rng)?;
    check_lease_lists(&mut member, rng)?;
    (0..4).try_for_each(|_| check_stream(&mut member, rng, &RangeRequest::new(KeyRange::From("l".into()))))
}

/// Puts `count` values of `bytes`, and returns the response for a watcher of them that accepts fragments.
pub(super) fn response_to_puts(member: &mut Standalone, count: usize, bytes: usize) -> Checked<watch::Response> {
    let from = member.model.revision().next();
    (0..count).try_for_each(|_| member.prepare(Command::Put(put("key", vec![0; bytes]))))?;
    let history = member.store.view().history(&member.rows, from, Revision(i64::MAX), u64::MAX, false);
    let events = succeeds("reading events", history)?.0.into_iter().flat_map(|revision| revision.events);
    let events = Vec::from_iter(events.map(|event| Delivered { event: Arc::new(event), prev_kv: None }));
    let (watch, revision, created, canceled, compact_revision, cancel_reason) = Default::default();
    Ok(watch::Response { watch, revision, created, canceled, compact_revision, cancel_reason, events, fragment: true })
}

/// A watch stream encodes 16 replies ahead, and reads no request while 1,024 replies are waiting.
fn check_flow_control(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let (mut stream, offered) = (Stream::new(StreamId(1)), 15 + rng.below(4) as usize);
    let (response, encoded) = (response_to_puts(member, 0, 0)?, offered.min(16));
    let encoder = &mut Encoder::new(member.settings.responder, u64::MAX);
    stream.fill(encoder, Term(1), std::iter::repeat_n(response.clone(), offered));
    same("whether requests are read", [1_023, 1_024].map(|all| stream.accepts_requests(all - encoded)), [true, false])?;
    let taken = std::iter::from_fn(|| stream.next_reply()).map(|(_, bytes)| bytes).sum();
    same("the memory that the replies release", taken, response.bytes() * encoded as u64)?;
    let is_authorized = [-1, 0, 1].map(|start_revision| {
        let create = pb::WatchCreateRequest { start_revision, ..Default::default() };
        keys(&pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) })
            .is_some()
    });
    same("whether a watcher needs a permission", is_authorized, [false, true, true])
}

/// Lists of leases and of their keys ask for their memory first. At most 128 leases are listed inline.
fn check_lease_lists(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let leases = one_of(rng, &[1, 128, 129]);
    (1..=leases).try_for_each(|id| member.prepare(Command::LeaseGrant(Lease { id: LeaseId(id), ttl: Ttl(60) })))?;
    for key in 10..50 {
        let request = put(format!("l{key}"), vec![0; rng.below(200) as usize]);
        member.prepare(Command::Put(PutRequest { lease: Some(LeaseId(1)), ..request }))?;
    }
    for keys in [false, true] {
        let reply = succeeds("LeaseTimeToLive", member.call(pb::LeaseTimeToLiveRequest { id: 1, keys }))?;
        same("the listed keys of a lease", reply.keys.len(), if keys { 40 } else { 0 })?;
        check_memory(member, reply.keys.iter().map(|key| key.len()))?;
    }
    member.first_allowance = u64::MAX;
    succeeds("LeaseLeases", member.call(pb::LeaseLeasesRequest {}))?;
    same("a list of leases", (member.built.used.cast_signed(), member.built.is_inline), (16 * leases, leases <= 128))
}

/// Two waiting replies are joined if they have only events of one watcher, at most 64 of them and at most 256 KiB.
fn check_queue(rng: &mut Rng) -> Checked {
    let mut replies = [1, 2].map(|revision| WatchReply {
        header: Some(pb::ResponseHeader { revision, ..Default::default() }),
        events: vec![vec![revision as u8; 4_096].into(); 32],
        ..WatchReply::default()
    });
    let (reply, obstacle) = (&mut replies[rng.below(2) as usize], rng.below(11));
    match obstacle {
        0 => reply.watch_id = 1,
        1 => reply.created = true,
        2 => reply.canceled = true,
        3 => reply.fragment = true,
        4 => reply.compact_revision = 1,
        5 => reply.cancel_reason = "reason".into(),
        6 => reply.events.clear(),
        7 => reply.events.push("".into()),
        8 => reply.events[0] = vec![0; 4_097].into(),
        _ => {}
    }
    let mut waiting = VecDeque::new();
    replies.iter().for_each(|reply| queue(&mut waiting, reply.clone()));
    let joined = WatchReply { events: replies.iter().flat_map(|it| it.events.clone()).collect(), ..replies[1].clone() };
    same("the waiting replies", Vec::from(waiting), if obstacle > 8 { vec![joined] } else { replies.into() })
}

/// A fragment has as many events as stay below the limit. Watchers share encoded events until the batch ends.
fn check_fragments(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let count = 2 + rng.below(6) as usize;
    let response = response_to_puts(member, count, rng.below(200) as usize)?;
    let encode = |encoder: &mut Encoder, id| {
        encoder.replies(Term(1), watch::Response { watch: Some(WatchId(id)), ..response.clone() })
    };
    let mut encoder = Encoder::new(member.settings.responder, u64::MAX);
    let whole = encode(&mut encoder, 1).remove(0);
    same("the references to an event of a sole watcher", Arc::strong_count(&response.events[0].event), 1)?;
    let [second, third] = [2, 3].map(|id| encode(&mut encoder, id).remove(0));
    require(second.events[0].as_ptr() == third.events[0].as_ptr(), "watchers do not share an encoded event")?;
    encoder.end_batch();
    same("the references to an event after its batch", Arc::strong_count(&response.events[0].event), 1)?;
    for (fit, short) in (1..=count).flat_map(|fit| [(fit, 0), (fit, 1)]) {
        let piece = WatchReply { events: whole.events[..fit].to_vec(), fragment: fit < count, ..whole.clone() };
        let mut encoder = Encoder::new(member.settings.responder, (piece.encoded_len() + 1 - short) as u64);
        let found = Vec::from_iter(encode(&mut encoder, 1).into_iter().map(|it| (it.events, it.fragment)));
        let size = (fit - short).max(1);
        let expected = (1..).zip(whole.events.chunks(size)).map(|(number, it)| (it.to_vec(), number * size < count));
        same("the fragments", found, expected.collect())?;
    }
    Ok(())
}

/// A read is long if it may visit more than 100 keys.
fn check_long_read(rng: &mut Rng) -> Checked {
    let (mut range, kind) =
        (RangeRequest { limit: 100, ..RangeRequest::new(KeyRange::From("k".into())) }, rng.below(6));
    match kind {
        0 => {}
        1 => range = RangeRequest::new(KeyRange::Key("k".into())),
        2 => range.limit = one_of(rng, &[0, 101]),
        3 => range.sort_order = SortOrder::Descend,
        4 => range.min_create_revision = Revision(2),
        _ => range.revision = Some(Revision(2)),
    }
    let txn = Some(TxnRequest { failure: vec![RequestOp::Range(range.clone())], ..TxnRequest::default() });
    let found = [pb::RangeRequest::is_long(&range), pb::TxnRequest::is_long(&txn)];
    same(format_args!("whether {range:?} is long"), found, [kind > 1; 2])
}

/// Refuses each proposal of a put. It gets ten attempts if the caller's identity keeps being outdated, and otherwise one.
fn check_retries(member: &Standalone, rng: &mut Rng) -> Checked {
    let refusal = one_of(rng, &[&Error::UserEmpty, &Error::AuthOldRevision, &Error::PermissionDenied]);
    let (kind, mut proposals, mut reads) = (rng.below(5), 0, 0);
    let request = pb::PutRequest { key: "key".into(), ..Default::default() };
    let (mut call, mut event) = (MethodCall::new(request, kind == 0), Event::Received);
    let user = |revision| Author::User { name: "user".into(), revision: AuthRevision(revision) };
    while proposals + reads < 30 {
        // The member learns of a newer identity never, with each refusal, or with each read index.
        let author = [Author::Nobody, Author::Nobody, user(0), user(proposals), user(reads)][kind as usize].clone();
        event = Event::Answered(match member.with_state(|state| call.advance(event, state, &|| Ok(author.clone()))) {
            Ok(Step::Request(Request::ReadIndex)) => {
                reads += 1;
                Ok(Response::Readable)
            }
            Ok(Step::Request(request)) => {
                require(kind == 0 || matches!(request, Request::CommandBy(by, _) if by == author), "an old author")?;
                proposals += 1;
                Err(refusal.clone().into())
            }
            end => {
                let expected = match (kind, refusal) {
                    (0, _) | (_, Error::PermissionDenied) => (1, 0),
                    (1, Error::UserEmpty) | (4, _) => (10, 9),
                    (3, _) => (10, 0),
                    _ => (1, 1),
                };
                same("the result of a refused put", end.err(), Some(refusal.clone().into()))?;
                return same(format_args!("the proposals and reads after {refusal:?}"), (proposals, reads), expected);
            }
        });
    }
    Err("a refused put is retried without end".into())
}
