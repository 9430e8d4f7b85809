//! Users, roles and permissions as they are replicated, and the sessions of users.
//!
//! `store::auth` applies the changes, and decides who may do what (`View::authorize`).

use alloc::string::String;

use bincode::{Decode, Encode};

use crate::Blob;
use crate::blob::Source;

pub mod local_hash;
mod sessions;

pub use sessions::Sessions;

/// The user that must exist before authentication can be enabled, and the role that may do everything. (etcd)
pub const ROOT: &str = "root";

/// On whose behalf a command is replicated, or a request answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Author {
    /// A client that is not authenticated.
    #[default]
    Nobody,
    /// A member of the cluster, on its own behalf. It may do everything.
    Member,
    /// A user whom a member has authenticated.
    User {
        /// Its name.
        name: String,
        /// The [`AuthRevision`] at which it was authenticated. Its requests about keys are refused once that has
        /// changed.
        revision: AuthRevision,
    },
}

/// Counts the changes of users, roles and permissions; 1 before the first. (etcd: authRevision)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct AuthRevision(pub u64);

/// What a permission allows. (etcd: Permission.Type)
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

/// One permission of a role. Its keys are kept as they are on the wire, since a revoke names them that way.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Permission {
    /// What it allows.
    pub allows: Allows,
    /// The first key.
    pub key: Blob,
    /// Empty: that key alone. A zero byte: every key from it on. Else the first key no longer covered.
    pub range_end: Blob,
}

impl Permission {
    /// Whether it may be granted: it has a key, and its range ends after that key.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let Self { key, range_end, .. } = self;
        !key.is_empty() && (range_end.is_empty() || range_end[..] == [0] || range_end > key)
    }
}

/// A change of users, roles and permissions. (etcd: service Auth)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum AuthCommand {
    /// (etcd: AuthEnable)
    Enable,
    /// (etcd: AuthDisable)
    Disable,
    /// (etcd: UserAdd)
    UserAdd {
        /// Its name.
        name: String,
        /// The hash of its password. `None` with `no_password`, and before the member that was asked has computed it.
        password: Option<String>,
        /// It cannot authenticate: only a client certificate can name it.
        no_password: bool,
    },
    /// (etcd: UserDelete)
    UserDelete(String),
    /// (etcd: UserChangePassword)
    UserChangePassword {
        /// Its name.
        name: String,
        /// As in `UserAdd`.
        password: Option<String>,
    },
    /// (etcd: UserGrantRole)
    UserGrantRole {
        /// The user.
        name: String,
        /// The role it gets.
        role: String,
    },
    /// (etcd: UserRevokeRole)
    UserRevokeRole {
        /// The user.
        name: String,
        /// The role it loses.
        role: String,
    },
    /// (etcd: RoleAdd)
    RoleAdd(String),
    /// (etcd: RoleDelete)
    RoleDelete(String),
    /// (etcd: RoleGrantPermission)
    RoleGrantPermission {
        /// The role.
        role: String,
        /// What it gets; the client may have left it out.
        permission: Option<Permission>,
    },
    /// (etcd: RoleRevokePermission)
    RoleRevokePermission {
        /// The role.
        role: String,
        /// As granted.
        key: Blob,
        /// As granted.
        range_end: Blob,
    },
    /// (etcd: Authenticate) A member has compared the password and opens a session, on every member.
    OpenSession {
        /// The user.
        name: String,
        /// The revision at which the password was compared. The session is not opened if users or roles have changed
        /// since.
        revision: AuthRevision,
        /// The part of the token that nobody can guess.
        secret: String,
    },
}

impl AuthCommand {
    /// Sets the hash of the password that the client sent.
    pub fn set_password_hash(&mut self, hash: String) {
        if let Self::UserAdd { password, .. } | Self::UserChangePassword { password, .. } = self {
            *password = Some(hash);
        }
    }
}
