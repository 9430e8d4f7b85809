//! Users and roles in the replicated state. (etcd: auth store)

mod authorize;
mod change;
mod spans;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

pub use authorize::Need;

use crate::Blob;
use crate::auth::{Allows, AuthRevision, Permission, ROOT};
use crate::blob::Source;
use crate::format::codec::MESSAGE_BYTES_MAX;
use spans::Spans;

/// Users and roles. Cloning shares them.
#[derive(Clone, Debug)]
pub struct Auth {
    enabled: bool,
    revision: AuthRevision,
    users: BTreeMap<String, Arc<User>>,
    roles: BTreeMap<String, Arc<Role>>,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct User {
    /// The hash of its password; `None` if it has none.
    pub password: Option<String>,
    /// It cannot authenticate.
    pub no_password: bool,
    /// Its roles. `root` may be among them without existing. (etcd)
    pub roles: BTreeSet<String>,
}

impl User {
    fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }

    /// An upper bound of its row's size.
    fn bytes(&self) -> usize {
        let password = self.password.as_ref().map_or(0, String::len);
        password + self.roles.iter().map(|role| role.len() + ITEM_BYTES).sum::<usize>()
    }
}

/// A role. Its permissions are kept in two forms: as granted, and merged into spans of keys.
#[derive(Clone, Debug, Default)]
struct Role {
    /// By key and range end.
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

/// Users and roles as they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    /// Whether authentication is on.
    pub enabled: bool,
    /// Counts changes.
    pub revision: AuthRevision,
    /// By name.
    pub users: BTreeMap<String, User>,
    /// Their permissions by name.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Default for AuthState {
    fn default() -> Self {
        Auth::default().state()
    }
}

/// The row of the state as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct AuthRow {
    pub(super) enabled: bool,
    pub(super) revision: AuthRevision,
}

/// The row of a role: its permissions by key and range end.
pub(super) type RoleRow = Vec<Permission>;

impl Default for Auth {
    fn default() -> Self {
        Self { enabled: false, revision: AuthRevision(1), users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl Auth {
    /// Whether authentication is on. While it is off, every request is allowed.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Counts changes.
    #[must_use]
    pub fn revision(&self) -> AuthRevision {
        self.revision
    }

    /// The user of that name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    /// All users' names, in order of their bytes.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// All roles' names, in order of their bytes.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    /// The permissions of a role by key; `None` if there is no such role. The role root has all of them.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<Vec<Permission>> {
        let role = self.roles.get(name)?;
        if name == ROOT {
            let (key, range_end) = (Blob::EMPTY, Blob::copy(&[0]));
            return Some(alloc::vec![Permission { allows: Allows::ReadWrite, key, range_end }]);
        }
        Some(role.row())
    }

    /// Users and roles as they are stored.
    #[must_use]
    pub fn state(&self) -> AuthState {
        let users = self.users.iter().map(|(name, user)| (name.clone(), (**user).clone()));
        let roles = self.roles.iter().map(|(name, role)| (name.clone(), role.row()));
        let (enabled, revision) = (self.enabled, self.revision);
        AuthState { enabled, revision, users: users.collect(), roles: roles.collect() }
    }

    /// Restores the row of the state as a whole.
    pub(super) fn restore(&mut self, row: AuthRow) {
        (self.enabled, self.revision) = (row.enabled, row.revision);
    }

    pub(super) fn restore_user(&mut self, name: String, user: User) {
        self.users.insert(name, Arc::new(user));
    }

    pub(super) fn restore_role(&mut self, name: String, row: RoleRow) {
        let permissions = row.into_iter().map(|permission| {
            let Permission { allows, key, range_end } = permission;
            ((key, range_end), allows)
        });
        self.roles.insert(name, Arc::new(Role::of(permissions.collect())));
    }

    /// What is inconsistent once all rows are restored, if anything is.
    pub(super) fn contradiction(&self) -> Option<String> {
        if self.revision.0 == 0 {
            return Some("users of revision 0".into());
        }
        for (name, user) in &self.users {
            if let Some(role) = user.roles.iter().find(|role| *role != ROOT && !self.roles.contains_key(*role)) {
                return Some(alloc::format!("user {name:?} has role {role:?}, which does not exist"));
            }
        }
        None
    }

    /// The user or role that is too large to be imported, if there is one.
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

/// Returns the row of a role that etcd has stored. etcd may list a range more than once, and allows what any of these
/// permissions allows.
pub(super) fn merged(permissions: &[Permission]) -> RoleRow {
    let mut by_range: BTreeMap<_, Permission> = BTreeMap::new();
    for permission in permissions {
        let known = by_range.entry((&permission.key, &permission.range_end)).or_insert_with(|| permission.clone());
        known.allows = known.allows.union(permission.allows);
    }
    by_range.into_values().collect()
}

/// An upper bound of the size of a role's row.
fn role_bytes(permissions: &BTreeMap<(Blob, Blob), Allows>) -> usize {
    permissions.keys().map(|(key, range_end)| key.len() + range_end.len() + ITEM_BYTES).sum()
}

/// What an item counts beyond its name or keys.
const ITEM_BYTES: usize = 64;

/// The largest size of one user or one role. Each change copies, stores and hashes a whole one, and a snapshot sends it
/// in one piece. A permission may be twice as long as requests may be by default.
const CONTENT_BYTES_MAX: usize = 4 << 20;

/// The largest size of one user or one role in etcd's data. etcd itself has no limit.
const IMPORTED_BYTES_MAX: usize = 128 << 20;
const _: () =
    assert!(IMPORTED_BYTES_MAX < MESSAGE_BYTES_MAX / 4, "a row is encoded in one piece, and a chunk holds it");

/// The longest name that has a row: its key is the name and a tag.
pub(super) const NAME_BYTES_MAX: usize = crate::rows::ROW_KEY_BYTES_MAX - 1;
