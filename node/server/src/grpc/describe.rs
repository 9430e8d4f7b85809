//! Turns the requests of the v3 API into [`Record`]s. Only the fields that are named here can reach the audit log.
//!
//! A method that is not named is still recorded, and is audited if its row in the table of methods calls it a write.

use std::any::Any;

use quorate_api::authpb::Permission;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::quorate::overrides::v1::SetOverridesRequest;
use quorate_api::quorate::quota::v1::{RemoveQuotaRequest, SetQuotaRequest};
use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CommitRestoreRequest, PauseRestoreRequest,
};
use quorate_api::quorate::upgrade::v1::FinalizeRequest;
use quorate_core::quota::PREFIX_BYTES_MAX;
use quorate_core::request::KeyRange;
use quorate_member::client;
use quorate_member::rpc::Rpc;
use quorate_member::url::Url;

use crate::telemetry::activity::record::{Key, Kind, Op, Record, Txn, TxnOp};

/// Runs the arm whose type is that of `$request`, with `$it` bound to the request.
macro_rules! by_type {
    ($it:ident = $request:expr; $($type:ty => $arm:expr,)*) => {
        $(if let Some($it) = $request.downcast_ref::<$type>() {
            return $arm;
        })*
    };
}

/// Describes a call of `rpc` without its arguments.
pub(super) fn method(rpc: Rpc) -> Box<Record> {
    let kind = match rpc {
        Rpc::Authenticate | Rpc::Snapshot | Rpc::UserGet | Rpc::UserList | Rpc::RoleGet | Rpc::RoleList => {
            Kind::Sensitive
        }
        // Clients may repeat these calls as they repeat reads. The chunks in between change no data.
        Rpc::BeginRestore | Rpc::PauseRestore | Rpc::CommitRestore | Rpc::AbortRestore => Kind::Write,
        _ if rpc.row().kind == client::Kind::Write => Kind::Write,
        _ => Kind::Read,
    };
    Box::new(Record { method: rpc.path().rsplit('/').next().unwrap_or_default(), kind, ..Record::default() })
}

/// Describes a call of `rpc`.
pub(super) fn request(rpc: Rpc, request: &dyn Any) -> Box<Record> {
    let mut record = method(rpc);
    record.is_probe = request.downcast_ref() == Some(&client::probe_request());
    add_data(&mut record, request);
    if record.keys.is_empty() && record.txn.is_none() {
        add_cluster(&mut record, request);
        add_auth(&mut record, request);
    }
    record
}

/// Describes the keys that a stream reads.
pub(super) fn read(keys: &KeyRange) -> Key {
    match keys {
        KeyRange::Key(key) => Key::new(Op::Read, key, &[]),
        KeyRange::Bounded { start, end } => Key::new(Op::Read, start, end),
        KeyRange::From(start) => Key::new(Op::Read, start, &[0]),
    }
}

fn add_data(record: &mut Record, request: &dyn Any) {
    let lease = |id: i64| format!("{id:016x}");
    by_type! { it = request;
        pb::RangeRequest => record.keys.push(Key::new(Op::Read, &it.key, &it.range_end)),
        pb::PutRequest => record.keys.push(put(it)),
        pb::DeleteRangeRequest => record.keys.push(Key::new(Op::Delete, &it.key, &it.range_end)),
        pb::TxnRequest => if !record.txn.insert(txn(it)).can_write() {
            record.kind = Kind::Read;
        },
        pb::CompactionRequest => record.set("compact_revision", it.revision),
        pb::LeaseGrantRequest => record.set("ttl", it.ttl),
        pb::LeaseRevokeRequest => record.set("lease", lease(it.id)),
        pb::LeaseKeepAliveRequest => record.set("lease", lease(it.id)),
        pb::LeaseTimeToLiveRequest => record.set("lease", lease(it.id)),
    }
}

fn add_cluster(record: &mut Record, request: &dyn Any) {
    let member = |id: u64| format!("{id:x}");
    let prefix = |bytes: &[u8]| bytes[..bytes.len().min(PREFIX_BYTES_MAX)].escape_ascii().to_string();
    by_type! { it = request;
        pb::MemberAddRequest => {
            record.set("peer_urls", peer_urls(&it.peer_ur_ls));
            record.set("learner", it.is_learner);
        },
        pb::MemberUpdateRequest => {
            record.set("target", member(it.id));
            record.set("peer_urls", peer_urls(&it.peer_ur_ls));
        },
        pb::MemberRemoveRequest => record.set("target", member(it.id)),
        pb::MemberPromoteRequest => record.set("target", member(it.id)),
        pb::MoveLeaderRequest => record.set("target", member(it.target_id)),
        pb::AlarmRequest => if it.action == i32::from(AlarmAction::Get) {
            record.kind = Kind::Read;
        } else {
            record.set("action", it.action().as_str_name());
            record.set("alarm", it.alarm().as_str_name());
            record.set("target", member(it.member_id));
        },
        pb::DowngradeRequest => {
            record.set("action", it.action().as_str_name());
            record.set("version", &*it.version);
        },
        FinalizeRequest => record.set("level", it.level),
        BeginRestoreRequest => {
            record.set("restore", format!("{:x}", it.id));
            record.set("bytes", it.bytes);
        },
        CommitRestoreRequest => {
            record.set("restore", format!("{:x}", it.id));
            record.set("replaces_users", it.replaces_users);
        },
        PauseRestoreRequest => record.set("restore", format!("{:x}", it.id)),
        AbortRestoreRequest => record.set("restore", format!("{:x}", it.id)),
        SetOverridesRequest => {
            it.quota.iter().for_each(|quota| record.set("quota", format!("{quota:?}")));
            it.retention.iter().for_each(|retention| record.set("retention", format!("{retention:?}")));
        },
        SetQuotaRequest => {
            record.set("prefix", prefix(&it.prefix));
            record.set("each", it.each);
            record.set("limit_bytes", it.limit_bytes);
        },
        RemoveQuotaRequest => {
            record.set("prefix", prefix(&it.prefix));
            record.set("each", it.each);
        },
    }
}

fn add_auth(record: &mut Record, request: &dyn Any) {
    by_type! { it = request;
        pb::AuthenticateRequest => record.login = Some(it.name.clone()),
        pb::AuthUserAddRequest => record.set("user", &*it.name),
        pb::AuthUserGetRequest => record.set("user", &*it.name),
        pb::AuthUserDeleteRequest => record.set("user", &*it.name),
        pb::AuthUserChangePasswordRequest => record.set("user", &*it.name),
        pb::AuthUserGrantRoleRequest => {
            record.set("user", &*it.user);
            record.set("role", &*it.role);
        },
        pb::AuthUserRevokeRoleRequest => {
            record.set("user", &*it.name);
            record.set("role", &*it.role);
        },
        pb::AuthRoleAddRequest => record.set("role", &*it.name),
        pb::AuthRoleGetRequest => record.set("role", &*it.role),
        pb::AuthRoleDeleteRequest => record.set("role", &*it.role),
        pb::AuthRoleGrantPermissionRequest => {
            record.set("role", &*it.name);
            if let Some(permission @ Permission { key, range_end, .. }) = &it.perm {
                record.set("permission", permission.perm_type().as_str_name());
                record.keys.push(Key::new(Op::Permission, key, range_end));
            }
        },
        pb::AuthRoleRevokePermissionRequest => {
            record.set("role", &*it.role);
            record.keys.push(Key::new(Op::Permission, &it.key, &it.range_end));
        },
    }
}

fn put(put: &pb::PutRequest) -> Key {
    Key { lease: put.lease, ..Key::new(Op::Put, &put.key, &[]) }
}

fn txn(request: &pb::TxnRequest) -> Txn {
    let op = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestRange(it)) => TxnOp::Key(Key::new(Op::Read, &it.key, &it.range_end)),
        Some(Request::RequestPut(it)) => TxnOp::Key(put(it)),
        Some(Request::RequestDeleteRange(it)) => TxnOp::Key(Key::new(Op::Delete, &it.key, &it.range_end)),
        Some(Request::RequestTxn(it)) => TxnOp::Txn(txn(it)),
        None => TxnOp::Txn(Txn::default()),
    };
    Txn {
        compared: request.compare.iter().map(|it| Key::new(Op::Read, &it.key, &it.range_end)).collect(),
        success: request.success.iter().map(op).collect(),
        failure: request.failure.iter().map(op).collect(),
    }
}

/// Returns the valid URLs. An invalid one may contain a password.
fn peer_urls(urls: &[String]) -> Vec<String> {
    urls.iter().filter_map(|url| Some(url.parse::<Url>().ok()?.to_string())).collect()
}
