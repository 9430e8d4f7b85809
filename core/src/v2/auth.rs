//! The users and roles of the v2 API. They are separate from those of the v3 API.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use super::rows;
use crate::auth::ROOT;
use crate::format::codec;
use crate::rows::RowWrite;
use crate::tree::{Item, Tree};

/// The role of clients without credentials.
pub const GUEST: &str = "guest";

/// The maximum size of one user or role when it is encoded.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// A list of names or patterns. etcd shows a list that was never set as `null`, so that is kept apart from an empty one.
type List = Option<Vec<String>>;

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct User {
    /// The bcrypt hash of the password.
    pub password: String,
    /// The names of the user's roles, which need not exist.
    pub roles: List,
}

/// The permissions of a role. A pattern is a path, or a prefix followed by `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Permissions {
    /// The patterns of the paths that may be read.
    pub read: List,
    /// The patterns of the paths that may be written.
    pub write: List,
}

/// The access that a request for keys needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The path as the client wrote it. As in etcd, `/a/` matches the pattern `/a/*`, but `/a` does not.
    pub path: String,
    /// Whether the request writes.
    pub writes: bool,
    /// Whether the request is recursive, so that only a pattern with `*` allows it.
    pub is_recursive: bool,
}

/// A change that a client requests.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum AuthChange {
    /// Enables authentication, and creates the role [`GUEST`] with all permissions unless it exists.
    Enable,
    Disable,
    /// Creates a user if `grant` and `revoke` are empty, and either `roles` is not empty or the user does not exist.
    /// Otherwise changes the user. `password` is a hash.
    PutUser {
        name: String,
        password: Option<String>,
        roles: List,
        grant: Vec<String>,
        revoke: Vec<String>,
    },
    DeleteUser(String),
    CreateRole(String, Permissions),
    UpdateRole {
        name: String,
        grant: Option<Permissions>,
        revoke: Option<Permissions>,
    },
    DeleteRole(String),
}

/// The new content of one record. `None` deletes it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum AuthRecord {
    Enabled(bool),
    User(String, Option<User>),
    Role(String, Option<Permissions>),
}

/// The reason why a request about users or roles failed. The texts are etcd's, except for those about sizes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
#[allow(missing_docs)]
pub enum AuthError {
    #[error("already enabled")]
    AlreadyEnabled,
    #[error("already disabled")]
    AlreadyDisabled,
    #[error("No root user available, please create one")]
    NoRootUser,
    #[error("Cannot create user {0} with an empty password")]
    EmptyPassword(String),
    #[error("User {0} already exists.")]
    UserExists(String),
    #[error("User {0} does not exist.")]
    UserNotFound(String),
    #[error("User {0} does not exist")]
    NoUserToDelete(String),
    #[error("Cannot delete root user while auth is enabled.")]
    RootUserIsNeeded,
    #[error("User not updated. Use grant/revoke/password to update the user.")]
    UserUnchanged,
    #[error("Granting duplicate role {role} for user {user}")]
    RoleGranted { role: String, user: String },
    #[error("Revoking ungranted role {role} for user {user}")]
    RoleNotGranted { role: String, user: String },
    #[error("Role {0} already exists.")]
    RoleExists(String),
    #[error("Role {0} does not exist.")]
    RoleNotFound(String),
    #[error("Role {0} doesn't exist.")]
    NoRoleToDelete(String),
    #[error("Cannot modify role root: is root role.")]
    RootRoleIsFixed,
    #[error("Role not updated. Use grant/revoke to update the role.")]
    RoleUnchanged,
    #[error("Granting duplicate read permission {0}")]
    ReadGranted(String),
    #[error("Granting duplicate write permission {0}")]
    WriteGranted(String),
    #[error("the user or role would be larger than {RECORD_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the roles in the reply would be too large; read them one at a time")]
    ReplyTooLarge,
}

impl Item for Arc<AuthRecord> {}

/// The users and roles, and whether authentication is enabled.
#[derive(Clone, Debug, Default)]
pub struct Auth {
    /// The existing records by their row key.
    records: Tree<Arc<AuthRecord>>,
    bytes: u64,
}

impl Permissions {
    fn all() -> Self {
        Self { read: Some(vec!["/*".into()]), write: Some(vec!["/*".into()]) }
    }

    /// Returns whether there is no pattern.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.read.iter().chain(&self.write).all(Vec::is_empty)
    }

    fn allow(&self, access: &Access) -> bool {
        let patterns = if access.writes { &self.write } else { &self.read };
        patterns.iter().flatten().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => access.path.starts_with(prefix),
            None => !access.is_recursive && *pattern == access.path,
        })
    }
}

impl User {
    /// Returns whether the user has the role `root`.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.roles.iter().flatten().any(|role| role == ROOT)
    }

    /// Adds the role `root` if `name` is `root`, because that user always has it.
    fn named(mut self, name: &str) -> Self {
        if name == ROOT && !self.is_root() {
            self.roles.get_or_insert_default().push(ROOT.into());
        }
        self
    }
}

impl AuthChange {
    /// See [`super::Command::cost`]. Changes that only take permissions away are free.
    pub(super) fn cost(&self) -> u64 {
        let grows = match self {
            Self::PutUser { grant, revoke, .. } => !grant.is_empty() || revoke.is_empty(),
            Self::UpdateRole { grant, .. } => grant.as_ref().is_some_and(|grant| !grant.is_empty()),
            Self::CreateRole(..) => true,
            Self::Enable | Self::Disable | Self::DeleteUser(_) | Self::DeleteRole(_) => false,
        };
        if grows { codec::encoded_len(self) as u64 } else { 0 }
    }
}

impl AuthRecord {
    /// Returns whether the record has no row.
    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Enabled(false) | Self::User(_, None) | Self::Role(_, None))
    }
}

impl Auth {
    /// Returns whether authentication is enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.records.get(&rows::auth_key(&AuthRecord::Enabled(true))).is_some()
    }

    /// Returns the user with this name.
    ///
    /// # Errors
    /// [`AuthError::UserNotFound`].
    pub fn user(&self, name: &str) -> Result<User, AuthError> {
        match self.records.get(&rows::auth_key(&AuthRecord::User(name.into(), None))).map(Arc::as_ref) {
            Some(AuthRecord::User(_, Some(user))) => Ok(user.clone().named(name)),
            _ => Err(AuthError::UserNotFound(name.into())),
        }
    }

    /// Returns the permissions of the role with this name.
    ///
    /// # Errors
    /// [`AuthError::RoleNotFound`].
    pub fn role(&self, name: &str) -> Result<Cow<'_, Permissions>, AuthError> {
        match self.records.get(&rows::auth_key(&AuthRecord::Role(name.into(), None))).map(Arc::as_ref) {
            _ if name == ROOT => Ok(Cow::Owned(Permissions::all())),
            Some(AuthRecord::Role(_, Some(permissions))) => Ok(Cow::Borrowed(permissions)),
            _ => Err(AuthError::RoleNotFound(name.into())),
        }
    }

    /// Returns the names of the users in ascending order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.records().filter_map(|record| if let AuthRecord::User(name, _) = record { Some(&name[..]) } else { None })
    }

    /// Returns the names of the roles in ascending order, including `root`.
    #[must_use]
    pub fn roles(&self) -> BTreeSet<&str> {
        let names =
            self.records().filter_map(|it| if let AuthRecord::Role(name, _) = it { Some(&name[..]) } else { None });
        names.chain([ROOT]).collect()
    }

    /// Returns whether `user` has `access`. Without a user, the role [`GUEST`] decides.
    #[must_use]
    pub fn allows(&self, user: Option<&User>, access: &Access) -> bool {
        let allows = |role: &str, access: &Access| self.role(role).is_ok_and(|it| it.allow(access));
        match user {
            Some(user) => user.is_root() || user.roles.iter().flatten().any(|role| allows(role, access)),
            // As in etcd, a guest's recursive request needs only a permission for its own path.
            None => allows(GUEST, &Access { is_recursive: false, ..access.clone() }),
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &AuthRecord> {
        self.records.range(&[], None).map(|(_, record)| &**record)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Applies `change`. Returns the new record, and whether etcd would report it as created.
    pub(super) fn change(
        &mut self,
        change: &AuthChange,
        writes: &mut Vec<RowWrite>,
    ) -> Result<(AuthRecord, bool), AuthError> {
        let (record, is_created) = self.decide(change)?;
        if codec::encoded_len(&record) > RECORD_BYTES_MAX {
            return Err(AuthError::TooLarge);
        }
        if *change == AuthChange::Enable && self.role(GUEST).is_err() {
            self.store(&AuthRecord::Role(GUEST.into(), Some(Permissions::all())), writes);
        }
        self.store(&record, writes);
        Ok((record, is_created))
    }

    fn decide(&self, change: &AuthChange) -> Result<(AuthRecord, bool), AuthError> {
        use AuthChange::{CreateRole, DeleteRole, DeleteUser, Disable, Enable, PutUser, UpdateRole};
        let changed = |record| Ok((record, false));
        match change {
            Enable if self.is_enabled() => Err(AuthError::AlreadyEnabled),
            Enable if self.user(ROOT).is_err() => Err(AuthError::NoRootUser),
            Enable => changed(AuthRecord::Enabled(true)),
            Disable if !self.is_enabled() => Err(AuthError::AlreadyDisabled),
            Disable => changed(AuthRecord::Enabled(false)),
            PutUser { name, password, roles, grant, revoke } => {
                let (has_roles, old) = (roles.iter().flatten().next().is_some(), self.user(name));
                if !grant.is_empty() || !revoke.is_empty() || (!has_roles && old.is_ok()) {
                    return changed(AuthRecord::User(
                        name.clone(),
                        Some(updated_user(name, old?, password, grant, revoke)?),
                    ));
                }
                let password = password.clone().ok_or_else(|| AuthError::EmptyPassword(name.clone()))?;
                if old.is_ok() {
                    return Err(AuthError::UserExists(name.clone()));
                }
                let user = User { password, roles: roles.clone() }.named(name);
                Ok((AuthRecord::User(name.clone(), Some(user)), !has_roles))
            }
            DeleteUser(name) if name == ROOT && self.is_enabled() => Err(AuthError::RootUserIsNeeded),
            DeleteUser(name) if self.user(name).is_err() => Err(AuthError::NoUserToDelete(name.clone())),
            DeleteUser(name) => changed(AuthRecord::User(name.clone(), None)),
            CreateRole(name, _) | UpdateRole { name, .. } | DeleteRole(name) if name == ROOT => {
                Err(AuthError::RootRoleIsFixed)
            }
            CreateRole(name, _) if self.role(name).is_ok() => Err(AuthError::RoleExists(name.clone())),
            CreateRole(name, permissions) => Ok((AuthRecord::Role(name.clone(), Some(permissions.clone())), true)),
            UpdateRole { name, grant, revoke } => {
                let permissions = updated_role(&*self.role(name)?, grant.as_ref(), revoke.as_ref())?;
                changed(AuthRecord::Role(name.clone(), Some(permissions)))
            }
            DeleteRole(name) if self.role(name).is_err() => Err(AuthError::NoRoleToDelete(name.clone())),
            DeleteRole(name) => changed(AuthRecord::Role(name.clone(), None)),
        }
    }

    /// Replaces or deletes a record.
    pub(super) fn store(&mut self, record: &AuthRecord, writes: &mut Vec<RowWrite>) {
        writes.push(rows::auth(record));
        self.insert(record.clone());
    }

    /// Does the work of [`Auth::store`] in memory.
    pub(super) fn insert(&mut self, record: AuthRecord) {
        let key = rows::auth_key(&record);
        self.bytes -= self.records.remove(&key).map_or(0, |old| codec::encoded_len(&*old) as u64);
        if !record.is_absent() {
            self.bytes += codec::encoded_len(&record) as u64;
            self.records.insert(&key, Arc::new(record));
        }
    }
}

fn updated_user(
    name: &str,
    old: User,
    password: &Option<String>,
    grant: &[String],
    revoke: &[String],
) -> Result<User, AuthError> {
    let mut roles = with(&old.roles, grant, |role| AuthError::RoleGranted { role, user: name.into() })?;
    if let Some(role) = revoke.iter().find(|role| !roles.remove(*role)) {
        return Err(AuthError::RoleNotGranted { role: role.clone(), user: name.into() });
    }
    let new = User { password: password.as_ref().unwrap_or(&old.password).clone(), roles: Some(Vec::from_iter(roles)) };
    if new == old { Err(AuthError::UserUnchanged) } else { Ok(new) }
}

fn updated_role(
    old: &Permissions,
    grant: Option<&Permissions>,
    revoke: Option<&Permissions>,
) -> Result<Permissions, AuthError> {
    let updated = |list: fn(&Permissions) -> &List, duplicate: fn(String) -> AuthError| {
        let given = |change: Option<&Permissions>| change.and_then(|it| list(it).clone()).unwrap_or_default();
        let mut patterns = with(list(old), &given(grant), duplicate)?;
        given(revoke).iter().for_each(|pattern| _ = patterns.remove(pattern));
        Ok::<_, AuthError>(Some(Vec::from_iter(patterns)))
    };
    let read = updated(|it| &it.read, AuthError::ReadGranted)?;
    let new = Permissions { read, write: updated(|it| &it.write, AuthError::WriteGranted)? };
    if new == *old { Err(AuthError::RoleUnchanged) } else { Ok(new) }
}

/// Returns the union of `list` and `added`, or the `error` for the first element of `added` that is a duplicate.
fn with(list: &List, added: &[String], error: impl FnOnce(String) -> AuthError) -> Result<BTreeSet<String>, AuthError> {
    let mut union: BTreeSet<String> = list.iter().flatten().cloned().collect();
    let duplicate = added.iter().find(|it| !union.insert((*it).clone()));
    duplicate.map_or(Ok(union), |duplicate| Err(error(duplicate.clone())))
}
