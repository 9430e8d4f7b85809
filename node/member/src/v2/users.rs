//! Requests for `/v2/auth`.

use quorate_core::v2::{Auth, AuthChange, AuthError, AuthRecord, Permissions};
use serde::{Deserialize, Serialize};

use super::{Reply, json};

/// A request that reads users or roles.
#[derive(Clone, Debug)]
pub(super) enum Query {
    Enabled,
    Users,
    User(String),
    Roles,
    Role(String),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Patterns {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Allowed {
    kv: Patterns,
}

impl From<Allowed> for Permissions {
    fn from(Allowed { kv: Patterns { read, write } }: Allowed) -> Self {
        Self { read, write }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Role {
    role: String,
    permissions: Allowed,
    #[serde(skip_serializing)]
    grant: Option<Allowed>,
    #[serde(skip_serializing)]
    revoke: Option<Allowed>,
}

impl Role {
    fn new(name: &str, Permissions { read, write }: Permissions) -> Self {
        Self { role: name.to_owned(), permissions: Allowed { kv: Patterns { read, write } }, ..Self::default() }
    }
}

/// A user in the body of a PUT and of its reply.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct User {
    user: String,
    #[serde(skip_serializing)]
    password: String,
    roles: Option<Vec<String>>,
    #[serde(skip_serializing)]
    grant: Vec<String>,
    #[serde(skip_serializing)]
    revoke: Vec<String>,
}

/// A user in the reply to a GET.
#[derive(Serialize)]
struct UserWithRoles<'a> {
    user: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

impl Query {
    pub(super) fn reply(&self, auth: &Auth) -> Reply {
        let role = |name: &str| auth.role(name).map(|permissions| Role::new(name, permissions));
        let roles_of = |name: &str| auth.user(name).map(|user| user.roles.unwrap_or_default());
        let list = |name: &str, json: String| Reply::json(200, format!("{{\"{name}\":{json}}}\n"));
        let reply = match self {
            Self::Enabled => Ok(list("enabled", auth.is_enabled().to_string())),
            Self::Role(name) => role(name).map(|role| Reply::line(200, &role)),
            Self::Roles => {
                Ok(list("roles", json::encode(&auth.roles().into_iter().flat_map(role).collect::<Vec<_>>())))
            }
            // As in etcd, a role that does not exist is an error for one user, and is left out in the list.
            Self::User(user) => roles_of(user)
                .and_then(|names| names.iter().map(|name| role(name)).collect())
                .map(|roles| Reply::line(200, &UserWithRoles { user, roles })),
            Self::Users => {
                let roles = |user| roles_of(user).into_iter().flatten().flat_map(|name| role(&name)).collect();
                let users: Vec<_> = auth.users().map(|user| UserWithRoles { user, roles: roles(user) }).collect();
                Ok(list("users", json::encode(&Some(users).filter(|users| !users.is_empty()))))
            }
        };
        reply.unwrap_or_else(|error| failed(&error))
    }
}

const INVALID_JSON: &str = "Invalid JSON in request body.";

/// Parses a PUT of the user `name`. The change has the password itself, which must be replaced by its hash.
pub(super) fn put_user(name: &str, body: &[u8]) -> Result<AuthChange, &'static str> {
    let User { user, password, roles, grant, revoke } = json::decode(body).map_err(|_| INVALID_JSON)?;
    if user != name {
        return Err("User JSON name does not match the name in the URL");
    }
    if roles.iter().flatten().next().is_some() && !(grant.is_empty() && revoke.is_empty()) {
        return Err("User JSON contains both roles and grant/revoke");
    }
    Ok(AuthChange::PutUser { name: user, password: Some(password).filter(|it| !it.is_empty()), roles, grant, revoke })
}

/// Parses a PUT of the role `name`.
pub(super) fn put_role(name: &str, body: &[u8]) -> Result<AuthChange, &'static str> {
    let Role { role, permissions, grant, revoke } = json::decode(body).map_err(|_| INVALID_JSON)?;
    if role != name {
        return Err("Role JSON name does not match the name in the URL");
    }
    let (permissions, grant, revoke) = (permissions.into(), grant.map(Into::into), revoke.map(Into::into));
    if grant.iter().chain(&revoke).all(Permissions::is_empty) {
        return Ok(AuthChange::CreateRole(role, permissions));
    }
    if !permissions.is_empty() {
        return Err("Role JSON contains both permissions and grant/revoke");
    }
    Ok(AuthChange::UpdateRole { name: role, grant, revoke })
}

/// Returns the reply for the result of a change.
pub(super) fn changed(result: Result<(AuthRecord, bool), AuthError>) -> Reply {
    let status = if matches!(result, Ok((_, true))) { 201 } else { 200 };
    match result.map(|(record, _)| record) {
        Ok(AuthRecord::User(user, Some(it))) => Reply::line(status, &User { user, roles: it.roles, ..User::default() }),
        Ok(AuthRecord::Role(name, Some(permissions))) => Reply::line(status, &Role::new(&name, permissions)),
        Ok(_) => Reply::json(status, String::new()),
        Err(error) => failed(&error),
    }
}

fn failed(error: &AuthError) -> Reply {
    use AuthError as E;
    let status = match error {
        E::EmptyPassword(_) | E::UserUnchanged | E::RoleUnchanged | E::TooLarge => 400,
        E::RootUserIsNeeded | E::RootRoleIsFixed => 403,
        E::UserNotFound(_) | E::NoUserToDelete(_) | E::RoleNotFound(_) | E::NoRoleToDelete(_) => 404,
        E::AlreadyEnabled | E::AlreadyDisabled | E::NoRootUser | E::UserExists(_) | E::RoleExists(_) => 409,
        E::RoleGranted { .. } | E::RoleNotGranted { .. } | E::ReadGranted(_) | E::WriteGranted(_) => 409,
    };
    Reply::error(status, &format!("auth: {error}"))
}
