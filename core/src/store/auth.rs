//! Users and roles in the replicated state. (etcd: auth store)

mod authorize;
mod change;
mod merged;
mod named;
mod permitted;
mod spans;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

pub use authorize::Need;

use crate::Blob;
use crate::auth::{Allows, AuthRevision, Permission, ROOT};
use crate::blob::Source;
use crate::format::codec::MESSAGE_BYTES_MAX;
use merged::MergedUsers;
use named::Named;
use spans::Spans;

/// All users and roles, and whether authentication is enabled. Clones share the individual users and roles.
#[derive(Clone, Debug)]
pub struct Auth {
    enabled: bool,
    revision: AuthRevision,
    users: Named<User>,
    roles: Named<Role>,
    /// Permissions that checks have derived from `users` and `roles`. Every command that changes those empties it.
    merged: MergedUsers,
}

/// A user's password hash and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct User {
    /// The hash of the user's password, or `None` if the user has no password.
    pub password: Option<String>,
    /// Whether the user was created without a password, and therefore cannot log in with one.
    pub no_password: bool,
    /// The names of the user's roles. As in etcd, this may include `root` even if that role does not exist.
    pub roles: BTreeSet<String>,
}

impl User {
    fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }

    /// An upper bound on the size of the user's row.
    fn bytes(&self) -> usize {
        let password = self.password.as_ref().map_or(0, String::len);
        password + self.roles.iter().map(|role| role.len() + ITEM_BYTES).sum::<usize>()
    }
}

/// A role's permissions in two forms: as they were granted, and merged into spans of keys for access checks.
#[derive(Clone, Debug, Default)]
struct Role {
    /// The permissions as they were granted, indexed by key and range end.
    permissions: BTreeMap<(Blob, Blob), Allows>,
    reads: Spans,
    writes: Spans,
}

impl Role {
    fn of(permissions: BTreeMap<(Blob, Blob), Allows>) -> Self {
        let merged = |wanted: fn(Allows) -> bool| {
            let granted = permissions.iter().filter(|(_, allows)| wanted(**allows));
            Spans::merge(granted.map(|((key, end), _)| spans::span(key, end)))
        };
        let (reads, writes) = (merged(Allows::reading), merged(Allows::writing));
        Self { permissions, reads, writes }
    }
}

/// Users and roles as plain data, for export and import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, which increases with every change to users or roles.
    pub revision: AuthRevision,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
    /// The permissions of each role, by role name.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Default for AuthState {
    fn default() -> Self {
        Auth::default().state()
    }
}

/// The row that holds the global authentication settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct AuthRow {
    pub(super) enabled: bool,
    pub(super) revision: AuthRevision,
}

/// A role's row: its permissions, ordered by key and range end.
pub(super) type RoleRow = Vec<Permission>;

impl Default for Auth {
    fn default() -> Self {
        let (users, roles, merged) = Default::default();
        Self { enabled: false, revision: AuthRevision(1), users, roles, merged }
    }
}

impl Auth {
    /// Whether authentication is enabled. While it is disabled, every request is allowed.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision, which increases with every change to users or roles.
    #[must_use]
    pub fn revision(&self) -> AuthRevision {
        self.revision
    }

    /// Returns the user with this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns the names of all users in byte order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the names of all roles in byte order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.iter().map(|(name, _)| name.as_str())
    }

    /// Returns a role's permissions, ordered by key, or `None` if the role does not exist. The `root` role is reported
    /// with read and write permission on all keys.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<Vec<Permission>> {
        let role = self.roles.get(name)?;
        if name == ROOT {
            let (key, range_end) = (Blob::EMPTY, Blob::copy(&[0]));
            return Some(alloc::vec![Permission { allows: Allows::ReadWrite, key, range_end }]);
        }
        Some(role.row())
    }

    /// Returns a copy of all users and roles as plain data.
    #[must_use]
    pub fn state(&self) -> AuthState {
        let users = self.users.iter().map(|(name, user)| (name.clone(), user.clone()));
        let roles = self.roles.iter().map(|(name, role)| (name.clone(), role.row()));
        let (enabled, revision) = (self.enabled, self.revision);
        AuthState { enabled, revision, users: users.collect(), roles: roles.collect() }
    }

    /// Restores the global settings from their row.
    pub(super) fn restore(&mut self, row: AuthRow) {
        (self.enabled, self.revision) = (row.enabled, row.revision);
    }

    pub(super) fn restore_user(&mut self, name: String, user: User) {
        self.users.insert(name, user);
    }

    pub(super) fn restore_role(&mut self, name: String, row: RoleRow) {
        let permissions = row.into_iter().map(|permission| {
            let Permission { allows, key, range_end } = permission;
            ((key, range_end), allows)
        });
        self.roles.insert(name, Role::of(permissions.collect()));
    }

    /// Describes an inconsistency in the restored rows, if there is one. Call it after all rows are restored.
    pub(super) fn contradiction(&self) -> Option<String> {
        if self.revision.0 == 0 {
            return Some("users of revision 0".into());
        }
        for (name, user) in self.users.iter() {
            if let Some(role) = user.roles.iter().find(|role| *role != ROOT && !self.roles.contains_key(role)) {
                return Some(alloc::format!("user {name:?} has role {role:?}, which does not exist"));
            }
        }
        None
    }

    /// Describes a user or role that is too large to import, if there is one.
    pub(super) fn excess(&self) -> Option<String> {
        let roles = self.roles.iter().map(|(name, role)| ("role", name, role_bytes(&role.permissions)));
        let users = self.users.iter().map(|(name, user)| ("user", name, user.bytes()));
        let (what, name, bytes) = roles.chain(users).find(|(_, _, bytes)| *bytes > IMPORTED_BYTES_MAX)?;
        Some(alloc::format!("{what} {name:?} has {bytes} bytes, more than {IMPORTED_BYTES_MAX}"))
    }
}

impl Role {
    fn row(&self) -> RoleRow {
        let permission = |((key, range_end), allows): (&(Blob, Blob), &Allows)| Permission {
            allows: *allows,
            key: key.clone(),
            range_end: range_end.clone(),
        };
        self.permissions.iter().map(permission).collect()
    }
}

/// Returns the row for a role that was imported from etcd. etcd may list a range more than once, and then allows the
/// union of those permissions.
pub(super) fn merged(permissions: &[Permission]) -> RoleRow {
    let mut by_range: BTreeMap<_, Permission> = BTreeMap::new();
    for permission in permissions {
        let known = by_range.entry((&permission.key, &permission.range_end)).or_insert_with(|| permission.clone());
        known.allows = known.allows.union(permission.allows);
    }
    by_range.into_values().collect()
}

/// An upper bound on the size of a role's row.
fn role_bytes(permissions: &BTreeMap<(Blob, Blob), Allows>) -> usize {
    permissions.keys().map(|(key, range_end)| key.len() + range_end.len() + ITEM_BYTES).sum()
}

/// The overhead that is counted for each role of a user and each permission of a role.
const ITEM_BYTES: usize = 64;

/// The maximum size of one user or role. The size is limited because every change copies, stores and hashes the whole
/// user or role, and a snapshot sends it in one piece. The limit leaves room for a permission of twice the default
/// maximum request size.
const CONTENT_BYTES_MAX: usize = 4 << 20;

/// The maximum size of one user or role that is imported from etcd. etcd itself has no limit.
const IMPORTED_BYTES_MAX: usize = 128 << 20;
const _: () =
    assert!(IMPORTED_BYTES_MAX < MESSAGE_BYTES_MAX / 4, "a row is encoded in one piece, and a chunk holds it");

/// The maximum length of a user or role name. The row key consists of a one-byte tag and the name.
pub(super) const NAME_BYTES_MAX: usize = crate::rows::ROW_KEY_BYTES_MAX - 1;
