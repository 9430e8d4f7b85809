//! The rules for admitting calls. Clients rarely hit the boundary of a quota or a permission, so the oracle asks for
//! these decisions itself. It only reads the published state, and submits nothing.

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::operation::Operation;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::store::{Need, View};
use quorate_core::{Blob, LogIndex};
use quorate_jepsen::auth::Access;
use quorate_jepsen::history::Op;
use quorate_member::service::call::{Call, MethodCall};
use quorate_member::service::io::{Event, Step};
use quorate_member::service::{Method, ServerState, Settings};

use super::{Check, require};
use crate::oracles::audit::cost;
use crate::oracles::reference::Reference;
use crate::plan::wire;

fn put(key: &Blob, rng: &mut Rng) -> PutRequest {
    PutRequest { prev_kv: rng.chance(1, 2), ..PutRequest::new(key.clone(), "value") }
}

/// Returns a txn that has `op` in either branch, at a random depth.
fn nest(op: RequestOp, rng: &mut Rng) -> TxnRequest {
    let mut txn = TxnRequest::default();
    let branch = if rng.chance(1, 2) { &mut txn.success } else { &mut txn.failure };
    branch.push(if rng.chance(1, 2) { op } else { RequestOp::Txn(nest(op, rng)) });
    txn
}

fn advance(call: &mut impl Call, event: Event, state: &ServerState<'_>) -> Option<Step> {
    call.advance(event, state, &|| Ok::<_, Error>(Author::Nobody)).ok()
}

fn needs_read_index(request: impl Method, state: &ServerState<'_>) -> bool {
    advance(&mut MethodCall::new(request, true), Event::Received, state) == Some(Step::Request(Request::ReadIndex))
}

/// Returns whether a call tries to get a read index, and continues without one.
fn tries_read_index(request: impl Method, state: &ServerState<'_>) -> bool {
    let mut call = MethodCall::new(request, true);
    advance(&mut call, Event::Received, state) == Some(Step::Request(Request::TryReadIndex))
        && advance(&mut call, Event::Answered(Err(Error::NoLeader.into())), state) == Some(Step::Reply)
}

fn check_future_revisions(state: &ServerState<'_>) -> Check {
    for is_future in [false, true] {
        let revision = state.view.revision().0 + i64::from(is_future);
        let range = pb::RangeRequest { key: "k".into(), serializable: true, revision, ..Default::default() };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range.clone())) };
        let tries = [
            tries_read_index(range, state),
            tries_read_index(pb::TxnRequest { failure: vec![op], ..Default::default() }, state),
            tries_read_index(pb::HashKvRequest { revision }, state),
        ];
        require(
            tries == [is_future; 3],
            "a local read tries a read index if, and only if, its revision is in the future",
        )?;
    }
    require(needs_read_index(pb::LeaseLeasesRequest {}, state), "the list of leases needs a read index")?;
    require(tries_read_index(pb::HashKvRequest { revision: 0 }, state), "the newest hash tries a read index")
}

/// Checks the first steps of some calls on a voter without authentication.
pub(super) fn check_admission(state: &ServerState<'_>, rng: &mut Rng) -> Check {
    let linearizable = rng.chance(1, 2);
    let range = pb::RangeRequest { key: "k".into(), serializable: !linearizable, ..Default::default() };
    let asks = [needs_read_index(range, state), needs_read_index(pb::MemberListRequest { linearizable }, state)];
    require(asks == [linearizable; 2], "a read obtains a read index if, and only if, it is linearizable")?;
    check_future_revisions(state)?;

    if state.view.overrides().quota.is_some() {
        return Ok(()); // The rest needs a flag that takes effect. `audit` checks the writes against an overriding quota.
    }
    let op = Op::Txn(nest(RequestOp::Put(put(&"k".into(), rng)), rng));
    let settings = Settings { quota_bytes: Some(state.view.logical_bytes() + cost(&op)), ..state.settings.clone() };
    let full = ServerState { settings: &settings, ..*state };
    let mut call = MethodCall::new(wire::message::<pb::TxnRequest>(wire::encode(&op).1), true);
    let is_confirmed = advance(&mut call, Event::Received, &full) == Some(Step::Request(Request::ReadIndex));
    require(is_confirmed, "a write that reaches the quota is checked again after a read index")?;
    let next = advance(&mut call, Event::Answered(Ok(Response::Readable)), &full);
    let is_proposed = matches!(
        next,
        Some(Step::Request(
            Request::Command(Operation::V3(Command::Txn(_))) | Request::CommandBy(_, Operation::V3(Command::Txn(_)))
        ))
    );
    require(!is_proposed, "a write that reaches the quota is not proposed")
}

/// Compares each user's permissions for some keys and leases with those that the log up to `at` implies.
pub(super) fn check_permissions(view: &View, reference: &Reference, at: LogIndex, rng: &mut Rng) -> Check {
    let monitor = reference.monitor(at);
    let attached = |lease| reference.attached(lease, at).to_vec();
    let leases: Vec<_> =
        reference.leases(at).iter().filter(|id| !reference.attached(**id, at).is_empty()).take(4).collect();
    for name in monitor.users.keys() {
        let author = Author::User { name: name.clone(), revision: monitor.revision() };
        let agrees = |need: Need<'_>, access: Access<'_>| {
            view.authorize(&author, &need) == monitor.authorize(Some(name), access)
        };
        let key = Blob::from(format!("k{:03}", rng.below(8) * rng.below(8)).into_bytes());
        let range = if rng.chance(1, 2) { KeyRange::Key(key.clone()) } else { KeyRange::From(key.clone()) };
        require(agrees(Need::Read(&range), Access::Read(&range)), "a user reads exactly the keys that a role permits")?;
        let delete = RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv: rng.chance(1, 2) });
        let mut commands =
            vec![Command::Txn(nest(delete, rng)), Command::Txn(nest(RequestOp::Put(put(&key, rng)), rng))];
        for &&lease in &leases {
            require(
                agrees(Need::ReadLease(lease), Access::ReadKeys(&attached(lease))),
                "listing a lease's keys needs permission to read them",
            )?;
            commands.extend([
                Command::LeaseRevoke(lease),
                Command::Put(PutRequest { lease: Some(lease), ..put(&key, rng) }),
            ]);
        }
        let is_right = |command: &Command| {
            view.authorize(&author, &Need::Command(command)) == monitor.check(&author, command, &attached)
        };
        require(commands.iter().all(is_right), "a write needs permission for its keys, and for all keys of its lease")?;
    }
    Ok(())
}
