//! Authorization. [`View::authorize`] checks the permissions for client requests and replicated commands.
//!
//! A read is checked against the state that serves it. A command is checked when it is applied, against the state that
//! it changes. Every member therefore reaches the same decision, and a permission that was revoked earlier in the log
//! no longer applies. Alarms are checked separately, in `store/alarm.rs`.

use super::super::View;
use super::permitted::Permitted;
use super::{Auth, User};
use crate::LeaseId;
use crate::auth::{AuthCommand, AuthRevision, Author};
use crate::command::Command;
use crate::error::Error;
use crate::knob::Knob;
use crate::request::{DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};

/// The permissions of a user with at least this many roles are [remembered](super::merged).
const MERGED_ROLES_MIN: usize = 16;

/// The permission that a request requires. See [`View::authorize`].
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// No permission is required.
    Nothing,
    /// The caller must be an existing user. For a call that is not a command, a trusted certificate is enough.
    AnyUser,
    /// The caller must have the `root` role.
    Root,
    /// The caller must be this user or have the `root` role.
    User(&'a str),
    /// The caller must have this role or the `root` role.
    Role(&'a str),
    /// Read permission on these keys.
    Read(&'a KeyRange),
    /// Write permission on the key and on all keys of the put's lease. With `prev_kv`, also read permission on the key.
    Put(&'a PutRequest),
    /// Write permission on the range. With `prev_kv`, also read permission.
    Delete(&'a DeleteRangeRequest),
    /// The permissions for every compare and for both branches, regardless of which branch is taken.
    Txn(&'a TxnRequest),
    /// Write permission on every key that is attached to this lease.
    WriteLease(LeaseId),
    /// Read permission on every key that is attached to this lease.
    ReadLease(LeaseId),
    /// Read permission on every key that is attached to any lease.
    ReadLeases,
    /// The permission that this command requires.
    Command(&'a Command),
}

impl View {
    /// Checks that `author` has the permission `need`. While authentication is disabled, everything is allowed.
    ///
    /// # Errors
    /// - [`Error::UserEmpty`] if the client is not authenticated.
    /// - [`Error::AuthOldRevision`] if the request accesses keys, and users or roles have changed since the client was
    ///   authenticated.
    /// - [`Error::UserNotFound`] if the user does not exist and the request does not access keys.
    /// - [`Error::PermissionDenied`] in all other cases of a missing permission.
    pub fn authorize(&self, author: &Author, need: &Need) -> Result<(), Error> {
        let auth = &*self.auth;
        if !auth.enabled || *author == Author::Member || matches!(need, Need::Nothing) {
            return Ok(());
        }
        if let Need::Command(command) = need {
            return self.check_command(author, command);
        }
        // As in etcd, two requests need no user: a txn without compares and operations, and a lookup of the user with
        // the empty name, which cannot exist.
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
        let is_allowed = is_root || self.allows(&UserAccess::new(auth, name, user), keys);
        if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks a call on the member that has received it. Unlike [`View::authorize`], this never runs when a command is
    /// applied, so its rules may differ between versions. An empty name stands for a certificate without a common name.
    ///
    /// # Errors
    /// See [`View::authorize`].
    pub fn authorize_call(&self, author: &Author, need: &Need) -> Result<(), Error> {
        match author {
            Author::User { name, revision } if self.is_identity_enough(name, *revision, need) => Ok(()),
            // Clients log in after this author's error.
            Author::User { name, .. } if name.is_empty() => self.authorize(&Author::Nobody, need),
            _ => self.authorize(author, need),
        }
    }

    /// Whether etcd grants `need` without checking the permission for any key. The caller may then have an outdated JWT,
    /// or a certificate that names no user.
    fn is_identity_enough(&self, name: &str, revision: AuthRevision, need: &Need) -> bool {
        let is_root = || self.auth.user(name).is_some_and(User::is_root);
        let has_no_keys = |id| self.leases.first_key(id, &[]).is_none();
        let is_enough = match need {
            Need::AnyUser => true,
            Need::WriteLease(id) | Need::ReadLease(id) => is_root() || has_no_keys(*id),
            Need::ReadLeases => is_root() || self.leases.iter().all(|record| has_no_keys(record.lease.id)),
            _ => false,
        };
        // Differs from etcd: the JWT of a deleted user grants nothing. A certificate always has the current revision.
        is_enough && (revision >= self.auth.revision || self.auth.user(name).is_some())
    }

    /// Authorizes a command. The match has no `_` arm, so that a new command does not compile until it has a rule.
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
            // Members propose these commands themselves, and `Author::Member` passes every check.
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

    /// Whether the user's roles allow the key accesses in `need`.
    fn allows(&self, access: &UserAccess, need: &Need) -> bool {
        match need {
            Need::Read(range) => access.can_read(range),
            Need::Put(put) => self.allows_put(access, put),
            Need::Delete(delete) => allows_delete(access, delete),
            Need::Txn(txn) => self.allows_txn(access, txn),
            Need::WriteLease(id) => self.can_write_lease(access, *id),
            Need::ReadLease(id) => self.can_read_lease(access, *id),
            Need::ReadLeases => self.leases.iter().all(|record| self.can_read_lease(access, record.lease.id)),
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

    /// Whether the user may execute `put`. Attaching a key to a lease requires write access to all keys of that lease,
    /// because keeping the lease alive or letting it expire affects all of them.
    fn allows_put(&self, access: &UserAccess, put: &PutRequest) -> bool {
        let key = KeyRange::Key(put.key.clone());
        let may_return = !put.prev_kv || access.can_read(&key);
        let may_attach = put.lease.is_none_or(|lease| self.can_write_lease(access, lease));
        access.can_write(&key) && may_return && may_attach
    }

    fn can_write_lease(&self, access: &UserAccess, id: LeaseId) -> bool {
        access.writes.covers_keys(|from| self.leases.first_key(id, from))
    }

    fn can_read_lease(&self, access: &UserAccess, id: LeaseId) -> bool {
        access.reads.covers_keys(|from| self.leases.first_key(id, from))
    }
}

fn allows_delete(access: &UserAccess, delete: &DeleteRangeRequest) -> bool {
    access.can_write(&delete.range) && (!delete.prev_kv || access.can_read(&delete.range))
}

/// The keys that a user's roles give access to.
struct UserAccess<'a> {
    reads: Permitted<'a>,
    writes: Permitted<'a>,
}

impl<'a> UserAccess<'a> {
    fn new(auth: &'a Auth, name: &str, user: &'a User) -> Self {
        let has_many_roles = user.roles.len() >= Knob::MergedRoles.or(MERGED_ROLES_MIN);
        let merged = if has_many_roles { auth.merged.entry(name) } else { None };
        Self {
            reads: Permitted::new(auth, user, |role| &role.reads, merged.map(|merged| &merged.reads)),
            writes: Permitted::new(auth, user, |role| &role.writes, merged.map(|merged| &merged.writes)),
        }
    }

    fn can_read(&self, range: &KeyRange) -> bool {
        self.reads.covers(range)
    }

    fn can_write(&self, range: &KeyRange) -> bool {
        self.writes.covers(range)
    }
}
