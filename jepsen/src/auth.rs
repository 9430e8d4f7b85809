//! A reference monitor: a deliberately simple model of etcd's authorization rules. (etcd: auth)
//!
//! The monitor does not merge, index or cache permissions. It allows a range if it allows each *critical* key of the
//! range. The critical keys are the first key, and every key in the range at which a permission begins or ends. This is
//! sufficient because the permissions cannot change between two critical keys.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::auth::{Allows, AuthCommand, Author, Permission};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::request::{KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_core::{Blob, LeaseId};

/// Users, roles and permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Monitor {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The number of changes so far. The store's auth revision is this number plus one.
    pub changes: u64,
    /// The roles of each user, and whether the user has a password.
    pub users: BTreeMap<String, (BTreeSet<String>, bool)>,
    /// The permissions of each role, in no particular order.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

/// The right that an access to keys requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Right {
    Read,
    Write,
}

/// An access to the store that is not a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access<'a> {
    /// Allowed to every client, even without a user.
    Open,
    /// Allowed to every client with a name, even if that is not a user.
    AnyUser,
    /// Allowed to root.
    Root,
    /// Allowed to root and this user.
    User(&'a str),
    /// Allowed to root and the users with this role.
    Role(&'a str),
    /// Reads a range.
    Read(&'a KeyRange),
    /// Runs a txn that only reads.
    Txn(&'a TxnRequest),
    /// Keeps a lease with these keys alive.
    WriteKeys(&'a [Blob]),
    /// Lists these keys as attached to a lease.
    ReadKeys(&'a [Blob]),
}

impl Monitor {
    /// Checks whether `user` may perform `access`. `None` is a client without credentials.
    ///
    /// # Errors
    /// Returns the error with which the store must refuse the access.
    pub fn authorize(&self, user: Option<&str>, access: Access<'_>) -> Result<(), Error> {
        let is_open = match access {
            Access::Open => true,
            Access::Txn(txn) => txn.is_void(),
            Access::User(other) => other.is_empty() && user.is_none(),
            _ => false,
        };
        if !self.enabled || is_open {
            return Ok(());
        }
        let name = user.ok_or(Error::UserEmpty)?;
        let roles = self.users.get(name).map(|(roles, _)| roles);
        let is_root = roles.is_some_and(|roles| roles.contains("root"));
        let covers = |right, range: &KeyRange| roles.is_some_and(|roles| self.covers(roles, right, range));
        let each = |right, keys: &[Blob]| keys.iter().all(|key| covers(right, &KeyRange::Key(key.clone())));
        let allowed = match access {
            Access::Open | Access::AnyUser => true,
            Access::Root | Access::Role(_) | Access::User(_) if roles.is_none() && access != Access::User(name) => {
                return Err(Error::UserNotFound);
            }
            Access::Root => false,
            Access::User(other) => other == name,
            Access::Role(role) => roles.is_some_and(|roles| roles.contains(role)),
            Access::Read(range) => covers(Right::Read, range),
            Access::Txn(txn) => roles.is_some_and(|roles| self.allows_txn(roles, txn, &|_| Vec::new())),
            Access::WriteKeys(keys) => each(Right::Write, keys),
            Access::ReadKeys(keys) => each(Right::Read, keys),
        };
        if allowed || is_root { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks whether `author` may execute `command`. `attached` returns the keys of a lease.
    ///
    /// # Errors
    /// Returns the error with which the store must refuse the command.
    pub fn check(
        &self,
        author: &Author,
        command: &Command,
        attached: &dyn Fn(LeaseId) -> Vec<Blob>,
    ) -> Result<(), Error> {
        if !self.enabled
            || *author == Author::Member
            || matches!(command, Command::Auth(AuthCommand::OpenSession { .. }))
            || matches!(command, Command::Txn(txn) if txn.is_void())
        {
            return Ok(());
        }
        let Author::User { name, revision } = author else { return Err(Error::UserEmpty) };
        let roles = self.users.get(name).map(|(roles, _)| roles);
        let is_root = roles.is_some_and(|roles| roles.contains("root"));
        let allowed = match command {
            Command::LeaseGrant(_) => return roles.map(|_| ()).ok_or(Error::UserNotFound),
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::LeaseRevoke(_) => {
                if *revision != self.revision() {
                    return Err(Error::AuthOldRevision);
                }
                is_root || roles.is_some_and(|roles| self.allows(roles, command, attached))
            }
            _ if roles.is_none() => return Err(Error::UserNotFound),
            _ => is_root,
        };
        if allowed { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Returns the auth revision that the store must have.
    #[must_use]
    pub fn revision(&self) -> quorate_core::auth::AuthRevision {
        quorate_core::auth::AuthRevision(self.changes + 1)
    }

    /// Returns whether `user` may read all of `range`.
    #[must_use]
    pub fn reads(&self, user: &str, range: &KeyRange) -> bool {
        let Some((roles, _)) = self.users.get(user) else { return false };
        roles.contains("root") || self.covers(roles, Right::Read, range)
    }

    fn allows(&self, roles: &BTreeSet<String>, command: &Command, attached: &dyn Fn(LeaseId) -> Vec<Blob>) -> bool {
        let one = |op| TxnRequest { success: vec![op], ..TxnRequest::default() };
        match command {
            Command::Put(put) => self.allows_txn(roles, &one(RequestOp::Put(put.clone())), attached),
            Command::DeleteRange(delete) => {
                self.allows_txn(roles, &one(RequestOp::DeleteRange(delete.clone())), attached)
            }
            Command::Txn(txn) => self.allows_txn(roles, txn, attached),
            Command::LeaseRevoke(id) => self.writes_all(roles, attached(*id)),
            other => panic!("{other:?} is not about keys"),
        }
    }

    fn allows_txn(&self, roles: &BTreeSet<String>, txn: &TxnRequest, attached: &dyn Fn(LeaseId) -> Vec<Blob>) -> bool {
        let reads = |range: &KeyRange| self.covers(roles, Right::Read, range);
        let writes = |range: &KeyRange| self.covers(roles, Right::Write, range);
        let puts = |put: &PutRequest| {
            let key = KeyRange::Key(put.key.clone());
            let lease = put.lease.map(attached).unwrap_or_default();
            writes(&key) && (!put.prev_kv || reads(&key)) && self.writes_all(roles, lease)
        };
        for compare in &txn.compare {
            if !reads(&compare.range) {
                return false;
            }
        }
        for op in txn.success.iter().chain(&txn.failure) {
            let allowed = match op {
                RequestOp::Range(range) => reads(&range.range),
                RequestOp::Put(put) => puts(put),
                RequestOp::DeleteRange(delete) => writes(&delete.range) && (!delete.prev_kv || reads(&delete.range)),
                RequestOp::Txn(nested) => self.allows_txn(roles, nested, attached),
            };
            if !allowed {
                return false;
            }
        }
        true
    }

    fn writes_all(&self, roles: &BTreeSet<String>, keys: Vec<Blob>) -> bool {
        keys.into_iter().all(|key| self.covers(roles, Right::Write, &KeyRange::Key(key)))
    }

    fn covers(&self, roles: &BTreeSet<String>, right: Right, range: &KeyRange) -> bool {
        let granted: Vec<&Permission> = roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(|permission| match (permission.allows, right) {
                (Allows::Read, Right::Read) | (Allows::Write, Right::Write) | (Allows::ReadWrite, _) => true,
                (Allows::Read | Allows::Write | Allows::Unknown(_), _) => false,
            })
            .collect();
        let is_granted = |key: &[u8]| granted.iter().any(|permission| contains(permission, key));
        let mut critical: Vec<Vec<u8>> = vec![range.start().to_vec()];
        for permission in &granted {
            critical.push(permission.key.to_vec());
            critical.push(permission.range_end.to_vec());
            critical.push([&permission.key[..], &[0]].concat());
        }
        critical.iter().filter(|key| range.contains(key) || **key == range.start().to_vec()).all(|key| is_granted(key))
    }

    /// Applies an authorized `command` to users and roles.
    ///
    /// # Errors
    /// Returns the error that the store must return. The monitor is then unchanged.
    pub fn change(&mut self, command: &AuthCommand) -> Result<(), Error> {
        let before = self.clone();
        let result = self.try_change(command);
        if result.is_err() {
            *self = before;
        }
        result
    }

    fn try_change(&mut self, command: &AuthCommand) -> Result<(), Error> {
        let locked = self.enabled;
        let root = |name: &str| locked && name == "root";
        match command {
            AuthCommand::Enable => {
                let (roles, _) = self.users.get("root").ok_or(Error::RootUserNotExist)?;
                if !roles.contains("root") {
                    return Err(Error::RootRoleNotExist);
                }
                self.enabled = true;
                return Ok(());
            }
            AuthCommand::Disable if !self.enabled => return Ok(()),
            AuthCommand::Disable => self.enabled = false,
            AuthCommand::UserAdd { name, .. } if name.is_empty() => return Err(Error::UserEmpty),
            AuthCommand::UserAdd { name, password, no_password } => {
                if self.users.contains_key(name) {
                    return Err(Error::UserExists);
                }
                if password.is_none() && !no_password {
                    return Err(Error::NoPasswordUser);
                }
                self.users.insert(name.clone(), (BTreeSet::new(), !no_password));
            }
            AuthCommand::UserDelete(name) if root(name) => return Err(Error::InvalidAuthManagement),
            AuthCommand::UserDelete(name) => drop(self.users.remove(name).ok_or(Error::UserNotFound)?),
            AuthCommand::UserChangePassword { name, password } => {
                let (_, has_one) = self.users.get(name).ok_or(Error::UserNotFound)?;
                if *has_one && password.is_none() {
                    return Err(Error::NoPasswordUser);
                }
            }
            AuthCommand::UserGrantRole { name, role } => {
                let exists = role == "root" || self.roles.contains_key(role);
                let (roles, _) = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
                if !exists {
                    return Err(Error::RoleNotFound);
                }
                if !roles.insert(role.clone()) {
                    return Ok(());
                }
            }
            AuthCommand::UserRevokeRole { name, role } => {
                if root(name) && root(role) {
                    return Err(Error::InvalidAuthManagement);
                }
                let (roles, _) = self.users.get_mut(name).ok_or(Error::UserNotFound)?;
                if !roles.remove(role) {
                    return Err(Error::RoleNotGranted);
                }
            }
            AuthCommand::RoleAdd(role) if role.is_empty() => return Err(Error::RoleEmpty),
            AuthCommand::RoleAdd(role) => {
                if self.roles.insert(role.clone(), Vec::new()).is_some() {
                    return Err(Error::RoleExists);
                }
            }
            AuthCommand::RoleDelete(role) if root(role) => return Err(Error::InvalidAuthManagement),
            AuthCommand::RoleDelete(role) => {
                self.roles.remove(role).ok_or(Error::RoleNotFound)?;
                for (roles, _) in self.users.values_mut() {
                    roles.remove(role);
                }
            }
            AuthCommand::RoleGrantPermission { role, permission } => {
                let permission = permission.clone().ok_or(Error::PermissionNotGiven)?;
                let (key, end) = (&permission.key, &permission.range_end);
                if key.is_empty() || !(end.is_empty() || end[..] == [0] || key < end) {
                    return Err(Error::InvalidAuthManagement);
                }
                let permissions = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
                permissions.retain(|old| (&old.key, &old.range_end) != (key, end));
                permissions.push(permission);
            }
            AuthCommand::RoleRevokePermission { role, key, range_end } => {
                let permissions = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
                let before = permissions.len();
                permissions.retain(|old| (&old.key, &old.range_end) != (key, range_end));
                if permissions.len() == before {
                    return Err(Error::PermissionNotGranted);
                }
            }
            AuthCommand::OpenSession { revision, .. } => {
                if !self.enabled {
                    return Err(Error::AuthNotEnabled);
                }
                return if *revision == self.revision() { Ok(()) } else { Err(Error::AuthOldRevision) };
            }
        }
        self.changes += 1;
        Ok(())
    }
}

fn contains(permission: &Permission, key: &[u8]) -> bool {
    let (first, end) = (&permission.key[..], &permission.range_end[..]);
    match end {
        [] => key == first,
        [0] => key >= first,
        _ => key >= first && key < end,
    }
}
