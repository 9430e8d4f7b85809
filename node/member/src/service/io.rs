//! The inputs and outputs of a [`Call`] and of its [`Authorization`].

use quorate_core::Revision;
use quorate_core::auth::AuthRevision;
use quorate_core::replica::io::{Request, Response};

use super::call::Token;
#[cfg(doc)]
use super::{authorization::Authorization, call::Call};
use crate::status::Status;

/// What a call needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this to consensus; then [`Event::Answered`].
    Request(Request),
    /// Hash [`Call::password`]; then [`Event::Hashed`].
    HashPassword,
    /// Compare [`Call::password`] with a hash. If it matches, make a token; then [`Event::Authenticated`].
    Authenticate {
        /// The user's name.
        user: String,
        /// The stored password hash.
        hash: String,
        /// The auth revision at which the hash was looked up.
        revision: AuthRevision,
    },
    /// Wait until every row below this revision is physically gone; then [`Event::Done`].
    AwaitCompaction(Revision),
    /// Defragment the backend; then [`Event::Done`].
    Defragment,
    /// Make the reply: [`Call::reply`].
    Reply,
}

/// The result of the last [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The request has arrived.
    Received,
    /// Consensus has answered.
    Answered(Result<Response, Status>),
    /// This put or txn of a [`Step::Request`] has waited for its turn, and has not been sent to consensus yet. The call returns
    /// it in the next step, unless the writes before it have filled a prefix quota.
    Delayed(Box<Request>),
    /// The hash of the password.
    Hashed(String),
    /// The password is correct, and this is the user's token.
    Authenticated(Token),
    /// The wait is over, or the backend is defragmented.
    Done,
}

/// What an [`Authorization`] needs next.
#[derive(Debug)]
pub enum Next {
    /// Send this to consensus, then call [`Authorization::resume`].
    Request(Request),
    /// Hash the password in the request, then call `Authorization::hashed`.
    HashPassword,
    /// The caller is authorized. Contains the answer from consensus, if a request was sent.
    Done(Option<Response>),
}
