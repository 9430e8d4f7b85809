//! Authorization: [`View::authorize`] decides who may do what, for every request and every replicated command.
//!
//! A request is checked against the state that answers it. A command is checked when it is applied, against the state
//! that it changes: every member decides alike, and a permission that was revoked earlier in the log no longer counts.
//! What alarms forbid is checked in `store/alarm.rs`.

use super::super::View;
use super::{Auth, User, spans};
use crate::LeaseId;
use crate::auth::{AuthCommand, Author, ROOT};
use crate::command::Command;
use crate::error::Error;
use crate::request::{DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};

/// The permission that a request needs.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// None: everybody may do it.
    Nothing,
    /// To be some user.
    AnyUser,
    /// To have the role root.
    Root,
    /// To be this user, or to have the role root.
    User(&'a str),
    /// To have this role, or the role root.
    Role(&'a str),
    /// To read these keys.
    Read(&'a KeyRange),
    /// To put what it says.
    Put(&'a PutRequest),
    /// To delete what it says.
    Delete(&'a DeleteRangeRequest),
    /// To execute this txn: every compare and both branches, whichever will be taken.
    Txn(&'a TxnRequest),
    /// To write every key that is attached to the lease.
    WriteLease(LeaseId),
    /// To read every key that is attached to the lease.
    ReadLease(LeaseId),
    /// To read every key that is attached to any lease.
    ReadLeases,
    /// Whatever the command needs.
    Command(&'a Command),
}

impl View {
    /// Refuses `author` a request that needs what it does not have. While authentication is off, everything is allowed.
    ///
    /// # Errors
    /// [`Error::UserEmpty`] without a user; [`Error::AuthOldRevision`] if the request is about keys and users or roles
    /// have changed since the user was authenticated; [`Error::UserNotFound`], [`Error::PermissionDenied`].
    pub fn authorize(&self, author: &Author, need: &Need) -> Result<(), Error> {
        let auth = &*self.auth;
        if !auth.enabled || *author == Author::Member || matches!(need, Need::Nothing) {
            return Ok(());
        }
        if let Need::Command(command) = need {
            return self.check_command(author, command);
        }
        // As etcd has it: a txn without compares and operations needs no user, and neither does a look at the user with
        // the empty name, who cannot exist.
        match need {
            Need::Txn(txn) if txn.is_void() => return Ok(()),
            Need::User("") if *author == Author::Nobody => return Ok(()),
            _ => {}
        }
        let Author::User { name, revision } = author else { return Err(Error::UserEmpty) };
        let user = auth.user(name);
        let is_root = user.is_some_and(User::is_root);
        let denied = if user.is_some() { Error::PermissionDenied } else { Error::UserNotFound };
        let keys = match need {
            Need::Nothing | Need::Command(_) => return Ok(()),
            Need::AnyUser => return user.map(|_| ()).ok_or(denied),
            Need::Root => return if is_root { Ok(()) } else { Err(denied) },
            Need::User(wanted) => return if is_root || wanted == name { Ok(()) } else { Err(denied) },
            Need::Role(wanted) => {
                let has = user.is_some_and(|user| user.roles.contains(*wanted));
                return if is_root || has { Ok(()) } else { Err(denied) };
            }
            keys => keys,
        };
        if *revision < auth.revision {
            return Err(Error::AuthOldRevision);
        }
        let user = user.ok_or(Error::PermissionDenied)?;
        if is_root || self.allows(&UserAccess { auth, user }, keys) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// There is no `_` arm: a new kind of command does not compile until its rule is here.
    fn check_command(&self, author: &Author, command: &Command) -> Result<(), Error> {
        let need = match command {
            Command::Put(put) => Need::Put(put),
            Command::DeleteRange(delete) => Need::Delete(delete),
            Command::Txn(txn) => Need::Txn(txn),
            Command::LeaseGrant(_) => Need::AnyUser,
            Command::LeaseRevoke(id) => Need::WriteLease(*id),
            Command::Compact { .. }
            | Command::RaiseAlarm(_)
            | Command::ClearAlarm(_)
            | Command::Downgrade(_)
            | Command::Members(_) => Need::Root,
            // Members propose these, and may do everything.
            Command::LeaseExpire(_)
            | Command::LeaseCheckpoint(_)
            | Command::Publish(_)
            | Command::RaiseFeatureLevel(_) => Need::Root,
            Command::Auth(command) => match command {
                AuthCommand::OpenSession { .. } => Need::Nothing,
                AuthCommand::Enable
                | AuthCommand::Disable
                | AuthCommand::UserAdd { .. }
                | AuthCommand::UserDelete(_)
                | AuthCommand::UserChangePassword { .. }
                | AuthCommand::UserGrantRole { .. }
                | AuthCommand::UserRevokeRole { .. }
                | AuthCommand::RoleAdd(_)
                | AuthCommand::RoleDelete(_)
                | AuthCommand::RoleGrantPermission { .. }
                | AuthCommand::RoleRevokePermission { .. } => Need::Root,
            },
        };
        self.authorize(author, &need)
    }

    /// Whether the user's roles allow what `need` says about keys.
    fn allows(&self, access: &UserAccess, need: &Need) -> bool {
        match need {
            Need::Read(range) => access.can_read(range),
            Need::Put(put) => self.allows_put(access, put),
            Need::Delete(delete) => allows_delete(access, delete),
            Need::Txn(txn) => self.allows_txn(access, txn),
            Need::WriteLease(id) => self.can_write_lease(access, *id),
            Need::ReadLease(id) => self.leases.keys(*id).into_iter().all(|key| access.can_read(&KeyRange::Key(key))),
            Need::ReadLeases => self.leases.attachments().all(|(_, key)| access.can_read(&KeyRange::Key(key))),
            Need::Nothing | Need::AnyUser | Need::Root | Need::User(_) | Need::Role(_) | Need::Command(_) => {
                unreachable!("decided without looking at keys")
            }
        }
    }

    fn allows_txn(&self, access: &UserAccess, txn: &TxnRequest) -> bool {
        txn.compare.iter().all(|compare| access.can_read(&compare.range))
            && txn.success.iter().chain(&txn.failure).all(|op| match op {
                RequestOp::Range(range) => access.can_read(&range.range),
                RequestOp::Put(put) => self.allows_put(access, put),
                RequestOp::DeleteRange(delete) => allows_delete(access, delete),
                RequestOp::Txn(txn) => self.allows_txn(access, txn),
            })
    }

    /// Attaching a key to a lease needs write access to all keys of the lease: whoever keeps the lease alive, or not,
    /// decides about all of them.
    fn allows_put(&self, access: &UserAccess, put: &PutRequest) -> bool {
        let key = KeyRange::Key(put.key.clone());
        let may_return = !put.prev_kv || access.can_read(&key);
        let may_attach = put.lease.is_none_or(|lease| self.can_write_lease(access, lease));
        access.can_write(&key) && may_return && may_attach
    }

    fn can_write_lease(&self, access: &UserAccess, id: LeaseId) -> bool {
        self.leases.keys(id).into_iter().all(|key| access.can_write(&KeyRange::Key(key)))
    }
}

fn allows_delete(access: &UserAccess, delete: &DeleteRangeRequest) -> bool {
    access.can_write(&delete.range) && (!delete.prev_kv || access.can_read(&delete.range))
}

/// The keys that a user may access by its roles.
struct UserAccess<'a> {
    auth: &'a Auth,
    user: &'a User,
}

impl UserAccess<'_> {
    fn can_read(&self, range: &KeyRange) -> bool {
        spans::cover(self.roles().map(|role| &role.reads), range)
    }

    fn can_write(&self, range: &KeyRange) -> bool {
        spans::cover(self.roles().map(|role| &role.writes), range)
    }

    fn roles(&self) -> impl Iterator<Item = &super::Role> + Clone {
        // The role root is not looked up: it need not exist, and users who have it may access all keys.
        let names = self.user.roles.iter().filter(|name| *name != ROOT);
        names.filter_map(|name| self.auth.roles.get(name).map(|role| &**role))
    }
}
