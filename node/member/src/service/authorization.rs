//! Authorization of a call: a state machine without I/O.
//!
//! A command is authorized when it is applied, against the state that it changes. The earlier check only keeps commands
//! that would be rejected out of the log. Every other call is authorized against the state that its reply is built
//! from. This member's state may be behind, so a rejection is returned only after a read index has confirmed it.

use std::mem;

use quorate_core::Instant;
use quorate_core::auth::{AuthRevision, Author, local_hash};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::operation::Operation;
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::{Auth, Need, View};

use super::grant::hash_of;
use super::{Access, io};
use crate::applier::Published;
use crate::status::Status;

/// The maximum number of attempts for a request while users or roles keep changing.
pub(super) const ATTEMPTS_MAX: usize = 10;

/// A caller and the published state that defines its permissions.
pub struct Authorizer<'a, F> {
    /// The permission that the caller needs.
    pub access: Access<'a>,
    /// The published state.
    pub view: &'a View,
    /// Identifies the caller and renews its session. Fails if its token is no longer valid.
    pub author: F,
}

impl<F: Fn() -> Result<Author, Error>> Authorizer<'_, F> {
    /// Returns the caller's identity if it has the permission. `request` is the request for consensus.
    pub(super) fn authorize(&self, request: Option<&Request>) -> Result<Author, Error> {
        let author = (self.author)()?;
        let need = match (self.access, request) {
            (Access::Beforehand(need) | Access::State(need), _) => need,
            (Access::Command, Some(Request::Command(operation))) => operation.need(),
            // The call declares a command but has none. Require root, so that this mistake does not open it to
            // everyone.
            (Access::Command, _) => Need::Root,
        };
        self.view.authorize_call(&author, &need)?;
        Ok(author)
    }
}

/// Returns the owner of a simple token at the member's time `now`, and renews its session.
///
/// # Errors
/// [`Error::InvalidAuthToken`] if no session has this token.
pub fn session_author<S>(token: &str, published: &Published<S>, now: Instant) -> Result<Author, Error> {
    let auth = published.view.auth();
    if !auth.is_enabled() {
        return Ok(Author::Nobody);
    }
    let mut sessions = published.sessions.lock().expect("no holder panics");
    let name = sessions.user(now, token).ok_or(Error::InvalidAuthToken)?;
    Ok(Author::User { name, revision: auth.revision() })
}

/// Returns the author of a call with a valid JWT that was issued to `name` at `revision`. `is_for_password` returns
/// whether it was issued for the password with the given hash. It is `None` if the token does not name its password.
///
/// # Errors
/// [`Error::AuthOldRevision`] if the user may have been deleted or given a new password since.
pub fn signed_author(
    (name, revision): (&str, AuthRevision),
    is_for_password: Option<impl FnOnce(&str) -> bool>,
    auth: &Auth,
) -> Result<Author, Error> {
    let is_current = revision >= auth.revision();
    // A token from before a recovery can have any revision, so the password decides. Only a local hash cannot be compared,
    // because the member that issued the token may have another hash of the same password.
    let is_valid = is_for_password.map_or(is_current, |is_for_password| {
        hash_of(name, auth).is_some_and(|hash| is_for_password(hash) || (is_current && local_hash::is_marked(hash)))
    });
    if !is_valid {
        return Err(Error::AuthOldRevision);
    }
    Ok(Author::User { name: name.to_owned(), revision })
}

/// Returns the author of a call that has no token, but a verified certificate with the common name `name`.
#[must_use]
pub fn certificate_author(name: &str, auth: &Auth) -> Author {
    if auth.is_enabled() { Author::User { name: name.to_owned(), revision: auth.revision() } } else { Author::Nobody }
}

/// The authorization of one call, or of one request of a stream.
#[derive(Debug)]
pub struct Authorization {
    /// What the call sends to consensus.
    request: Option<Request>,
    /// The caller sent neither a token nor a certificate: looking it up again gives the same.
    is_anonymous: bool,
    /// The command lacks the hash of a password.
    needs_hash: bool,
    author: Author,
    attempts: usize,
    awaited: Awaited,
}

/// The request that the next answer from consensus belongs to.
#[derive(Debug)]
enum Awaited {
    /// The call's own request.
    Request,
    /// A read index: the published state may be behind, and it refuses the caller or must not be trusted.
    Confirmation,
    /// A read index: the command was refused with this when it was applied, because users or roles had changed. This
    /// member does not know that change yet.
    NewerState(Status),
}

impl Authorization {
    /// `request` is what the call asks of consensus. `needs_hash`: it is a command that lacks the hash of a password.
    pub(super) fn new(request: Option<Request>, is_anonymous: bool, needs_hash: bool) -> Self {
        let (author, awaited) = (Author::Nobody, Awaited::Request);
        Self { request, is_anonymous, needs_hash, author, attempts: 1, awaited }
    }

    /// Creates the authorization of a stream's request. Its only request to consensus is the read index that confirms a
    /// rejection.
    #[must_use]
    pub fn of_stream_request() -> Self {
        Self::new(None, false, false)
    }

    /// Returns the first step.
    pub fn begin(&mut self, authorizer: &Authorizer<'_, impl Fn() -> Result<Author, Error>>) -> io::Next {
        if self.request == Some(Request::ReadIndex) {
            return io::Next::Request(Request::ReadIndex); // The state that is read authorizes the caller.
        }
        match authorizer.authorize(self.request.as_ref()) {
            Ok(author) if !self.needs_current_state(authorizer.view) => self.authorized(author),
            _ => {
                self.awaited = Awaited::Confirmation;
                io::Next::Request(Request::ReadIndex)
            }
        }
    }

    /// Handles an answer from consensus.
    ///
    /// A command is rejected without effect when it is applied if its author has changed since the caller was
    /// identified. Once this member knows that change, the command is retried if the caller's identity is now
    /// different.
    ///
    /// # Errors
    /// The rejection, or the reason why it could not be confirmed.
    pub fn resume(
        &mut self,
        answer: Result<Response, Status>,
        authorizer: &Authorizer<'_, impl Fn() -> Result<Author, Error>>,
    ) -> Result<io::Next, Status> {
        match mem::replace(&mut self.awaited, Awaited::Request) {
            Awaited::Request => match answer {
                Err(refusal) if self.is_retried(&refusal) => {
                    let author = (authorizer.author)()?;
                    if author != self.author {
                        return Ok(self.retry(author));
                    }
                    self.awaited = Awaited::NewerState(refusal);
                    Ok(io::Next::Request(Request::ReadIndex))
                }
                answer => Ok(io::Next::Done(Some(answer?))),
            },
            Awaited::Confirmation => {
                answer?;
                let author = authorizer.authorize(self.request.as_ref())?;
                Ok(self.authorized(author))
            }
            Awaited::NewerState(refusal) => {
                answer?;
                let author = (authorizer.author)()?;
                // Authentication is off, as it was when the caller was looked up. It was on when the command was
                // applied.
                let is_off_again = author == Author::Nobody && refusal == Error::UserEmpty.into();
                if author != self.author || is_off_again { Ok(self.retry(author)) } else { Err(refusal) }
            }
        }
    }

    /// The password has this hash.
    pub(super) fn hashed(&mut self, hash: String) -> io::Next {
        if let Some(Request::Command(Operation::V3(Command::Auth(command)))) = &mut self.request {
            command.set_password_hash(hash);
        }
        self.next_request()
    }

    /// Returns whether an outdated state must not allow the request, because the check at apply time is not enough:
    /// - The feature level is raised before the command is applied, and that cannot be undone.
    /// - For an administrative command, that check looks only at the author's roles, and misses a password change.
    fn needs_current_state(&self, view: &View) -> bool {
        use Command::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
        let Some(Request::Command(operation)) = &self.request else { return false };
        let is_for_keys =
            matches!(operation, Operation::V3(Put(_) | DeleteRange(_) | Txn(_) | LeaseGrant(_) | LeaseRevoke(_)));
        let is_administrative = view.auth().is_enabled() && !is_for_keys;
        is_administrative || operation.missing_level(view.feature_level()).is_some()
    }

    fn authorized(&mut self, author: Author) -> io::Next {
        self.author = author;
        if self.needs_hash { io::Next::HashPassword } else { self.next_request() }
    }

    /// Whether the request is a command that may succeed with the caller's current identity.
    fn is_retried(&self, refusal: &Status) -> bool {
        let is_outdated = [Error::UserEmpty, Error::AuthOldRevision].into_iter().any(|error| *refusal == error.into());
        is_outdated
            && matches!(self.request, Some(Request::Command(_)))
            && !self.is_anonymous
            && self.attempts < ATTEMPTS_MAX
    }

    fn retry(&mut self, author: Author) -> io::Next {
        self.attempts += 1;
        self.author = author;
        self.next_request()
    }

    fn next_request(&mut self) -> io::Next {
        match &self.request {
            // Kept, in case it has to be tried again.
            Some(Request::Command(command)) if !self.is_anonymous => {
                io::Next::Request(Request::CommandBy(self.author.clone(), command.clone()))
            }
            Some(_) => io::Next::Request(self.request.take().expect("it is there")),
            None => io::Next::Done(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_core::rows::MemRows;
    use quorate_core::store::Store;
    use quorate_core::{LeaseId, NodeId};

    use super::io::Next;
    use super::*;

    fn user(name: &str) -> Author {
        Author::User { name: name.into(), revision: AuthRevision(1) }
    }

    /// The author of the command that is sent next.
    fn author_of(next: Result<Next, Status>) -> Author {
        match next {
            Ok(Next::Request(Request::CommandBy(author, _))) => author,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_refusal_is_given_only_after_a_read_index() {
        let view = Store::load(NodeId(1), &MemRows::default()).unwrap().view();
        let is_session_known = Cell::new(false);
        let author = || if is_session_known.get() { Ok(user("u")) } else { Err(Error::InvalidAuthToken) };
        let authorizer = Authorizer { access: Access::State(Need::Nothing), view: &view, author };
        for is_behind in [false, true] {
            is_session_known.set(false);
            let mut authorization = Authorization::of_stream_request();
            assert!(matches!(authorization.begin(&authorizer), Next::Request(Request::ReadIndex)));
            is_session_known.set(is_behind);
            match authorization.resume(Ok(Response::Readable), &authorizer) {
                Ok(next) => assert!(is_behind && matches!(next, Next::Done(None))),
                Err(refusal) => assert!(!is_behind && refusal == Error::InvalidAuthToken.into()),
            }
        }
    }

    #[test]
    fn an_outdated_permission_does_not_raise_the_feature_level() {
        let view = Store::load(NodeId(1), &MemRows::default()).unwrap().view();
        let is_revoked = Cell::new(false);
        let author = || if is_revoked.get() { Err(Error::InvalidAuthToken) } else { Ok(user("root")) };
        let authorizer = Authorizer { access: Access::Beforehand(Need::Root), view: &view, author };
        let finalize = Request::Command(Command::RaiseFeatureLevel(quorate_core::entry::FEATURE_LEVEL).into());
        let mut authorization = Authorization::new(Some(finalize), false, false);
        assert!(matches!(authorization.begin(&authorizer), io::Next::Request(Request::ReadIndex)));
        is_revoked.set(true);
        let refusal = authorization.resume(Ok(Response::Readable), &authorizer).err();
        assert_eq!(refusal, Some(Error::InvalidAuthToken.into()));
    }

    #[test]
    fn a_command_refused_because_its_author_has_changed_is_tried_again() {
        // Every caller is allowed everything, and the caller's name changes.
        let view = Store::load(NodeId(1), &MemRows::default()).unwrap().view();
        let known = Cell::new(None);
        let author = || Ok(known.get().map_or(Author::Nobody, user));
        let authorizer = Authorizer { access: Access::State(Need::Nothing), view: &view, author };
        let command = || Some(Request::Command(Command::LeaseRevoke(LeaseId(1)).into()));
        let refused = || Err(Error::UserEmpty.into());
        let is_read_index = |next: Result<Next, Status>| matches!(next, Ok(Next::Request(Request::ReadIndex)));

        let mut authorization = Authorization::new(command(), false, false);
        assert_eq!(author_of(Ok(authorization.begin(&authorizer))), Author::Nobody);
        assert!(is_read_index(authorization.resume(refused(), &authorizer)));
        known.set(Some("u"));
        assert_eq!(author_of(authorization.resume(Ok(Response::Readable), &authorizer)), user("u"));

        // Authentication was on only between the two times the caller was looked up.
        known.set(None);
        let mut authorization = Authorization::new(command(), false, false);
        authorization.begin(&authorizer);
        for _ in 1..ATTEMPTS_MAX {
            assert!(is_read_index(authorization.resume(refused(), &authorizer)));
            assert_eq!(author_of(authorization.resume(Ok(Response::Readable), &authorizer)), Author::Nobody);
        }
        let last = authorization.resume(refused(), &authorizer);
        assert_eq!(last.err(), Some(Error::UserEmpty.into()), "it is not tried for ever");

        let mut anonymous = Authorization::new(command(), true, false);
        anonymous.begin(&authorizer);
        assert_eq!(anonymous.resume(refused(), &authorizer).err(), Some(Error::UserEmpty.into()));
    }
}
