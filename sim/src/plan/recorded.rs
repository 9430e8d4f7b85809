//! Decodes the requests of a recorded script, because the oracles need their contents when they are replayed.

use bytes::Bytes;
use prost::Message;
use quorate_api::quorate::quota::v1::{RemoveQuotaRequest, SetQuotaRequest};
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_core::auth::{Allows, AuthCommand, Permission};
use quorate_core::{Blob, NodeId, Revision, quota};
use quorate_jepsen::history::Op;
use quorate_jepsen::wire;
use quorate_member::rpc::Rpc;
use quorate_member::service;

use crate::plan::workload::background_task::BackgroundTask;

/// The operation that [`super::wire::encode`] encoded as these bytes; `None` if it is no request that `encode` makes.
#[must_use]
pub(crate) fn operation(rpc: Rpc, bytes: &Bytes) -> Option<Op> {
    wire::operation(rpc.path(), bytes)
}

/// The task that [`BackgroundTask::encode`] encoded as these bytes; `None` if it is no request that `encode` makes.
#[must_use]
pub(crate) fn background_task(rpc: Rpc, bytes: &Bytes) -> Option<BackgroundTask> {
    let password = |text: String| (!text.is_empty()).then_some(text);
    Some(match rpc {
        Rpc::Authenticate => {
            let request: pb::AuthenticateRequest = read(bytes)?;
            BackgroundTask::Login { name: request.name, password: request.password }
        }
        Rpc::AuthStatus => BackgroundTask::AuthStatus,
        Rpc::AuthEnable => BackgroundTask::Change(AuthCommand::Enable),
        Rpc::AuthDisable => BackgroundTask::Change(AuthCommand::Disable),
        Rpc::UserAdd => {
            let pb::AuthUserAddRequest { name, password: text, options, .. } = read(bytes)?;
            let no_password = options.is_some_and(|options| options.no_password);
            BackgroundTask::Change(AuthCommand::UserAdd { name, password: password(text), no_password })
        }
        Rpc::UserDelete => {
            BackgroundTask::Change(AuthCommand::UserDelete(read::<pb::AuthUserDeleteRequest>(bytes)?.name))
        }
        Rpc::UserChangePassword => {
            let pb::AuthUserChangePasswordRequest { name, password: text, .. } = read(bytes)?;
            BackgroundTask::Change(AuthCommand::UserChangePassword { name, password: password(text) })
        }
        Rpc::UserGrantRole => {
            let pb::AuthUserGrantRoleRequest { user: name, role } = read(bytes)?;
            BackgroundTask::Change(AuthCommand::UserGrantRole { name, role })
        }
        Rpc::UserRevokeRole => {
            let pb::AuthUserRevokeRoleRequest { name, role } = read(bytes)?;
            BackgroundTask::Change(AuthCommand::UserRevokeRole { name, role })
        }
        Rpc::UserGet => BackgroundTask::UserGet(read::<pb::AuthUserGetRequest>(bytes)?.name),
        Rpc::UserList => BackgroundTask::UserList,
        Rpc::RoleAdd => BackgroundTask::Change(AuthCommand::RoleAdd(read::<pb::AuthRoleAddRequest>(bytes)?.name)),
        Rpc::RoleDelete => {
            BackgroundTask::Change(AuthCommand::RoleDelete(read::<pb::AuthRoleDeleteRequest>(bytes)?.role))
        }
        Rpc::RoleGrantPermission => {
            let pb::AuthRoleGrantPermissionRequest { name: role, perm } = read(bytes)?;
            BackgroundTask::Change(AuthCommand::RoleGrantPermission { role, permission: perm.map(permission) })
        }
        Rpc::RoleRevokePermission => {
            let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = read(bytes)?;
            BackgroundTask::Change(AuthCommand::RoleRevokePermission {
                role,
                key: Blob(key),
                range_end: Blob(range_end),
            })
        }
        Rpc::RoleGet => BackgroundTask::RoleGet(read::<pb::AuthRoleGetRequest>(bytes)?.role),
        Rpc::RoleList => BackgroundTask::RoleList,
        Rpc::Alarm => match read::<pb::AlarmRequest>(bytes)? {
            pb::AlarmRequest { action: 0, .. } => BackgroundTask::Alarms,
            pb::AlarmRequest { action: 1, member_id, alarm: 2 } => BackgroundTask::RaiseCorrupt(NodeId(member_id)),
            pb::AlarmRequest { action: 2, member_id, alarm: 1 } => BackgroundTask::Disarm(NodeId(member_id)),
            pb::AlarmRequest { action: 2, member_id, alarm: 2 } => BackgroundTask::ClearCorrupt(NodeId(member_id)),
            _ => return None,
        },
        Rpc::LeaseLeases => BackgroundTask::Leases,
        Rpc::HashKv => {
            let revision = read::<pb::HashKvRequest>(bytes)?.revision;
            BackgroundTask::HashKv((revision != 0).then_some(Revision(revision)))
        }
        Rpc::Defragment => BackgroundTask::Defragment,
        Rpc::SetQuota => {
            let SetQuotaRequest { prefix, each, limit_bytes } = read(bytes)?;
            let scope = quota::Scope { prefix: prefix.into(), each };
            BackgroundTask::Quota(quota::Command::Set(quota::Rule { scope, limit_bytes }))
        }
        Rpc::RemoveQuota => {
            let RemoveQuotaRequest { prefix, each } = read(bytes)?;
            BackgroundTask::Quota(quota::Command::Remove(quota::Scope { prefix: prefix.into(), each }))
        }
        Rpc::ListQuotas => BackgroundTask::Quotas,
        Rpc::SetOverrides => BackgroundTask::Override(service::overrides::command(read(bytes)?).ok()?),
        _ => return None,
    })
}

fn permission(permission: authpb::Permission) -> Permission {
    let allows = match permission.perm_type {
        0 => Allows::Read,
        1 => Allows::Write,
        2 => Allows::ReadWrite,
        other => Allows::Unknown(other),
    };
    Permission { allows, key: Blob(permission.key), range_end: Blob(permission.range_end) }
}

fn read<M: Message + Default>(bytes: &Bytes) -> Option<M> {
    M::decode(bytes.clone()).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_core::{LeaseId, Ttl};

    use super::*;
    use crate::plan::swarm::policies::Policies;
    use crate::plan::swarm::{Setup, Stream, stream};
    use crate::plan::workload::operator::{Operator, Task};
    use crate::plan::workload::{Generator, Known};

    #[test]
    fn every_operation_survives_being_encoded_and_decoded() {
        let mut generator = Generator::new(stream(1, Stream::Workload, 0), 0, 5, Setup::draw(0, None).mix);
        let known = Known { revision: Revision(40), compacted: Revision(3), lease: Some(LeaseId(7)) };
        let leases = [
            Op::LeaseGrant { id: None, ttl: Ttl(3) },
            Op::LeaseGrant { id: Some(LeaseId(9)), ttl: Ttl(3) },
            Op::LeaseRevoke(LeaseId(9)),
        ];
        let drawn: Vec<Op> = (0..2_000).map(|_| generator.operation(known)).collect();
        for op in drawn.into_iter().chain(leases) {
            let (rpc, bytes) = crate::plan::wire::encode(&op);
            assert_eq!(operation(rpc, &bytes), Some(op));
        }
    }

    #[test]
    fn every_background_task_survives_being_encoded_and_decoded() {
        let policies =
            Policies { auth: true, quota_bytes: Some(1), prefix_quotas: true, ..Setup::draw(1, None).policies };
        let mut operator = Operator::new(stream(1, Stream::Operator, 0), policies, 5);
        let mut methods = BTreeSet::new();
        for n in 0..5_000 {
            operator.alarms = if n % 10 == 0 { vec![NodeId(3)] } else { Vec::new() };
            let Task::Background(expected) = operator.step(Revision(40), 3) else { continue };
            if let BackgroundTask::Change(command) = &expected {
                operator.changed(command, Ok(()));
            }
            let (rpc, bytes) = expected.encode();
            methods.insert(format!("{rpc:?}"));
            assert_eq!(background_task(rpc, &bytes), Some(expected));
        }
        assert!(methods.len() >= 21, "{methods:?}");
    }
}
