//! Requests for `/v2/auth`.

use quorate_core::format::codec;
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
        let mut roles = Roles { auth, bytes: 0 };
        let list = |name: &str, json: String| Reply::json(200, format!("{{\"{name}\":{json}}}\n"));
        let reply = match self {
            Self::Enabled => Ok(list("enabled", auth.is_enabled().to_string())),
            Self::Role(name) => roles.get(name).map(|role| Reply::line(200, &role)),
            Self::Roles => roles.all(auth.roles(), false).map(|all| list("roles", json::encode(&all))),
            // As in etcd, a role that does not exist is an error for one user, and is left out in the list.
            Self::User(name) => roles.of_user(name, false).map(|user| Reply::line(200, &user)),
            Self::Users => (auth.users().map(|name| roles.of_user(name, true)).collect::<Result<Vec<_>, _>>())
                .map(|users| list("users", json::encode(&Some(users).filter(|users| !users.is_empty())))),
        };
        reply.unwrap_or_else(|error| failed(&error))
    }
}

/// Copies roles into one reply. Their size is limited, because a reply repeats a role for each user who has it.
struct Roles<'a> {
    auth: &'a Auth,
    bytes: usize,
}

impl Roles<'_> {
    fn get(&mut self, name: &str) -> Result<Role, AuthError> {
        const BYTES_MAX: usize = 16 << 20;
        /// The size of a role's JSON, apart from its name and patterns.
        const OVERHEAD: usize = 64;
        let permissions = self.auth.role(name)?;
        self.bytes += OVERHEAD + name.len() + codec::encoded_len(&*permissions);
        if self.bytes > BYTES_MAX {
            Err(AuthError::ReplyTooLarge)
        } else {
            Ok(Role::new(name, permissions.into_owned()))
        }
    }

    fn all<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n str>,
        skips_missing: bool,
    ) -> Result<Vec<Role>, AuthError> {
        let roles = names.into_iter().map(|name| self.get(name));
        roles.filter(|role| !(skips_missing && matches!(role, Err(AuthError::RoleNotFound(_))))).collect()
    }

    fn of_user<'n>(&mut self, user: &'n str, skips_missing: bool) -> Result<UserWithRoles<'n>, AuthError> {
        let names = self.auth.user(user)?.roles.unwrap_or_default();
        Ok(UserWithRoles { user, roles: self.all(names.iter().map(String::as_str), skips_missing)? })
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
        E::EmptyPassword(_) | E::UserUnchanged | E::RoleUnchanged | E::TooLarge | E::ReplyTooLarge => 400,
        E::RootUserIsNeeded | E::RootRoleIsFixed => 403,
        E::UserNotFound(_) | E::NoUserToDelete(_) | E::RoleNotFound(_) | E::NoRoleToDelete(_) => 404,
        E::AlreadyEnabled | E::AlreadyDisabled | E::NoRootUser | E::UserExists(_) | E::RoleExists(_) => 409,
        E::RoleGranted { .. } | E::RoleNotGranted { .. } | E::ReadGranted(_) | E::WriteGranted(_) => 409,
    };
    Reply::error(status, &format!("auth: {error}"))
}
