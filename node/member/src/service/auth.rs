//! Users, roles and permissions. (etcd: service Auth)
//!
//! The code that drives a call hashes the password in its request (see [`Method::password`]). Only the hash is
//! replicated, so the password does not count towards the request size. `Authenticate` is in [`super::authenticate`].

use std::mem::take;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Blob;
use quorate_core::auth::{AuthCommand, local_hash};
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::V3;
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::{Allowance, Need};

use super::reply_size::{ITEM_BYTES, take_names};
use super::{Access, Method, ServerState, mismatch};
use crate::status::Status;
use crate::wire::{request, response};

/// Implements a method that consists of one command and whose reply has only a header.
macro_rules! command_method {
    ($request:ident => $reply:ident, $path:literal, |$it:ident| $command:expr) => {
        impl Method for pb::$request {
            type Reply = pb::$reply;
            type Context = ();
            const PATH: &'static str = concat!("/etcdserverpb.Auth/", $path);

            fn access((): &()) -> Access<'_> {
                Access::Command
            }

            fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
                request::check_size(self.encoded_len(), state.settings.limits)?;
                let $it = self;
                Ok((Some(Request::Command(Command::Auth($command).into())), ()))
            }

            fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::$reply, Status> {
                expect_done(answer.as_ref());
                Ok(pb::$reply { header: Some(state.header_now()) })
            }
        }
    };
}

command_method!(AuthEnableRequest => AuthEnableResponse, "AuthEnable", |_it| AuthCommand::Enable);
command_method!(AuthDisableRequest => AuthDisableResponse, "AuthDisable", |_it| AuthCommand::Disable);
command_method!(AuthUserDeleteRequest => AuthUserDeleteResponse, "UserDelete", |it| AuthCommand::UserDelete(it.name));
command_method!(AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, "UserGrantRole", |it| {
    AuthCommand::UserGrantRole { name: it.user, role: it.role }
});
command_method!(AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, "UserRevokeRole", |it| {
    AuthCommand::UserRevokeRole { name: it.name, role: it.role }
});
command_method!(AuthRoleAddRequest => AuthRoleAddResponse, "RoleAdd", |it| AuthCommand::RoleAdd(it.name));
command_method!(AuthRoleDeleteRequest => AuthRoleDeleteResponse, "RoleDelete", |it| AuthCommand::RoleDelete(it.role));
command_method!(AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, "RoleGrantPermission", |it| {
    AuthCommand::RoleGrantPermission { role: it.name, permission: it.perm.map(request::permission) }
});
command_method!(AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, "RoleRevokePermission", |it| {
    AuthCommand::RoleRevokePermission { role: it.role, key: Blob(it.key), range_end: Blob(it.range_end) }
});

/// A command without a result.
fn expect_done(answer: Option<&Response>) {
    if !matches!(answer, Some(Response::Outcome(V3(Outcome::Done)))) {
        mismatch(answer);
    }
}

impl Method for pb::AuthUserAddRequest {
    type Reply = pb::AuthUserAddResponse;
    /// The password to hash, unless the user shall have none or the command already has the client's own hash.
    type Context = Option<String>;
    const PATH: &'static str = "/etcdserverpb.Auth/UserAdd";

    fn access(_: &Self::Context) -> Access<'_> {
        Access::Command
    }

    fn password(password: &Self::Context) -> Option<&str> {
        password.as_deref()
    }

    fn begin(mut self, state: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        let password = take(&mut self.password);
        request::check_size(self.encoded_len(), state.settings.limits)?;
        // Differs from etcd, which ignores `hashedPassword` and hashes the empty password.
        let hash = if password.is_empty() { supplied_hash(&self.hashed_password) } else { None };
        let no_password = self.options.is_some_and(|options| options.no_password);
        let command = AuthCommand::UserAdd { name: self.name, password: hash.filter(|_| !no_password), no_password };
        let needs_hash = !no_password && !password.is_empty();
        Ok((Some(Request::Command(Command::Auth(command).into())), needs_hash.then_some(password)))
    }

    fn finish(
        _: Self::Context,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::AuthUserAddResponse, Status> {
        expect_done(answer.as_ref());
        Ok(pb::AuthUserAddResponse { header: Some(state.header_now()) })
    }
}

/// Returns the hash to store for a client's `hashedPassword`, in a form that a backup preserves. Returns `None` if the
/// field is not base64, and the store then refuses the change with etcd's error.
fn supplied_hash(encoded: &str) -> Option<String> {
    /// Matches no password. etcd stores an empty hash, which a backup cannot tell from a missing one.
    const LOCKED: &str = "*";
    request::password_hash(encoded).map(|hash| if hash.is_empty() { LOCKED.into() } else { local_hash::unmark(&hash) })
}

impl Method for pb::AuthUserChangePasswordRequest {
    type Reply = pb::AuthUserChangePasswordResponse;
    /// The password to hash. If it is empty, the command already has the client's own hash.
    type Context = String;
    const PATH: &'static str = "/etcdserverpb.Auth/UserChangePassword";

    fn access(_: &String) -> Access<'_> {
        Access::Command
    }

    fn password(password: &String) -> Option<&str> {
        (!password.is_empty()).then_some(password)
    }

    fn begin(mut self, state: &ServerState<'_>) -> Result<(Option<Request>, String), Status> {
        let password = take(&mut self.password);
        request::check_size(self.encoded_len(), state.settings.limits)?;
        let hash = if password.is_empty() { supplied_hash(&self.hashed_password) } else { None };
        let command = AuthCommand::UserChangePassword { name: self.name, password: hash };
        Ok((Some(Request::Command(Command::Auth(command).into())), password))
    }

    fn finish(
        _: String,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::AuthUserChangePasswordResponse, Status> {
        expect_done(answer.as_ref());
        Ok(pb::AuthUserChangePasswordResponse { header: Some(state.header_now()) })
    }
}

impl Method for pb::AuthStatusRequest {
    type Reply = pb::AuthStatusResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Auth/AuthStatus";
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access((): &()) -> Access<'_> {
        Access::State(Need::Nothing)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::ReadIndex), ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::AuthStatusResponse, Status> {
        let auth = state.view.auth();
        let (enabled, auth_revision) = (auth.is_enabled(), auth.revision().0);
        Ok(pb::AuthStatusResponse { header: Some(state.header_now()), enabled, auth_revision })
    }
}

impl Method for pb::AuthUserGetRequest {
    type Reply = pb::AuthUserGetResponse;
    /// The user.
    type Context = String;
    const PATH: &'static str = "/etcdserverpb.Auth/UserGet";

    fn access(name: &String) -> Access<'_> {
        Access::State(Need::User(name))
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, String), Status> {
        Ok((Some(Request::ReadIndex), self.name))
    }

    fn reply_within(
        name: &String,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        take_names(state.view.auth().user(name).into_iter().flat_map(|user| &user.roles), allowance);
        Ok(None)
    }

    fn finish(name: String, _: Option<Response>, state: &ServerState<'_>) -> Result<pb::AuthUserGetResponse, Status> {
        let user = state.view.auth().user(&name).ok_or(Error::UserNotFound)?;
        let roles = user.roles.iter().cloned().collect();
        Ok(pb::AuthUserGetResponse { header: Some(state.header_now()), roles })
    }
}

impl Method for pb::AuthUserListRequest {
    type Reply = pb::AuthUserListResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Auth/UserList";

    fn access((): &()) -> Access<'_> {
        Access::State(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::ReadIndex), ()))
    }

    fn reply_within(
        (): &(),
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        take_names(state.view.auth().users(), allowance);
        Ok(None)
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::AuthUserListResponse, Status> {
        let users = state.view.auth().users().map(str::to_owned).collect();
        Ok(pb::AuthUserListResponse { header: Some(state.header_now()), users })
    }
}

impl Method for pb::AuthRoleGetRequest {
    type Reply = pb::AuthRoleGetResponse;
    /// The role.
    type Context = String;
    const PATH: &'static str = "/etcdserverpb.Auth/RoleGet";

    fn access(name: &String) -> Access<'_> {
        Access::State(Need::Role(name))
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, String), Status> {
        Ok((Some(Request::ReadIndex), self.role))
    }

    fn reply_within(
        name: &String,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        // The size of a role is known only once its permissions are collected.
        if allowance.block() {
            let permissions = state.view.auth().role(name).into_iter().flatten();
            allowance.take_each(permissions.map(|it| ITEM_BYTES + (it.key.len() + it.range_end.len()) as u64));
        }
        Ok(None)
    }

    fn finish(name: String, _: Option<Response>, state: &ServerState<'_>) -> Result<pb::AuthRoleGetResponse, Status> {
        let role = state.view.auth().role(&name).ok_or(Error::RoleNotFound)?;
        let perm = role.into_iter().map(response::permission).collect();
        Ok(pb::AuthRoleGetResponse { header: Some(state.header_now()), perm })
    }
}

impl Method for pb::AuthRoleListRequest {
    type Reply = pb::AuthRoleListResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Auth/RoleList";

    fn access((): &()) -> Access<'_> {
        Access::State(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::ReadIndex), ()))
    }

    fn reply_within(
        (): &(),
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        take_names(state.view.auth().roles(), allowance);
        Ok(None)
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::AuthRoleListResponse, Status> {
        let roles = state.view.auth().roles().map(str::to_owned).collect();
        Ok(pb::AuthRoleListResponse { header: Some(state.header_now()), roles })
    }
}
