//! Converts logins and changes to users and roles to etcd's requests.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_core::auth::{Allows, AuthCommand, Permission};

use crate::etcd_dir::replicated::{Authenticate, NoEffect, Replicated};
use crate::peer::Version;

/// The longest key of bbolt. etcd exits if it cannot store a user or a role under its name.
const NAME_BYTES_MAX: usize = 32_768;

/// Whether etcd applies `command` as the store does.
///
/// A command whose password is not hashed yet counts as unsupported, because etcd would store an empty hash.
pub(super) fn is_supported(command: &AuthCommand, version: Version) -> bool {
    let is_hash = |password: &Option<String>| password.as_ref().is_some_and(|hash| !hash.is_empty());
    match command {
        AuthCommand::UserAdd { name, password, no_password } => {
            name.len() <= NAME_BYTES_MAX && (*no_password || is_hash(password))
        }
        AuthCommand::UserChangePassword { password, .. } => is_hash(password),
        AuthCommand::RoleAdd(name) => name.len() <= NAME_BYTES_MAX,
        // Early patch releases do not refuse a missing or invalid permission.
        AuthCommand::RoleGrantPermission { permission, .. } => {
            permission.as_ref().is_some_and(Permission::is_valid) || Some(version) >= version.first_for_voters()
        }
        // etcd accepts only a token that has exactly one dot.
        AuthCommand::OpenSession { revision, secret, .. } => {
            revision.0 != 0 && !secret.is_empty() && !secret.contains('.')
        }
        AuthCommand::Enable
        | AuthCommand::Disable
        | AuthCommand::UserDelete(_)
        | AuthCommand::UserGrantRole { .. }
        | AuthCommand::UserRevokeRole { .. }
        | AuthCommand::RoleDelete(_)
        | AuthCommand::RoleRevokePermission { .. } => true,
    }
}

/// Sets the field of `request` that stands for `command`.
pub(super) fn set(request: &mut Replicated, command: AuthCommand) {
    let base64 = |hash: Option<String>| BASE64_STANDARD.encode(hash.unwrap_or_default());
    match command {
        AuthCommand::Enable => request.auth_enable = Some(NoEffect {}),
        AuthCommand::Disable => request.auth_disable = Some(NoEffect {}),
        AuthCommand::UserAdd { name, password, no_password } => {
            let (options, hashed_password) = (Some(authpb::UserAddOptions { no_password }), base64(password));
            request.user_add = Some(pb::AuthUserAddRequest { name, password: String::new(), options, hashed_password });
        }
        AuthCommand::UserDelete(name) => request.user_delete = Some(pb::AuthUserDeleteRequest { name }),
        AuthCommand::UserChangePassword { name, password } => {
            let hashed_password = base64(password);
            request.user_change_password =
                Some(pb::AuthUserChangePasswordRequest { name, password: String::new(), hashed_password });
        }
        AuthCommand::UserGrantRole { name, role } => {
            request.user_grant_role = Some(pb::AuthUserGrantRoleRequest { user: name, role });
        }
        AuthCommand::UserRevokeRole { name, role } => {
            request.user_revoke_role = Some(pb::AuthUserRevokeRoleRequest { name, role });
        }
        AuthCommand::RoleAdd(name) => request.role_add = Some(pb::AuthRoleAddRequest { name }),
        AuthCommand::RoleDelete(role) => request.role_delete = Some(pb::AuthRoleDeleteRequest { role }),
        AuthCommand::RoleGrantPermission { role, permission: granted } => {
            request.role_grant = Some(pb::AuthRoleGrantPermissionRequest { name: role, perm: granted.map(permission) });
        }
        AuthCommand::RoleRevokePermission { role, key, range_end } => {
            request.role_revoke =
                Some(pb::AuthRoleRevokePermissionRequest { role, key: key.0, range_end: range_end.0 });
        }
        AuthCommand::OpenSession { name, secret, .. } => {
            request.authenticate = Some(Authenticate { name, simple_token: secret });
        }
    }
}

fn permission(Permission { allows, key, range_end }: Permission) -> authpb::Permission {
    use authpb::permission::Type;
    let perm_type = match allows {
        Allows::Read => Type::Read.into(),
        Allows::Write => Type::Write.into(),
        Allows::ReadWrite => Type::Readwrite.into(),
        Allows::Unknown(number) => number,
    };
    authpb::Permission { perm_type, key: key.0, range_end: range_end.0 }
}
