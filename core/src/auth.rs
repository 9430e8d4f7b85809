//! The replicated types for users, roles and permissions, and each member's login sessions.
//!
//! The store applies changes to users and roles, and [`View::authorize`](crate::store::View::authorize) checks
//! permissions.

use alloc::string::String;

use bincode::{Decode, Encode};

use crate::Blob;
use crate::blob::Source;

pub mod local_hash;
mod sessions;

pub use sessions::{SessionChange, Sessions};

/// The name of the user that must exist before authentication can be enabled, and of the role that has all permissions.
pub const ROOT: &str = "root";

/// The identity on whose behalf a command or request is executed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Author {
    /// A client that is not authenticated.
    #[default]
    Nobody,
    /// A cluster member that acts on its own behalf. It has all permissions.
    Member,
    /// A user that a member has authenticated.
    User {
        /// The user's name.
        name: String,
        /// The [`AuthRevision`] at which the user was authenticated. Requests that access keys are rejected once the
        /// store's auth revision is higher.
        revision: AuthRevision,
    },
}

/// A counter that starts at 1 and increases with every change to users, roles or permissions. (etcd: authRevision)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct AuthRevision(pub u64);

/// The kind of access that a permission grants. (etcd: Permission.Type)
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum Allows {
    Read,
    Write,
    ReadWrite,
    /// A number outside etcd's enum. As in etcd, it is stored and returned, and allows nothing.
    Unknown(i32),
}

impl Allows {
    /// Returns the type that allows everything that `self` or `other` allows.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        match (self.reading() || other.reading(), self.writing() || other.writing()) {
            (true, true) => Self::ReadWrite,
            (true, false) => Self::Read,
            (false, true) => Self::Write,
            (false, false) => self,
        }
    }

    pub(crate) fn reading(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    pub(crate) fn writing(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// One permission of a role. The range is kept in etcd's wire form, because a revoke request identifies the permission
/// by that form.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Permission {
    /// The kind of access that is granted.
    pub allows: Allows,
    /// The first key of the range.
    pub key: Blob,
    /// The exclusive end of the range. If it is empty, the range contains only `key`. If it is a single zero byte, the
    /// range contains all keys from `key` onwards.
    pub range_end: Blob,
}

impl Permission {
    /// Whether the permission can be granted: its key is not empty, and its range contains at least one key.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let Self { key, range_end, .. } = self;
        !key.is_empty() && (range_end.is_empty() || range_end[..] == [0] || range_end > key)
    }
}

/// A command that changes users, roles or permissions, or opens a session. (etcd: service Auth)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum AuthCommand {
    /// Enables authentication. (etcd: AuthEnable)
    Enable,
    /// Disables authentication and closes all sessions. (etcd: AuthDisable)
    Disable,
    /// Creates a user. (etcd: UserAdd)
    UserAdd {
        /// The user's name.
        name: String,
        /// The password hash. It is `None` with `no_password`, and until [`AuthCommand::set_password_hash`] is called.
        password: Option<String>,
        /// If set, the user cannot log in with a password, and can be identified only by a client certificate.
        no_password: bool,
    },
    /// Deletes a user and closes the user's sessions. (etcd: UserDelete)
    UserDelete(String),
    /// Changes a user's password and closes the user's sessions. (etcd: UserChangePassword)
    UserChangePassword {
        /// The user's name.
        name: String,
        /// The new password hash. It is `None` until [`AuthCommand::set_password_hash`] is called.
        password: Option<String>,
    },
    /// Grants a role to a user. (etcd: UserGrantRole)
    UserGrantRole {
        /// The user's name.
        name: String,
        /// The role to grant.
        role: String,
    },
    /// Revokes a role from a user. (etcd: UserRevokeRole)
    UserRevokeRole {
        /// The user's name.
        name: String,
        /// The role to revoke.
        role: String,
    },
    /// Creates a role without permissions. (etcd: RoleAdd)
    RoleAdd(String),
    /// Deletes a role and revokes it from all users. (etcd: RoleDelete)
    RoleDelete(String),
    /// Grants a permission to a role. (etcd: RoleGrantPermission)
    RoleGrantPermission {
        /// The role's name.
        role: String,
        /// The permission to grant. It is `None` if the client omitted it, which is an error.
        permission: Option<Permission>,
    },
    /// Revokes a permission from a role. (etcd: RoleRevokePermission)
    RoleRevokePermission {
        /// The role's name.
        role: String,
        /// The permission's key, exactly as it was granted.
        key: Blob,
        /// The permission's range end, exactly as it was granted.
        range_end: Blob,
    },
    /// Opens a session on every member, after one member has verified the password. (etcd: Authenticate)
    OpenSession {
        /// The user's name.
        name: String,
        /// The auth revision at which the password was verified. The session is not opened if users or roles have
        /// changed since.
        revision: AuthRevision,
        /// The random part of the session's token.
        secret: String,
    },
}

impl AuthCommand {
    /// Sets the password hash of a `UserAdd` or `UserChangePassword` command. Other commands are left unchanged.
    pub fn set_password_hash(&mut self, hash: String) {
        if let Self::UserAdd { password, .. } | Self::UserChangePassword { password, .. } = self {
            *password = Some(hash);
        }
    }
}
