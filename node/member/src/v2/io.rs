//! The inputs and outputs of a [`Call`](super::Call).

use quorate_core::replica::io::{Request, Response};

use super::{Reply, Report};
use crate::status::Status;

/// The action that a call needs next.
#[derive(Clone, Debug)]
pub enum Step {
    /// Send this to consensus, and report [`Event::Answered`].
    Request(Request),
    /// Compare the password with the hash, and report [`Event::PasswordChecked`].
    CheckPassword {
        /// The password that the client sent.
        password: String,
        /// The stored hash.
        hash: String,
    },
    /// Hash this password, and report [`Event::Hashed`].
    HashPassword(String),
    /// Answer with this page. The call is over.
    Report(Report),
    /// Send this reply. The call is over.
    Reply(Reply),
}

/// The result of the last [`Step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The request has arrived.
    Received,
    /// Consensus has answered.
    Answered(Result<Response, Status>),
    /// Whether the password matches the hash.
    PasswordChecked(bool),
    /// The hash of the password.
    Hashed(Result<String, Status>),
}
