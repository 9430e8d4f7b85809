//! Protects the v2 data in a snapshot. The `Snapshot` call belongs to the v3 API, but its file also contains all v2 keys
//! and password hashes.

use quorate_core::store::View;
use quorate_core::v2::User;

use super::Credentials;
use crate::status::{BACKUP_DENIED, Code, Status};

/// A comparison that must succeed before a snapshot is sent.
#[derive(Debug)]
pub struct PasswordCheck {
    /// The password that the client sent.
    pub password: String,
    /// The stored hash.
    pub hash: String,
}

/// Returns the status for a caller who may not read the v2 data.
#[must_use]
pub fn backup_denied() -> Status {
    Status::new(Code::PermissionDenied, BACKUP_DENIED)
}

/// Checks the v2 permissions for a snapshot of `view`. Returns the password that the caller must still compare, if any.
///
/// They apply only while v3 authentication is disabled. Otherwise the call needs v3's role `root`, which controls the
/// whole cluster.
///
/// # Errors
/// [`backup_denied`], unless the credentials name a v2 user with the role `root`.
pub fn authorize_backup(credentials: Credentials, view: &View) -> Result<Option<PasswordCheck>, Status> {
    let auth = view.v2().auth();
    if view.auth().is_enabled() || !auth.is_enabled() {
        return Ok(None);
    }
    let root = |name: &str| auth.user(name).ok().filter(User::is_root).ok_or_else(backup_denied);
    match credentials {
        Credentials::Certificate(name) => root(&name).map(|_| None),
        Credentials::Basic(name, password) => Ok(Some(PasswordCheck { password, hash: root(&name)?.password })),
        Credentials::None | Credentials::Malformed => Err(backup_denied()),
    }
}
