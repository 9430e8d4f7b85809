//! The calls that a drill sends to a healed cluster, in order. `calls.rs` sends them and checks the answers.

use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_core::auth::{Allows, AuthCommand, Permission};
use quorate_core::error::Error;
use quorate_core::request::{DeleteRangeRequest, KeyRange, RequestOp, TxnRequest};
use quorate_core::{Blob, LeaseId, NodeId};
use quorate_jepsen::history::Op;
use quorate_member::rpc::Rpc;
use quorate_member::service::DOWNGRADE_VERSION;
use quorate_member::status::{Code, Status};

use super::{KEY, put};
use crate::plan::script::RequestKind;
use crate::plan::workload::background_task::BackgroundTask;
use crate::plan::workload::credentials::{PASSWORDS, ROOT, ROOT_PASSWORD};
use crate::plan::workload::operator::Task;
use crate::plan::workload::{TTL_MAX, members};

/// No client and no member chooses this ID.
const LEASE: LeaseId = LeaseId(1 << 60);
/// The name of the drill's user and of its role.
const NAME: &str = "drill";

/// A call, and the answer that it must get.
#[derive(Clone, Debug)]
pub(super) enum Required {
    /// A request that clients or operators send, too. It must succeed, and the other oracles check its reply.
    Usual(RequestKind),
    /// A request that changes no key. It must get this refusal, or succeed if there is none.
    Encoded {
        rpc: Rpc,
        request: Bytes,
        refusal: Option<Status>,
    },
    RangeStream,
    /// Status, and whether it must report a downgrade.
    Status {
        is_downgrading: bool,
    },
    /// Moves leadership to another voter.
    MoveLeader,
    PhysicalCompaction,
    Members(members::Task),
    /// Removes the member that the drill has added.
    RemoveAdded,
}

impl Required {
    /// Whether the call is sent to the leader instead of any voter. Only the leader transfers leadership, and the
    /// status of another member may not show the latest downgrade yet.
    pub(super) fn is_for_leader(&self) -> bool {
        matches!(
            self,
            Self::Status { .. } | Self::MoveLeader | Self::Encoded { rpc: Rpc::MoveLeader | Rpc::Downgrade, .. }
        )
    }
}

/// The calls that do not depend on the members of the cluster. Authentication is turned on only in a run `with_users`,
/// because other runs have contenders and controllers, which do not log in.
pub(super) fn all(with_users: bool) -> Vec<Required> {
    let mut all: Vec<Required> = key_and_lease_calls().chain(user_calls()).map(Required::Usual).collect();
    if with_users {
        all.extend(login_calls().map(Required::Usual));
    }
    all.extend(unusual_calls());
    all.extend(downgrade_calls());
    all.extend([Required::RangeStream, Required::PhysicalCompaction, Required::Members(members::Task::List(true))]);
    all
}

pub(super) fn encoded(rpc: Rpc, request: &impl Message) -> (Rpc, Bytes) {
    (rpc, request.encode_to_vec().into())
}

fn served(rpc: Rpc, request: &impl Message) -> Required {
    Required::Encoded { rpc, request: request.encode_to_vec().into(), refusal: None }
}

fn refused(rpc: Rpc, request: &impl Message, refusal: impl Into<Status>) -> Required {
    Required::Encoded { rpc, request: request.encode_to_vec().into(), refusal: Some(refusal.into()) }
}

pub(super) fn op(op: Op) -> RequestKind {
    RequestKind::Task(Task::Op(op))
}

fn background(task: BackgroundTask) -> RequestKind {
    RequestKind::Task(Task::Background(task))
}

fn change(command: AuthCommand) -> RequestKind {
    background(BackgroundTask::Change(command))
}

fn add_user(name: &str, password: &str) -> RequestKind {
    change(AuthCommand::UserAdd { name: name.into(), password: Some(password.into()), no_password: false })
}

/// Calls on keys and leases, and the maintenance calls of operators. The probes have required Put and Range.
fn key_and_lease_calls() -> impl Iterator<Item = RequestKind> {
    [
        op(Op::DeleteRange(DeleteRangeRequest { range: KeyRange::Key(KEY.into()), prev_kv: true })),
        op(Op::Txn(TxnRequest { success: vec![RequestOp::Put(put(NAME.into()))], ..TxnRequest::default() })),
        op(Op::LeaseGrant { id: Some(LEASE), ttl: TTL_MAX }),
        RequestKind::KeepAlive(LEASE),
        RequestKind::TimeToLive(LEASE),
        background(BackgroundTask::Leases),
        op(Op::LeaseRevoke(LEASE)),
        background(BackgroundTask::Alarms),
        background(BackgroundTask::Disarm(NodeId(1))),
        background(BackgroundTask::HashKv(None)),
        background(BackgroundTask::Defragment),
    ]
    .into_iter()
}

/// Creates, changes and deletes a user and a role, while authentication is off.
fn user_calls() -> impl Iterator<Item = RequestKind> {
    let name = || NAME.to_owned();
    // The other runs grant only the known types. An unknown one is stored unchanged, as in etcd.
    let permission = Permission { allows: Allows::Unknown(7), key: KEY.into(), range_end: Blob::EMPTY };
    [
        add_user(NAME, PASSWORDS[0]),
        change(AuthCommand::UserChangePassword { name: name(), password: Some(PASSWORDS[1].into()) }),
        change(AuthCommand::RoleAdd(name())),
        change(AuthCommand::RoleGrantPermission { role: name(), permission: Some(permission) }),
        change(AuthCommand::UserGrantRole { name: name(), role: name() }),
        background(BackgroundTask::AuthStatus),
        background(BackgroundTask::UserGet(name())),
        background(BackgroundTask::UserList),
        background(BackgroundTask::RoleGet(name())),
        background(BackgroundTask::RoleList),
        change(AuthCommand::RoleRevokePermission { role: name(), key: KEY.into(), range_end: Blob::EMPTY }),
        change(AuthCommand::UserRevokeRole { name: name(), role: name() }),
        change(AuthCommand::RoleDelete(name())),
        change(AuthCommand::UserDelete(name())),
    ]
    .into_iter()
}

/// Turns authentication on, logs in, and turns it off.
fn login_calls() -> impl Iterator<Item = RequestKind> {
    [
        add_user(ROOT, ROOT_PASSWORD),
        change(AuthCommand::UserGrantRole { name: ROOT.into(), role: ROOT.into() }),
        change(AuthCommand::Enable),
        background(BackgroundTask::Login { name: ROOT.into(), password: ROOT_PASSWORD.into() }),
        background(BackgroundTask::UserGet(ROOT.into())),
        background(BackgroundTask::Leases),
        change(AuthCommand::Disable),
    ]
    .into_iter()
}

/// Requests that no other client sends. Most have a field with an unknown or invalid value.
fn unusual_calls() -> Vec<Required> {
    let range = || pb::RangeRequest { key: KEY.into(), ..Default::default() };
    let unsupported = |what: &str| Status::new(Code::Unimplemented, format!("RangeStream does not support {what}"));
    // Each known target without a value to compare with, an unknown target, and an unknown relation.
    let compare = |target| pb::Compare { key: KEY.into(), target, result: target, ..Default::default() };
    let compares = pb::TxnRequest { compare: (0..=5).map(compare).collect(), ..Default::default() };
    let unknown_compare = pb::TxnRequest { compare: vec![compare(9)], ..Default::default() };
    let empty_op = pb::TxnRequest { success: vec![pb::RequestOp::default()], ..Default::default() };
    let no_alarm = pb::AlarmRequest { action: pb::alarm_request::AlarmAction::Activate.into(), ..Default::default() };
    vec![
        served(Rpc::Hash, &pb::HashRequest {}),
        served(Rpc::LeaseTimeToLive, &pb::LeaseTimeToLiveRequest { id: LEASE.0, keys: false }),
        served(Rpc::Txn, &compares),
        served(Rpc::Txn, &unknown_compare),
        served(Rpc::Alarm, &no_alarm),
        refused(Rpc::Txn, &empty_op, Error::KeyNotFound),
        refused(Rpc::Range, &pb::RangeRequest { sort_order: 9, ..range() }, Error::InvalidSortOption),
        refused(Rpc::Range, &pb::RangeRequest { sort_target: 9, ..range() }, Error::InvalidSortOption),
        refused(Rpc::RangeStream, &pb::RangeRequest { sort_order: 2, ..range() }, unsupported("custom sort orders")),
        refused(
            Rpc::RangeStream,
            &pb::RangeRequest { min_mod_revision: 2, ..range() },
            unsupported("revision filters"),
        ),
        refused(Rpc::Compact, &pb::CompactionRequest { revision: i64::MAX, physical: true }, Error::FutureRevision),
        refused(Rpc::RoleAdd, &pb::AuthRoleAddRequest::default(), Error::RoleEmpty),
        refused(Rpc::MoveLeader, &pb::MoveLeaderRequest { target_id: 0xDEAD }, Error::BadLeaderTransferee),
    ]
}

/// Begins a downgrade and cancels it.
fn downgrade_calls() -> Vec<Required> {
    use DowngradeAction::{Cancel, Enable, Validate};
    let request = |action: DowngradeAction, version: &str| pb::DowngradeRequest {
        action: action.into(),
        version: version.into(),
    };
    vec![
        refused(Rpc::Downgrade, &request(Enable, "three"), Error::WrongDowngradeVersionFormat),
        refused(Rpc::Downgrade, &request(Enable, "3.0"), Error::InvalidDowngradeTargetVersion),
        served(Rpc::Downgrade, &request(Validate, DOWNGRADE_VERSION)),
        served(Rpc::Downgrade, &request(Enable, DOWNGRADE_VERSION)),
        Required::Status { is_downgrading: true },
        refused(Rpc::Downgrade, &request(Validate, DOWNGRADE_VERSION), Error::DowngradeInProcess),
        refused(Rpc::Downgrade, &request(Enable, DOWNGRADE_VERSION), Error::DowngradeInProcess),
        served(Rpc::Downgrade, &request(Cancel, "")),
        Required::Status { is_downgrading: false },
    ]
}
