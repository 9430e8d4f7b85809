//! Requests that are not about keys: logins, users and roles, alarms, quotas, lists of leases, hashes, defragmentation.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::quorate::quota::v1::{ListQuotasRequest, RemoveQuotaRequest, SetQuotaRequest};
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_core::auth::{Allows, AuthCommand, Permission};
use quorate_core::command::Command;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::{LeaseId, NodeId, Revision, overrides, quota};
use quorate_member::rpc::Rpc;
use quorate_member::service;

use crate::plan::wire;

/// A request that is not about keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackgroundTask {
    /// Opens an auth session.
    Login {
        /// The user.
        name: String,
        /// The password; it may be wrong.
        password: String,
    },
    /// Changes users or roles. Passwords are in plain text.
    Change(AuthCommand),
    /// Asks whether authentication is on.
    AuthStatus,
    /// Asks for the roles of a user.
    UserGet(String),
    /// Asks for the permissions of a role.
    RoleGet(String),
    /// Asks for all users.
    UserList,
    /// Asks for all roles.
    RoleList,
    /// Asks for the active alarms.
    Alarms,
    /// Clears the NOSPACE alarm of a member.
    Disarm(NodeId),
    /// Raises the CORRUPT alarm for a member.
    RaiseCorrupt(NodeId),
    /// Clears the CORRUPT alarm of a member.
    ClearCorrupt(NodeId),
    /// Asks for all leases.
    Leases,
    /// Asks for a hash of the key history, up to this revision or (`None`) the newest one.
    HashKv(Option<Revision>),
    /// Defragments the storage.
    Defragment,
    /// Sets or removes a prefix quota.
    Quota(quota::Command),
    /// Asks for all prefix quotas.
    Quotas,
    /// Overrides the quota or the retention, or returns to the flags.
    Override(overrides::Command),
}

impl BackgroundTask {
    /// Returns the request as text, as close as possible to a command line of etcdctl.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Login { name, .. } => format!("login as {name}"),
            Self::Change(AuthCommand::Enable) => "auth enable".into(),
            Self::Change(AuthCommand::Disable) => "auth disable".into(),
            Self::Change(AuthCommand::UserAdd { name, .. }) => format!("user add {name}"),
            Self::Change(AuthCommand::UserDelete(name)) => format!("user delete {name}"),
            Self::Change(AuthCommand::UserChangePassword { name, .. }) => format!("user passwd {name}"),
            Self::Change(AuthCommand::UserGrantRole { name, role }) => format!("user grant-role {name} {role}"),
            Self::Change(AuthCommand::UserRevokeRole { name, role }) => format!("user revoke-role {name} {role}"),
            Self::Change(AuthCommand::RoleAdd(role)) => format!("role add {role}"),
            Self::Change(AuthCommand::RoleDelete(role)) => format!("role delete {role}"),
            Self::Change(AuthCommand::RoleGrantPermission { role, permission: None }) => {
                format!("role grant-permission {role}")
            }
            Self::Change(AuthCommand::RoleGrantPermission { role, permission: Some(it) }) => {
                let kind = format!("{:?}", it.allows).to_lowercase();
                format!("role grant-permission {role} {kind} {:?} {:?}", it.key, it.range_end)
            }
            Self::Change(AuthCommand::RoleRevokePermission { role, key, range_end }) => {
                format!("role revoke-permission {role} {key:?} {range_end:?}")
            }
            Self::Change(AuthCommand::OpenSession { name, .. }) => format!("open a session for {name}"),
            Self::AuthStatus => "auth status".into(),
            Self::UserGet(name) => format!("user get {name}"),
            Self::RoleGet(role) => format!("role get {role}"),
            Self::UserList => "user list".into(),
            Self::RoleList => "role list".into(),
            Self::Alarms => "alarm list".into(),
            Self::Disarm(id) => format!("alarm disarm NOSPACE of ID {id}"),
            Self::RaiseCorrupt(id) => format!("alarm raise CORRUPT for ID {id}"),
            Self::ClearCorrupt(id) => format!("alarm disarm CORRUPT of ID {id}"),
            Self::Leases => "lease list".into(),
            Self::HashKv(None) => "endpoint hashkv".into(),
            Self::HashKv(Some(revision)) => format!("endpoint hashkv rev={revision}"),
            Self::Defragment => "defrag".into(),
            Self::Quota(quota::Command::Set(rule)) => {
                format!("quota set {} {}", describe_scope(&rule.scope), rule.limit_bytes)
            }
            Self::Quota(quota::Command::Remove(scope)) => format!("quota remove {}", describe_scope(scope)),
            Self::Quotas => "quota list".into(),
            Self::Override(command) => format!("config: quota {:?}, retention {:?}", command.quota, command.retention),
        }
    }

    /// The method and the encoded request.
    ///
    /// # Panics
    /// For [`AuthCommand::OpenSession`], which only members create.
    #[must_use]
    pub(crate) fn encode(&self) -> (Rpc, Bytes) {
        let (rpc, bytes) = match self {
            Self::Login { name, password } => {
                let request = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
                (Rpc::Authenticate, request.encode_to_vec())
            }
            Self::Change(command) => change(command),
            Self::AuthStatus => (Rpc::AuthStatus, pb::AuthStatusRequest {}.encode_to_vec()),
            Self::UserGet(name) => (Rpc::UserGet, pb::AuthUserGetRequest { name: name.clone() }.encode_to_vec()),
            Self::RoleGet(role) => (Rpc::RoleGet, pb::AuthRoleGetRequest { role: role.clone() }.encode_to_vec()),
            Self::UserList => (Rpc::UserList, pb::AuthUserListRequest {}.encode_to_vec()),
            Self::RoleList => (Rpc::RoleList, pb::AuthRoleListRequest {}.encode_to_vec()),
            Self::Alarms => (Rpc::Alarm, alarm(pb::alarm_request::AlarmAction::Get, 0, pb::AlarmType::None)),
            Self::Disarm(member) => {
                (Rpc::Alarm, alarm(pb::alarm_request::AlarmAction::Deactivate, member.0, pb::AlarmType::Nospace))
            }
            Self::RaiseCorrupt(member) => {
                (Rpc::Alarm, alarm(pb::alarm_request::AlarmAction::Activate, member.0, pb::AlarmType::Corrupt))
            }
            Self::ClearCorrupt(member) => {
                (Rpc::Alarm, alarm(pb::alarm_request::AlarmAction::Deactivate, member.0, pb::AlarmType::Corrupt))
            }
            Self::Leases => (Rpc::LeaseLeases, pb::LeaseLeasesRequest {}.encode_to_vec()),
            Self::HashKv(revision) => {
                let revision = revision.map_or(0, |revision| revision.0);
                (Rpc::HashKv, pb::HashKvRequest { revision }.encode_to_vec())
            }
            Self::Defragment => (Rpc::Defragment, pb::DefragmentRequest {}.encode_to_vec()),
            Self::Quota(command) => change_quota(command.clone()),
            Self::Quotas => (Rpc::ListQuotas, ListQuotasRequest {}.encode_to_vec()),
            Self::Override(command) => (Rpc::SetOverrides, service::overrides::request(*command, true).encode_to_vec()),
        };
        (rpc, bytes.into())
    }

    /// The command that it proposes, if it raises or clears an alarm.
    #[must_use]
    pub(crate) fn alarm_command(&self) -> Option<Command> {
        match *self {
            Self::Disarm(member) => Some(Command::ClearAlarm(Alarm { kind: AlarmKind::NoSpace, member })),
            Self::RaiseCorrupt(member) => Some(Command::RaiseAlarm(Alarm { kind: AlarmKind::Corrupt, member })),
            Self::ClearCorrupt(member) => Some(Command::ClearAlarm(Alarm { kind: AlarmKind::Corrupt, member })),
            _ => None,
        }
    }
}

fn describe_scope(quota::Scope { prefix, each }: &quota::Scope) -> String {
    format!("{}{}", if *each { "--each " } else { "" }, prefix.escape_ascii())
}

fn change_quota(command: quota::Command) -> (Rpc, Vec<u8>) {
    match command {
        quota::Command::Set(quota::Rule { scope: quota::Scope { prefix, each }, limit_bytes }) => {
            (Rpc::SetQuota, SetQuotaRequest { prefix: prefix.into(), each, limit_bytes }.encode_to_vec())
        }
        quota::Command::Remove(quota::Scope { prefix, each }) => {
            (Rpc::RemoveQuota, RemoveQuotaRequest { prefix: prefix.into(), each }.encode_to_vec())
        }
    }
}

fn alarm(action: pb::alarm_request::AlarmAction, member_id: u64, alarm: pb::AlarmType) -> Vec<u8> {
    pb::AlarmRequest { action: action.into(), member_id, alarm: alarm.into() }.encode_to_vec()
}

fn change(command: &AuthCommand) -> (Rpc, Vec<u8>) {
    let plain = |password: &Option<String>| password.clone().unwrap_or_default();
    match command.clone() {
        AuthCommand::Enable => (Rpc::AuthEnable, pb::AuthEnableRequest {}.encode_to_vec()),
        AuthCommand::Disable => (Rpc::AuthDisable, pb::AuthDisableRequest {}.encode_to_vec()),
        AuthCommand::UserAdd { name, password, no_password } => {
            let options = Some(authpb::UserAddOptions { no_password });
            let password = plain(&password);
            let request = pb::AuthUserAddRequest { name, password, options, ..Default::default() };
            (Rpc::UserAdd, request.encode_to_vec())
        }
        AuthCommand::UserDelete(name) => (Rpc::UserDelete, pb::AuthUserDeleteRequest { name }.encode_to_vec()),
        AuthCommand::UserChangePassword { name, password } => {
            let password = plain(&password);
            let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            (Rpc::UserChangePassword, request.encode_to_vec())
        }
        AuthCommand::UserGrantRole { name, role } => {
            (Rpc::UserGrantRole, pb::AuthUserGrantRoleRequest { user: name, role }.encode_to_vec())
        }
        AuthCommand::UserRevokeRole { name, role } => {
            (Rpc::UserRevokeRole, pb::AuthUserRevokeRoleRequest { name, role }.encode_to_vec())
        }
        AuthCommand::RoleAdd(name) => (Rpc::RoleAdd, pb::AuthRoleAddRequest { name }.encode_to_vec()),
        AuthCommand::RoleDelete(role) => (Rpc::RoleDelete, pb::AuthRoleDeleteRequest { role }.encode_to_vec()),
        AuthCommand::RoleGrantPermission { role, permission } => {
            let perm = permission.as_ref().map(wire_permission);
            (Rpc::RoleGrantPermission, pb::AuthRoleGrantPermissionRequest { name: role, perm }.encode_to_vec())
        }
        AuthCommand::RoleRevokePermission { role, key, range_end } => {
            let request = pb::AuthRoleRevokePermissionRequest { role, key: key.0, range_end: range_end.0 };
            (Rpc::RoleRevokePermission, request.encode_to_vec())
        }
        AuthCommand::OpenSession { .. } => unreachable!("members open sessions"),
    }
}

/// The leases in the answer to [`BackgroundTask::Leases`].
#[must_use]
pub(crate) fn listed(bytes: &Bytes) -> Vec<LeaseId> {
    let reply: pb::LeaseLeasesResponse = wire::message(bytes.clone());
    reply.leases.iter().map(|lease| LeaseId(lease.id)).collect()
}

/// The members with an alarm of this type, in the answer to a request about alarms.
#[must_use]
pub(crate) fn alarmed(bytes: &Bytes, kind: pb::AlarmType) -> Vec<NodeId> {
    let reply: pb::AlarmResponse = wire::message(bytes.clone());
    reply.alarms.iter().filter(|alarm| alarm.alarm() == kind).map(|alarm| NodeId(alarm.member_id)).collect()
}

/// A permission as the protobuf API has it.
#[must_use]
pub(crate) fn wire_permission(permission: &Permission) -> authpb::Permission {
    let perm_type = match permission.allows {
        Allows::Read => 0,
        Allows::Write => 1,
        Allows::ReadWrite => 2,
        Allows::Unknown(number) => number,
    };
    authpb::Permission { perm_type, key: permission.key.0.clone(), range_end: permission.range_end.0.clone() }
}
