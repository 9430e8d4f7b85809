//! A client's user name, passwords and token.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::rng::Rng;

use super::Token;
use super::background_task::BackgroundTask;
use crate::devices::reseed::reseeded;
use crate::plan::call::CallError;
use crate::plan::wire;

/// The users of ordinary clients.
pub(crate) const USERS: [&str; 4] = ["u0", "u1", "u2", "u3"];
/// The user with all permissions.
pub(crate) const ROOT: &str = "root";
/// The root user's password. It is set to the same value again and again, which ends all of the user's sessions.
pub(crate) const ROOT_PASSWORD: &str = "r00t";
/// The passwords that a user may have.
pub(crate) const PASSWORDS: [&str; 2] = ["one", "two"];

/// Stands in the place of a token for a client that has the root user's certificate instead.
pub(crate) const ROOT_CERTIFICATE: &str = "CN=root";

/// The credentials of one client.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    rng: Rng,
    user: &'static str,
    token: Option<Token>,
    /// Authentication was off when the last request was answered.
    is_open: bool,
}

impl Credentials {
    /// The credentials of client `number`.
    #[must_use]
    pub(crate) fn new(rng: Rng, number: usize) -> Self {
        let user = if number % 6 == 5 { ROOT } else { USERS[number % USERS.len()] };
        Self { rng, user, token: None, is_open: true }
    }

    /// The credentials of the root user.
    #[must_use]
    pub(crate) fn of_root(rng: Rng) -> Self {
        Self { rng, user: ROOT, token: None, is_open: true }
    }

    /// A login, if the client sends one before its next request.
    pub(crate) fn login(&mut self) -> Option<BackgroundTask> {
        // While authentication is off, few clients log in.
        let (some, of) = if self.is_open { (1, 30) } else { (2, 3) };
        if self.token.is_some() || !self.rng.chance(some, of) {
            return None;
        }
        let right = if self.user == ROOT { ROOT_PASSWORD } else { PASSWORDS[self.rng.below(2) as usize] };
        let password = if self.rng.chance(1, 20) { "wrong" } else { right };
        Some(BackgroundTask::Login { name: self.user.into(), password: password.into() })
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// The token of the last login, if it is still valid as far as the client knows.
    #[must_use]
    pub(crate) fn token(&self) -> Option<&Token> {
        self.token.as_ref()
    }

    /// Draws the token for the next request: mostly the client's own, sometimes a wrong one or none.
    pub(crate) fn next_token(&mut self) -> Option<Token> {
        match self.rng.below(100) {
            0 => Some(Arc::from("s0000000000000000.7")),
            1 => Some(Arc::from("nonsense")),
            2 => None,
            _ => self.token.clone(),
        }
    }

    /// Handles the answer to a login.
    pub(crate) fn logged_in(&mut self, answer: &Result<Bytes, CallError>) {
        match answer {
            Ok(bytes) => {
                let reply: pb::AuthenticateResponse = wire::message(bytes.clone());
                self.token = Some(Arc::from(reply.token));
                self.is_open = false;
            }
            other => self.update(other),
        }
    }

    /// Handles the answer to another request: it may show that the session has ended, or whether authentication is on.
    pub(crate) fn update(&mut self, answer: &Result<Bytes, CallError>) {
        let Err(CallError::Status(status)) = answer else { return };
        if *status == Error::InvalidAuthToken.into() {
            (self.token, self.is_open) = (None, false);
        } else if *status == Error::UserEmpty.into() {
            self.is_open = false;
        } else if *status == Error::AuthNotEnabled.into() {
            (self.token, self.is_open) = (None, true);
        }
    }
}
