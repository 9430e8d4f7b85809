//! Decides what a client of the v2 API may do.
//!
// Differs from etcd: while v3 authentication is enabled, a guest has no access, and a watch ends with its permission.

use quorate_core::auth::ROOT;
use quorate_core::store::View;
use quorate_core::v2::User;

use super::route::Need;

/// The identity that a client has proved.
#[derive(Clone, Debug)]
pub(super) enum Client {
    Guest,
    /// The common name of a verified certificate.
    Certificate(String),
    /// A user name, and the hash that the client's password has matched.
    Password {
        name: String,
        hash: String,
    },
}

/// Returns whether the credentials of clients matter.
pub(super) fn is_protected(view: &View) -> bool {
    view.v2().auth().is_enabled() || view.auth().is_enabled()
}

/// Returns the user with this name. Until v2 authentication is enabled, the administrators of v3 stand in for its users, so
/// that they can set it up.
pub(super) fn user(name: &str, view: &View) -> Option<User> {
    if view.v2().auth().is_enabled() {
        return view.v2().auth().user(name).ok();
    }
    let user = view.auth().user(name).filter(|user| user.roles.contains(ROOT))?;
    let password = user.password.clone().filter(|_| !user.no_password).unwrap_or_default();
    Some(User { password, roles: Some(vec![ROOT.to_owned()]) })
}

/// Returns the reason that a refused client receives.
pub(super) fn denial(view: &View) -> &'static str {
    match view.v2().auth().is_enabled() {
        true => "Insufficient credentials",
        false => {
            "Insufficient credentials: v3 authentication is enabled, so use a v3 user with the role root to set up v2 users"
        }
    }
}

impl Client {
    /// Returns whether this client has the permission `need` in the state `view`.
    pub(super) fn is_allowed(&self, need: &Need, view: &View) -> bool {
        if matches!(need, Need::Nothing) || !is_protected(view) {
            return true;
        }
        let user = match self {
            Self::Guest => None,
            Self::Certificate(name) => user(name, view),
            Self::Password { name, hash } => match user(name, view) {
                Some(user) if user.password == *hash => Some(user),
                _ => return false,
            },
        };
        match need {
            _ if user.is_none() && view.auth().is_enabled() => false,
            Need::Keys(access) => view.v2().auth().allows(user.as_ref(), access),
            Need::Nothing | Need::Root => user.is_some_and(|user| user.is_root()),
        }
    }
}
