//! The checks before a call takes effect: the member's role and health, the request's size and form, and the quota.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{Author, Sessions};
use quorate_core::error::Error;
use quorate_core::replica::io::Request;
use quorate_core::request::{DeleteRangeRequest, KeyRange, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, LogIndex};
use quorate_jepsen::history::Op;
use quorate_member::applier::Published;
use quorate_member::rpc::Rpc;
use quorate_member::service::authenticate::AuthenticateCall;
use quorate_member::service::call::{Call, MethodCall};
use quorate_member::service::io::{Event, Step};
use quorate_member::service::kv::RangeStream;
use quorate_member::service::{Method, check_snapshot};
use quorate_member::status::Status;
use quorate_member::v2;
use quorate_member::wire::{Limits, request};

use super::logins::enable_auth;
use crate::components::standalone::{ID, Standalone, http, put};
use crate::components::{Outcome, succeeds};
use crate::oracles::validation;
use crate::plan::draw::one_of;
use crate::plan::wire;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let (member, name) = (&mut member, "n".repeat(1 + rng.below(200) as usize));
    let txn = TxnRequest { failure: vec![RequestOp::Put(put(&name, ""))], ..TxnRequest::default() };
    check_size(member, &wire::message::<pb::TxnRequest>(wire::encode(&Op::Txn(txn)).1))?;
    check_size(member, &pb::PutRequest { key: name.clone().into(), ..Default::default() })?;
    check_size(member, &pb::DeleteRangeRequest { key: name.clone().into(), ..Default::default() })?;
    check_size(member, &pb::AuthUserAddRequest { name: name.clone(), ..Default::default() })?;
    check_size(member, &pb::AuthUserChangePasswordRequest { name: name.clone(), ..Default::default() })?;
    check_size(member, &pb::AuthRoleAddRequest { name })?;
    (0..20).try_for_each(|_| check_overlaps(rng))?;
    for (is_diverged, is_learner) in [(true, true), (true, false), (false, true), (false, false)] {
        member.status.is_diverged = is_diverged;
        member.status.raft.config.learners = is_learner.then_some((ID, Incarnation(1))).into_iter().collect();
        [false, true].into_iter().try_for_each(|serves_all| check_role(member, is_learner, serves_all, rng))?;
    }
    check_late_divergence(member, pb::StatusRequest {}, None)?;
    check_late_divergence(member, pb::HashKvRequest::default(), Some(Error::Stopped))?;
    check_v2_quota(member, rng)
}

fn begin(member: &Standalone, call: &mut impl Call, author: &Result<Author, Error>) -> Result<Step, Status> {
    member.with_state(|state| call.advance(Event::Received, state, &|| author.clone()))
}

/// A request may fill the limit together with etcd's envelope of 17 bytes. An invalid token is reported before the size.
fn check_size<M: Method + Clone>(member: &mut Standalone, request: &M) -> Outcome {
    let path = M::PATH;
    same!("the method at a path", Rpc::at(path).map(Rpc::path), Some(path));
    for (envelope, author, expected) in [
        (17, Ok(Author::Nobody), None),
        (16, Ok(Author::Nobody), Some(Error::RequestTooLarge)),
        (16, Err(Error::InvalidAuthToken), Some(Error::InvalidAuthToken)),
    ] {
        member.settings.limits.request_bytes_max = request.encoded_len() as u64 + envelope;
        let found = begin(member, &mut MethodCall::new(request.clone(), false), &author);
        same!("{path} at the size limit", found.err(), expected.map(Status::from));
    }
    member.settings.limits = Limits::default();
    same!("the largest gRPC message", member.settings.limits.message_bytes_max(), 2 << 20);
    Ok(())
}

/// Adds a put of each key to some overlapping deletes, in nested branches.
fn check_overlaps(rng: &mut Rng) -> Outcome {
    const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let branch = |rng: &mut Rng, ops| {
        let (success, failure) = if rng.chance(1, 2) { (ops, Vec::new()) } else { (Vec::new(), ops) };
        TxnRequest { compare: Vec::new(), success, failure }
    };
    let nest = |rng: &mut Rng, op| if rng.chance(1, 3) { RequestOp::Txn(branch(rng, vec![op])) } else { op };
    let mut others = Vec::new();
    for _ in 0..2 + rng.below(3) {
        let (start, end) = (one_of(rng, &KEYS), one_of(rng, &KEYS));
        let delete = |range| RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv: false });
        let op = match rng.below(12) {
            0 => RequestOp::Put(put(start, "")),
            1 => delete(KeyRange::From(start.into())),
            2..6 => delete(KeyRange::Key(start.into())),
            _ => delete(KeyRange::Bounded { start: start.min(end).into(), end: start.max(end).into() }),
        };
        others.push(nest(rng, op));
    }
    KEYS.iter().try_for_each(|key| {
        let mut ops = others.clone();
        ops.insert(if rng.chance(1, 4) { 0 } else { others.len() }, nest(rng, RequestOp::Put(put(key, ""))));
        let txn = branch(rng, ops);
        let refusal = request::overlap::check(&txn).err();
        validation::check(&Op::Txn(txn), refusal.as_ref()).map_err(|it| it.text.into())
    })
}

/// A diverged member serves only its status. A learner also serves local reads, or all calls if it is told to.
fn check_role(member: &mut Standalone, is_learner: bool, serves_all: bool, rng: &mut Rng) -> Outcome {
    let stopped = member.status.is_diverged.then(|| Status::from(Error::Stopped));
    let refusal = stopped.clone().or((is_learner && !serves_all).then(|| Error::NotSupportedForLearner.into()));
    let (nobody, revision) = (&Ok(Author::Nobody), one_of(rng, &[0, -1, -9]));
    let range = |serializable| pb::RangeRequest { key: "k".into(), serializable, revision, ..Default::default() };
    same!("the revision of a current read", request::range(range(true)).map(|it| it.revision), Ok(None));
    for (serializable, expected) in [(true, &stopped), (false, &refusal)] {
        let call = &mut MethodCall::new(range(serializable), true).with_learner_serving_all(serves_all);
        same!("the refusal of a range", &begin(member, call, nobody).err(), expected);
    }
    let login = &mut AuthenticateCall::new(Default::default()).with_learner_serving_all(serves_all);
    same!("the refusal of a login", begin(member, login, nobody).err(), refusal);
    succeeds("Status", member.call(pb::StatusRequest {}))?;
    let (_, mut stream) = succeeds("RangeStream", RangeStream::begin(range(true), &member.settings))?;
    same!("the refusal of a chunk", &member.with_state(|state| stream.next(&Author::Nobody, state)).err(), &stopped);
    let sessions = Arc::new(Mutex::new(Sessions::new(Duration::ZERO, LogIndex(0))));
    let published = Published { view: member.store.view(), rows: (), applied: LogIndex(0), hash: 0, sessions };
    let backup = check_snapshot(&Author::Nobody, &published, &member.status);
    same!("the refusal of a backup", &backup.err().map(Status::from), &stopped);
    let page = member.call_v2(http("GET", "/v2/keys/", ""));
    same!("the refusal of a v2 read", page.json()["errorCode"].as_u64(), stopped.map(|_| 300));
    Ok(())
}

/// The member learns of its divergence between a request and its reply.
fn check_late_divergence(member: &mut Standalone, request: impl Method, expected: Option<Error>) -> Outcome {
    let mut call = MethodCall::new(request, true);
    let mut step = begin(member, &mut call, &Ok(Author::Nobody));
    if step == Ok(Step::Request(Request::TryReadIndex)) {
        let failure = Event::Answered(Err(Error::NoLeader.into()));
        step = member.with_state(|state| call.advance(failure, state, &|| Ok(Author::Nobody)));
    }
    same!("the step of a local call", step, Ok(Step::Reply));
    member.status.is_diverged = true;
    let found = member.with_state(|state| call.reply(state, &|| Ok(Author::Nobody))).err();
    member.status.is_diverged = false;
    same!("the refusal of a reply", found, expected.map(Status::from));
    Ok(())
}

/// v2 data fills the quota. That stops v3 writes only if v3 has no authentication, and never stops deletes.
fn check_v2_quota(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let has_auth = rng.chance(1, 2);
    let as_root = |request| v2::Request { credentials: v2::Credentials::Certificate("root".into()), ..request };
    let write = || as_root(http("PUT", "/v2/keys/k", format!("value={:01000}", 0)));
    if has_auth {
        enable_auth(member)?;
    }
    member.call_v2(write());
    member.settings.quota_bytes = Some(member.store.view().logical_bytes());
    let mut call = v2::Call::new(write(), &member.settings.limits);
    let step = member.with_state(|state| call.advance(v2::io::Event::Received, state));
    require!(matches!(step, v2::io::Step::Request(Request::ReadIndex)), "a full quota is not confirmed");
    same!("a v2 write beyond the quota", member.call_v2(write()).json()["errorCode"].as_u64(), Some(300));
    same!("the alarms after a v2 write", member.store.view().alarms().count(), usize::from(!has_auth));
    let found = member.call(pb::PutRequest { key: "k".into(), ..Default::default() });
    same!("a v3 write beside v2 data", found.err(), (!has_auth).then(|| Error::NoSpace.into()));
    let page = member.call_v2(as_root(http("DELETE", "/v2/keys/k", "")));
    same!("a v2 delete beyond the quota", page.json()["action"].as_str(), Some("delete"));
    Ok(())
}
