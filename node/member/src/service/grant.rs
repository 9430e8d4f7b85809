//! Ends the access of an open stream when its caller loses a permission or its password changes.
//!
//! A stream identifies its caller once, so the expiry of a token does not end it. It checks that caller again whenever
//! users or roles have changed, before it sends anything from the newer state. A state is published before its events,
//! so no event follows a revocation.

use quorate_core::auth::{AuthRevision, Author};
use quorate_core::error::Error;
use quorate_core::store::{Auth, Need, View};

/// Identifies one state of the users and roles. The revision is not enough, because enabling authentication keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthVersion {
    revision: AuthRevision,
    is_enabled: bool,
}

impl AuthVersion {
    /// Returns the version of the users and roles in `view`.
    #[must_use]
    pub fn of(view: &View) -> Self {
        Self { revision: view.auth().revision(), is_enabled: view.auth().is_enabled() }
    }
}

/// The access of one open stream.
#[derive(Clone, Debug, Default)]
pub struct Grant {
    /// The state that has last allowed the stream.
    checked: Option<AuthVersion>,
    /// `None` until the stream has been allowed with authentication enabled.
    holder: Option<Holder>,
}

/// The user for whom a stream is open.
#[derive(Clone, Debug)]
struct Holder {
    name: String,
    /// The hash of the user's password. Each new password has a new salt, so the hash also distinguishes a user from a
    /// later one with the same name.
    hash: Option<String>,
}

impl Grant {
    /// Checks that the stream's caller has all of `needs` in `view`. `author` identifies the caller by its credentials.
    ///
    /// Call this right after the stream's request was authorized, and then with a state at least as new as the data to
    /// be sent. It does nothing while users and roles are unchanged, so each new need must be authorized separately.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`] if the user's password has changed, or the errors of `author` and of
    /// [`View::authorize_call`].
    pub fn check<'a>(
        &mut self,
        view: &View,
        author: impl FnOnce() -> Result<Author, Error>,
        needs: impl IntoIterator<Item = Need<'a>>,
    ) -> Result<(), Error> {
        let (auth, version) = (view.auth(), AuthVersion::of(view));
        if self.checked == Some(version) {
            return Ok(());
        }
        let mut needs = needs.into_iter().peekable();
        if needs.peek().is_none() {
            *self = Self::default();
            return Ok(());
        }
        if auth.is_enabled() {
            let author = self.holder.as_ref().map_or_else(author, |holder| holder.author(auth))?;
            needs.try_for_each(|need| view.authorize_call(&author, &need))?;
            if let Author::User { name, .. } = author {
                self.holder = Some(Holder { hash: hash_of(&name, auth).map(str::to_owned), name });
            }
        }
        self.checked = Some(version);
        Ok(())
    }
}

impl Holder {
    /// A password is often changed because it has leaked, so the streams that were opened before must end.
    fn author(&self, auth: &Auth) -> Result<Author, Error> {
        if hash_of(&self.name, auth) != self.hash.as_deref() {
            return Err(Error::InvalidAuthToken);
        }
        Ok(Author::User { name: self.name.clone(), revision: auth.revision() })
    }
}

/// Returns the password hash of the user `name`, if that user exists and has a password.
pub(super) fn hash_of<'a>(name: &str, auth: &'a Auth) -> Option<&'a str> {
    auth.user(name)?.password.as_deref()
}
